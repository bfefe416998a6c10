//! Knows which store leads a shard, and searches for the leader when requests get no answer.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kv_core::id::StoreId;
use kv_core::sync::lock;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use crate::group::Group;
use crate::host::IDLE_INTERVAL;
use crate::message::LeaderTerm;
use crate::outage::Outage;

/// The leader is checked at this interval while requests get no answers.
pub const PROBE_INTERVAL: Duration = Duration::from_millis(500);
const SEARCH_DELAY_MIN: Duration = Duration::from_millis(5);
const SEARCH_DELAY_MAX: Duration = Duration::from_millis(100);

/// The latest leader that this node has heard of.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub struct KnownLeader {
    pub route: LeaderTerm,
    /// Requests are sent only while this is believed.
    pub is_serving: bool,
}

#[derive(Default)]
pub struct LeaderTracker {
    /// Each request in progress holds a receiver.
    known: watch::Sender<KnownLeader>,
    search_needed: Notify,
    /// The [read-only](crate::read_only) leader that the last search has found.
    read_only_leader: Mutex<Option<StoreId>>,
    pub outage: Mutex<Option<Outage>>,
    responses: AtomicU64,
}

impl LeaderTracker {
    pub fn known(&self) -> KnownLeader {
        *self.known.borrow()
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<KnownLeader> {
        self.known.subscribe()
    }

    pub(super) fn read_only_leader(&self) -> Option<StoreId> {
        *lock(&self.read_only_leader)
    }

    pub fn learn(&self, route: LeaderTerm) {
        *lock(&self.outage) = None;
        *lock(&self.read_only_leader) = None;
        self.known.send_if_modified(|known| {
            // A late answer from an earlier term must not bring back a deposed leader.
            if route < known.route {
                return false;
            }
            // A notification would make all requests in flight start another attempt.
            if route == known.route && known.is_serving {
                return false;
            }
            *known = KnownLeader { route, is_serving: true };
            true
        });
    }

    fn learn_read_only(&self, route: LeaderTerm) {
        *lock(&self.outage) = None;
        *lock(&self.read_only_leader) = Some(route.leader);
        self.known.send_modify(|known| {
            // A later term may have been learned during the search.
            if route >= known.route {
                *known = KnownLeader { route, is_serving: false };
            }
        });
    }

    pub(super) fn doubt_read_only(&self, leader: StoreId) {
        lock(&self.read_only_leader).take_if(|known| *known == leader);
    }

    /// Stops sending requests to this leader until a search has confirmed it or found another.
    pub(super) fn doubt(&self, route: LeaderTerm) {
        let has_changed = self.known.send_if_modified(|known| {
            // The failure of an earlier leader says nothing about its successor.
            if known.route != route || !known.is_serving {
                return false;
            }
            known.is_serving = false;
            true
        });
        if has_changed {
            self.request_search();
        }
    }

    /// Accepts earlier leaders again.
    pub fn forget(&self, route: LeaderTerm) {
        self.known.send_if_modified(|known| {
            if known.route != route || *known == KnownLeader::default() {
                return false;
            }
            *known = KnownLeader::default();
            true
        });
    }

    pub(super) fn request_search(&self) {
        self.search_needed.notify_one();
    }

    pub(super) fn count_response(&self) {
        self.responses.fetch_add(1, Ordering::Relaxed);
    }

    /// Makes the requests that wait for a leader check whether the group has been closed.
    pub fn wake_unrouted(&self) {
        self.known.send_if_modified(|known| !known.is_serving);
    }

    pub fn has_requests(&self) -> bool {
        self.known.receiver_count() > 0
    }
}

impl Group {
    /// Keeps the known leader up to date while there are requests, and while the shard may be down.
    pub(crate) async fn follow_leader(self: Arc<Group>) {
        let tracker = &self.client.tracker;
        let mut search_delay = SEARCH_DELAY_MIN;
        let mut earlier_responses = 0;
        loop {
            // Only requests that lack a leader are a reason to search again at once.
            if tracker.known().is_serving || !tracker.has_requests() {
                let delay = if self.host.is_only_node() { self.host.until_tick(IDLE_INTERVAL) } else { PROBE_INTERVAL };
                let _ = timeout(delay, tracker.search_needed.notified()).await;
            }
            let known = tracker.known();
            let responses = tracker.responses.load(Ordering::Relaxed);
            let has_responses = responses != earlier_responses;
            earlier_responses = responses;
            if has_responses {
                search_delay = SEARCH_DELAY_MIN;
            }
            // A leader that answers needs no probe.
            if known.is_serving && has_responses {
                continue;
            }
            if !tracker.has_requests() && !self.may_be_down() {
                continue;
            }
            self.search_leader(known).await;
            if !known.is_serving {
                sleep(search_delay).await;
                search_delay = (search_delay + search_delay / 4).min(SEARCH_DELAY_MAX);
            }
        }
    }

    async fn search_leader(&self, known: KnownLeader) {
        let tracker = &self.client.tracker;
        match self.find_leader(known.route).await {
            Some(leading) if leading.is_serving => tracker.learn(leading.route),
            Some(leading) if leading.is_read_only => tracker.learn_read_only(leading.route),
            // What this node has learned during the search is newer than the search's failure.
            _ if tracker.known() != known => {}
            _ => {
                *lock(&tracker.read_only_leader) = None;
                tracker.doubt(known.route);
                self.on_failed_search();
            }
        }
    }
}
