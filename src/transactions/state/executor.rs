//! Runs the requests of one leader's term, in order.
//!
//! Execution is speculative: the caller must hold back each outcome until its [`Dependency`] is committed and a
//! majority has confirmed the leadership. The commit of a batch does both for the outcomes that were
//! [sealed](Executor::seal) with it.

mod background;
mod locked;
mod read_only;
mod reads;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use foldhash::HashMap;
use kv_core::collection::{Kind, PageError};
use kv_core::id::{Epoch, StoreId};
use kv_core::request::Failure;
use kv_core::value::{Record, Value};
use kv_core::{allowance, msgpack, mutant};

pub use self::read_only::ReadOnlyExecutor;
pub use self::reads::{DeferredRead, read_committed, run_without_effect};
use super::abort::Abort;
use super::batch::Batch;
use super::dependency::Dependency;
use super::entry::Entry;
use super::layers::{SharedLayers, WARMED_KEYS};
use super::locks::Lock;
use super::request::{Attempt, Language, LeaderRequest, Outcome, WaitMode};
use super::settings::{Input, Settings};
use super::strings::{self, Strings};
use super::tracking::{FeedId, Tracker, Tracking};
use super::transaction::{Progress, Publication, Transaction};
use super::waiters::{Interest, Ticket, Waiters};
use super::{keys, native};

/// Where the outcome of a request goes.
pub trait Requester {
    /// Whether the outcome can no longer be delivered.
    fn is_closed(&self) -> bool;
}

pub struct LeaderJob<R> {
    pub origin: StoreId,
    pub request: LeaderRequest,
    pub requester: R,
}

pub struct Finished<R> {
    /// `None` for the messages of cleanup.
    pub requester: Option<R>,
    pub outcome: Outcome,
    pub messages: Vec<Publication>,
    /// See [`LeaderRequest::replicas`].
    pub replicas: u8,
    pub dependency: Dependency,
    /// If it is set, its result takes the place of `outcome`.
    pub deferred: Option<Box<DeferredRead>>,
}

impl<R> Finished<R> {
    fn in_batch(requester: Option<R>, outcome: Outcome, messages: Vec<Publication>) -> Finished<R> {
        Finished { requester, outcome, messages, replicas: 0, dependency: Dependency::Open, deferred: None }
    }

    /// Without the messages.
    pub fn bytes(&self) -> usize {
        size_of::<Self>() + if let Outcome::Replies(replies) = &self.outcome { replies.len() } else { 0 }
    }
}

pub struct Executor<R> {
    term: u64,
    transaction: Transaction,
    queue: VecDeque<LeaderJob<R>>,
    /// The latest attempt of each slot, and when its request first arrived.
    slots: HashMap<(StoreId, u32), (Attempt, Ticket)>,
    last_ticket: Ticket,
    waiters: Waiters<LeaderJob<R>>,
    /// The requests that wait for a locked key: at most one for each slot.
    locked_out: BTreeMap<Ticket, LeaderJob<R>>,
    tracking: Tracking<LeaderJob<R>>,
    finished: Vec<Finished<R>>,
    /// The first position in `finished` that [`Executor::take_reads`] would take.
    first_read: Option<usize>,
    reply_bytes: usize,
    replies: BytesMut,
    /// Whether blocked requests run between two steps of another request. Their messages then leave with that one,
    /// which keeps all in order.
    is_between_steps: bool,
    /// When the requests of the current run must stop.
    turn_end: Duration,
    /// After a slow request, cleanup may run until then, so that its share of the time does not vanish.
    cleanup_until: Duration,
    /// Set when stored data was unreadable.
    pub read_error: Option<PageError>,
    /// For the caller to take and resolve.
    pub overdue_locks: Vec<Lock>,
    /// The number of expired keys that were deleted, for the caller to take.
    pub expired_keys: u64,
}

/// The result of running a request's steps.
enum RunResult {
    Replied(Bytes),
    Blocked(Vec<Interest>, Kind),
}

