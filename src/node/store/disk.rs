//! The disk writer: one thread that performs all of a node's storage writes, with group commit.
//!
//! A write can block indefinitely, so event loops make none, except for `direct` ones. Replicas submit batches; the
//! thread applies all queued batches as one, fsyncs once, and sends each replica a [`Flushed`] message. With
//! `sync = "interval"` it replies after applying and fsyncs periodically. With `"never"` it leaves flushing to the
//! operating system. A bulk write is applied in slices between the other batches. The writer closes the [`Gate`] when
//! the disk is nearly full or has failed.
//!
//! A simulation runs the same loop as a task. Only its waits differ, which is why it is `async`; see `driver`.

mod backlog;
mod bulk;
mod direct;
mod driver;
mod gate;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::thread::JoinHandle;
use std::time::Duration;

use actix::Recipient;
use bytes::Bytes;
use futures_util::FutureExt;
use kv_config::{StorageConfig, SyncPolicy};
use kv_core::mutant;
use kv_core::sync::lock;
use kv_storage::{Batch, Engine, Space, StorageError, disk};
use tokio::sync::oneshot;

use self::backlog::Backlog;
use self::bulk::BulkQueue;
use self::driver::{Driver, Queue};
pub use self::gate::Gate;
use super::format::FormatGuard;
use crate::actors::replica::messages::{Flushed, Unwritten};
use crate::runtime::env::{Env, Moment, now};
use crate::runtime::tasks;
use crate::stats::{Counter, Latency, Stats};

/// The sequence number of a batch, counted per replica.
pub type Ticket = u64;

/// How often the engine's health and the free space are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Links batches that build on each other. Once the engine has rejected one, the writer rejects the rest.
#[derive(Clone, Default)]
pub(crate) struct Chain(Arc<AtomicBool>);

