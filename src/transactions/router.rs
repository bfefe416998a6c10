//! Sends this node's requests to the group's leader, and sends them again until one leader has answered.

use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{Either, OptionFuture};
use kv_core::id::{Epoch, NodeId, StoreId};
use kv_core::mutant;
use kv_core::quorum::size::{read_sizes, write_sizes};
use kv_core::request::{Failure, Kind, Options};
use kv_core::sync::lock;
use kv_node::runtime::env::{Moment, now};
use openraft::LogIdOptionExt;
use tokio::sync::{Notify, Semaphore, oneshot, watch};
use tokio::time::{sleep, sleep_until, timeout, timeout_at};

use crate::group::Group;
use crate::host::IDLE_INTERVAL;
use crate::leader::Channel;
use crate::message::{Executed, Message, Response, Route};
use crate::outage::Outage;
use crate::raft::types::ReplicaId;
use crate::state::native::Step;
use crate::state::strings::Strings;
use crate::state::{Abort, Attempt, Language, Mode, Outcome, Request, read_committed};

/// The leader is checked at this interval while requests get no answers.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
const SEARCH_DELAY: (Duration, Duration) = (Duration::from_millis(5), Duration::from_millis(100));
/// With a live leader, a request may wait for this many scripts that each take the request timeout.
const TIMEOUTS_MAX: u32 = 12;
/// A blocked request is sent again at this interval, and keeps its place.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(3600);
const CONFIRM_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) struct Router {
    /// The latest leader that is known, and whether it is believed to serve.
    route: watch::Sender<(Route, bool)>,
    route_needed: Notify,
    /// The [read-only](crate::read_only) leader that the last search has found.
    read_only_leader: Mutex<Option<StoreId>>,
    pub outage: Mutex<Option<Outage>>,
    /// The bytes of the requests in flight. Each shard has its own, so that one without a leader delays no other.
    window: Semaphore,
    window_bytes: usize,
    slots: Mutex<Slots>,
    responses: AtomicU64,
    /// The highest index in any response.
    index: AtomicU64,
}

#[derive(Default)]
struct Slots {
    /// For each slot, whether its last request may still be sent or arrive.
    is_pending: Vec<bool>,
    free: Vec<u32>,
    sequence: u64,
    closing: Option<Closing>,
}

/// An attempt to close the group, because of which the leader has refused a request. Writes are not sent meanwhile: the
/// group may be removed at any moment, and a write that is in flight then has an unknown outcome.
struct Closing {
    epoch: Epoch,
    /// A node without the coordination service would never see the attempt end.
    expires_at: Moment,
}

impl Router {
    pub fn new(bytes_max: usize) -> Router {
        let (route, route_needed, slots, responses, index) = Default::default();
        Router {
            route,
            route_needed,
            read_only_leader: Mutex::default(),
            outage: Mutex::default(),
            window: Semaphore::new(bytes_max),
            window_bytes: bytes_max,
            slots,
            responses,
            index,
        }
    }

    pub fn learn(&self, route: Route) {
        *lock(&self.outage) = None;
        *lock(&self.read_only_leader) = None;
        self.route
            .send_if_modified(|known| (route, true) > *known && std::mem::replace(known, (route, true)) != *known);
    }

    fn learn_read_only(&self, route: Route) {
        *lock(&self.outage) = None;
        *lock(&self.read_only_leader) = Some(route.leader);
        self.route.send_modify(|known| {
            // A later term may have been learned during the search.
            if route >= known.0 {
                *known = (route, false);
            }
        });
    }

    fn doubt(&self, route: Route) {
        if self.route.send_if_modified(|(known, is_usable)| *known == route && std::mem::take(is_usable)) {
            self.route_needed.notify_one();
        }
    }

    /// Makes the requests that wait for a leader check whether the group has been closed.
    pub fn wake_unrouted(&self) {
        self.route.send_if_modified(|(_, is_usable)| !*is_usable);
    }

    /// Accepts earlier leaders again.
    pub fn forget(&self, route: Route) {
        self.route.send_if_modified(|known| known.0 == route && std::mem::take(known) != *known);
    }

    pub fn known(&self) -> Route {
        self.route.borrow().0
    }
}

/// Resolves when a blocked request should stop waiting: to [`Mode::Run`] for a last try, or to [`Mode::Cancel`].
pub type Interrupt<'a> = Pin<&'a mut (dyn Future<Output = Mode> + Send)>;