impl<R: Requester> Executor<R> {
    /// The replica must have applied an entry of `term`. `seed` must be random.
    pub fn new(term: u64, settings: Arc<Settings>, layers: Arc<SharedLayers>, seed: u64) -> Executor<R> {
        layers.lock().begin_term(term);
        let tracking = Tracking::new(seed, settings.shard);
        let mut transaction = Transaction::new(settings, layers.clone(), seed);
        transaction.header = layers.lock().header();
        Executor {
            term,
            transaction,
            queue: VecDeque::new(),
            slots: HashMap::default(),
            last_ticket: 0,
            waiters: Waiters::new(),
            locked_out: BTreeMap::new(),
            tracking,
            finished: vec![],
            first_read: None,
            reply_bytes: 0,
            replies: BytesMut::new(),
            is_between_steps: false,
            turn_end: Duration::ZERO,
            cleanup_until: Duration::ZERO,
            read_error: None,
            overdue_locks: vec![],
            expired_keys: 0,
        }
    }

    /// Serves requests if the shard has closed in an epoch that `is_over`.
    pub fn reopen_if(&mut self, is_over: impl FnOnce(Epoch) -> bool) {
        if self.transaction.header.is_closed && is_over(self.transaction.header.closing) {
            self.transaction.header.is_closed = false;
            let mut layers = self.transaction.layers.lock();
            layers.speculation.header.is_closed = false;
            // Any change makes a batch, which tells the other replicas.
            layers.put(Entry::new(&keys::copy_position(), b""));
        }
    }

    /// As of the last run.
    pub fn is_closed(&self) -> bool {
        self.transaction.header.is_closed
    }

    pub fn push(&mut self, job: LeaderJob<R>) {
        self.queue.push_back(job);
    }

    /// Up to `limit` keys of the map that the request will probably read from the storage engine.
    pub fn uncached_keys(&self, request: &LeaderRequest, limit: usize) -> Vec<Vec<u8>> {
        let Transaction { settings, header, layers, .. } = &self.transaction;
        let declared_keys =
            if request.language == Language::Native { native::declared_keys } else { settings.redis.declared_keys };
        let names = Strings(request.steps.clone()).take(limit).flat_map(declared_keys).take(limit);
        let mut keys = Vec::from_iter(
            names.map(|name| keys::record(header.namespace, self.transaction.partition_of(&name), &name)),
        );
        let layers = layers.lock();
        keys.retain(|key| !layers.is_in_memory(key));
        keys
    }

    /// Removes the requests that have not taken effect.
    pub fn drain(&mut self) -> impl Iterator<Item = LeaderJob<R>> {
        let locked_out = std::mem::take(&mut self.locked_out).into_values();
        self.waiters.drain().chain(locked_out).chain(self.queue.drain(..)).chain(self.tracking.drain())
    }

    /// Whether [`Executor::run`] has requests to run or keys to evict, and room for them.
    pub fn has_work(&self) -> bool {
        !(self.queue.is_empty() && self.waiters.ready.is_empty()) && self.has_room() || self.may_evict()
    }

    /// Whether any outcome waits for [`Executor::seal`].
    pub fn has_outcomes(&self) -> bool {
        !self.finished.is_empty()
    }

    pub fn has_changes(&self) -> bool {
        self.open_bytes() > 0
    }

    /// Roughly the size of the open batch.
    fn open_bytes(&self) -> usize {
        self.transaction.layers.lock().open_bytes() + self.transaction.unstored_bytes()
    }

    /// The time of the last run, or that of the last leader.
    pub fn time_ms(&self) -> u64 {
        self.transaction.now_ms()
    }

    /// Runs requests until the open batch is full, the [`allowance`] is spent or their turn is over. No entry may be
    /// applied meanwhile.
    pub fn run(&mut self, input: Input) {
        if !self.begin_run(input) {
            return;
        }
        self.tracking.sweep(input.now_ms);
        self.review_locks();
        self.clean_up();
        if self.has_index_tasks() {
            self.run_index_tasks();
        }
        if self.transaction.follow_clock() {
            self.run_requests();
        }
        if self.transaction.header.is_closed {
            for job in Vec::from_iter(self.waiters.drain()) {
                self.refuse_as_closed(job);
            }
        }
        self.release_messages();
        self.end_run();
    }

