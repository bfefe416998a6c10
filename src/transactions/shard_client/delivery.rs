//! Sends one request to each successive leader, until one has answered or the time is up.

use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{Either, OptionFuture};
use kv_core::group::Phase;
use kv_core::id::StoreId;
use kv_core::mutant;
use kv_core::request::{Failure, Kind};
use kv_core::sync::lock;
use kv_node::runtime::env::{Moment, now};
use tokio::sync::oneshot;
use tokio::time::{sleep_until, timeout_at};

use super::tracker::{KnownLeader, PROBE_INTERVAL};
use crate::group::Group;
use crate::leader::ResponseChannel;
use crate::message::{Executed, LeaderTerm, Message, Response};
use crate::raft::types::ReplicaId;
use crate::state::{LeaderRequest, WaitMode};

/// With a live leader, a request may wait for this many scripts that each take the request timeout.
const TIMEOUTS_MAX: u32 = 12;
/// A blocked request is sent again at this interval, and keeps its place.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(3600);

/// Resolves when a blocked request should stop waiting: to [`WaitMode::Run`] for a last try, or to
/// [`WaitMode::Cancel`].
pub type Interrupt<'a> = Pin<&'a mut (dyn Future<Output = WaitMode> + Send)>;

pub(super) struct Delivery<'a, 'i> {
    group: &'a Group,
    request: LeaderRequest,
    kind: Kind,
    deadline: Option<Moment>,
    /// `None` once it has resolved.
    interrupt: Option<Interrupt<'i>>,
    may_block: bool,
    /// That of the request's slot.
    has_unsettled_write: &'a AtomicBool,
    /// Whether an earlier write of the slot may still take effect.
    follows_write: bool,
    /// Whether an attempt was sent that no leader has refused.
    may_have_run: bool,
    /// When the request last had a leader that seemed to work.
    served_at: Moment,
}

/// The end of one attempt.
struct AttemptResult {
    route: LeaderTerm,
    /// Whether an earlier attempt may have run.
    may_have_run_before: bool,
    /// `None` if the link broke, or the leader dropped the request.
    response: Option<Response>,
}

impl<'a, 'i> Delivery<'a, 'i> {
    #[inline(always)]
    pub fn new(
        group: &'a Group,
        request: LeaderRequest,
        kind: Kind,
        deadline: Option<Moment>,
        interrupt: Option<Interrupt<'i>>,
        has_unsettled_write: &'a AtomicBool,
    ) -> Delivery<'a, 'i> {
        Delivery {
            group,
            request,
            kind,
            deadline,
            may_block: interrupt.is_some(),
            interrupt,
            has_unsettled_write,
            follows_write: has_unsettled_write.load(Ordering::Relaxed),
            may_have_run: false,
            served_at: now(),
        }
    }

    pub async fn run(&mut self) -> Result<Executed, Failure> {
        let mut leaders = self.group.client.tracker.subscribe();
        // The latest attempt, until its response arrives.
        let mut in_flight = pin!(None);
        loop {
            let leader = *leaders.borrow_and_update();
            let began = now();
            let mut limit = self.time_limit(leader, began);
            if let Some(store) = self.read_only_leader(leader) {
                match Box::pin(self.ask_read_only(store, limit)).await? {
                    Some(executed) => return Ok(executed),
                    None => continue,
                }
            }

            if mutant!(RetryInChild)
                && self.may_have_written()
                && let Some(spec) = self.group.host.spec().filter(|spec| spec.phase == Phase::Closing)
            {
                return Err(Failure::Moved { epoch: spec.since });
            }
            let awaits_response = leader.is_serving || self.group.is_removed();
            if leader.is_serving {
                // The leader answers only a request's latest attempt.
                in_flight.set(None);
                if began < limit {
                    in_flight.set(Some(self.send_attempt(leader.route)));
                }
            } else if awaits_response {
                // The supervisor of a removed group no longer looks for a leader, so only the attempt in flight can
                // still tell whether a write took effect.
                if self.kind == Kind::Read || in_flight.is_none() {
                    return Err(self.unanswered());
                }
            } else {
                self.group.client.tracker.request_search();
                limit = self.shorten_in_outage(limit, began)?;
            }

            let response = if awaits_response { in_flight.as_mut().as_pin_mut() } else { None };
            tokio::select! {
                biased;
                Some(result) = OptionFuture::from(response) => {
                    in_flight.set(None);
                    if let Some(executed) = self.on_result(result) {
                        return Ok(executed);
                    }
                }
                _ = leaders.changed() => {}
                Some(mode) = OptionFuture::from(self.interrupt.as_mut()) => {
                    // The next attempt tells the leader to stop waiting.
                    self.request.mode = mode;
                    self.interrupt = None;
                }
                () = sleep_until(limit) => self.on_timeout(leader.route)?,
            }
            self.extend_if_served(leader, began);
        }
    }

