//! `kv-cli tombstones`: tombstone counts, and what prevents tombstones from being reaped.

use std::collections::BTreeMap;

use bytes::Bytes;
use clap::Args;
use kv_admin::members::{ask_all, failure_reason};
use kv_cli_runtime::{CliError, Exit, Name, count, note};
use kv_client::ClientError;
use kv_core::id::NodeId;
use kv_core::ring::Member;
use kv_core::sort::ColdSort;
use kv_wire::report::{Inspect, Inspection, TombstonesReport};
use serde_json::json;

use crate::connection::ConnectOptions;
use crate::options::name;
use crate::output::Output;
use crate::table::{Table, millis};

const AFTER_HELP: &str = "\
Deleting a key leaves a tombstone on each primary so that a stale replica cannot resurrect it. A tombstone is reaped \
(purged) once all primaries have had it for the grace period (reap.grace) and every other node, including any that is \
temporarily out of the ring, has confirmed that it has no copy. An unreachable node blocks reaping: restart it, or \
declare its data lost with `kv-cli cluster forget`. A value with a TTL is EXPIRING, then EXPIRED for a few seconds, \
and then dropped, which leaves a tombstone.

A key is counted on every node that stores it. DUE counts the keys whose grace period has ended on that node.

Examples:
  kv-cli tombstones
  kv-cli tombstones --bucket sessions
  kv-cli tombstones --node 2 --json";

/// Show tombstone counts and what blocks reaping
#[derive(Args, Debug)]
#[command(after_help = AFTER_HELP)]
pub struct Tombstones {
    /// Count only this bucket's keys
    #[arg(long, value_parser = name())]
    bucket: Option<Name>,
    /// Show only this node
    #[arg(long, value_name = "NODE")]
    node: Option<u32>,
}

impl Tombstones {
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let client = connection.connect(None).await?;
        let what = Inspect::Tombstones(self.bucket.map(Bytes::from));
        let response = match self.node.map(NodeId) {
            Some(node) => {
                let member = client.ring().ring.node(node).cloned();
                let response = client.inspect(node, what).await;
                let Some(member) = member else { return Ok(response.map(|_| Exit::Done)?) };
                vec![(member, response)]
            }
            None => ask_all(&client, what).await?,
        };
        let reports = reports(&response);
        if output.is_json() {
            output.json(&json!({ "nodes": reports }));
            return Ok(Exit::Done);
        }
        output.table(&table(&reports));
        for line in reasons(&reports) {
            output.line(line);
        }
        Ok(Exit::Done)
    }
}

fn reports(response: &[(Member, Result<Inspection, ClientError>)]) -> Vec<&TombstonesReport> {
    let mut reports = vec![];
    for (member, response) in response {
        match response {
            Ok(Inspection::Tombstones(report)) => reports.push(&**report),
            other => note(format_args!("note: node {} did not respond: {}", member.node, failure_reason(other))),
        }
    }
    reports
}

fn table(reports: &[&TombstonesReport]) -> Table {
    let headings = ["NODE", "TOMBSTONES", "EXPIRED", "EXPIRING", "OLDEST", "GRACE", "DUE", "REAPED", "PRUNED"];
    let mut table = Table::new(headings);
    for report in reports {
        table.row([
            report.node.map_or("?".into(), |node| node.to_string()),
            report.tombstones.to_string(),
            report.expired.to_string(),
            report.expiring.to_string(),
            report.oldest_ms.map_or("-".into(), millis),
            millis(report.grace_ms),
            report.due.to_string(),
            report.reaped.to_string(),
            report.pruned.to_string(),
        ]);
    }
    table
}

/// Lists each distinct reason why reaping is blocked, most frequent first.
fn reasons(reports: &[&TombstonesReport]) -> Vec<String> {
    let mut blocked = BTreeMap::<&str, u64>::new();
    let mut differing = BTreeMap::<NodeId, u64>::new();
    for report in reports {
        for (reason, partitions) in &report.reaping.blocked {
            *blocked.entry(reason).or_default() += partitions;
        }
        for (node, keys) in &report.reaping.differing {
            *differing.entry(*node).or_default() += keys;
        }
    }
    let mut blocked: Vec<_> = blocked.into_iter().collect();
    blocked.cold_sort_by_key(|(reason, partitions)| (std::cmp::Reverse(*partitions), *reason));
    let mut lines = vec![];
    for (reason, partitions) in blocked {
        lines.push(format!("reaping is blocked in {}: {reason}", count(partitions, "partition")));
    }
    for (node, keys) in differing {
        lines.push(format!("node {node} has a different version of {}: waiting for repair", count(keys, "key")));
    }
    lines
}

#[cfg(test)]
mod tests {
    use kv_wire::report::ReapReport;

    use super::*;

    #[test]
    fn reasons_are_merged_and_sorted_by_frequency() {
        let report = |blocked: &[(&str, u64)], differing: &[(u32, u64)]| TombstonesReport {
            reaping: ReapReport {
                blocked: blocked.iter().map(|(reason, count)| (reason.to_string(), *count)).collect(),
                differing: differing.iter().map(|(node, keys)| (NodeId(*node), *keys)).collect(),
                under_way: 0,
            },
            ..TombstonesReport::default()
        };
        let one = report(&[("a", 1), ("b", 1)], &[(2, 3)]);
        let two = report(&[("b", 1)], &[(2, 1), (3, 1)]);
        assert_eq!(
            reasons(&[&one, &two]),
            [
                "reaping is blocked in 2 partitions: b",
                "reaping is blocked in 1 partition: a",
                "node 2 has a different version of 4 keys: waiting for repair",
                "node 3 has a different version of 1 key: waiting for repair",
            ]
        );
    }
}