    /// Returns `false` if the term has ended.
    fn begin_run(&mut self, input: Input) -> bool {
        let layers = self.transaction.layers.lock();
        if !layers.is_leading(self.term) {
            return false;
        }
        self.transaction.header = layers.speculation.header;
        let cache_bytes = layers.cache_bytes();
        drop(layers);
        self.transaction.enable_resident(cache_bytes);
        self.transaction.set_input(input);
        true
    }

    /// Frees memory after the cache has shrunk, without waiting for the next run.
    pub fn follow_cache_size(&mut self) {
        let cache_bytes = self.transaction.layers.lock().cache_bytes();
        self.transaction.enable_resident(cache_bytes);
    }

    #[cfg(test)]
    pub(super) fn resident_count(&self) -> usize {
        self.transaction.resident_count()
    }

    fn end_run(&mut self) {
        let mut layers = self.transaction.layers.lock();
        debug_assert!(layers.is_leading(self.term), "no entry or snapshot may end the term during a run");
        debug_assert_eq!(
            layers.speculation.header.batch, self.transaction.header.batch,
            "only a seal may change the predecessor of the next batch"
        );
        layers.speculation.header = self.transaction.header;
    }

    fn run_requests(&mut self) {
        self.evict_some();
        self.turn_end = self.transaction.turn_end();
        let mut warmed_jobs = 0;
        while !is_spent() && self.may_continue() {
            if self.transaction.evictor.is_behind(&self.transaction.header.totals) && !self.is_closed() {
                self.evict();
            } else if !self.waiters.ready.is_empty() {
                self.serve_next_ready_key();
            } else {
                if warmed_jobs == 0 {
                    warmed_jobs = self.warm_up_queue();
                }
                let Some(job) = self.queue.pop_front() else { break };
                warmed_jobs -= 1;
                self.start(job);
                self.resume_after_unlock();
            }
        }
        if self.transaction.is_past(self.turn_end) {
            let now = self.transaction.elapsed();
            self.cleanup_until = now + (now - self.turn_end) / 4;
        }
    }

    /// Warms up the first key of the next requests, and returns their number.
    fn warm_up_queue(&self) -> usize {
        let first_steps = self.queue.iter().filter_map(|job| strings::slices(&job.request.steps).next());
        self.transaction.warm_up(first_steps.take(WARMED_KEYS).filter_map(self.transaction.settings.redis.likely_key));
        self.queue.len().min(WARMED_KEYS)
    }

    /// Call it before each step, with its index and the steps that follow it.
    #[inline]
    fn warm_up_steps(&self, index: usize, step: &[u8], rest: &[u8]) {
        if index.is_multiple_of(WARMED_KEYS) && !rest.is_empty() {
            let steps = std::iter::once(step).chain(strings::slices(rest)).take(WARMED_KEYS);
            self.transaction.warm_up(steps.filter_map(self.transaction.settings.redis.likely_key));
        }
    }

    /// Closes the open batch. The previous one must have been applied.
    pub fn seal(&mut self) -> (Option<Batch>, Vec<Finished<R>>) {
        (self.reply_bytes, self.replies) = (0, BytesMut::new());
        self.first_read = None;
        // Invalidations go first, so that they tend to reach a client with the reply to its own write.
        let polls = self.tracking.take_ready().map(|(job, page)| {
            let outcome = Outcome::Replies(msgpack::encode(&page).into());
            Finished::in_batch(Some(job.requester), outcome, vec![])
        });
        self.finished.splice(..0, polls);
        if self.transaction.has_unstored_changes() && self.begin_run(self.transaction.input) {
            self.transaction.store_resident();
            self.end_run();
        }
        let batch = self.transaction.layers.lock().seal();
        debug_assert!(
            batch.is_none() || !self.transaction.has_unstored_changes(),
            "a batch must have the changes of all steps whose replies it releases"
        );
        (batch, std::mem::take(&mut self.finished))
    }

    fn may_continue(&self) -> bool {
        self.has_room() && !self.transaction.is_past(self.turn_end) && !self.needs_quota()
    }

    fn has_room(&self) -> bool {
        self.open_bytes() + self.reply_bytes + self.replies.len() < self.transaction.settings.batch_bytes_max()
    }