    fn may_have_written(&self) -> bool {
        self.may_have_run && self.kind == Kind::Write
    }

    fn unanswered(&self) -> Failure {
        self.group.unanswered(self.may_have_written())
    }

    fn time_limit(&self, leader: KnownLeader, began: Moment) -> Moment {
        if let Some(deadline) = self.deadline {
            deadline
        } else if !leader.is_serving {
            self.served_at + self.group.host.request_timeout()
        } else if self.request.mode == WaitMode::Wait {
            began + 2 * WAIT_MAX
        } else {
            self.served_at + TIMEOUTS_MAX * self.group.host.request_timeout()
        }
    }

    /// A request that has had no effect need not wait as long if the shard is known to be down.
    fn shorten_in_outage(&self, limit: Moment, began: Moment) -> Result<Moment, Failure> {
        if self.may_have_run {
            return Ok(limit);
        }
        match self.group.patience_in_outage() {
            Some(Duration::ZERO) => Err(self.unanswered()),
            Some(patience) => Ok(limit.min(began + patience)),
            None => Ok(limit),
        }
    }

    /// A blocked request outlasts any number of leaders. Others must end even if each attempt takes long.
    fn extend_if_served(&mut self, leader: KnownLeader, began: Moment) {
        // The tracker would have doubted a dead leader within this time.
        let was_served = leader.is_serving && began.elapsed() > 2 * PROBE_INTERVAL;
        if was_served && (self.may_block || self.request.attempt.retry < TIMEOUTS_MAX) {
            self.served_at = now();
        }
    }

    /// A retry keeps the sequence number, by which a leader recognizes a write that has run already.
    #[inline]
    fn send_attempt(&mut self, route: LeaderTerm) -> impl Future<Output = AttemptResult> + use<> {
        let response = self.group.send(route, self.request.clone());
        let may_have_run_before = self.may_have_run;
        self.request.attempt.retry += 1;
        self.may_have_run = true;
        self.has_unsettled_write.store(self.follows_write || self.kind == Kind::Write, Ordering::Relaxed);
        response.map(move |response| AttemptResult { route, may_have_run_before, response })
    }

    /// `None` if the request must be sent again.
    #[inline]
    fn on_result(&mut self, AttemptResult { route, may_have_run_before, response }: AttemptResult) -> Option<Executed> {
        let client = &self.group.client;
        match response {
            // The leader may have been deposed, so its reply may be stale. The attempt has changed nothing.
            Some(Response::Unconfirmed(follower, _)) if !self.group.confirms(follower, route) => {
                self.may_have_run = may_have_run_before;
                None
            }
            Some(Response::Executed(executed) | Response::Unconfirmed(_, executed)) => {
                // The leader has passed the slot's earlier requests too, so none of them can take effect later.
                self.has_unsettled_write.store(false, Ordering::Relaxed);
                client.tracker.count_response();
                client.note_index(&executed);
                Some(executed)
            }
            // A refusal proves only that this attempt had no effect.
            Some(_) => {
                self.may_have_run = may_have_run_before;
                client.tracker.doubt(route);
                None
            }
            None => {
                self.may_have_run = true;
                client.tracker.doubt(route);
                None
            }
        }
    }

