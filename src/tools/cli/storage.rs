//! The memory and the storage engine of each node in `kv-cli status`.

use kv_admin::Tree;
use kv_client::Client;
use kv_coordination::registry::rebuild::damage_path;
use kv_core::id::NodeId;
use kv_core::recovery::DamageReport;
use kv_wire::report::StatsReport;
use serde::Serialize;

use crate::output::Output;
use crate::table::{Table, bytes};

#[derive(Serialize)]
pub struct StorageStatus {
    node: NodeId,
    memory_used_bytes: u64,
    memory_budget_bytes: u64,
    cache_misses: u64,
    compaction_backlog_bytes: u64,
    write_throttle_percent: u64,
    damaged: bool,
    /// Why a damaged store has not been rebuilt yet.
    rebuild_obstacle: Option<String>,
}

impl StorageStatus {
    /// `None` for a node without a memory budget.
    fn of(report: &StatsReport) -> Option<StorageStatus> {
        let value = |name| report.value(name);
        Some(StorageStatus {
            node: report.node?,
            memory_used_bytes: value("memory_used_bytes")?,
            memory_budget_bytes: value("memory_budget_bytes").filter(|budget| *budget > 0)?,
            cache_misses: value("cache_misses")?,
            compaction_backlog_bytes: value("compaction_backlog_bytes")?,
            write_throttle_percent: value("write_throttle_percent")?,
            damaged: value("store_damaged") == Some(1),
            rebuild_obstacle: None,
        })
    }
}

pub async fn statuses(client: &Client, stats: &[StatsReport]) -> Vec<StorageStatus> {
    let mut nodes = Vec::from_iter(stats.iter().filter_map(StorageStatus::of));
    for status in nodes.iter_mut().filter(|status| status.damaged) {
        let report = Tree { client, sync: false }.read::<DamageReport>(&damage_path(status.node)).await;
        status.rebuild_obstacle = report.ok().flatten().map(|report| report.value.obstacle);
    }
    nodes
}

pub fn print(nodes: &[StorageStatus], output: &mut Output) {
    if !nodes.is_empty() {
        output.paragraph().table(&table(nodes));
    }
}

fn table(nodes: &[StorageStatus]) -> Table {
    let mut table = Table::new(["NODE", "MEMORY", "BUDGET", "CACHE MISSES", "BACKLOG", "THROTTLE"]);
    for status in nodes {
        let cells = [
            status.node.to_string(),
            bytes(status.memory_used_bytes),
            bytes(status.memory_budget_bytes),
            status.cache_misses.to_string(),
            bytes(status.compaction_backlog_bytes),
            format!("{}%", status.write_throttle_percent),
        ];
        table.row_with_alert(status.write_throttle_percent > 0, cells);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_throttled_node_is_an_alert_and_one_without_a_budget_is_left_out() {
        let names =
            "memory_used_bytes memory_budget_bytes cache_misses compaction_backlog_bytes write_throttle_percent";
        let report = |values: &[u64]| StatsReport {
            node: Some(NodeId(2)),
            counters: names.split(' ').map(String::from).zip(values.iter().copied()).collect(),
            ..StatsReport::default()
        };
        assert!(StorageStatus::of(&report(&[])).is_none());
        let status = StorageStatus::of(&report(&[300 << 20, 512 << 20, 7, 0, 40])).unwrap();
        let (lines, _) = table(&[status]).fitted(120);
        let cells = Vec::from_iter(lines[1].0.split_whitespace()).join(" ");
        assert_eq!(
            (cells, lines[1].1),
            (format!("2 {} {} 7 {} 40%", bytes(300 << 20), bytes(512 << 20), bytes(0)), true)
        );
    }
}
