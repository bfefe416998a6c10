//! A follower's half of `read_lease`: its promise to vote for no replica, including itself, for a short time.
//!
//! Raft stores a vote before it acts on it, so the log keeps the promise by delaying that write. A promise is not
//! stored. A replica that opens assumes the longest one that it could have made.

use std::sync::Arc;
use std::time::Duration;

use kv_core::mutant;
use kv_core::sync::lock;
use kv_node::runtime::env::BootTime;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::host::Host;

/// Part of the protocol: leaders count on it, and so does a node that restarts with another release.
pub const PROMISE_TIME: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct LeaseId {
    pub term: u64,
    /// Increases when the leader gives its lease up, so that a delayed message cannot end a later one.
    pub number: u64,
}

pub struct Promise {
    host: Arc<Host>,
    state: watch::Sender<State>,
}

#[derive(Default)]
struct State {
    /// The oldest lease that may still be renewed.
    lease: LeaseId,
    /// Whether the durable vote is for the leader of that term, and no other vote is on its way.
    is_following: bool,
    until: Option<BootTime>,
    /// For the promises of earlier terms and starts, which no message ends.
    inherited_until: Option<BootTime>,
}

impl State {
    fn follow(&mut self, term: u64) {
        debug_assert!(term >= self.lease.term, "a replica must not return to the leader of an earlier term");
        self.lease = self.lease.max(LeaseId { term, number: 0 });
        self.is_following = true;
        self.inherited_until = self.inherited_until.max(self.until.take());
    }

    fn renew(&mut self, lease: LeaseId, until: BootTime) -> bool {
        let is_granted = self.is_following && lease.term == self.lease.term && lease >= self.lease;
        if is_granted {
            self.lease = lease;
            self.until = self.until.max(Some(until));
        }
        is_granted
    }

    fn end(&mut self, lease: LeaseId) {
        if lease.term == self.lease.term && lease >= self.lease {
            self.lease.number = lease.number + 1;
            self.until = None;
        }
    }

    fn expiry(&self) -> Option<BootTime> {
        self.until.max(self.inherited_until)
    }
}

impl Promise {
    /// `followed_term` is that of the stored vote, if it is for another replica that has won.
    pub(super) fn new(host: Arc<Host>, followed_term: Option<u64>) -> Promise {
        let mut state = State::default();
        if let Some(term) = followed_term {
            state.follow(term);
            if !mutant!(ForgetPromise) {
                let of_last_start = host.node().env.started() + PROMISE_TIME;
                state.inherited_until = Some(of_last_start).max(*lock(&host.shared.promised_until));
            }
        }
        Promise { host, state: watch::Sender::new(state) }
    }

    /// Call it once the vote for the leader of `term` is durable.
    pub(super) fn follow(&self, term: u64) {
        self.state.send_modify(|state| state.follow(term));
    }

    pub(super) fn refuse_renewals(&self) {
        self.state.send_modify(|state| state.is_following = false);
    }

    /// Returns whether the promise was made.
    pub(super) fn renew(&self, lease: LeaseId) -> bool {
        let mut latest = lock(&self.host.shared.promised_until);
        let until = *latest.insert(self.host.node().env.boot_time() + PROMISE_TIME);
        self.state.send_if_modified(|state| state.renew(lease, until))
    }

    pub(super) fn end(&self, lease: LeaseId) {
        self.state.send_modify(|state| state.end(lease));
    }

    pub async fn await_expiry(&self) {
        let mut state = self.state.subscribe();
        loop {
            let now = self.host.node().env.boot_time();
            let Some(until) = state.borrow_and_update().expiry().filter(|until| *until > now) else { return };
            _ = timeout(until.since(now), state.changed()).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> BootTime {
        BootTime::after_boot(Duration::from_millis(ms))
    }

    #[test]
    fn delayed_messages_neither_end_a_later_lease_nor_revive_an_earlier_one() {
        let first = LeaseId { term: 3, number: 0 };
        let second = LeaseId { term: 3, number: 1 };
        let mut state = State::default();
        state.follow(3);
        assert!(state.renew(first, at(500)));
        assert!(state.renew(second, at(600)));
        state.end(first);
        assert_eq!(state.expiry(), Some(at(600)));
        state.end(second);
        assert!(!state.renew(second, at(700)));
        assert_eq!(state.expiry(), None);
    }

    #[test]
    fn only_the_followed_leader_gets_a_promise_and_the_next_one_cannot_end_it() {
        let lease = |term| LeaseId { term, number: 0 };
        let mut state = State::default();
        assert!(!state.renew(lease(0), at(500)));
        state.follow(3);
        assert_eq!([2, 3, 4].map(|term| state.renew(lease(term), at(500))), [false, true, false]);
        state.follow(4);
        state.end(lease(4));
        assert_eq!(state.expiry(), Some(at(500)));
    }
}
