//! The `[timing]` section.

use std::time::Duration;

use serde::Deserialize;

use super::complaint::Complaint;
use super::problem::Problems;
use super::source::Source;
use super::values::{TIB, milliseconds, within};

/// A node's timeouts and intervals.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a table")]
pub struct Timing {
    /// For requests without their own timeout. The outcome of a write that times out may be unknown.
    #[serde(deserialize_with = "milliseconds")]
    pub request_timeout_ms: u64,
    /// Time between pings of a peer. Idle peers of a cluster with more than five nodes get fewer.
    #[serde(deserialize_with = "milliseconds")]
    pub ping_interval_ms: u64,
    /// Silence after which a peer is marked down, its link is closed and fallbacks are used.
    #[serde(deserialize_with = "milliseconds")]
    pub peer_timeout_ms: u64,
    /// For each step of dialling a peer after the name lookup: TCP, TLS and the handshake.
    #[serde(deserialize_with = "milliseconds")]
    pub connect_timeout_ms: u64,
    /// Initial reconnect backoff. It doubles on each failure, and the actual delay is 50% to 100% of it.
    #[serde(deserialize_with = "milliseconds")]
    pub reconnect_min_ms: u64,
    #[serde(deserialize_with = "milliseconds")]
    pub reconnect_max_ms: u64,
    /// A read is hedged to another replica after the slow one's recent 95th percentile, but no earlier than this.
    #[serde(deserialize_with = "milliseconds")]
    pub hedge_min_ms: u64,
    /// Upper bound of the hedge delay, also used for a replica without latency history.
    #[serde(deserialize_with = "milliseconds")]
    pub hedge_max_ms: u64,
    /// Repairs over this rate are skipped and left to later reads.
    #[serde(deserialize_with = "within::<_, _, 1, TIB>")]
    pub read_repair_bytes_per_s_max: u64,
    /// Time between attempts to deliver hints to live peers.
    #[serde(deserialize_with = "milliseconds")]
    pub handoff_interval_ms: u64,
    /// Slower requests are logged with a breakdown of their latency.
    #[serde(deserialize_with = "milliseconds")]
    pub slow_request_ms: u64,
    /// How long requests in flight may run after SIGTERM.
    #[serde(deserialize_with = "milliseconds")]
    pub drain_timeout_ms: u64,
}

impl Default for Timing {
    fn default() -> Self {
        Timing {
            request_timeout_ms: 5000,
            ping_interval_ms: 250,
            peer_timeout_ms: 1000,
            connect_timeout_ms: 1000,
            reconnect_min_ms: 50,
            reconnect_max_ms: 2000,
            hedge_min_ms: 5,
            hedge_max_ms: 200,
            read_repair_bytes_per_s_max: 16 << 20,
            handoff_interval_ms: 1000,
            slow_request_ms: 500,
            drain_timeout_ms: 10_000,
        }
    }
}

impl Timing {
    /// Silence after which the accepting end closes a link. The dialling end has closed it long before.
    pub fn link_silence(&self) -> Duration {
        Duration::from_millis(self.peer_timeout_ms * 3)
    }

    /// Silence after which requests avoid a peer, provided that other nodes can serve them.
    pub fn silence(&self) -> Duration {
        Duration::from_millis(self.peer_timeout_ms) / 2
    }

    pub fn request_timeout(&self) -> Duration {
        Duration::from_millis(self.request_timeout_ms)
    }

    /// How long one Redis command or transaction may work.
    pub fn command_time_max(&self) -> Duration {
        4 * self.request_timeout()
    }

    pub(super) fn check(&self, source: &Source, problems: &mut Problems) {
        for (key, value, bound, limit) in [
            ("timing.reconnect_min_ms", self.reconnect_min_ms, "timing.reconnect_max_ms", self.reconnect_max_ms),
            ("timing.hedge_min_ms", self.hedge_min_ms, "timing.hedge_max_ms", self.hedge_max_ms),
            ("timing.hedge_max_ms", self.hedge_max_ms, "timing.request_timeout_ms", self.request_timeout_ms),
        ] {
            if value > limit {
                problems.push(source.problem(key, Complaint::Above { value, bound, limit }));
            }
        }
        let (ping_ms, timeout_ms) = (self.ping_interval_ms, self.peer_timeout_ms);
        if ping_ms > timeout_ms / 2 {
            problems.push(source.problem("timing.ping_interval_ms", Complaint::PingTooRare { ping_ms, timeout_ms }));
        }
    }
}
