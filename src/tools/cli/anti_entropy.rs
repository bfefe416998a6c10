//! `kv-cli anti-entropy status`: progress of background replica synchronization on each node.

use clap::Subcommand;
use kv_admin::members::{ask_all, failure_reason};
use kv_cli_runtime::{CliError, Exit, note};
use kv_wire::report::{AntiEntropyReport, Inspect, Inspection};
use serde_json::json;

use crate::connection::ConnectOptions;
use crate::output::Output;
use crate::table::{Table, bytes, uptime};

const AFTER_HELP: &str = "\
A pair is one partition and one other primary that the node compares it with. PAIRS shows how many of the node's pairs \
were compared in the last round, and the total. TREES is the number of Merkle trees it maintains, plus those being \
built. Counters start at zero when the node starts. A partition that NEEDS REPAIR does not count towards PR or PW \
until it has been compared with all other primaries.

Examples:
  kv-cli anti-entropy status
  kv-cli anti-entropy status --json";

#[derive(Subcommand, Debug)]
pub enum AntiEntropy {
    /// Show each node's anti-entropy progress and what it is waiting for
    #[command(after_help = AFTER_HELP)]
    Status,
}

impl AntiEntropy {
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let client = connection.connect(None).await?;
        let mut reports: Vec<AntiEntropyReport> = vec![];
        for (member, response) in ask_all(&client, Inspect::AntiEntropy).await? {
            match response {
                Ok(Inspection::AntiEntropy(report)) => reports.push(*report),
                other => note(format_args!("note: node {} did not respond: {}", member.node, failure_reason(&other))),
            }
        }
        if output.is_json() {
            output.json(&json!({ "nodes": reports }));
            return Ok(Exit::Done);
        }
        output.table(&table(&reports));
        let details: Vec<String> = reports.iter().flat_map(details).collect();
        if !details.is_empty() {
            output.line("");
        }
        details.iter().for_each(|line| output.line(line));
        Ok(Exit::Done)
    }
}

fn table(reports: &[AntiEntropyReport]) -> Table {
    let headings =
        ["NODE", "PAIRS", "LAST", "NEXT", "COMPARED", "IN", "OUT", "MOVED", "TREES", "NEEDS REPAIR", "WAITING FOR"];
    let mut table = Table::new(headings);
    let time = |ms: Option<u64>| ms.map_or("-".into(), |ms| uptime(ms / 1000));
    for report in reports {
        let building = if report.trees_building > 0 { format!(" +{}", report.trees_building) } else { String::new() };
        table.row([
            report.node.to_string(),
            format!("{}/{}", report.compared, report.pairs),
            report.last_ms.map_or("-".into(), |ms| format!("{} ago", uptime(ms / 1000))),
            time(report.next_ms),
            format!("{} keys", report.keys),
            report.received.to_string(),
            report.sent.to_string(),
            bytes(report.bytes),
            format!("{}{building}", report.trees),
            report.needs_sync.len().to_string(),
            report.waiting.clone().unwrap_or("-".into()),
        ]);
    }
    table
}

/// Lists a node's urgent pairs, running sessions, partitions that need repair and corrupt records.
fn details(report: &AntiEntropyReport) -> Vec<String> {
    let node = report.node;
    let urgent = report.urgent.iter().map(|(cause, pairs)| format!("node {node}: {pairs} urgent pairs ({cause})"));
    let under_way = report.under_way.iter().map(|shown| {
        let waits = shown.waiting.as_ref().map_or(String::new(), |reason| format!(", waiting: {reason}"));
        format!(
            "node {node}: comparing partition {} with node {} ({}){waits}",
            shown.partition, shown.with, shown.cause
        )
    });
    let marked = report.needs_sync.iter().map(|mark| {
        let others: Vec<String> = mark.waits_for.iter().map(|other| format!("node {other}")).collect();
        let others = if others.is_empty() { "no other node".into() } else { others.join(", ") };
        format!("node {node}: partition {} needs repair ({}), to be compared with {others}", mark.partition, mark.why)
    });
    let damage = (report.damaged > report.mended).then(|| {
        let AntiEntropyReport { damaged, mended, .. } = report;
        format!("node {node}: {damaged} corrupt records found, {mended} repaired from other replicas")
    });
    urgent.chain(under_way).chain(marked).chain(damage).collect()
}

#[cfg(test)]
mod tests {
    use kv_core::id::{NodeId, Partition};
    use kv_wire::report::UnsyncedReport;

    use super::*;

    #[test]
    fn a_partition_that_needs_repair_shows_the_cause_and_its_peers() {
        let mark =
            UnsyncedReport { partition: Partition(7), why: "damage".into(), waits_for: vec![NodeId(2), NodeId(3)] };
        let report = AntiEntropyReport {
            node: NodeId(1),
            pairs: 4,
            compared: 3,
            last_ms: Some(61_000),
            trees: 8,
            trees_building: 1,
            damaged: 1,
            needs_sync: vec![mark],
            ..AntiEntropyReport::default()
        };
        let shown = table(std::slice::from_ref(&report)).to_string();
        assert!(shown.contains("1m 1s ago") && shown.contains("3/4") && shown.contains("8 +1"), "{shown}");
        assert_eq!(
            details(&report),
            [
                "node 1: partition 7 needs repair (damage), to be compared with node 2, node 3",
                "node 1: 1 corrupt records found, 0 repaired from other replicas",
            ]
        );
    }
}
