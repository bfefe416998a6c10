//! Carries one connection's requests to the coordinators, and applies node-wide backpressure.
//!
//! Redis clients do not retry, so a busy node must delay their requests rather than refuse them. All connections share
//! a FIFO window of requests in flight. A request's timeout starts only when it enters that window.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use kv_config::NodeLimits;
use kv_core::access::Right;
use kv_core::backoff::Backoff;
use kv_core::containment;
use kv_core::id::Epoch;
use kv_core::push_in_place;
use kv_core::request::{Answer, Failure, Operation, Request};
use kv_core::shard::Shard;
use kv_core::sync::lock;
use kv_node::NodeHandle;
use kv_node::actors::coordinator::messages::{Answers, Call, OrderedCall, Reservation};
use kv_node::clients::access::Caller;
use kv_node::runtime::watchdog::ProgressMonitor;
use kv_transactions::{RequestSlot, Transactions};
use kv_wire::peer::{Constraints, Hold};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::sleep;

use super::acl_log::AclLog;
use super::budget::{Budget, BudgetScope, SharedBudget};
use super::connections::{Connections, Inbox};
use super::cursors::CursorCache;
use super::functions::FunctionCache;
use super::monitors::Monitors;
use super::pause::Pause;
use super::persistence::Ending;
use super::recent_writes::RecentWrites;
use super::results::Results;
use super::standalone::Standalone;
use super::statistics::Statistics;

/// Enough to fill the replication batches, and few enough for a slow node to finish well within the request timeout.
const WINDOW_SLOTS_MAX: u32 = 2048;
const AGGREGATIONS_MAX: usize = 3;
/// A request takes one slot, and another for each such amount of data. A full window thus fits a peer link's queue.
const SLOT_BYTES: u64 = 16 << 10;

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(100));
/// A request that is still refused after this much waiting fails, so that a stuck node does not hang its clients.
const BACKOFF_TOTAL_MAX: Duration = Duration::from_secs(30);

/// State that all Redis connections of a node share.
pub struct Shared {
    pub cursors: CursorCache,
    pub results: Results,
    /// Each holds its rows in memory, and takes a worker thread.
    pub aggregations: Semaphore,
    pub connections: Connections,
    pub functions: Arc<FunctionCache>,
    pub monitors: Monitors,
    pub acl_log: Mutex<AclLog>,
    pub pause: Pause,
    pub statistics: Statistics,
    pub standalone: Option<Arc<Standalone>>,
    /// The number of hold tokens issued.
    pub(super) hold_tokens: AtomicU64,
    window: Semaphore,
    window_slots: u32,
    /// The requests in the window, until their commands have taken the answers.
    pub progress: Arc<ProgressMonitor>,
}

impl Shared {
    pub fn new(limits: &NodeLimits, statistics: Statistics) -> Shared {
        // The rest is left for the other APIs and for requests that peers forward.
        let window_slots = (limits.calls_in_flight_max / 4).clamp(1, WINDOW_SLOTS_MAX);
        Shared {
            cursors: CursorCache::default(),
            results: Results::default(),
            aggregations: Semaphore::new(AGGREGATIONS_MAX),
            connections: Connections::default(),
            functions: Arc::default(),
            monitors: Monitors::default(),
            acl_log: Mutex::default(),
            pause: Pause::default(),
            statistics,
            standalone: None,
            hold_tokens: AtomicU64::new(0),
            window: Semaphore::new(window_slots as usize),
            window_slots,
            progress: Arc::default(),
        }
    }

    async fn enter_window(&self, bytes: u64) -> Result<SemaphorePermit<'_>, Failure> {
        let slots = (1 + bytes / SLOT_BYTES).min(self.window_slots.into()) as u32;
        // This cannot overtake: the semaphore hands released slots to its waiters first.
        match self.window.try_acquire_many(slots) {
            Ok(permit) => Ok(permit),
            Err(_) => self.window.acquire_many(slots).await.map_err(|_| Failure::ShuttingDown),
        }
    }
}

#[derive(Clone, Copy)]
pub enum RequestOrder {
    /// Through the key's total order. A `Put` gives its absolute expiry here.
    Ordered { expires_ms: Option<u64> },
    /// Likewise, for a program that needs only this permission instead of both.
    OrderedWith(Right),
    /// Likewise, for a `Get` whose answer may lack the causal context.
    OrderedValues,
    /// With the sibling semantics of the native API.
    Causal,
}

impl RequestOrder {
    pub const ORDERED: RequestOrder = RequestOrder::Ordered { expires_ms: None };

