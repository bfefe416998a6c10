//! `kv-cli stats`: counters and latencies of every node.

use clap::Args;
use kv_admin::members::{ask_all, failure_reason};
use kv_cli_runtime::{CliError, Exit, note};
use kv_wire::report::{FlatStats, Inspect, Inspection};
use serde_json::json;

use crate::connection::ConnectOptions;
use crate::output::Output;
use crate::table::{Table, micros};

const AFTER_HELP: &str = "\
All figures cover the time since the node started. Latencies are p50 / p95 / p99 / max.

Examples:
  kv-cli stats
  kv-cli stats --json";

/// Show every node's counters and latencies
#[derive(Args, Debug)]
#[command(after_help = AFTER_HELP)]
pub struct Stats {}

impl Stats {
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let client = connection.connect(None).await?;
        let mut columns: Vec<(String, FlatStats)> = Vec::new();
        for (member, response) in ask_all(&client, Inspect::Stats).await? {
            match response {
                Ok(Inspection::Stats(stats)) => columns.push((format!("node {}", member.node), stats.into())),
                other => note(format_args!("note: node {} did not respond: {}", member.node, failure_reason(&other))),
            }
        }
        if output.is_json() {
            output.json(&json!({ "nodes": columns.iter().map(|(_, stats)| stats).collect::<Vec<_>>() }));
            return Ok(Exit::Done);
        }
        output.table(&side_by_side("COUNTER", &columns, |stats| &stats.counters, u64::to_string));
        output.paragraph().table(&side_by_side(
            "LATENCY",
            &columns,
            |stats| &stats.latencies,
            |latency| {
                let times = [latency.p50_us, latency.p95_us, latency.p99_us, latency.max_us].map(micros);
                if latency.count == 0 { "-".into() } else { times.join(" / ") }
            },
        ));
        Ok(Exit::Done)
    }
}

/// Builds a table with a row per metric and a column per node.
fn side_by_side<T>(
    heading: &str,
    columns: &[(String, FlatStats)],
    named: impl Fn(&FlatStats) -> &Vec<(String, T)>,
    shown: impl Fn(&T) -> String,
) -> Table {
    let mut names: Vec<&String> = Vec::new();
    for (name, _) in columns.iter().flat_map(|(_, stats)| named(stats)) {
        if !names.contains(&name) {
            names.push(name);
        }
    }
    let mut table = Table::new([heading].into_iter().chain(columns.iter().map(|(node, _)| node.as_str())));
    for name in names {
        let cell = |(_, stats): &(String, FlatStats)| {
            named(stats).iter().find(|(n, _)| n == name).map_or("-".into(), |(_, value)| shown(value))
        };
        table.row([name.clone()].into_iter().chain(columns.iter().map(cell)));
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_that_lack_a_counter_show_a_dash() {
        let stats = |counters: &[(&str, u64)]| FlatStats {
            counters: counters.iter().map(|(name, n)| (name.to_string(), *n)).collect(),
            ..FlatStats::default()
        };
        let columns = [("a".to_string(), stats(&[("x", 1)])), ("b".to_string(), stats(&[("x", 2), ("y", 30)]))];
        let table = side_by_side("COUNTER", &columns, |stats| &stats.counters, u64::to_string);
        assert_eq!(table.to_string(), "COUNTER  a  b\nx        1  2\ny        -  30");
    }
}
