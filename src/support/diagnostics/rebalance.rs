//! Estimates what a rebalance has left to copy, for `kv-cli cluster watch` and the web console.

use kv_wire::change::StoreProgress;
use kv_wire::report::StatsReport;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Remaining {
    pub bytes: u64,
    /// What the slowest node needs at its recent rate. `None` if one makes no progress.
    pub millis: Option<u64>,
}

/// `None` unless a node is copying. Keys are hashed evenly, so the first partitions give the size of the others.
pub fn remaining(stores: &[StoreProgress], reports: &[StatsReport]) -> Option<Remaining> {
    let of_node = |report: &StatsReport| {
        let progress = report.copying;
        let own = stores.iter().filter(|store| Some(store.node) == report.node);
        let partitions: u64 = own.map(|store| u64::from(store.arrived.1.saturating_sub(store.arrived.0))).sum();
        let incoming = (partitions * progress.partition_bytes).saturating_sub(progress.partial_bytes);
        let bytes = incoming + progress.snapshot_bytes_left;
        (bytes > 0).then(|| Remaining { bytes, millis: bytes.saturating_mul(1000).checked_div(progress.bytes_per_s) })
    };
    let add = |a: Remaining, b: Remaining| Remaining {
        bytes: a.bytes + b.bytes,
        millis: a.millis.zip(b.millis).map(|(a, b)| a.max(b)),
    };
    reports.iter().filter_map(of_node).reduce(add)
}

#[cfg(test)]
mod tests {
    use kv_core::id::{NodeId, StoreId};
    use kv_wire::report::CopyProgress;

    use super::*;

    #[test]
    fn partitions_and_snapshots_count_and_the_slowest_node_decides() {
        let stores =
            [StoreProgress { store: StoreId(4), node: NodeId(4), is_live: true, arrived: (6, 16), drained: (0, 0) }];
        let report = |node, copying| StatsReport { node: Some(NodeId(node)), copying, ..StatsReport::default() };
        let idle = CopyProgress::default();
        let reports = [
            report(2, idle),
            report(4, CopyProgress { partition_bytes: 100, partial_bytes: 200, bytes_per_s: 400, ..idle }),
            report(1, CopyProgress { snapshot_bytes_left: 50, bytes_per_s: 10, ..idle }),
        ];
        assert_eq!(remaining(&stores, &reports), Some(Remaining { bytes: 850, millis: Some(5000) }));
        assert_eq!(remaining(&stores, &reports[..1]), None);
    }
}
