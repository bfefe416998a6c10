//! Slows the transfer of a snapshot while requests arrive, as `[transfer]` does for partitions.

use std::ops::Range;
use std::time::Duration;

use kv_core::transfer::{Haste, Share, Whom};

/// A chunk that took longer was interrupted, and kept no node busy meanwhile.
const CHARGE_MAX: Duration = Duration::from_millis(500);

/// Counters that grow with the sender's load.
#[derive(Clone, Copy, Default, PartialEq)]
pub(super) struct Load {
    pub requests: u64,
    pub log_bytes: u64,
}

pub(super) struct SnapshotThrottle {
    share: Share,
    first_log_bytes: u64,
    last: Load,
    sent_bytes: u64,
}

impl SnapshotThrottle {
    /// The network's `round_trip` is not charged.
    pub fn new(busy_percent_max: u32, load: Load, round_trip: Duration) -> SnapshotThrottle {
        let mut share = Share::new(busy_percent_max, Duration::ZERO);
        share.spend(Whom::Own, Duration::ZERO, round_trip, Haste::Full);
        SnapshotThrottle { share, first_log_bytes: load.log_bytes, last: load, sent_bytes: 0 }
    }

    /// Returns the pause before the next chunk, or `None` if the transfer should run at full speed.
    pub fn on_chunk_sent(&mut self, bytes: u64, time: Range<Duration>, load: Load) -> Option<Duration> {
        self.sent_bytes += bytes;
        let is_idle = std::mem::replace(&mut self.last, load) == load;
        // The receiver also needs the log that is written meanwhile, and the leader keeps only so much of it.
        let is_behind = 2 * load.log_bytes.saturating_sub(self.first_log_bytes) > self.sent_bytes;
        if is_idle || is_behind {
            return None;
        }
        self.share.served(load.requests + load.log_bytes, time.end);
        self.share.spend(Whom::Own, time.start.max(time.end.saturating_sub(CHARGE_MAX)), time.end, Haste::Full);
        Some(self.share.wait(time.end))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds that 1,000 chunks of 1,000 bytes take, at 10 ms each and with this load during each.
    fn seconds(round_trip_ms: u64, requests: u64, log_bytes: u64) -> f64 {
        let mut clock = Duration::from_millis(round_trip_ms);
        let mut throttle = SnapshotThrottle::new(25, Load::default(), clock);
        for chunk in 1..=1000 {
            let end = clock + Duration::from_millis(10);
            let load = Load { requests: chunk * requests, log_bytes: chunk * log_bytes };
            clock = end + throttle.on_chunk_sent(1000, clock..end, load).unwrap_or_default();
        }
        clock.as_secs_f64().round()
    }

    #[test]
    fn a_snapshot_takes_its_share_of_the_time_while_requests_arrive() {
        assert_eq!([seconds(0, 0, 0), seconds(0, 1, 0), seconds(0, 0, 100)], [10.0, 40.0, 40.0]);
    }

    #[test]
    fn a_snapshot_does_not_pause_on_a_distant_link_or_behind_a_fast_log() {
        assert_eq!([seconds(9, 1, 0), seconds(0, 1, 600)], [10.0, 10.0]);
    }
}