pub struct Submission<'a, 'i> {
    pub request: Request,
    /// A read must have no effect, and is safe to run on any replica.
    pub kind: Kind,
    pub options: &'a Options,
    /// By default, a request fails when the group has had no leader for the request timeout.
    pub deadline: Option<Moment>,
    /// Lets the request block.
    pub interrupt: Option<Interrupt<'i>>,
}

pub struct Replies {
    /// For the first steps. The others did not run.
    pub replies: Strings,
    /// The number of receivers of each published message, as far as that is known.
    pub receivers: Vec<u64>,
    pub holders: Vec<NodeId>,
    /// If it is set, there are no replies.
    pub resend: Option<Resend>,
}

/// What must change before the first step can run.
pub enum Resend {
    /// See [`Outcome::Incomplete`].
    With(Bytes),
    /// See [`Outcome::OtherShard`].
    ToSlot(u16),
}

/// Runs one request at a time. Each takes effect before the next or never, even if its outcome is unknown.
pub struct Slot {
    group: Arc<Group>,
    number: u32,
    /// Whether a write of this owner of the slot may still take effect.
    has_unsettled_write: AtomicBool,
    /// The sequence number of the read that is in progress, or zero.
    reading: AtomicU64,
    /// In the slot of a [placeholder](crate::databases): the one that has taken over, in the database's new group.
    pub(crate) successor: OnceLock<Arc<Slot>>,
}

impl Drop for Slot {
    fn drop(&mut self) {
        lock(&self.group.router.slots).free.push(self.number);
    }
}

impl Slot {
    pub fn bucket(&self) -> &Bytes {
        &self.group.host.bucket
    }

    pub fn group(&self) -> &Group {
        &self.group
    }

    /// Makes a Redis read that is in progress fail soon, if it takes long. Never affects a write.
    pub fn cancel_read(&self) {
        let group = &self.group;
        let sequence = self.reading.swap(0, Ordering::Relaxed);
        if sequence == 0 {
            return;
        }
        // The lowest retry, so that the leader still answers the read if this overtakes it.
        let attempt = Attempt { start: group.host.node().start.number, sequence, retry: 0 };
        // This node's replica may be running it.
        group.settings.cancellations.record(group.host.store(), self.number, attempt);
        let (route, is_usable) = *group.router.route.borrow();
        if is_usable {
            let empty = Request::new(Language::Redis, Bytes::new(), Bytes::new());
            drop(group.send(route, Request { slot: self.number, attempt, mode: Mode::Cancel, ..empty }));
        }
    }

    pub async fn submit(&self, submission: Submission<'_, '_>) -> Result<Replies, Failure> {
        if self.group.is_placeholder() {
            return self.submit_to_placeholder(submission).await;
        }
        let Submission { mut request, kind, options, deadline, interrupt } = submission;
        let (group, router, host) = (&self.group, &self.group.router, &self.group.host);
        let (bytes, bytes_max) = (request.steps.len(), group.settings.bytes_max);
        if bytes > bytes_max {
            return Err(Failure::Invalid(format!(
                "the request exceeds {bytes_max} bytes (a quarter of limits.message_bytes_max); nothing was written"
            )));
        }
        let (sizes, has_read_lease) = {
            let view = host.node().ring.load();
            let sizes = if kind == Kind::Read { read_sizes } else { write_sizes };
            let bucket = view.buckets.settings(&host.bucket);
            (sizes(options, bucket, host.quorum_base(&view))?, bucket.read_lease)
        };
        let was_pending = {
            let Slots { is_pending, sequence, closing, .. } = &mut *lock(&router.slots);
            closing.take_if(|closing| host.has_reopened_after(closing.epoch) || closing.expires_at <= now());
            if let Some(closing) = closing.as_ref().filter(|_| kind == Kind::Write) {
                return Err(Failure::Moved { epoch: closing.epoch });
            }
            *sequence += 1;
            request.attempt = Attempt { start: host.node().start.number, sequence: *sequence, retry: 0 };
            std::mem::replace(&mut is_pending[self.number as usize], true)
        };
        request.slot = self.number;
        self.reading.store(if kind == Kind::Read { request.attempt.sequence } else { 0 }, Ordering::Relaxed);
        request.mode = if interrupt.is_some() { Mode::Wait } else { Mode::Run };
        request.replicas = if kind == Kind::Write && sizes.needed > sizes.n / 2 + 1 { sizes.needed } else { 0 };
        // After a request with an unknown outcome, only the leader's queue keeps the slot's order.
        let may_skip_queue = kind == Kind::Read && interrupt.is_none() && !was_pending;
        let may_be_stale = sizes.needed == 1 && sizes.n > 1 && !sizes.is_strict() && request.tracker.is_none();
        let read = match may_skip_queue {
            true if may_be_stale => Box::pin(group.read_locally(&request)).await,
            true if has_read_lease => group.read_under_lease(&request),
            _ => None,
        };
        let replicas = request.replicas;
        let executed = match read {
            Some(executed) => executed,
            None => {
                // Blocked requests could fill the window for good.
                let counted = if interrupt.is_some() { 0 } else { bytes };
                let _window = router.window.acquire_many(counted.min(router.window_bytes) as u32).await;
                let _excess = match counted.saturating_sub(router.window_bytes) {
                    0 => None,
                    excess => host.shared.large_requests.acquire_many(excess as u32).await.ok(),
                };
                group.deliver(request, kind, deadline, interrupt, &self.has_unsettled_write).await?
            }
        };
        // A read-only leader does not settle the slot's earlier requests.
        if !was_pending || lock(&router.read_only_leader).is_none() {
            lock(&router.slots).is_pending[self.number as usize] = false;
        }
        self.reading.store(0, Ordering::Relaxed);
        let Executed { outcome, receivers, holders, .. } = executed;
        let resend =
            |how| Replies { replies: Strings(Bytes::new()), receivers: vec![], holders: vec![], resend: Some(how) };
        match outcome {
            Outcome::Failed(failure) => {
                if let Failure::Moved { epoch } = *failure {
                    let expires_at = now() + host.node().config.node.timing.request_timeout();
                    lock(&router.slots).closing = Some(Closing { epoch, expires_at });
                }
                Err(*failure)
            }
            Outcome::Incomplete(missing) => Ok(resend(Resend::With(missing))),
            Outcome::OtherShard(slot) => Ok(resend(Resend::ToSlot(slot))),
            Outcome::Replies(_) if holders.len() < replicas.into() => Err(group.shortfall(replicas, &holders)),
            Outcome::Replies(replies) => {
                let mut holders = Vec::from_iter(holders.into_iter().map(|store| host.node_of(store)));
                holders.sort_unstable();
                Ok(Replies { replies: Strings(replies), receivers, holders, resend: None })
            }
        }
    }
}

