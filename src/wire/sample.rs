//! The status and traffic of one node, for the web console. It is small, because a console polls every node.

use serde::{Deserialize, Serialize};

use super::report::StatusReport;

/// The upper bounds of the latency buckets. The last bucket also has all slower requests. Part of the protocol.
pub const LATENCY_BOUNDS_US: [u64; 28] = [
    50, 100, 150, 200, 300, 500, 700, 1_000, 1_500, 2_000, 3_000, 5_000, 7_000, 10_000, 15_000, 20_000, 30_000, 50_000,
    70_000, 100_000, 150_000, 200_000, 300_000, 500_000, 1_000_000, 2_000_000, 5_000_000, 10_000_000,
];

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Sample {
    /// Its peers include all unreachable ones. Its disk usage may be some seconds old.
    pub status: StatusReport,
    pub traffic: TrafficReport,
    /// Negative also if the node's public certificate is invalid.
    pub certificate_left_s: Option<i64>,
}

/// The requests of a node's own clients since it started.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TrafficReport {
    /// One count for each of [`LATENCY_BOUNDS_US`].
    pub reads: Vec<u64>,
    pub writes: Vec<u64>,
    /// Valid requests that failed.
    pub errors: u64,
}
