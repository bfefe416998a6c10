//! Transactional buckets and the state of their Raft groups.

use std::collections::BTreeMap;

use kv_admin::members::from_leaders;
use kv_cli_runtime::{CliError, Name};
use kv_client::{Client, ClientError};
use kv_diagnostics::groups::shards_of;
use kv_wire::client::{ClientRequest, ClientResponse};
use kv_wire::group::{GroupReport, ShardReport};

use crate::output::Output;
use crate::table::{Table, bytes};

/// The shards of all transactional buckets.
pub async fn shard_reports(client: &Client) -> Result<Vec<ShardReport>, CliError> {
    match client.admin().request(None, ClientRequest::Shards).await? {
        ClientResponse::Shards(shards) => Ok(shards),
        _ => Err(CliError::unexpected_response()),
    }
}

/// One report for each transactional bucket.
pub async fn reports(client: &Client) -> Result<Vec<GroupReport>, ClientError> {
    let ring = client.ring();
    let buckets = ring.buckets.iter().filter(|(_, bucket)| bucket.transactions);
    let mut led = if buckets.clone().next().is_some() { from_leaders(client).await? } else { BTreeMap::new() };
    let leaderless = |name: &String| GroupReport { bucket: name.clone(), ..Default::default() };
    Ok(buckets.map(|(name, _)| led.remove(name).unwrap_or_else(|| leaderless(name))).collect())
}

pub fn print(groups: &[GroupReport], all_shards: &[ShardReport], output: &mut Output) {
    if groups.is_empty() {
        return;
    }
    let mut table = Table::new(["TRANSACTIONAL BUCKET", "LEADER", "VOTERS", "LAG", "KEYS"]).optional([("DATA", 1)]);
    for group in groups {
        let name = Name::new(group.bucket.as_str()).to_string();
        let GroupReport { voters, replicas, lag, keys, .. } = group;
        let leader = match shards_of(&group.bucket, all_shards) {
            [] => group.leader.map_or("none".into(), |leader| leader.to_string()),
            shards => {
                let led = shards.iter().filter(|shard| shard.group.leader.is_some()).count();
                format!("{led} of {} shards", shards.len())
            }
        };
        match group.leader {
            Some(_) => {
                let cells = [name, leader, format!("{voters} of {replicas}")];
                let sizes = [lag.to_string(), keys.to_string(), bytes(group.bytes)];
                table.row_with_alert(voters < replicas, cells.into_iter().chain(sizes));
            }
            None => table.row_with_alert(true, [name, leader]),
        }
    }
    output.paragraph().table(&table);
}