impl Group {
    pub fn slot(self: &Arc<Group>) -> Slot {
        let Slots { is_pending, free, .. } = &mut *lock(&self.router.slots);
        let number = free.pop().unwrap_or_else(|| {
            is_pending.push(false);
            is_pending.len() as u32 - 1
        });
        Slot {
            group: self.clone(),
            number,
            has_unsettled_write: AtomicBool::new(false),
            reading: AtomicU64::new(0),
            successor: OnceLock::new(),
        }
    }

    /// The highest log index that a response to this node has named.
    pub(crate) fn seen_index(&self) -> u64 {
        self.router.index.load(Ordering::Relaxed)
    }

    fn read_under_lease(&self, request: &Request) -> Option<Executed> {
        let executed = self.leader()?.read_now(request)?;
        self.router.index.fetch_max(executed.index, Ordering::Relaxed);
        Some(executed)
    }

    /// `None` unless this node has a replica that is at least as new as every response that it has received.
    async fn read_locally(&self, request: &Request) -> Option<Executed> {
        let replica = self.replica().filter(|_| !self.is_damaged())?;
        let machine = replica.machine.clone();
        let index =
            machine.applied().index().filter(|index| *index >= self.seen_index() && !machine.header().is_closed)?;
        let (turn, request, settings) =
            (machine.turn.clone().lock_owned().await, request.clone(), self.settings.clone());
        let now_ms = self.host.now_ms(machine.header().time_ms);
        let origin = self.host.store();
        let read = move || {
            let _held = &turn;
            read_committed(origin, &request, settings.clone(), &machine.layers, now_ms)
        };
        let replies = match self.host.node().env.workers().try_inline(&read) {
            Some(replies) => replies,
            None => self.host.blocking(read).await,
        };
        let outcome = match replies {
            Err(Abort::Incomplete(missing)) => Outcome::Incomplete(missing),
            Err(Abort::Read(error)) => {
                replica.storage.report_read_error(&error);
                return None;
            }
            // A replica that was discarded meanwhile may have lost keys.
            replies => Outcome::Replies(replies.ok().filter(|_| !replica.storage.is_closed())?),
        };
        Some(Executed { outcome, index, receivers: vec![], holders: vec![] })
    }