    fn start(&mut self, job: LeaderJob<R>) {
        let LeaderRequest { slot, attempt, .. } = job.request;
        let (latest, ticket) = self.slots.entry((job.origin, slot)).or_default();
        if attempt < *latest {
            return;
        }
        self.waiters.remove(*ticket);
        self.locked_out.remove(ticket);
        if std::mem::replace(latest, attempt).request() != attempt.request() {
            self.last_ticket += 1;
            *ticket = self.last_ticket;
        }
        let ticket = *ticket;
        if job.request.language == Language::Poll {
            // The client's cache must not rely on a shard whose children may be taking writes.
            if self.transaction.header.is_closed {
                return self.refuse_as_closed(job);
            }
            let (poll, may_wait) =
                (msgpack::decode(&job.request.context).unwrap_or_default(), job.request.mode == WaitMode::Wait);
            return self.tracking.poll(job.origin, poll, job, may_wait, self.transaction.input.now_ms);
        }
        self.transaction.take_dependency();
        let result = match self.recorded_replies(&job) {
            Ok(Some(replies)) => Ok(RunResult::Replied(replies)),
            Ok(None) if job.request.mode == WaitMode::Cancel => Ok(RunResult::Replied(Bytes::new())),
            Ok(None) if self.transaction.header.is_closed && !native::runs_in_closed_shard(&job.request) => {
                return self.refuse_as_closed(job);
            }
            Ok(None) => self.execute(job.origin, &job.request),
            Err(abort) if is_spent() => Err(abort),
            // Only another replica can tell whether the request has taken effect.
            Err(_) => return,
        };
        match result {
            Ok(RunResult::Blocked(interests, kind)) => self.waiters.insert(ticket, job, interests, kind),
            Err(Abort::Deferred) => self.defer(job),
            Err(Abort::Locked) => self.lock_out(ticket, job),
            Err(_) if is_spent() => self.queue.push_front(job),
            result => self.finish(job, self.outcome(result)),
        }
    }

    fn refuse_as_closed(&mut self, job: LeaderJob<R>) {
        let moved = Failure::Moved { epoch: self.transaction.header.closing };
        self.finish(job, Outcome::Failed(moved.into()));
    }

    fn recorded_replies(&mut self, job: &LeaderJob<R>) -> Result<Option<Bytes>, Abort> {
        let LeaderRequest { slot, attempt, .. } = job.request;
        // A first attempt names this term, and `start` has dropped it if a retry came first. So it has not run before.
        if attempt.retry == 0 || mutant!(RunForwardedTwice) {
            return Ok(None);
        }
        let key = keys::replies(job.origin, slot);
        let (recorded, _) = self.transact(|transaction, _| Ok(transaction.layers.lock().get(&key)?))?;
        let recorded = recorded.and_then(Attempt::decode_replies);
        Ok(recorded.filter(|(request, _)| *request == attempt.request()).map(|(_, replies)| replies))
    }

    /// Runs the first step, and the next ones until a limit is reached. The origin sends the rest again, which puts it
    /// behind the requests of other connections.
    fn execute(&mut self, origin: StoreId, request: &LeaderRequest) -> Result<RunResult, Abort> {
        debug_assert!(self.replies.is_empty(), "a request must not get the replies of another");
        if !self.is_between_steps {
            self.release_messages();
        }
        let (client, mut has_effects) = (request.tracker.map(|tracker| (origin, tracker)), false);
        let start_bytes = self.transaction.header.totals.bytes;
        let mut steps = Strings(request.steps.clone());
        for index in 0.. {
            let Some(step) = steps.next() else { break };
            if index > 0 && !self.waiters.ready.is_empty() && self.transaction.ready_key.is_none() {
                self.serve_waiters_between_steps();
            }
            let has_outgrown = || self.transaction.evictor.has_outgrown(start_bytes, &self.transaction.header.totals);
            if index > 0 && !(self.waiters.ready.is_empty() && self.may_continue() && !has_outgrown()) {
                break;
            }
            self.warm_up_steps(index, &step, &steps.0);
            let messages = self.transaction.messages.len();
            let _limit = self.transaction.limit_step(origin, request);
            match self
                .transact_for(client, |transaction, replies| run_step(request, step.clone(), transaction, replies))
            {
                Ok((Progress::Blocked(interests, kind), _)) if request.mode == WaitMode::Wait => {
                    self.replies.clear();
                    return Ok(RunResult::Blocked(interests, kind));
                }
                Ok((_, has_effect)) => has_effects |= has_effect,
                Err(abort) if index == 0 => return Err(abort),
                Err(_) => break,
            }
            let published = self.transaction.messages[messages..].iter();
            self.reply_bytes += published.map(|(_, channel, payload)| channel.len() + payload.len()).sum::<usize>();
        }
        let replies = Bytes::copy_from_slice(&self.replies);
        self.replies.clear();
        if has_effects {
            let key = keys::replies(origin, request.slot);
            self.transaction.layers.lock().put(request.attempt.entry_for_replies(&key, &replies));
        }
        Ok(RunResult::Replied(replies))
    }

