//! Raft timeouts and snapshot settings.

use std::time::Duration;

use kv_core::election::Policy;

/// Nookeeper's timing. All voters should use the same values.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Timing {
    /// The heartbeat interval. A follower gets at most one heartbeat per round trip.
    pub heartbeat_ms: u64,
    /// The minimum election timeout; several heartbeats, and more than a round trip plus an fsync.
    pub election_min_ms: u64,
    /// The maximum election timeout. A wider range makes split votes rarer.
    pub election_max_ms: u64,
    /// The timeout for each step of connecting to a peer: TCP, TLS and the handshake.
    pub connect_timeout_ms: u64,
    /// How long a client call retries before it fails.
    pub call_timeout_ms: u64,
    /// The number of log entries between snapshots. Most of the log before a snapshot is purged.
    pub snapshot_every: u64,
}

impl Default for Timing {
    fn default() -> Timing {
        Timing {
            heartbeat_ms: 150,
            election_min_ms: 750,
            election_max_ms: 1500,
            connect_timeout_ms: 1000,
            call_timeout_ms: 10_000,
            snapshot_every: 5000,
        }
    }
}

impl Timing {
    pub(super) fn heartbeat(&self) -> Duration {
        Duration::from_millis(self.heartbeat_ms)
    }

    pub(super) fn connect_timeout(&self) -> Duration {
        Duration::from_millis(self.connect_timeout_ms)
    }

    pub(super) fn call_timeout(&self) -> Duration {
        Duration::from_millis(self.call_timeout_ms)
    }

    /// A peer that is silent for this long is presumed dead, as a leader would be.
    pub(super) fn silence(&self) -> Duration {
        Duration::from_millis(self.election_min_ms)
    }

    pub(super) fn election_policy(&self) -> Policy {
        Policy::with_timeouts(Duration::from_millis(self.election_min_ms), Duration::from_millis(self.election_max_ms))
    }

    pub(super) fn raft(&self) -> Result<openraft::Config, Box<openraft::ConfigError>> {
        let config = openraft::Config {
            cluster_name: "nookeeper".into(),
            heartbeat_interval: self.heartbeat_ms,
            // `elections` replaces openraft's timer. The two timeouts still bound a vote request, and how long a voter
            // that has heard from a leader rejects candidates.
            enable_elect: false,
            election_timeout_min: self.election_min_ms.saturating_sub(1),
            election_timeout_max: self.election_min_ms,
            // Per chunk. The last chunk is acknowledged only after the whole snapshot is installed.
            install_snapshot_timeout: self.call_timeout_ms,
            snapshot_max_chunk_size: SNAPSHOT_PIECE_BYTES,
            max_payload_entries: ENTRIES_MAX,
            snapshot_policy: openraft::SnapshotPolicy::LogsSinceLast(self.snapshot_every),
            max_in_snapshot_log_to_keep: self.snapshot_every / 4,
            // A replica that lags by more than this gets a snapshot even if the log is available.
            replication_lag_threshold: self.snapshot_every * 2,
            ..openraft::Config::default()
        };
        // openraft also uses its heartbeat interval as the timeout of an append, which must cover connecting, a round
        // trip, the transfer and an fsync. `Leader::send_heartbeats` therefore replaces that timer. The links detect a
        // dead peer without this timeout.
        let append_timeout_ms = 2 * self.election_max_ms;
        Ok(openraft::Config { enable_heartbeat: false, heartbeat_interval: append_timeout_ms, ..config.validate()? })
    }
}

/// The snapshot chunk size, which bounds how long a snapshot can delay a heartbeat.
const SNAPSHOT_PIECE_BYTES: u64 = 256 << 10;
/// The most log entries per append.
const ENTRIES_MAX: u64 = 256;
