//! The Raft election timer, which follows the rules of [`kv_core::election`].
//!
//! openraft randomizes its election timeout only once, at startup. A term has a single leader here, because sessions
//! identify leaders by term, so two voters with similar timeouts could split every vote. This module replaces that
//! timer. A candidate that splits a vote retries almost immediately.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use openraft::ServerState;
use openraft::raft::{VoteRequest, VoteResponse};
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::sync::Notify;
use tokio::time::{Duration, Instant, sleep_until};

use super::ask::LeaderClient;
use super::contact::Contact;
use super::first_election::FirstElection;
use super::poll::could_win;
use super::types::RaftId;

/// Why this replica's last vote requests were rejected.
#[derive(Clone, Default, Debug)]
pub(super) struct Rejections {
    /// A voter had voted for another candidate in the same term.
    split: Arc<Notify>,
}

impl Rejections {
    /// Records a vote response. `at_once` is true if it arrived within a heartbeat interval. A slower split is ignored,
    /// because candidates that retry faster than responses arrive would disrupt each other forever.
    pub fn note(&self, asked: &VoteRequest<RaftId>, said: &VoteResponse<RaftId>, at_once: bool) {
        if at_once
            && said.last_log_id <= asked.last_log_id
            && !said.vote.committed
            && said.vote != asked.vote
            && said.vote.leader_id.term == asked.vote.leader_id.term
        {
            self.split.notify_one();
        }
    }
}

/// Starts an election whenever the timeout passes without a leader message or a change of vote. Runs until cancelled.
pub(super) async fn stand(
    local: &LeaderClient,
    contact: &Contact,
    rejections: &Rejections,
    mut first: FirstElection,
    mut rng: StdRng,
) {
    let LeaderClient { own, raft, timing, leader, .. } = local;
    let policy = timing.election_policy();
    let mut within = |range: RangeInclusive<Duration>| {
        let range_ms = range.start().as_millis() as u64..=range.end().as_millis() as u64;
        Instant::now() + Duration::from_millis(rng.random_range(range_ms))
    };
    let timeout = policy.timeout(0, Duration::ZERO);
    let usual = || {
        let turn = policy.turn(0, leader.is_unfit.load(Ordering::Relaxed));
        *timeout.start() + turn..=*timeout.end() + turn
    };
    let soon = Duration::ZERO..=2 * timing.heartbeat();
    let mut metrics = raft.server_metrics();
    let mut heard = contact.heard();
    let mut vote = metrics.borrow_and_update().vote;
    let is_only_voter = metrics.borrow().membership_config.voter_ids().eq([*own]);
    let mut at = if is_only_voter { Instant::now() } else { within(usual()) };
    loop {
        tokio::select! {
            biased;
            Ok(()) = heard.changed() => {
                local.is_leaderless.store(false, Ordering::Relaxed);
                at = within(usual());
            }
            Ok(()) = metrics.changed() => {
                let present = metrics.borrow_and_update().vote;
                if present != vote {
                    vote = present;
                    local.is_leaderless.store(false, Ordering::Relaxed);
                    at = within(usual());
                }
            }
            () = rejections.split.notified() => at = within(soon.clone()),
            () = sleep_until(at) => {
                at = within(usual());
                let (state, votes) = {
                    let metrics = metrics.borrow();
                    let mut voters = metrics.membership_config.membership().voter_ids();
                    (metrics.state, voters.any(|id| id == *own))
                };
                if !votes || state == ServerState::Leader {
                    continue;
                }
                let mut news = heard.clone();
                let may_win = tokio::select! {
                    biased;
                    Ok(()) = news.changed() => continue,
                    may_win = could_win(local) => may_win,
                };
                if metrics.borrow().vote != vote {
                    continue;
                }
                local.is_leaderless.store(!may_win, Ordering::Relaxed);
                if !may_win {
                    // The fitter voters have had their turn.
                    at = within(timeout.clone());
                    continue;
                }
                at = within(usual());
                if first.prepare(local).await && raft.trigger().elect().await.is_err() {
                    // Raft has shut down.
                    std::future::pending::<()>().await;
                }
            }
        }
    }
}