    /// Serves the blocked requests that a step has woken, before the next step of its request. Ending the request
    /// instead would cost a pipeline one commit for each of them.
    fn serve_waiters_between_steps(&mut self) {
        let replies = std::mem::take(&mut self.replies);
        self.is_between_steps = true;
        while !is_spent() && self.may_continue() && self.serve_next_ready_key() {}
        self.is_between_steps = false;
        self.replies = replies;
        // Their outcomes have taken the dependency of the interrupted request.
        self.transaction.depend_on_open_batch();
    }

    /// Returns `false` if no key is ready, or its requests could not all be served.
    fn serve_next_ready_key(&mut self) -> bool {
        let Some(key) = self.waiters.ready.pop_front() else { return false };
        let is_done = self.serve_waiters(&key);
        if !is_done {
            self.waiters.ready.push_front(key);
        }
        is_done
    }

    /// Serves the requests that wait for `key`, oldest first. Returns `false` if it must be called again.
    fn serve_waiters(&mut self, key: &Bytes) -> bool {
        let mut heads = self.waiters.heads(key);
        while self.has_room() {
            let Some((ticket, queue)) = heads.pop_first() else { return true };
            let found = match self.transact(|transaction, _| transaction.get(key)) {
                Ok((Some(Record { value: Value::Collection(collection), .. }), _)) => Some(collection.kind()),
                Ok(_) => None,
                Err(_) => return !is_spent(),
            };
            // The consumers of a stream must also learn that it is gone.
            if found != Some(queue.0) && queue.0 != Kind::Stream {
                continue;
            }
            if let Some(job) = self.waiters.get(ticket).filter(|job| !job.requester.is_closed()) {
                let (origin, request) = (job.origin, job.request.clone());
                self.transaction.ready_key = Some(key.clone());
                let result = self.execute(origin, &request);
                self.transaction.ready_key = None;
                match result {
                    Ok(RunResult::Blocked(..)) => continue,
                    Err(_) if is_spent() => break,
                    result => {
                        let job = self.waiters.remove(ticket).expect("execution removes no waiter");
                        // The destination of a blocked `BLMOVE` may be locked.
                        if matches!(result, Err(Abort::Locked)) {
                            self.lock_out(ticket, job);
                        } else {
                            self.finish(job, self.outcome(result));
                        }
                    }
                }
            } else {
                self.waiters.remove(ticket);
            }
            heads.extend(self.waiters.head(key, queue));
        }
        false
    }

    /// Runs the leader's own work atomically, which ignores locks. Also returns whether it had an effect.
    fn transact<T>(
        &mut self,
        body: impl Fn(&mut Transaction, &mut BytesMut) -> Result<T, Abort>,
    ) -> Result<(T, bool), Abort> {
        self.transaction.layers.lock().speculation.locks.is_ignored = true;
        let result = self.transact_for(None, body);
        self.transaction.layers.lock().speculation.locks.is_ignored = false;
        result
    }

    fn transact_for<T>(
        &mut self,
        client: Option<(StoreId, Tracker)>,
        body: impl Fn(&mut Transaction, &mut BytesMut) -> Result<T, Abort>,
    ) -> Result<(T, bool), Abort> {
        loop {
            let result = self.attempt(client, &body);
            // The unstored changes of earlier steps can count towards the size of a step that stores them.
            let may_succeed_next = matches!(result, Err(Abort::NeedsStoredRecords | Abort::TooLarge));
            if !(may_succeed_next && self.transaction.store_resident()) {
                self.transaction.limit_resident();
                return result;
            }
        }
    }

