//! The leader's duties: heartbeats, timestamping and appending commands, serving read indexes, and expiring sessions.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kv_core::backoff::Backoff;
use kv_core::mutant;
use openraft::error::RaftError;
use tokio::sync::Semaphore;
use tokio::time::{Instant, MissedTickBehavior, timeout};

use super::link::message::{LeaderReply, LeaderRequest};
use super::store::Replica;
use super::timing::Timing;
use super::types::{RaftId, Types};
use crate::state::{Action, Answer, Command};

/// The limit on pending commands. Further ones are refused.
const COMMANDS_MAX: usize = 1024;
/// The time between attempts to give up the leadership.
const RESIGNATION_BACKOFF: Backoff = Backoff::new(Duration::from_secs(4), Duration::from_secs(60));

pub(super) struct Leader {
    own: RaftId,
    raft: openraft::Raft<Types>,
    replica: Arc<Replica>,
    timing: Timing,
    permits: Semaphore,
    /// The origin of this leader's clock, which is never compared with another leader's.
    began: Instant,
    /// Whether another voter should lead.
    pub is_unfit: AtomicBool,
    is_resigning: AtomicBool,
}

impl Leader {
    pub fn new(own: RaftId, raft: openraft::Raft<Types>, replica: Arc<Replica>, timing: Timing) -> Leader {
        Leader {
            own,
            raft,
            replica,
            timing,
            permits: Semaphore::new(COMMANDS_MAX),
            began: Instant::now(),
            is_unfit: AtomicBool::new(false),
            is_resigning: AtomicBool::new(false),
        }
    }

    /// The clock for session expiry while this replica is the leader.
    pub fn now_ms(&self) -> u64 {
        self.began.elapsed().as_millis() as u64
    }

    /// Handles a request, or refuses it if this replica is not the leader. A cancelled request may still be applied.
    pub async fn answer(&self, ask: LeaderRequest) -> LeaderReply {
        let leader = self.raft.server_metrics().borrow().current_leader;
        if leader != Some(self.own) {
            let cause = leader.map_or_else(|| "no Raft leader".into(), |leader| format!("{leader} is the Raft leader"));
            return LeaderReply::Refused { cause };
        }
        if self.is_resigning.load(Ordering::Relaxed) {
            return LeaderReply::Refused { cause: "the Raft leader is handing over".into() };
        }
        match timeout(self.timing.call_timeout(), self.lead(ask)).await {
            Ok(reply) => reply,
            Err(_) => LeaderReply::Lost { cause: "the Raft leader cannot reach a majority of voters".into() },
        }
    }

    async fn lead(&self, ask: LeaderRequest) -> LeaderReply {
        match ask {
            LeaderRequest::Act(action) => self.act(action).await,
            // Confirms leadership with a majority, since a newer leader may exist.
            LeaderRequest::ReadIndex => match self.raft.get_read_log_id().await {
                Ok((id, _)) => LeaderReply::Done { index: id.map_or(0, |id| id.index), reply: Ok(Answer::Done) },
                Err(error) => LeaderReply::Refused { cause: error.to_string() },
            },
        }
    }

    async fn act(&self, action: Action) -> LeaderReply {
        let Ok(_permit) = self.permits.try_acquire() else {
            return LeaderReply::Refused { cause: format!("{COMMANDS_MAX} commands are already pending") };
        };
        // This is the only place where a replicated command is timestamped.
        match self.raft.client_write(Command { now_ms: self.now_ms(), action }).await {
            Ok(response) => LeaderReply::Done { index: response.log_id.index, reply: response.data },
            // A new leader removed the entry here, but other replicas may still have it.
            Err(RaftError::APIError(_)) => LeaderReply::Lost { cause: "the Raft leader changed".into() },
            Err(RaftError::Fatal(fatal)) => LeaderReply::Lost { cause: fatal.to_string() },
        }
    }

    /// Sends heartbeats whenever this replica is the leader. Runs until cancelled.
    pub async fn send_heartbeats(&self) {
        let mut beats = tokio::time::interval(self.timing.heartbeat());
        beats.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut may_resign_at = Instant::now();
        let mut backoff = RESIGNATION_BACKOFF;
        loop {
            beats.tick().await;
            let is_unfit = self.is_unfit.load(Ordering::Relaxed);
            if !is_unfit {
                backoff.reset();
            }
            if self.raft.server_metrics().borrow().current_leader != Some(self.own) {
                continue;
            }
            if is_unfit && Instant::now() >= may_resign_at && self.is_followed() {
                self.resign().await;
                may_resign_at = Instant::now() + backoff.next_delay();
            } else {
                // An error means that Raft has shut down.
                let _ = self.raft.trigger().heartbeat().await;
            }
        }
    }

    /// Voters that do not hear this leader need no resignation to elect another.
    fn is_followed(&self) -> bool {
        self.raft.metrics().borrow().millis_since_quorum_ack.is_some_and(|ms| ms < 4 * self.timing.election_max_ms)
    }

    /// openraft's voters reject a candidate while they hear from a leader. This one therefore sends nothing until they
    /// have elected another, which needs neither its disk nor its links.
    async fn resign(&self) {
        log::info!("giving up the leadership of the coordination service");
        self.is_resigning.store(true, Ordering::Relaxed);
        let mut metrics = self.raft.server_metrics();
        let patience = Duration::from_millis(2 * self.timing.election_max_ms);
        _ = timeout(patience, metrics.wait_for(|metrics| metrics.current_leader != Some(self.own))).await;
        self.is_resigning.store(false, Ordering::Relaxed);
    }

    /// Expires timed-out sessions until cancelled.
    pub async fn end_sessions(&self) {
        let beat = self.timing.heartbeat();
        let mut beats = tokio::time::interval(beat);
        beats.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut pauses = PauseDetector::new(beat);
        loop {
            beats.tick().await;
            if pauses.just_ended(Instant::now()) {
                continue;
            }
            let (leader, term) = {
                let metrics = self.raft.server_metrics();
                let metrics = metrics.borrow();
                (metrics.current_leader, metrics.vote.leader_id().term)
            };
            if mutant!(SessionExpiryByLocalClock) {
                self.replica.expire_by_own_clock(self.now_ms());
            } else if leader == Some(self.own) && self.replica.read(|state| state.is_expiry_due(term, self.now_ms())) {
                // A failure is retried on the next tick.
                self.answer(LeaderRequest::Act(Action::Expire)).await;
            }
        }
    }
}

/// Detects that the process was paused. Renewals that arrived meanwhile are still unread, so the first tick afterwards
/// expires no sessions.
struct PauseDetector {
    beat: Duration,
    last: Instant,
    waited: bool,
}

impl PauseDetector {
    fn new(beat: Duration) -> PauseDetector {
        PauseDetector { beat, last: Instant::now(), waited: false }
    }

    /// Whether this is the first tick after a pause. Never true twice in a row, so persistent lateness cannot block
    /// expiry.
    fn just_ended(&mut self, now: Instant) -> bool {
        let late = now.duration_since(self.last) > 2 * self.beat;
        self.last = now;
        self.waited = late && !self.waited;
        self.waited
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_beat_after_a_pause_is_left_out() {
        let beat = Duration::from_millis(100);
        let mut pauses = PauseDetector::new(beat);
        let mut now = pauses.last;
        let mut after = |beats: u32| {
            now += beat * beats;
            pauses.just_ended(now)
        };
        assert_eq!([1, 2, 50, 1, 1].map(&mut after), [false, false, true, false, false]);
        assert_eq!([50, 50, 50, 50].map(&mut after), [true, false, true, false]);
    }
}
