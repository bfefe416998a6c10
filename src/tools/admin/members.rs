//! Requests reports from the members of a cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use kv_cli_runtime::CliError;
use kv_client::{Client, ClientError};
use kv_core::id::NodeId;
use kv_core::ring::Member;
use kv_core::sort::ColdSort;
use kv_wire::group::GroupReport;
use kv_wire::report::{ClusterReport, Inspect, Inspection, RingReport};
use tokio::time::timeout;

/// Queries all members concurrently and returns the results in node order. Access denial fails the whole call, because
/// it is not a fault of any one node.
pub async fn ask_all(
    client: &Client,
    what: Inspect,
) -> Result<Vec<(Member, Result<Inspection, ClientError>)>, ClientError> {
    let mut members: Vec<Member> = client.ring().ring.members().to_vec();
    // A replaced store has no node to ask.
    members.retain(|member| member.node != NodeId::NONE);
    members.cold_sort_by_key(|member| member.node);
    let ask = async |member: Member| match client.inspect(member.node, what.clone()).await {
        Err(ClientError::Failure(failure)) if failure.is_denied() => Err(failure.into()),
        response => Ok((member, response)),
    };
    try_join_all(members.into_iter().map(ask)).await
}

/// Queries `nodes` concurrently, and omits those that fail or are slow, so that they do not delay a view.
pub async fn ask_briefly(
    client: &Client,
    nodes: impl IntoIterator<Item = NodeId>,
    what: Inspect,
) -> Vec<(NodeId, Inspection)> {
    const TIMEOUT: Duration = Duration::from_secs(1);
    let ask = async |node| Some((node, timeout(TIMEOUT, client.inspect(node, what.clone())).await.ok()?.ok()?));
    join_all(nodes.into_iter().map(ask)).await.into_iter().flatten().collect()
}

/// Asks `node`, or else any.
pub async fn cluster_report(client: &Client, node: Option<NodeId>) -> Result<ClusterReport, CliError> {
    let response = match node {
        Some(node) => client.inspect(node, Inspect::Cluster).await?,
        None => client.inspect_any(Inspect::Cluster).await?,
    };
    let Inspection::Cluster(report) = response else { return Err(CliError::unexpected_response()) };
    Ok(*report)
}

/// The ring as any node has it now. That of the client may be older.
pub async fn ring_report(client: &Client) -> Result<RingReport, CliError> {
    match client.inspect_any(Inspect::Ring).await? {
        Inspection::Ring(report) => Ok(report),
        _ => Err(CliError::unexpected_response()),
    }
}

/// Describes why a node returned no usable report.
pub fn failure_reason(response: &Result<Inspection, ClientError>) -> String {
    match response {
        Err(ClientError::Connect { tried }) if !tried.is_empty() => tried[0].1.clone(),
        Err(error) => error.to_string(),
        Ok(_) => "the response does not match the request".into(),
    }
}

/// The reports of the buckets whose leader answers, by name.
pub async fn from_leaders(client: &Client) -> Result<BTreeMap<String, GroupReport>, ClientError> {
    let mut groups = BTreeMap::<String, GroupReport>::new();
    for (_, response) in ask_all(client, Inspect::Stats).await? {
        let Ok(Inspection::Stats(stats)) = response else { continue };
        for report in stats.groups {
            // A deposed leader may still report an earlier term.
            if groups.get(&report.bucket).is_none_or(|known| known.term <= report.term) {
                groups.insert(report.bucket.clone(), report);
            }
        }
    }
    Ok(groups)
}