    fn only_right(self) -> Option<Right> {
        if let RequestOrder::OrderedWith(right) = self { Some(right) } else { None }
    }
}

pub struct Channel {
    pub node: NodeHandle,
    pub shared: Arc<Shared>,
    /// The event loop that serves the connection.
    pub arbiter: usize,
    pub inbox: Arc<Inbox>,
    /// The node's uptime when the client connected, or last asked for the hash slots.
    pub slots_read_at: Mutex<Duration>,
    /// Set by a task that is the connection's last command.
    pub ending: Mutex<Option<Ending>>,
    shared_budget: SharedBudget,
    unsent: Mutex<Unsent>,
    /// By ID, for each group that the connection has used.
    slots: Mutex<BTreeMap<u64, Arc<RequestSlot>>>,
    /// For the databases that were unused when the connection sent its request.
    placeholders: Mutex<Vec<Arc<RequestSlot>>>,
}

#[derive(Default)]
struct Unsent {
    ordered: Vec<OrderedCall>,
    causal: Vec<Call>,
    /// The number of ordered calls in the last batch. A pipelining client tends to repeat it.
    last_length: usize,
    writes: RecentWrites,
}

impl Channel {
    pub fn new(node: NodeHandle, shared: Arc<Shared>, arbiter: usize) -> Channel {
        let slots_read_at = node.env.uptime().into();
        Channel {
            node,
            shared,
            arbiter,
            slots_read_at,
            inbox: Arc::default(),
            ending: Mutex::default(),
            shared_budget: SharedBudget::default(),
            unsent: Mutex::default(),
            slots: Mutex::default(),
            placeholders: Mutex::default(),
        }
    }

    pub(super) fn slot(&self, bucket: &[u8], shard: Shard) -> Result<Arc<RequestSlot>, Failure> {
        let id = self.node.ring.load().buckets.shard(bucket, shard).map(|spec| spec.group.id);
        let mut slots = lock(&self.slots);
        if let Some(slot) = id.and_then(|id| slots.get(&id)) {
            return Ok(slot.clone());
        }
        self.adopt_successors(&mut slots);
        let group = Transactions::of(&self.node)?.group(bucket, shard)?;
        if group.is_placeholder() {
            return Ok(lock(&self.placeholders).push_mut(group.slot().into()).clone());
        }
        Ok(slots.entry(group.id()).or_insert_with(|| group.slot().into()).clone())
    }

    /// Keeps the slots through which the connection has written to a new database, and drops the idle placeholders.
    fn adopt_successors(&self, slots: &mut BTreeMap<u64, Arc<RequestSlot>>) {
        lock(&self.placeholders).retain_mut(|placeholder| {
            // Checked first, because a request in progress may still set the successor.
            let is_in_use = Arc::get_mut(placeholder).is_none();
            let Some(successor) = placeholder.successor() else { return is_in_use };
            slots.entry(successor.group().id()).or_insert_with(|| successor.clone());
            false
        });
    }

    fn used_slots(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<RequestSlot>>> {
        let mut slots = lock(&self.slots);
        self.adopt_successors(&mut slots);
        slots
    }

    /// The budget of the command or transaction that runs alone, or else a new one for a read that begins now.
    pub fn budget(&self) -> Budget {
        let new = || Budget::new(self.node.config.node.timing.command_time_max(), self.inbox.clone());
        self.shared_budget.get().unwrap_or_else(new)
    }

    /// For a command or transaction during which the connection runs no other.
    pub fn share_budget(&self, is_read: bool) -> BudgetScope<'_> {
        self.shared_budget.set(self.budget().for_part(is_read))
    }

    /// Stops the connection's reads, on this node and on the leaders of transactional buckets.
    pub fn abandon_reads(&self) {
        if !self.inbox.is_abandoned() {
            self.inbox.set_abandoned(true);
            self.used_slots().values().for_each(|slot| slot.cancel_read());
        }
    }

    /// The shards of a bucket that the connection has used, and the children of those that have been replaced.
    pub fn used_shards(&self, bucket: &[u8]) -> Vec<Shard> {
        let slots = self.used_slots();
        let count = self.node.ring.load().buckets.shards(bucket).len() as u16;
        let mut shards = vec![];
        for group in slots.values().filter(|slot| slot.bucket() == bucket).map(|slot| slot.group()) {
            shards.extend((!group.is_closed()).then(|| group.shard()));
            shards.extend(group.shard().children(count).into_iter().flatten());
        }
        shards
    }

    /// The buckets to whose leaders the connection has sent a request.
    pub fn used_buckets(&self) -> BTreeSet<Bytes> {
        self.used_slots().values().map(|slot| slot.bucket().clone()).collect()
    }

