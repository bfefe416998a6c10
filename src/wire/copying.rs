//! A node's part in the copying of a rebalance. It is reported as counters of a [`StatsReport`].

use crate::report::StatsReport;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct CopyProgress {
    /// The mean size of the partitions that the node has begun to receive.
    pub partition_bytes: u64,
    /// How much it has of those that have not arrived yet.
    pub partial_bytes: u64,
    /// What remains of the Raft snapshots that it is sending.
    pub snapshot_bytes_left: u64,
    /// The recent rate of both.
    pub bytes_per_s: u64,
}

const NAMES: [&str; 4] = ["copy_partition_bytes", "copy_partial_bytes", "copy_snapshot_bytes_left", "copy_bytes_per_s"];

impl CopyProgress {
    pub fn of(report: &StatsReport) -> CopyProgress {
        let value = |wanted| report.counters.iter().find(|(name, _)| name == wanted).map_or(0, |(_, value)| *value);
        let [partition_bytes, partial_bytes, snapshot_bytes_left, bytes_per_s] = NAMES.map(value);
        CopyProgress { partition_bytes, partial_bytes, snapshot_bytes_left, bytes_per_s }
    }

    /// Omits zeros.
    pub fn into_counters(self) -> impl Iterator<Item = (String, u64)> {
        let values = [self.partition_bytes, self.partial_bytes, self.snapshot_bytes_left, self.bytes_per_s];
        NAMES.into_iter().map(String::from).zip(values).filter(|(_, value)| *value > 0)
    }
}