impl Chain {
    pub fn is_broken(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// An entry of [`Space::Queues`] that records the rejection of a batch. The writer adds it to the next batch that it
/// applies, which may be before the replica has learned of the rejection.
pub struct RejectionMarker {
    pub key: Bytes,
    pub value: u64,
}

enum ToWriter {
    Write(DiskJob),
    /// See [`Engine::apply_from_reserve`].
    FromReserve(DiskJob),
    /// The flag cancels what has not been applied yet.
    Bulk(DiskJob, Arc<AtomicBool>),
    /// Write what is queued, fsync and exit.
    Finish,
}

/// The recipient of a batch's result.
enum Completion {
    Replica(Recipient<Flushed>, Ticket),
    Task(oneshot::Sender<Result<(), Unwritten>>),
}

struct DiskJob {
    completion: Completion,
    /// Emptied when it is applied.
    batch: Batch,
    bytes: usize,
    since: Moment,
    chain: Option<Chain>,
    marker: Option<RejectionMarker>,
}

impl DiskJob {
    fn new(completion: Completion, batch: Batch) -> DiskJob {
        DiskJob { completion, bytes: batch.bytes(), batch, since: now(), chain: None, marker: None }
    }
}

/// A handle to the disk writer. The queue has no limit of its own: replicas reject writes while it is too long.
#[derive(Clone)]
pub struct Disk {
    queue: Queue,
    backlog: Arc<Backlog>,
    thread: Arc<Mutex<Option<JoinHandle<()>>>>,
    /// The loop holds the lock except while it waits for work.
    writer: Weak<Mutex<Writer>>,
    policy: SyncPolicy,
}

/// Returns a disk's free bytes, or `None` if there is no disk.
pub type FreeSpace = Box<dyn Fn() -> Option<u64> + Send>;

impl Disk {
    /// Starts the thread, or the simulated task, that writes to `engine`. The thread exits when all handles are
    /// dropped. With `format`, the format of the data directory follows the enabled features.
    pub fn start(
        env: &Env,
        engine: Arc<dyn Engine>,
        config: &StorageConfig,
        free_space: FreeSpace,
        format: Option<FormatGuard>,
        stats: Arc<Stats>,
    ) -> (Disk, Arc<Gate>) {
        let (gate, backlog) = (Arc::new(Gate::default()), Backlog::new());
        let writer = Writer {
            backlog: backlog.clone(),
            engine,
            policy: if mutant!(AnswerBeforeDurable) { SyncPolicy::Interval } else { config.sync },
            interval: Duration::from_millis(config.sync_interval_ms),
            space: (free_space, config.disk_free_bytes_min),
            format,
            gate: gate.clone(),
            markers: RefCell::default(),
            stats,
            is_sync_scheduled: false,
            is_finished: false,
            direct_writes_from: now(),
        };
        // Requests may arrive before the loop's first check has ended.
        writer.check_space();
        let writer = Arc::new(Mutex::new(writer));
        let handle = Arc::downgrade(&writer);
        let (queue, driver) = Driver::new(env);
        let bulk = BulkQueue::new(!env.has_threads());
        let state = LoopState { driver, synced_at: now(), checked_at: now(), bulk, applied_bulk: None };
        let thread = if env.has_threads() {
            let run = || Writer::run(writer, state).now_or_never().expect("a thread blocks instead of awaiting");
            let thread = std::thread::Builder::new().name("kv-disk".into()).spawn(run);
            Some(thread.expect("the operating system gives a thread"))
        } else {
            tasks::spawn(Writer::run(writer, state));
            None
        };
        (Disk { queue, backlog, thread: Arc::new(Mutex::new(thread)), writer: handle, policy: config.sync }, gate)
    }

    /// Submits a batch. `actor` gets a [`Flushed`] with ticket 0 once the batch is as durable as the sync policy
    /// requires.
    pub fn submit(&self, actor: Recipient<Flushed>, batch: Batch) {
        self.queue.send(ToWriter::Write(self.job(Completion::Replica(actor, 0), batch)));
    }

    pub(crate) fn submit_logged(
        &self,
        replica: Recipient<Flushed>,
        ticket: Ticket,
        batch: Batch,
        chain: Option<Chain>,
        marker: RejectionMarker,
    ) {
        let job = self.job(Completion::Replica(replica, ticket), batch);
        self.queue.send(ToWriter::Write(DiskJob { chain, marker: Some(marker), ..job }));
    }

    pub(crate) fn submit_awaited(&self, batch: Batch) -> oneshot::Receiver<Result<(), Unwritten>> {
        let (sender, receiver) = oneshot::channel();
        self.queue.send(ToWriter::Write(self.job(Completion::Task(sender), batch)));
        receiver
    }

    /// See [`Engine::apply_from_reserve`].
    pub(crate) fn submit_from_reserve(&self, batch: Batch) -> oneshot::Receiver<Result<(), Unwritten>> {
        let (sender, receiver) = oneshot::channel();
        self.queue.send(ToWriter::FromReserve(self.job(Completion::Task(sender), batch)));
        receiver
    }

    /// Submits a batch that need not be atomic, and that later batches may overtake. Its changes keep their order.
    pub(crate) fn submit_bulk(
        &self,
        batch: Batch,
        is_cancelled: Arc<AtomicBool>,
    ) -> oneshot::Receiver<Result<(), Unwritten>> {
        let (sender, receiver) = oneshot::channel();
        self.queue.send(ToWriter::Bulk(self.job(Completion::Task(sender), batch), is_cancelled));
        receiver
    }

    /// Adds a batch to the backlog. The caller must queue the job.
    fn job(&self, completion: Completion, batch: Batch) -> DiskJob {
        let job = DiskJob::new(completion, batch);
        self.backlog.bytes.fetch_add(job.bytes, Ordering::Relaxed);
        job
    }

    /// Bytes submitted and not yet reported as flushed.
    pub fn waiting_bytes(&self) -> usize {
        self.backlog.bytes.load(Ordering::Relaxed)
    }

    /// An estimate of the minimum latency of a batch submitted now.
    pub fn delay(&self) -> Duration {
        self.backlog.delay()
    }

    /// Blocks until all submitted batches are written, and fsynced unless the policy is `never`. Call it last.
    /// A simulation cannot block, so its writer finishes only if the node keeps running.
    pub fn finish(&self) {
        self.queue.send(ToWriter::Finish);
        let thread = self.thread.lock().expect("no panic while a thread is joined").take();
        if thread.is_some_and(|thread| thread.join().is_err()) {
            log::error!("the disk thread panicked");
        }
    }
}

struct Writer {
    engine: Arc<dyn Engine>,
    backlog: Arc<Backlog>,
    policy: SyncPolicy,
    interval: Duration,
    space: (FreeSpace, u64),
    /// `None` without a data directory.
    format: Option<FormatGuard>,
    gate: Arc<Gate>,
    /// The [`RejectionMarker`]s that are not written yet.
    markers: RefCell<BTreeMap<Bytes, u64>>,
    stats: Arc<Stats>,
    /// With `sync = "interval"`: whether something has been applied since the last fsync.
    is_sync_scheduled: bool,
    is_finished: bool,
    /// See [`Disk::try_write`].
    direct_writes_from: Moment,
}

/// What the loop keeps from one group commit to the next.
struct LoopState {
    driver: Driver,
    synced_at: Moment,
    checked_at: Moment,
    bulk: BulkQueue,
    /// An applied bulk write shares the fsync of the next group commit.
    applied_bulk: Option<DiskJob>,
}

impl LoopState {
    fn has_bulk_write(&self) -> bool {
        !self.bulk.is_empty() || self.applied_bulk.is_some()
    }
}

impl Writer {
    #[expect(clippy::await_holding_lock, reason = "others only try the lock, and must fail during an fsync")]
    async fn run(shared: Arc<Mutex<Writer>>, mut state: LoopState) {
        let mut writer = lock(&shared);
        writer.check_health();
        // The store may have enabled its features earlier, and may get no write. The next one reports a failure.
        drop(writer.raise_format());
        loop {
            let wait = if state.has_bulk_write() {
                Duration::ZERO
            } else if writer.is_finished {
                break;
            } else if writer.is_sync_scheduled {
                writer.interval.saturating_sub(state.synced_at.elapsed())
            } else {
                CHECK_INTERVAL
            };
            drop(writer);
            let received = state.driver.receive(wait).await;
            writer = lock(&shared);
            writer.commit_group(received, &mut state).await;
            writer.run_timers(&mut state).await;
        }
        if writer.policy != SyncPolicy::Never {
            writer.sync_unawaited(&mut state.driver).await;
        }
    }

    /// Writes the received batches as one, and then a slice of a bulk write.
    async fn commit_group(&mut self, received: Vec<ToWriter>, state: &mut LoopState) {
        if self.policy == SyncPolicy::Interval && (!received.is_empty() || state.has_bulk_write()) {
            self.is_sync_scheduled = true;
        }
        let mut jobs = vec![];
        for item in received {
            match item {
                ToWriter::Write(job) => jobs.push(job),
                ToWriter::FromReserve(mut job) => {
                    let applied = self.apply_from_reserve(&mut job);
                    self.commit(vec![job], applied, &mut state.driver).await;
                }
                ToWriter::Bulk(job, is_cancelled) => state.bulk.push(job, is_cancelled),
                ToWriter::Finish => self.is_finished = true,
            }
        }
        let request_bytes = jobs.iter().map(|job| job.bytes).sum();
        jobs.extend(state.applied_bulk.take());
        if !jobs.is_empty() {
            let applied = self.apply(&mut jobs);
            self.commit(jobs, applied, &mut state.driver).await;
        }
        match state.bulk.advance(request_bytes, |slice| self.raise_format().and_then(|()| self.engine.apply(slice))) {
            Some((job, Some(Ok(())))) => state.applied_bulk = Some(DiskJob { since: now(), ..job }),
            Some((job, Some(Err(error)))) => self.report(vec![DiskJob { since: now(), ..job }], Err(error)),
            Some((job, None)) => _ = self.backlog.bytes.fetch_sub(job.bytes, Ordering::Relaxed),
            None => {}
        }
    }

    async fn run_timers(&mut self, state: &mut LoopState) {
        if self.is_sync_scheduled && state.synced_at.elapsed() >= self.interval {
            if !mutant!(SkipIntervalFsync) {
                self.sync_unawaited(&mut state.driver).await;
            }
            self.is_sync_scheduled = false;
            state.synced_at = now();
        }
        if state.checked_at.elapsed() >= CHECK_INTERVAL {
            self.check_health();
            state.checked_at = now();
        }
    }

    fn apply(&self, jobs: &mut [DiskJob]) -> Result<(), StorageError> {
        self.backlog.begin();
        if jobs.iter().filter_map(|job| job.chain.as_ref()).any(Chain::is_broken) {
            return Err(StorageError::DiskFull { path: "engine".into(), bytes_free: (self.space.0)().unwrap_or(0) });
        }
        self.raise_format()?;
        let mut all = Batch::default();
        for DiskJob { batch, .. } in jobs {
            // There is usually only one job.
            match all.changes.is_empty() {
                true => std::mem::swap(&mut all, batch),
                false => all.changes.append(&mut batch.changes),
            }
        }
        let mut markers = self.markers.borrow_mut();
        markers.iter().for_each(|(key, value)| all.put(Space::Queues, key.clone(), value.to_be_bytes().to_vec()));
        self.engine.apply(all).map(|()| markers.clear())
    }

    fn apply_from_reserve(&self, job: &mut DiskJob) -> Result<(), StorageError> {
        self.backlog.begin();
        self.raise_format()?;
        self.engine.apply_from_reserve(std::mem::take(&mut job.batch))
    }

    fn raise_format(&self) -> Result<(), StorageError> {
        self.format.as_ref().map_or(Ok(()), FormatGuard::raise)
    }

    /// Reports applied jobs, after an fsync if the policy requires one.
    async fn commit(&self, jobs: Vec<DiskJob>, mut result: Result<(), StorageError>, driver: &mut Driver) {
        if result.is_ok() && self.policy == SyncPolicy::Always {
            result = self.sync(driver).await;
        }
        self.report(jobs, result);
    }

    async fn sync(&self, driver: &mut Driver) -> Result<(), StorageError> {
        self.stats.count(Counter::Syncs);
        self.stats.delays.begin_fsync();
        driver.await_disk().await;
        let result = self.engine.sync();
        self.stats.delays.end_fsync();
        result
    }

    /// An fsync that no batch waits for. If it fails, the store fails.
    async fn sync_unawaited(&self, driver: &mut Driver) {
        if let Err(error) = self.sync(driver).await {
            self.failed(error);
        }
    }

    /// Sends the result to the replicas. A batch that was certainly not applied fails alone. Any other error leaves the
    /// disk's contents unknown, so all later batches fail too.
    fn report(&self, jobs: Vec<DiskJob>, result: Result<(), StorageError>) {
        let unwritten = match result {
            Err(error) if error.is_surely_unapplied() => {
                self.stats.count(Counter::StorageErrors);
                jobs.iter()
                    .filter_map(|job| job.chain.as_ref())
                    .for_each(|chain| chain.0.store(true, Ordering::Relaxed));
                // The gate may be up to a second behind.
                self.check_space();
                log::warn!("storage rejected a batch and wrote none of it: {error}");
                Some(Unwritten { reason: error.to_string(), engine_shows_it: false })
            }
            Err(error) => {
                self.failed(error);
                None
            }
            Ok(()) => None,
        };
        let lasting = |reason: &String| Unwritten { reason: reason.clone(), engine_shows_it: true };
        let unwritten = self.gate.write_failure().map(lasting).or(unwritten);
        self.backlog.end(jobs.iter().map(|job| job.since.elapsed()).max().unwrap_or_default());
        self.stats.delays.add_written(jobs.iter().map(|job| job.bytes).sum());
        for job in jobs {
            self.stats.measure(Latency::Disk, job.since.elapsed());
            self.backlog.bytes.fetch_sub(job.bytes, Ordering::Relaxed);
            let result = unwritten.clone().map_or(Ok(()), Err);
            if let Some(RejectionMarker { key, value }) = job.marker.filter(|_| result.is_err()) {
                self.markers.borrow_mut().insert(key, value);
            }
            match job.completion {
                Completion::Replica(replica, ticket) => replica.do_send(Flushed { ticket, result }),
                Completion::Task(task) => drop(task.send(result)),
            }
        }
    }

    fn failed(&self, error: StorageError) {
        self.stats.count(Counter::StorageErrors);
        // A background failure is noticed late, possibly when there is space again.
        let was_full = self.gate.is_full() || (self.space.0)().is_some_and(|free| free < self.bytes_wanted());
        let reason = match self.engine.damage() {
            _ if was_full => format!("{error}: the disk is full; the node restarts itself once space is freed"),
            Some(damage) => format!("{damage}, and the store must be rebuilt"),
            None => format!("{error}: check the disk, then restart the node"),
        };
        self.gate.fail(reason, was_full);
    }

    fn check_health(&self) {
        if let Err(error) = self.engine.check()
            && !self.gate.has_failed()
        {
            self.failed(error);
        }
        self.check_space();
    }

    fn check_space(&self) {
        if let Some(free) = (self.space.0)() {
            self.gate.set_exhausted(free < disk::write_floor(self.space.1));
            self.gate.update_free_space(free, self.bytes_wanted());
        }
    }

    fn bytes_wanted(&self) -> u64 {
        self.engine.bytes_wanted(self.space.1)
    }
}

#[cfg(test)]
mod tests {
    use kv_storage::memory::MemoryDisk;

    use super::*;

    #[actix_rt::test]
    async fn a_full_disk_closes_the_gate_before_the_thread_has_checked_it() {
        let caller = std::thread::current().id();
        let free_space = Box::new(move || (std::thread::current().id() == caller).then_some(0));
        let (env, engine) = (Env::real(1), Arc::new(MemoryDisk::new().open()));
        let (disk, gate) = Disk::start(&env, engine, &StorageConfig::default(), free_space, None, Arc::default());
        assert!(!gate.is_open());
        disk.finish();
    }
}
