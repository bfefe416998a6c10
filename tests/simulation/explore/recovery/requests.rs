//! The requests with which `kv-cli` shows problems and performs recovery steps.

use std::time::Duration;

use kv::client::{Client, ClientError};
use kv_checkers::history::What;
use kv_checkers::history::durability::Event;
use kv_coordination::registry::losses::LossRecord;
use kv_coordination::registry::{CLUSTER, ClusterRecord};
use kv_core::id::{NodeId, StoreId};
use kv_wire::change::ChangeRequest;
use kv_wire::client::{ClientRequest, ClientResponse};
use kv_wire::report::{Inspect, Inspection};
use kv_wire::resharding::{ReshardCommand, ReshardRequest};
use kv_wire::tree::{TreeAnswer, TreeRequest};
use serde_json::json;

use super::Status;
use crate::explore::census::Census;
use crate::machine::Machine;
use crate::operator::{joins, plan};
use crate::recorder::Recorder;

const TIMEOUT: Duration = Duration::from_secs(5);

pub async fn status(machine: &Machine) -> Option<Status> {
    let node = machine.config.node.id;
    let builder = Client::builder().servers([machine.config.node.advertise.clone()]);
    let client = builder.timeout(TIMEOUT).seed(node.0.into()).connect().await.ok()?;
    match client.admin().request(Some(node), ClientRequest::Problems).await.ok()? {
        ClientResponse::Problems(problems) => Some(Status { node, client, problems }),
        other => panic!("{other:?} lists no problems"),
    }
}

pub async fn members(Status { node, client, .. }: &Status) -> Result<Vec<NodeId>, String> {
    match client.inspect(*node, Inspect::Ring).await {
        Ok(Inspection::Ring(report)) => Ok(report.ring.members().iter().map(|member| member.node).collect()),
        other => Err(format!("node {node} shows no ring: {other:?}")),
    }
}

/// Every shard must have a leader and all its voters.
pub async fn check_shards(Status { node, client, .. }: &Status) -> Result<(), String> {
    let shards = match client.admin().request(Some(*node), ClientRequest::Shards).await {
        Ok(ClientResponse::Shards(shards)) => shards,
        other => return Err(format!("node {node} shows no shards: {other:?}")),
    };
    match shards.iter().find(|shard| shard.group.leader.is_none() || shard.group.voters < shard.group.replicas) {
        Some(shard) => Err(format!("a shard is not healthy: {shard:?}")),
        None => Ok(()),
    }
}

/// Returns a description of the loss.
pub async fn accept_loss(Status { node, client, .. }: &Status, census: &Census) -> Result<String, ClientError> {
    // Staged removals would add their own losses.
    client.change(ChangeRequest::Clear).await?;
    let ClientResponse::Losses(losses) = client.admin().request(Some(*node), ClientRequest::Losses).await? else {
        panic!("the response lists no losses");
    };
    census.accept(&losses);
    let description = losses.to_string();
    client.admin().request(Some(*node), ClientRequest::AcceptLoss(losses)).await?;
    Ok(description)
}

pub async fn end_hold(status: &Status, bucket: &str, command: ReshardCommand) -> Result<(), ClientError> {
    let request = ClientRequest::Reshard(ReshardRequest { bucket: bucket.into(), command });
    status.client.admin().request(Some(status.node), request).await.map(drop)
}

pub async fn dismiss(status: &Status, path: &str, recorder: &Recorder) -> Result<(), ClientError> {
    if path
        .strip_prefix(LossRecord::PATH_PREFIX)
        .is_some_and(|name| name.starts_with("shard-") || name.starts_with("metadata-"))
    {
        recorder.record(What::Durability(Event::HistoryAbandoned));
    }
    status.client.tree_through(status.node, TreeRequest::Delete { path: path.into(), expected: None }).await.map(drop)
}

pub async fn forget(status: &Status, store: StoreId) -> Result<(), ClientError> {
    status.client.change(ChangeRequest::Forget { store }).await.map(drop)
}

pub async fn set_voters(Status { client, .. }: &Status, voters: &[NodeId]) -> Result<(), ClientError> {
    let TreeAnswer::Node(stored) = client.tree(TreeRequest::Get { path: CLUSTER.into(), sync: true }).await? else {
        panic!("the response is no znode");
    };
    let record = serde_json::from_slice(&stored.data).expect("the cluster's record is valid");
    let data = json!(ClusterRecord { voters: voters.to_vec(), ..record }).to_string().into();
    client.tree(TreeRequest::Set { path: CLUSTER.into(), data, expected: Some(stored.stat.version) }).await.map(drop)
}

pub async fn join(Status { client, .. }: &Status, fallbacks: &[NodeId]) -> Result<(), ClientError> {
    client.change(ChangeRequest::Clear).await?;
    let nodes = plan(client).await?.nodes;
    for action in nodes.iter().filter(|node| fallbacks.contains(&node.node)).flat_map(joins) {
        client.change(ChangeRequest::Stage(action)).await?;
    }
    let version = plan(client).await?.version;
    client.change(ChangeRequest::Commit { version, force: false }).await.map(drop)
}
