//! Queries nodes for their running partition transfers.

use std::collections::BTreeMap;

use kv_admin::members::ask_briefly;
use kv_cli_runtime::count;
use kv_client::Client;
use kv_core::id::NodeId;
use kv_wire::report::{Inspect, Inspection, StatsReport, TransferPhase, TransferReport, TransfersReport};

use crate::table::{bytes, uptime};

pub type Transfers = BTreeMap<NodeId, TransfersReport>;

pub async fn ask(client: &Client, nodes: impl Iterator<Item = NodeId>) -> Transfers {
    let report = |(node, answer)| if let Inspection::Transfers(report) = answer { Some((node, *report)) } else { None };
    ask_briefly(client, nodes, Inspect::Transfers).await.into_iter().filter_map(report).collect()
}

pub async fn stats(client: &Client, nodes: impl Iterator<Item = NodeId>) -> Vec<StatsReport> {
    let report = |(_, answer)| if let Inspection::Stats(report) = answer { Some(report) } else { None };
    ask_briefly(client, nodes, Inspect::Stats).await.into_iter().filter_map(report).collect()
}

/// Describes a node's running copies, such as `2 partitions at 12.0 MiB/s, 8s left`. Returns `None` if there are none.
pub fn speed(report: &TransfersReport) -> Option<String> {
    let is_copied = |transfer: &&TransferReport| {
        transfer.waiting.is_none() && matches!(transfer.phase, TransferPhase::Copying | TransferPhase::Comparing)
    };
    let copied: Vec<_> = report.arriving.iter().filter(is_copied).collect();
    if copied.is_empty() {
        return None;
    }
    let sum = |of: fn(&TransferReport) -> u64| copied.iter().map(|transfer| of(transfer)).sum::<u64>();
    let rate = sum(|transfer| transfer.bytes_per_s);
    let missing = sum(|transfer| transfer.bytes_expected.saturating_sub(transfer.bytes));
    let left = missing.checked_div(rate).map(|seconds| format!(", {} left", uptime(seconds)));
    Some(format!("{} at {}/s{}", count(copied.len(), "partition"), bytes(rate), left.unwrap_or_default()))
}

/// Returns one line for each reason why the node's transfers are blocked.
pub fn reasons(node: NodeId, report: &TransfersReport) -> Vec<String> {
    let mut reasons: BTreeMap<(&str, &str), u32> = BTreeMap::new();
    let arriving = report.arriving.iter().filter_map(|transfer| Some(("copied to", transfer.waiting.as_deref()?)));
    let draining = report.draining.iter().filter_map(|drain| Some(("handed off by", drain.waiting.as_deref()?)));
    for reason in arriving.chain(draining) {
        *reasons.entry(reason).or_default() += 1;
    }
    let message = reasons.into_iter().map(|((what, why), partitions)| match partitions {
        1 => format!("1 partition {what} node {node} waits: {why}"),
        _ => format!("{partitions} partitions {what} node {node} wait: {why}"),
    });
    let unreadable: u64 = report.arriving.iter().map(|transfer| transfer.unreadable).sum();
    let damage = (unreadable > 0)
        .then(|| format!("{unreadable} keys copied to node {node} are corrupt: no primary has a readable copy"));
    message.chain(damage).collect()
}

#[cfg(test)]
pub mod tests {
    use kv_core::id::Partition;
    use kv_wire::report::DrainReport;

    use super::*;

    fn transfer(phase: TransferPhase, waiting: Option<&str>) -> TransferReport {
        TransferReport {
            partition: Partition(7),
            from: Some(NodeId(1)),
            phase,
            keys: 10,
            keys_expected: 30,
            bytes: 10 << 20,
            bytes_before: 0,
            bytes_expected: 30 << 20,
            bytes_per_s: 2 << 20,
            unreadable: 0,
            waiting: waiting.map(Into::into),
        }
    }

    /// Two running copies and one that is blocked.
    pub fn copying() -> TransfersReport {
        let arriving = vec![
            transfer(TransferPhase::Copying, None),
            transfer(TransferPhase::Comparing, None),
            transfer(TransferPhase::Waiting, Some("node 2 has not acknowledged ring 0.7")),
        ];
        TransfersReport { arriving, draining: vec![] }
    }

    #[test]
    fn running_copies_have_a_rate() {
        assert_eq!(speed(&copying()).unwrap(), "2 partitions at 4.0 MiB/s, 10s left");
        let arrived = TransfersReport { arriving: vec![transfer(TransferPhase::Arrived, None)], draining: vec![] };
        assert_eq!(speed(&arrived), None);
    }

    #[test]
    fn blocked_transfers_have_a_reason() {
        let drain = |why: &str| DrainReport {
            partition: Partition(1),
            keys: 1,
            dropped: 0,
            sent: 0,
            hinted: 0,
            waiting: Some(why.into()),
        };
        let mut report = copying();
        report.draining = vec![drain("node 3 is down"), drain("node 3 is down")];
        report.arriving[0].unreadable = 2;
        assert_eq!(
            reasons(NodeId(4), &report),
            [
                "1 partition copied to node 4 waits: node 2 has not acknowledged ring 0.7",
                "2 partitions handed off by node 4 wait: node 3 is down",
                "2 keys copied to node 4 are corrupt: no primary has a readable copy",
            ]
        );
    }
}