    async fn deliver(
        &self,
        mut request: Request,
        kind: Kind,
        deadline: Option<Moment>,
        mut interrupt: Option<Interrupt<'_>>,
        has_unsettled_write: &AtomicBool,
    ) -> Result<Executed, Failure> {
        let follows_write = has_unsettled_write.load(Ordering::Relaxed);
        let (router, patience) = (&self.router, self.host.node().config.node.timing.request_timeout());
        let (mut routes, mut may_have_run) = (router.route.subscribe(), false);
        // When the request last had a leader that seemed to work.
        let mut served_at = now();
        let may_block = interrupt.is_some();
        // The latest attempt, until its response arrives.
        let mut in_flight = pin!(None);
        loop {
            let ((route, is_usable), sent_at) = (*routes.borrow_and_update(), now());
            let limit = match request.mode {
                _ if !is_usable => served_at + patience,
                Mode::Wait => sent_at + 2 * WAIT_MAX,
                _ => served_at + TIMEOUTS_MAX * patience,
            };
            let mut limit = deadline.unwrap_or(limit);
            let may_have_written = may_have_run && kind == Kind::Write;
            let read_only_leader = if is_usable { None } else { *lock(&router.read_only_leader) };
            // A blocked request that may have popped an element keeps waiting for its recorded reply.
            if let Some(leader) = read_only_leader.filter(|_| !(may_have_written && may_block)) {
                if may_have_written {
                    let detail = "this write may take effect then";
                    return Err(Failure::OutcomeUnknown(self.describe_read_only(detail)));
                }
                has_unsettled_write.store(follows_write, Ordering::Relaxed);
                // The search for a leader that can write continues while there are requests.
                router.route_needed.notify_one();
                let answer = Box::pin(self.ask_read_only(leader, request.clone(), kind == Kind::Read, follows_write));
                let answer_limit = deadline.unwrap_or(served_at + TIMEOUTS_MAX * patience);
                if let Ok(Some(executed)) = timeout_at(answer_limit, answer).await {
                    router.index.fetch_max(executed.index, Ordering::Relaxed);
                    return Ok(executed);
                }
                lock(&router.read_only_leader).take_if(|known| *known == leader);
                if now() >= limit {
                    return Err(self.unanswered(false));
                }
                continue;
            }
            // The supervisor of a closed group no longer looks for a leader, so only the attempt in flight can still
            // tell whether a write took effect.
            let is_last_attempt = !is_usable && self.is_closed();
            if is_last_attempt {
                if kind == Kind::Read || in_flight.is_none() {
                    return Err(self.unanswered(may_have_run && kind == Kind::Write));
                }
            } else if is_usable {
                in_flight.set(None);
                if sent_at < limit {
                    let response = self.send(route, request.clone());
                    let may_have_run_before = may_have_run;
                    in_flight.set(Some(response.map(move |response| (route, may_have_run_before, response))));
                    request.attempt.retry += 1;
                    may_have_run = true;
                    has_unsettled_write.store(follows_write || kind == Kind::Write, Ordering::Relaxed);
                }
            } else {
                router.route_needed.notify_one();
                match self.patience_in_outage().filter(|_| !may_have_run) {
                    Some(Duration::ZERO) => return Err(self.unanswered(false)),
                    Some(patience) => limit = limit.min(sent_at + patience),
                    None => {}
                }
            }
            let response = OptionFuture::from(in_flight.as_mut().as_pin_mut().filter(|_| is_usable || is_last_attempt));
            tokio::select! {
                biased;
                Some((route, may_have_run_before, response)) = response => {
                    in_flight.set(None);
                    match response {
                        Some(Response::Unconfirmed(follower, _)) if !self.confirms(follower, route) => {
                            may_have_run = may_have_run_before;
                        }
                        Some(Response::Executed(executed) | Response::Unconfirmed(_, executed)) => {
                            has_unsettled_write.store(false, Ordering::Relaxed);
                            router.responses.fetch_add(1, Ordering::Relaxed);
                            router.index.fetch_max(executed.index, Ordering::Relaxed);
                            return Ok(executed);
                        }
                        response => {
                            may_have_run = may_have_run_before || response.is_none();
                            router.doubt(route);
                        }
                    }
                }
                _ = routes.changed() => {}
                Some(mode) = OptionFuture::from(interrupt.as_mut()) => (request.mode, interrupt) = (mode, None),
                () = sleep_until(limit) => {
                    if may_have_run && kind == Kind::Write && request.mode == Mode::Wait && deadline.is_none()
                        && self.keeps_blocked_clients()
                    {
                        served_at = now();
                        continue;
                    }
                    if may_have_run {
                        drop(self.send(route, Request { mode: Mode::Cancel, steps: Default::default(), ..request }));
                    }
                    return Err(self.unanswered(may_have_run && kind == Kind::Write));
                }
            }
            // A blocked request outlasts any number of leaders. Others must end even if each attempt takes long.
            if is_usable
                && sent_at.elapsed() > 2 * PROBE_INTERVAL
                && (may_block || request.attempt.retry < TIMEOUTS_MAX)
            {
                served_at = now();
            }
        }
    }