    /// Fails unless the request keeps waiting.
    fn on_timeout(&mut self, route: LeaderTerm) -> Result<(), Failure> {
        // The leader may have popped an element for a blocked request, which only its recorded reply can deliver.
        let may_have_popped = self.may_have_written() && self.request.mode == WaitMode::Wait;
        if may_have_popped && self.deadline.is_none() && self.group.keeps_blocked_clients() {
            self.served_at = now();
            return Ok(());
        }
        // A leader that still has the request must not run it for a client that is gone.
        if self.may_have_run {
            let cancellation =
                LeaderRequest { mode: WaitMode::Cancel, steps: Default::default(), ..self.request.clone() };
            drop(self.group.send(route, cancellation));
        }
        Err(self.unanswered())
    }

    /// The store to ask while no leader can write.
    fn read_only_leader(&self, leader: KnownLeader) -> Option<StoreId> {
        // A blocked request that may have popped an element keeps waiting for its recorded reply.
        if leader.is_serving || self.may_block && self.may_have_written() {
            return None;
        }
        self.group.client.tracker.read_only_leader()
    }

    /// `None` if that store has not answered, and there is time for another attempt.
    async fn ask_read_only(&mut self, store: StoreId, limit: Moment) -> Result<Option<Executed>, Failure> {
        let client = &self.group.client;
        if self.may_have_written() {
            return Err(Failure::OutcomeUnknown(self.group.describe_read_only("this write may take effect then")));
        }
        self.has_unsettled_write.store(self.follows_write, Ordering::Relaxed);
        // The search for a leader that can write continues while there are requests.
        client.tracker.request_search();
        let answer = self.group.ask_read_only(store, self.request.clone(), self.kind == Kind::Read, self.follows_write);
        let answer_limit = self.deadline.unwrap_or(self.served_at + TIMEOUTS_MAX * self.group.host.request_timeout());
        if let Ok(Some(executed)) = timeout_at(answer_limit, answer).await {
            client.note_index(&executed);
            return Ok(Some(executed));
        }
        client.tracker.doubt_read_only(store);
        if now() >= limit { Err(self.unanswered()) } else { Ok(None) }
    }
}

impl Group {
    fn keeps_blocked_clients(&self) -> bool {
        !self.is_removed() && !self.host.node().redirects_clients() && !mutant!(AbandonBlockedPop)
    }

    /// See [`Response::Unconfirmed`].
    fn confirms(&self, follower: ReplicaId, route: LeaderTerm) -> bool {
        let Some(own) = self.replica() else { return false };
        let is_named = own.generation == route.generation && own.id == follower;
        is_named && (own.is_in_term(route.term) || mutant!(ConfirmDeposedLeader))
    }

    /// Sends the request at once.
    pub(super) fn send(
        &self,
        route: LeaderTerm,
        request: LeaderRequest,
    ) -> impl Future<Output = Option<Response>> + use<> {
        if route.leader != self.host.store() {
            let relay = if self.host.is_reachable(route.leader) { None } else { lock(&self.local).relay };
            return Either::Left(match relay {
                Some(relay) => self.host.call(relay, Message::Relay(route, request), WAIT_MAX),
                None => self.host.call(route.leader, Message::Execute(route, request), WAIT_MAX),
            });
        }
        let (sender, response) = oneshot::channel();
        self.execute(route, route.leader, request, ResponseChannel::Local(sender));
        Either::Right(async move { response.await.ok() })
    }

    fn unanswered(&self, may_have_written: bool) -> Failure {
        let name = self.host.name();
        if self.is_removed() {
            return match may_have_written {
                true => Failure::OutcomeUnknown(format!("the shards of bucket {name} changed during the request")),
                false => Failure::Moved { epoch: self.host.node().ring.load().ring.epoch },
            };
        }
        let reason = format!(
            "no leader of the transactional bucket {name} answered in time; it needs a majority of its replicas (see \
             `kv-cli status`)"
        );
        match may_have_written {
            true => Failure::OutcomeUnknown(reason),
            false => Failure::Unavailable { node: self.settings.node, reason },
        }
    }
}
