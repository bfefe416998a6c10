//! `kv-cli hints`: the state of hinted handoff on each node.

use clap::Args;
use kv_admin::members::{ask_all, failure_reason};
use kv_cli_runtime::{CliError, Exit, note};
use kv_core::id::NodeId;
use kv_core::sort::ColdSort;
use kv_wire::report::{HintReport, HintsReport, Inspect, Inspection};
use serde_json::json;

use crate::connection::ConnectOptions;
use crate::output::Output;
use crate::table::{Table, bytes, hint_target, uptime};

const AFTER_HELP: &str = "\
While a node is down, other nodes store its writes as hints. When it returns they hand off the hints, limited by \
hints.bytes_per_s_max, and delete only those that it acknowledges. Once hints.target_bytes_max or hints.bytes_max is \
reached, new hints are rejected and do not count towards W. The node then repairs the affected partitions (MISSED) by \
anti-entropy when it returns.

Examples:
  kv-cli hints
  kv-cli hints --json";

/// Show the hints stored for nodes that are down, and handoff progress
#[derive(Args, Debug)]
#[command(after_help = AFTER_HELP)]
pub struct Hints {}

impl Hints {
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let client = connection.connect(None).await?;
        let mut reports: Vec<(NodeId, HintsReport)> = vec![];
        for (member, response) in ask_all(&client, Inspect::Hints).await? {
            match response {
                Ok(Inspection::Hints(report)) => reports.push((member.node, *report)),
                other => note(format_args!("note: node {} did not respond: {}", member.node, failure_reason(&other))),
            }
        }
        if output.is_json() {
            let node = |(node, report): &(NodeId, HintsReport)| json!({ "node": node, "hints": report });
            output.json(&json!({ "nodes": reports.iter().map(node).collect::<Vec<_>>() }));
            return Ok(Exit::Done);
        }
        if reports.iter().all(|(_, report)| report.targets.is_empty()) {
            output.line("no hints");
        } else {
            output.table(&table(&reports));
        }
        for (node, report) in &reports {
            if let Some(usage) = usage(report) {
                output.line(format_args!("node {node} {usage}"));
            }
        }
        Ok(Exit::Done)
    }
}

fn table(reports: &[(NodeId, HintsReport)]) -> Table {
    let mut table = Table::new(["FOR", "KEPT BY", "KEYS", "BYTES", "OLDEST"])
        .optional([("RATE", 1), ("MISSED", 2)])
        .required(["WAITING FOR"]);
    let mut rows: Vec<(NodeId, &HintReport)> = vec![];
    for (node, report) in reports {
        rows.extend(report.targets.iter().map(|target| (*node, target)));
    }
    rows.cold_sort_by_key(|(node, report)| (report.node, *node));
    for (node, report) in rows {
        table.row([
            hint_target(report),
            format!("node {node}"),
            report.keys.to_string(),
            bytes(report.bytes),
            if report.keys == 0 { "-".into() } else { age(report.oldest_s) },
            report.bytes_per_s.map_or("-".into(), |rate| format!("{}/s", bytes(rate))),
            report.missed_partitions.to_string(),
            report.waiting.clone().unwrap_or_else(|| "-".into()),
        ]);
    }
    table
}

/// Nodes record the age of a hint only to the minute.
fn age(seconds: u64) -> String {
    match seconds / 60 {
        0 => "<1m".into(),
        minutes @ 1..60 => format!("{minutes}m"),
        _ => uptime(seconds),
    }
}

/// Describes hint storage usage if it exceeds half the limit or hints were rejected.
fn usage(report: &HintsReport) -> Option<String> {
    let is_much = report.bytes > report.bytes_max / 2 || report.refused > 0;
    is_much.then(|| {
        format!(
            "stores {} of hints (limit {}, or {} per target) and has rejected {} hints since it started",
            bytes(report.bytes),
            bytes(report.bytes_max),
            bytes(report.target_bytes_max),
            report.refused
        )
    })
}

#[cfg(test)]
mod tests {
    use kv_core::id::StoreId;

    use super::*;

    fn report(node: u32, waiting: Option<&str>) -> HintReport {
        HintReport {
            store: StoreId(7),
            node: NodeId(node),
            keys: 3,
            bytes: 2048,
            oldest_s: 61,
            missed_partitions: 2,
            bytes_per_s: waiting.is_none().then_some(1024),
            waiting: waiting.map(String::from),
        }
    }

    #[test]
    fn one_row_per_target_and_holder() {
        let of = |targets: Vec<HintReport>| HintsReport { targets, ..HintsReport::default() };
        let reports =
            [(NodeId(1), of(vec![report(3, Some("node 3 is down")), report(2, None)])), (NodeId(2), of(vec![]))];
        assert_eq!(
            table(&reports).to_string(),
            "FOR     KEPT BY  KEYS  BYTES    OLDEST  RATE       MISSED  WAITING FOR\n\
             node 2  node 1   3     2.0 KiB  1m      1.0 KiB/s  2       -\n\
             node 3  node 1   3     2.0 KiB  1m      -          2       node 3 is down"
        );
    }

    #[test]
    fn ages_are_rounded_to_minutes() {
        assert_eq!([0, 59, 60, 3599, 3600].map(age), ["<1m", "<1m", "1m", "59m", "1h 0m"]);
    }

    #[test]
    fn usage_is_shown_only_when_high() {
        let mut report = HintsReport { bytes_max: 4096, target_bytes_max: 4096, bytes: 1, ..HintsReport::default() };
        assert_eq!(usage(&report), None);
        report.bytes = 3072;
        report.refused = 5;
        let shown = usage(&report).unwrap();
        let expected =
            "stores 3.0 KiB of hints (limit 4.0 KiB, or 4.0 KiB per target) and has rejected 5 hints since it started";
        assert_eq!(shown, expected);
    }
}
