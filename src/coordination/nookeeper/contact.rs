//! Tracks contact with the Raft leader.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior};

use super::store::Replica;
use super::timing::Timing;
use super::types::{RaftId, Types};

/// Records the leader's heartbeats, and suspends local sessions when they stop.
pub(super) struct Contact {
    own: RaftId,
    raft: openraft::Raft<Types>,
    replica: Arc<Replica>,
    timing: Timing,
    heard: watch::Sender<Option<Instant>>,
}

impl Contact {
    pub fn new(own: RaftId, raft: openraft::Raft<Types>, replica: Arc<Replica>, timing: Timing) -> Contact {
        Contact { own, raft, replica, timing, heard: watch::channel(None).0 }
    }

    /// Records an accepted message from the leader.
    pub fn touch(&self) {
        self.heard.send_replace(Some(Instant::now()));
    }

    /// Records that a long message is arriving from `caller`. If that is the leader, its heartbeats are behind it.
    pub fn on_receiving(&self, caller: RaftId) {
        if self.raft.server_metrics().borrow().current_leader == Some(caller) {
            self.touch();
        }
    }

    /// Subscribes to the time of the last leader message.
    pub fn heard(&self) -> watch::Receiver<Option<Instant>> {
        self.heard.subscribe()
    }

    /// The time since the last message from the leader or, on the leader, since a majority last acknowledged it. `None`
    /// if there is no leader or no message yet.
    pub fn last(&self) -> Option<Duration> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        metrics.running_state.as_ref().ok()?;
        if metrics.current_leader? == self.own {
            metrics.millis_since_quorum_ack.map(Duration::from_millis)
        } else {
            self.heard.borrow().map(|at| at.elapsed())
        }
    }

    /// Monitors the leader until cancelled.
    pub async fn watch(&self) {
        let mut beats = tokio::time::interval(self.timing.heartbeat());
        beats.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let patience = Duration::from_millis(self.timing.election_max_ms);
        let (mut known, mut connected) = (None, false);
        loop {
            beats.tick().await;
            let (leader, term) = {
                let metrics = self.raft.server_metrics();
                let metrics = metrics.borrow();
                (metrics.current_leader, metrics.vote.leader_id().term)
            };
            if leader.is_some() && known != Some((leader, term)) {
                known = Some((leader, term));
                let who = leader.map_or_else(String::new, |leader| leader.to_string());
                log::info!("{who} is the Raft leader in term {term}");
            }
            let hears = self.last().is_some_and(|ago| ago <= patience);
            if hears != connected {
                connected = hears;
                if !hears {
                    let failed =
                        self.raft.metrics().borrow().running_state.as_ref().err().map(|fatal| format!(": {fatal}"));
                    let why = failed.unwrap_or_default();
                    log::warn!("lost contact with the Raft leader of the coordination service{why}");
                }
                self.tell(hears);
            }
        }
    }

    /// Marks all local sessions as connected or suspended.
    pub fn tell(&self, connected: bool) {
        for session in self.replica.read(|state| Vec::from_iter(state.sessions())) {
            self.replica.set_connected(session, connected);
        }
    }
}
