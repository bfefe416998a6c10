//! The clock for sessions and leases.
//!
//! The service keeps counting while a client's machine is suspended, so the client must count that time too.
//! `tokio::time::Instant` stops during suspend and would let a lease outlive its session.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// Monotonic time since boot, including suspend. Not affected by simulated time.
pub fn since_boot() -> Duration {
    let time = clock_gettime(ClockId::Boottime);
    // Time since boot is never negative.
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}
