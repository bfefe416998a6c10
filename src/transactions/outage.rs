//! Lets the commands of a shard fail at once when it has had no leader for a request timeout. They would otherwise
//! delay the commands for other shards that share their connection.

use std::time::Duration;

use kv_core::id::Epoch;
use kv_core::sync::lock;
use kv_node::runtime::env::{Moment, now};

use crate::group::Group;

/// While a majority is reachable, it may have elected a leader since the last search.
const SEARCH_TIME: Duration = Duration::from_millis(500);

/// A period in which every search for the leader has failed. It restarts when its conditions change.
#[derive(Clone, Copy)]
pub(crate) struct Outage {
    since: Moment,
    conditions: Conditions,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Conditions {
    reaches_majority: bool,
    epoch: Epoch,
}

impl Group {
    fn conditions(&self) -> Conditions {
        let reachable = self.host.targets().into_iter().filter(|store| self.host.is_reachable(*store)).count();
        Conditions {
            reaches_majority: 2 * reachable > self.host.replication(),
            epoch: self.host.node().ring.load().ring.epoch,
        }
    }

    /// Whether to search for the leader even without a request.
    pub(crate) fn may_be_down(&self) -> bool {
        lock(&self.client.tracker.outage).is_some() || !self.conditions().reaches_majority
    }

    pub(crate) fn on_failed_search(&self) {
        let conditions = self.conditions();
        let mut outage = lock(&self.client.tracker.outage);
        outage.take_if(|outage| outage.conditions != conditions);
        outage.get_or_insert(Outage { since: now(), conditions });
    }

    /// How long a request waits for a leader, if the shard is down.
    pub(crate) fn patience_in_outage(&self) -> Option<Duration> {
        let Outage { since, conditions } = (*lock(&self.client.tracker.outage))?;
        let is_down = since.elapsed() >= self.host.request_timeout();
        let patience = if conditions.reaches_majority { SEARCH_TIME } else { Duration::ZERO };
        (is_down && conditions == self.conditions()).then_some(patience)
    }
}