    /// The writes to ordinary buckets that a `WAIT` covers.
    pub fn recent_writes(&self) -> RecentWrites {
        lock(&self.unsent).writes.close()
    }

    /// Sends a request with the next [`Channel::flush`], and sends it again while a node reports overload.
    pub async fn send(
        &self,
        caller: &Caller,
        route: RequestOrder,
        hold: Option<Hold>,
        request: impl Fn() -> Request,
    ) -> Result<Answer, Failure> {
        let mut retries = Retries::default();
        loop {
            let request = request();
            let permit = self.shared.enter_window(self.node.admission.expected_bytes(&request)).await?;
            let tracked = self.shared.progress.track();
            let result = match containment::outside(|| self.node.reserve(caller, route.only_right(), &request)) {
                Ok(reservation) => {
                    let slot = self.enqueue(reservation, route, hold, request);
                    poll_fn(|cx| slot.poll(cx.waker())).await
                }
                Err(failure) => Err(failure),
            };
            // One overloaded primary must not occupy the window that requests for other primaries need.
            drop((permit, tracked));
            if !matches!(result, Err(Failure::Overloaded { .. })) || !retries.wait().await {
                return result;
            }
        }
    }

    #[inline(always)]
    fn enqueue(
        &self,
        reservation: Reservation,
        route: RequestOrder,
        hold: Option<Hold>,
        request: Request,
    ) -> Arc<AnswerSlot> {
        let slot = Arc::new(AnswerSlot::default());
        let Unsent { ordered, causal, last_length, writes } = &mut *lock(&self.unsent);
        if !matches!(request.operation, Operation::Get { .. }) {
            writes.record(request.operation.key(), &request.options);
        }
        if let RequestOrder::Causal = route {
            causal.push(reservation.into_call(0, request, slot.clone()));
            return slot;
        }
        let answers = slot.clone();
        ordered.reserve(std::mem::take(last_length));
        push_in_place!(
            ordered,
            OrderedCall {
                call: reservation.into_call(0, request, answers),
                expires_ms: if let RequestOrder::Ordered { expires_ms } = route { expires_ms } else { None },
                is_ordered: true,
                needs_context: !matches!(route, RequestOrder::OrderedValues),
                constraints: Constraints { hold, ..Constraints::default() },
            }
        );
        slot
    }

    /// Runs `future` without a connection, and submits the requests that it makes.
    pub async fn flushing<T>(&self, future: impl Future<Output = T>) -> T {
        let mut future = pin!(future);
        poll_fn(|cx| {
            let result = future.as_mut().poll(cx);
            self.flush();
            result
        })
        .await
    }

    /// Submits the pending requests as one batch. The connection calls this whenever it has polled its commands.
    pub fn flush(&self) {
        let Unsent { ordered, causal, last_length, .. } = &mut *lock(&self.unsent);
        if !ordered.is_empty() {
            *last_length = ordered.len();
            self.node.submit_ordered(self.arbiter, std::mem::take(ordered));
        }
        if !causal.is_empty() {
            self.node.hand_over(self.arbiter, std::mem::take(causal));
        }
    }
}

/// The retries of one request. The first two have the shortest delay.
#[derive(Default)]
pub struct Retries {
    count: u32,
    waited: Duration,
}

impl Retries {
    /// Returns `false`, without waiting, when it is time to give up.
    pub async fn wait(&mut self) -> bool {
        if self.waited >= BACKOFF_TOTAL_MAX {
            return false;
        }
        let delay = BACKOFF.delay(self.count.saturating_sub(1));
        self.count += 1;
        self.waited += delay;
        Box::pin(sleep(delay)).await;
        true
    }
}

/// A one-shot channel that is also the call's `Answers`, which saves an allocation per request.
#[derive(Default)]
struct AnswerSlot(Mutex<AnswerState>);

#[derive(Default)]
struct AnswerState {
    result: Option<Result<Answer, Failure>>,
    waker: Option<Waker>,
}

impl AnswerSlot {
    fn poll(&self, waker: &Waker) -> Poll<Result<Answer, Failure>> {
        let mut state = lock(&self.0);
        if let Some(result) = state.result.take() {
            return Poll::Ready(result);
        }
        state.waker = Some(waker.clone());
        Poll::Pending
    }
}

impl Answers for AnswerSlot {
    fn answer(&self, _: u64, _: Epoch, result: Result<Answer, Failure>) {
        let previous = std::mem::replace(&mut *lock(&self.0), AnswerState { result: Some(result), waker: None });
        if let Some(waker) = previous.waker {
            waker.wake();
        }
    }
}
