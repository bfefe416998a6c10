//! The leader's half of `read_lease`: while a majority has [promised](crate::raft::promise) not to vote, no other
//! leader can exist, and reads need no confirmation.
//!
//! The leader is part of that majority without a promise, because its own vote ends the lease. So does a change of the
//! members: the old voters take part in every election until this leader has applied the joint configuration.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use kv_core::id::StoreId;
use kv_core::mutant;
use kv_core::sync::lock;
use kv_node::runtime::env::{BootTime, Env};
use kv_node::runtime::tasks;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use crate::message::RaftMessage;
use crate::raft::RaftReplica;
use crate::raft::promise::{LeaseId, PROMISE_TIME};
use crate::raft::types::LogId;

/// The rest of a promise is the margin for clocks that run at different rates.
const LEASE_TIME: Duration = PROMISE_TIME.saturating_sub(Duration::from_millis(50));
const RENEWAL_INTERVAL: Duration = Duration::from_millis(150);
const _: () = assert!(LEASE_TIME.as_millis() < PROMISE_TIME.as_millis(), "a lease must end before its promises");

pub struct ReadLease {
    replica: Arc<RaftReplica>,
    state: Mutex<State>,
    renewal_due: Notify,
}

struct State {
    id: LeaseId,
    /// Whether any follower may have made a promise for `id`.
    has_asked: bool,
    renew_at: Option<BootTime>,
    grant: Option<Grant>,
}

struct Grant {
    until: BootTime,
    membership: Option<LogId>,
    followers: Vec<StoreId>,
}

impl ReadLease {
    pub(super) fn new(replica: Arc<RaftReplica>, term: u64) -> ReadLease {
        let state = State { id: LeaseId { term, number: 0 }, has_asked: false, renew_at: None, grant: None };
        ReadLease { replica, state: Mutex::new(state), renewal_due: Notify::new() }
    }

    /// Returns whether the lease is valid now, and starts a renewal if one is due.
    pub(super) fn check_and_renew(&self) -> bool {
        let now = self.env().boot_time();
        let mut state = lock(&self.state);
        if Some(now) >= state.renew_at {
            state.renew_at = Some(now + RENEWAL_INTERVAL);
            self.renewal_due.notify_one();
        }
        state.grant.as_ref().is_some_and(|grant| {
            now < grant.until
                && grant.membership == self.replica.machine.membership_id()
                && self.replica.is_in_term(state.id.term)
        })
    }

    /// Ends the lease, and lets the followers vote at once. The leader must have stopped serving.
    pub fn give_up(&self) {
        let mut state = lock(&self.state);
        if !std::mem::take(&mut state.has_asked) {
            debug_assert!(state.grant.is_none() || mutant!(KeepLeaseInHandover), "a lease needs promises");
            return;
        }
        if !mutant!(KeepLeaseInHandover) {
            state.grant = None;
        }
        self.observe(&state);
        let ended = state.id;
        state.id.number += 1;
        for voter in self.replica.membership().voter_ids().filter(|id| *id != self.replica.id) {
            let network = self.replica.network.clone();
            // A voter that misses this waits for its promise to expire.
            tasks::spawn(async move { drop(network.call(voter, RaftMessage::EndLease(ended)).await) });
        }
    }

    pub(super) async fn renew_on_demand(self: Arc<ReadLease>, is_serving: watch::Receiver<bool>) {
        let host = &self.replica.storage.host;
        loop {
            self.renewal_due.notified().await;
            if *is_serving.borrow() && host.has_read_lease() {
                // Reads are confirmed one by one if this fails.
                _ = timeout(LEASE_TIME, self.renew()).await;
            }
        }
    }

    async fn renew(&self) -> Option<()> {
        let quorum = self.replica.quorum()?;
        let id = {
            let mut state = lock(&self.state);
            state.has_asked = true;
            state.id
        };
        let asked_at = self.env().boot_time();
        let ask =
            async |voter| self.replica.network.call(voter, RaftMessage::RenewLease(id)).await.map(|_| voter.store);
        let mut promises = FuturesUnordered::from_iter(quorum.followers.iter().copied().map(ask));
        let mut followers = vec![];
        while followers.len() < quorum.followers_needed() {
            followers.extend(promises.next().await?);
        }
        let start = if mutant!(ReadLeaseFromReply) { self.env().boot_time() } else { asked_at };
        let mut state = lock(&self.state);
        if state.id == id {
            debug_assert!(state.has_asked, "`give_up` would not end this lease");
            debug_assert!(
                2 * (followers.len() + 1) > quorum.followers.len() + 1,
                "every majority must include the leader or a follower that has promised"
            );
            state.grant = Some(Grant { until: start + LEASE_TIME, membership: quorum.membership, followers });
            self.observe(&state);
        }
        Some(())
    }

    fn observe(&self, State { id, grant, .. }: &State) {
        let Some(observer) = self.env().observer() else { return };
        let group = self.replica.storage.host.group;
        match grant {
            Some(grant) => {
                observer.read_lease(group, id.term, &grant.followers, grant.until.since(self.env().boot_time()))
            }
            None => observer.read_lease(group, id.term, &[], Duration::ZERO),
        }
    }

    fn env(&self) -> &Env {
        &self.replica.storage.host.node().env
    }
}