    /// The leader may have popped an element for a blocked request, which only its recorded reply can deliver.
    fn keeps_blocked_clients(&self) -> bool {
        !self.is_closed() && !self.host.node().redirects_clients() && !mutant!(AbandonBlockedPop)
    }

    /// See [`Response::Unconfirmed`].
    fn confirms(&self, follower: ReplicaId, route: Route) -> bool {
        let own = self.replica().filter(|own| (own.generation, own.id) == (route.generation, follower));
        own.is_some_and(|own| own.is_in_term(route.term) || mutant!(ConfirmDeposedLeader))
    }

    /// Sends the request at once.
    fn send(&self, route: Route, request: Request) -> impl Future<Output = Option<Response>> + use<> {
        if route.leader != self.host.store() {
            let relay = self.host.needs_relay(route.leader).then(|| lock(&self.local).relay).flatten();
            return Either::Left(match relay {
                Some(relay) => self.host.call(relay, Message::Relay(route, request), WAIT_MAX),
                None => self.host.call(route.leader, Message::Execute(route, request), WAIT_MAX),
            });
        }
        let (sender, response) = oneshot::channel();
        self.execute(route, route.leader, request, Channel::Local(sender));
        Either::Right(async move { response.await.ok() })
    }

    fn unanswered(&self, may_have_written: bool) -> Failure {
        let name = self.host.name();
        if self.is_closed() {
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

    fn shortfall(&self, needed: u8, holders: &[StoreId]) -> Failure {
        let missing = self.host.targets().into_iter().filter(|store| !holders.contains(store));
        let (missing, got) = (missing.map(|store| self.host.node_of(store)).collect(), holders.len() as u8);
        Failure::QuorumNotMet {
            kind: Kind::Write,
            needed,
            got,
            primaries_needed: 0,
            primaries_got: got,
            missing,
            unleased: vec![],
            applied: true,
        }
    }

    /// Keeps the route up to date while there are requests, and while the shard may be down.
    pub(crate) async fn follow_leader(self: Arc<Group>) {
        let (router, mut delay, mut responses) = (&self.router, SEARCH_DELAY.0, 0);
        loop {
            let is_idle = || router.route.receiver_count() == 0;
            if router.route.borrow().1 || is_idle() {
                let delay = if self.host.is_only_node() { self.host.until_tick(IDLE_INTERVAL) } else { PROBE_INTERVAL };
                let _ = timeout(delay, router.route_needed.notified()).await;
            }
            let (known, is_usable) = *router.route.borrow();
            let has_responses =
                std::mem::replace(&mut responses, router.responses.load(Ordering::Relaxed)) != responses;
            if has_responses {
                delay = SEARCH_DELAY.0;
            }
            if is_usable && has_responses || is_idle() && !self.may_be_down() {
                continue;
            }
            match self.find_leader(known).await {
                Some(leading) if leading.is_serving => router.learn(leading.route),
                Some(leading) if leading.is_read_only => router.learn_read_only(leading.route),
                _ if *router.route.borrow() == (known, is_usable) => {
                    *lock(&router.read_only_leader) = None;
                    router.doubt(known);
                    self.on_failed_search();
                }
                _ => {}
            }
            if !is_usable {
                sleep(delay).await;
                delay = (delay + delay / 4).min(SEARCH_DELAY.1);
            }
        }
    }

    /// Lets the group delete the recorded replies that this node no longer needs.
    pub(crate) async fn confirm_replies(self: Arc<Group>) {
        let mut confirmed = 0;
        loop {
            sleep(CONFIRM_INTERVAL).await;
            let (sequence, pending) = {
                let Slots { is_pending, sequence, .. } = &*lock(&self.router.slots);
                (*sequence, (0..).zip(is_pending).filter_map(|(slot, is_pending)| is_pending.then_some(slot)).collect())
            };
            let before = Attempt { start: self.host.node().start.number, sequence: sequence + 1, retry: 0 };
            let step = Step::Confirm { origin: self.host.store(), before, pending };
            if sequence > confirmed && self.run_step::<()>(&step, None).await.is_ok() {
                confirmed = before.sequence;
            }
        }
    }
}