    #[inline(always)]
    fn attempt<T>(
        &mut self,
        client: Option<(StoreId, Tracker)>,
        body: impl FnOnce(&mut Transaction, &mut BytesMut) -> Result<T, Abort>,
    ) -> Result<(T, bool), Abort> {
        let (transaction, earlier_replies) = (&mut self.transaction, self.replies.len());
        let namespace = transaction.header.namespace;
        (transaction.tracked, transaction.is_native) =
            (client.is_some_and(|(_, tracker)| tracker.records_reads).then(Default::default), false);
        transaction.begin();
        let result = transaction.contain(|transaction| {
            let result = body(transaction, &mut self.replies)?;
            Ok((result, transaction.commit()?))
        });
        let expired = transaction.take_expired();
        if matches!(result, Ok((_, true))) {
            self.expired_keys += expired;
        }
        if let Err(abort) = &result {
            transaction.roll_back();
            self.replies.truncate(earlier_replies);
            if let (Abort::Read(error), false) = (abort, is_spent()) {
                self.read_error = Some(error.clone());
            }
        }
        if transaction.header.namespace != namespace {
            self.waiters.on_flush();
            self.tracking.on_flush();
        }
        if !self.tracking.is_empty() {
            self.track(client.map(|(origin, tracker)| (origin, tracker.id)));
        }
        let Transaction { written, wakes_waiters, .. } = &mut self.transaction;
        if *wakes_waiters && !self.waiters.is_empty() {
            for name in written.drain(..) {
                self.waiters.on_write(name);
            }
        }
        written.clear();
        result
    }

    fn track(&mut self, client: Option<FeedId>) {
        if let Some((reader, names)) = client.zip(self.transaction.tracked.take()) {
            names.iter().for_each(|name| self.tracking.on_read(reader, name));
        }
        self.transaction.written.iter().for_each(|name| self.tracking.on_write(client, name));
    }

    /// Passes on the messages that belong to no finished request.
    fn release_messages(&mut self) {
        if !self.transaction.messages.is_empty() {
            let (outcome, messages) = (Outcome::Replies(Bytes::new()), std::mem::take(&mut self.transaction.messages));
            self.finished.push(Finished::in_batch(None, outcome, messages));
        }
    }

    fn outcome(&self, result: Result<RunResult, Abort>) -> Outcome {
        match result {
            Ok(RunResult::Replied(replies)) => Outcome::Replies(replies),
            Ok(RunResult::Blocked(..)) => unreachable!("a blocked request has no outcome yet"),
            Err(abort) => abort.into_outcome(&self.transaction.settings),
        }
    }

    fn finish(&mut self, LeaderJob { request, requester, .. }: LeaderJob<R>, outcome: Outcome) {
        let messages = if self.is_between_steps { vec![] } else { std::mem::take(&mut self.transaction.messages) };
        let mut finished =
            Finished { replicas: request.replicas, ..Finished::in_batch(Some(requester), outcome, messages) };
        if finished.messages.is_empty() && finished.replicas == 0 {
            finished.dependency = self.transaction.take_dependency();
        }
        if finished.dependency < Dependency::Open {
            self.first_read.get_or_insert(self.finished.len());
        }
        self.reply_bytes += finished.bytes();
        self.finished.push(finished);
    }
}

fn run_step(
    request: &LeaderRequest,
    step: Bytes,
    transaction: &mut Transaction,
    out: &mut BytesMut,
) -> Result<Progress, Abort> {
    (transaction.is_native, transaction.no_touch) = (request.language == Language::Native, request.no_touch);
    let execute = if transaction.is_native { native::execute } else { transaction.settings.redis.execute };
    let start = out.len();
    let progress = strings::put_with(out, |out| execute(&request.context, step, transaction, out));
    transaction.end_step(progress.is_ok());
    let progress = progress?;
    if out.len() - start > transaction.settings.current_bytes_max() { Err(Abort::TooLarge) } else { Ok(progress) }
}

fn is_spent() -> bool {
    allowance::spend(0).is_err()
}
