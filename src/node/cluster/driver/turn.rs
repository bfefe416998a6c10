//! Staggers the nodes' drivers so that normally only one of them writes.

use std::time::Duration;

use kv_coordination::registry::View;
use kv_core::id::{Epoch, NodeId};

use crate::runtime::env::Moment;

/// The extra delay per live node with a lower ID: enough for that node's write to complete.
const STAGGER: Duration = Duration::from_secs(1);

/// How long a write must have been due before `node` makes it. Zero for the live node with the lowest ID.
pub(super) fn delay(view: &View, node: NodeId) -> Duration {
    let before = view.live.keys().filter(|live| **live < node).count();
    STAGGER.saturating_mul(u32::try_from(before).unwrap_or(u32::MAX))
}

/// Measures how long a write has been due without progress.
#[derive(Default)]
pub(super) struct Turn(Option<(Progress, Moment)>);

/// The registry fields that a driver's write changes, apart from individual store records.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Progress {
    ring: Epoch,
    change: Option<(u64, bool)>,
}

impl Turn {
    pub fn nothing_is_due(&mut self) {
        self.0 = None;
    }

    /// Notes that a write is due in `view`, and returns whether it has been due for `delay`.
    pub fn has_come(&mut self, view: &View, delay: Duration, now: Moment) -> bool {
        let change = view.change.as_ref().map(|change| (change.number, change.is_running()));
        let progress = Progress { ring: view.ring.epoch, change };
        match self.0 {
            Some((seen, since)) if seen == progress => now.duration_since(since) >= delay,
            _ => {
                self.0 = Some((progress, now));
                delay.is_zero()
            }
        }
    }
}
