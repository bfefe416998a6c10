//! Transactional buckets and the state of their Raft groups.

use std::collections::BTreeMap;

use kv_client::{Client, ClientError};
use kv_common::groups::advise;
use kv_tooling::Name;
use kv_tooling::members::from_leaders;
use kv_wire::group::GroupReport;

use crate::output::Output;
use crate::table::{Table, bytes};

/// One report for each transactional bucket.
pub async fn reports(client: &Client) -> Result<Vec<GroupReport>, ClientError> {
    let ring = client.ring();
    let buckets = ring.buckets.iter().filter(|(_, bucket)| bucket.is_transactional());
    let mut led = if buckets.clone().next().is_some() { from_leaders(client).await? } else { BTreeMap::new() };
    let leaderless = |name: &String| GroupReport { bucket: name.clone(), ..Default::default() };
    Ok(buckets.map(|(name, _)| led.remove(name).unwrap_or_else(|| leaderless(name))).collect())
}

pub fn print(groups: &[GroupReport], are_all_up: bool, output: &mut Output) {
    if groups.is_empty() {
        return;
    }
    let mut table = Table::new(["TRANSACTIONAL BUCKET", "LEADER", "VOTERS", "LAG", "KEYS"]).optional([("DATA", 1)]);
    for group in groups {
        let name = Name::new(group.bucket.as_str()).to_string();
        let GroupReport { voters, replicas, lag, keys, .. } = group;
        match group.leader {
            Some(leader) => {
                let cells = [name, leader.to_string(), format!("{voters} of {replicas}")];
                let sizes = [lag.to_string(), keys.to_string(), bytes(group.bytes)];
                table.row_with_alert(voters < replicas, cells.into_iter().chain(sizes));
            }
            None => table.row_with_alert(true, [name, "none".into()]),
        }
    }
    output.paragraph().table(&table);
    for advice in groups.iter().filter_map(|group| advise(group, are_all_up, "")) {
        output.lines(format_args!("\n* {}\n  {}", advice.summary, advice.details.join(" ")));
    }
}
