//! Keeps long computations off the event loops.
//!
//! The cost of a command is rarely known in advance, and a thread hop costs more than most commands. A computation
//! without side effects therefore starts on its event loop with a small [`allowance`] ([`Workers::try_inline`]), and
//! fails once that is gone. The caller then discards the result and repeats the computation on a worker thread, where
//! it has only its command's [time limit](time_limit).
//!
//! A future that waits for a worker holds nothing that another one needs, so it may safely go unpolled.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use kv_core::allowance::{self, TimeLimit};
use kv_core::containment::{self, Delegated};
use kv_storage::{Engine, Prefetched, Space};
use tokio::sync::Semaphore;
use tokio::task::{JoinError, JoinHandle};

use crate::runtime::env::{Moment, now};
use crate::runtime::tasks::{Job, JobOutput, downcast, job, spawn_job};
use crate::runtime::watchdog::ProgressMonitor;

/// The work units of one attempt on an event loop.
const ALLOWANCE: usize = 256 << 10;
/// An event loop computes for at most this long without a pause, and for at most half of its time.
const BURST: Duration = Duration::from_millis(10);
/// Small machines get more threads than cores, so that a few long computations do not delay all shorter ones.
const THREADS_MIN: usize = 4;
/// Reads that wait for the disk at the same time. With this many waiting, callers skip [`Engine::try_get`]: it starts
/// a disk read, which blocks once the device's queue is full.
pub const READERS: usize = 64;
/// A local SSD completes a read within this time, and polling for it costs less than a hop to another thread.
const POLL_TIME: Duration = Duration::from_micros(150);
/// After this many failures in a row, only one read in this many is polled.
const FAILED_POLLS_MAX: usize = 16;
/// The virtual times that reads take in a simulation, in turn.
const SIMULATED_READS_MS: [u64; 5] = [3, 1, 8, 2, 20];
/// The virtual time that a computation takes in a simulation.
const SIMULATED_DURATION: Duration = Duration::from_millis(20);

thread_local! {
    /// When this event loop will have paused for as long as it has computed.
    static RESTED_AT: Cell<Option<Moment>> = const { Cell::new(None) };
}

#[derive(Clone)]
pub struct Workers {
    /// `None` in a simulation.
    threads: Option<Arc<Semaphore>>,
    running: Arc<ProgressMonitor>,
    readers: Arc<Semaphore>,
    failed_polls: Arc<AtomicUsize>,
    simulated_reads: Arc<AtomicUsize>,
}

impl Workers {
    pub fn with_threads(count: usize, running: Arc<ProgressMonitor>) -> Workers {
        Workers { threads: Some(Arc::new(Semaphore::new(count.max(THREADS_MIN)))), running, ..Workers::simulated() }
    }

    pub fn simulated() -> Workers {
        let (running, failed_polls, simulated_reads) = Default::default();
        Workers { threads: None, running, readers: Arc::new(Semaphore::new(READERS)), failed_polls, simulated_reads }
    }

    /// Runs `work` on this event loop. Returns `None` if it exceeds its allowance or the loop has no time to spare.
    pub fn try_inline<T>(&self, work: impl FnOnce() -> T) -> Option<T> {
        let started = self.threads.as_ref().map(|_| now());
        if started.zip(RESTED_AT.get()).is_some_and(|(started, rested_at)| rested_at > started + BURST) {
            return None;
        }
        let result = allowance::within(ALLOWANCE, work);
        if let Some(started) = started {
            RESTED_AT.set(RESTED_AT.get().max(Some(started)).map(|at| at + 2 * started.elapsed()));
        }
        result
    }

    /// Starts `work` on a worker thread as soon as one is free, whether or not the result is awaited. If the caller
    /// is [contained](containment), so is `work`.
    pub fn run<T, F>(&self, work: F) -> impl Future<Output = T> + use<T, F>
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        let origin = containment::scope();
        let task = self.start_job(job(move || Delegated::run(origin, work)));
        async move { result_of::<Delegated<T>>(task).await.join() }
    }

    fn start_job(&self, work: Job) -> JobHandle {
        let threads = self.threads.clone();
        let running = self.running.clone();
        tokio::spawn(async move {
            let Some(threads) = threads else {
                tokio::time::sleep(SIMULATED_DURATION).await;
                return Ok(work());
            };
            let _thread = threads.acquire().await;
            let _running = running.track();
            spawn_job(work).await
        })
    }

    /// Reads a key for which [`Engine::try_get`] has failed. The result is `None` if this fails too.
    pub fn get(
        &self,
        engine: &Arc<dyn Engine>,
        space: Space,
        key: Bytes,
    ) -> impl Future<Output = Option<Option<Bytes>>> + use<> {
        let (workers, engine) = (self.clone(), Arc::downgrade(engine));
        async move {
            match workers.poll(|| engine.upgrade()?.try_get(space, &key)).await {
                None => workers.read(move || engine.upgrade()?.get(space, &key).ok()).await,
                found => found,
            }
        }
    }

    /// Like [`Workers::get`], for [`Engine::prefetch`].
    pub fn prefetch(
        &self,
        engine: &Arc<dyn Engine>,
        space: Space,
        key: Bytes,
    ) -> impl Future<Output = Option<Prefetched>> + use<> {
        let workers = self.clone();
        let engine = Arc::downgrade(engine);
        async move {
            match workers.poll(|| engine.upgrade()?.prefetch(space, &key, false)).await {
                None => workers.read(move || engine.upgrade()?.prefetch(space, &key, true)).await,
                found => found,
            }
        }
    }

    /// Repeats a failed read between the event loop's other work, unless the disk has been too slow for that.
    async fn poll<T>(&self, mut read: impl FnMut() -> Option<T>) -> Option<T> {
        let failures = self.failed_polls.load(Ordering::Relaxed);
        if self.threads.is_some() && (failures < FAILED_POLLS_MAX || failures.is_multiple_of(FAILED_POLLS_MAX)) {
            let until = now() + POLL_TIME;
            loop {
                tokio::task::yield_now().await;
                if let Some(found) = read() {
                    self.failed_polls.store(0, Ordering::Relaxed);
                    return Some(found);
                } else if now() >= until {
                    break;
                }
            }
        }
        self.failed_polls.fetch_add(1, Ordering::Relaxed);
        None
    }

    /// Like [`Workers::read`], but does not keep the engine open while it waits for a thread. The result is `None` if
    /// the engine has closed.
    pub fn read_engine<T, F>(&self, engine: &Arc<dyn Engine>, read: F) -> impl Future<Output = Option<T>> + use<T, F>
    where
        T: Send + 'static,
        F: FnOnce(&dyn Engine) -> Option<T> + Send + 'static,
    {
        let engine = Arc::downgrade(engine);
        self.read(move || read(&*engine.upgrade()?))
    }

    /// Like [`Workers::run`], for a read that waits for the disk and so needs no core.
    pub fn read<T, F>(&self, read: F) -> impl Future<Output = T> + use<T, F>
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        result_of(self.start_read(job(read)))
    }

    fn start_read(&self, read: Job) -> JobHandle {
        let readers = self.readers.clone();
        let turn = self.threads.is_none().then(|| self.simulated_reads.fetch_add(1, Ordering::Relaxed));
        tokio::spawn(async move {
            if let Some(turn) = turn {
                let result = read();
                tokio::time::sleep(Duration::from_millis(SIMULATED_READS_MS[turn % SIMULATED_READS_MS.len()])).await;
                return Ok(result);
            }
            let _reader = readers.acquire().await;
            spawn_job(read).await
        })
    }

    /// Runs `work`, which takes about `cost` work units and spends none, on this event loop if it is short.
    pub async fn compute<T: Send + 'static>(&self, cost: usize, work: impl FnOnce() -> T + Send + 'static) -> T {
        if cost < ALLOWANCE / 64 {
            return work();
        }
        let mut work = Some(work);
        let inline = (cost < ALLOWANCE).then(|| self.try_inline(|| work.take().map(|work| work())));
        match inline.flatten().flatten() {
            Some(result) => result,
            None => self.run(work.expect("work that has not run is still there")).await,
        }
    }
}

/// Stops the computation that the thread begins now after `time_max`.
pub fn time_limit(time_max: Duration) -> TimeLimit {
    let began = now();
    TimeLimit::start(move || began.elapsed() > time_max)
}

type JobHandle = JoinHandle<Result<JobOutput, JoinError>>;

async fn result_of<T: 'static>(task: JobHandle) -> T {
    match task.await.flatten().map_err(JoinError::try_into_panic) {
        Ok(output) => downcast(output),
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is shutting down, and will drop this future.
        Err(Err(_)) => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use kv_core::allowance::spend;

    use super::*;

    fn workers() -> Workers {
        Workers::with_threads(1, Arc::default())
    }

    #[tokio::test]
    async fn only_an_attempt_on_the_event_loop_has_an_allowance() {
        assert_eq!(Workers::simulated().try_inline(|| spend(ALLOWANCE / 2).is_ok()), Some(true));
        assert_eq!(Workers::simulated().try_inline(|| [(); 2].map(|()| spend(ALLOWANCE / 2))), None);
        assert_eq!(workers().run(|| spend(usize::MAX)).await, Ok(()));
    }

    #[tokio::test]
    async fn a_panic_on_a_worker_fails_the_contained_caller() {
        for workers in [workers(), Workers::simulated()] {
            let scope = containment::contain_future("sort", async { workers.run(containment::scope).await });
            assert_eq!(scope.await, Ok(containment::Scope::Evaluation("sort")));
            let failing = containment::contain_future("sort", async { workers.run::<(), _>(|| panic!()).await });
            assert_eq!(failing.await, Err(containment::Panic));
        }
    }

    #[tokio::test]
    async fn an_event_loop_pauses_after_a_burst() {
        let workers = workers();
        assert_eq!(workers.try_inline(|| std::thread::sleep(20 * BURST)), Some(()));
        assert_eq!(workers.try_inline(|| ()), None);
    }

    #[tokio::test]
    async fn a_slow_disk_is_rarely_polled_until_it_is_fast_again() {
        let workers = workers();
        for _ in 0..=FAILED_POLLS_MAX {
            assert_eq!(workers.poll(|| None::<()>).await, None);
        }
        for count in 1..2 * FAILED_POLLS_MAX {
            assert_eq!(workers.poll(|| Some(())).await.is_some(), count >= FAILED_POLLS_MAX);
        }
    }

    #[tokio::test]
    async fn unpolled_computations_do_not_block_others() {
        let workers = workers();
        let mut unpolled = Vec::from_iter((0..4 * THREADS_MIN).map(|_| Box::pin(workers.compute(usize::MAX, || ()))));
        unpolled.iter_mut().for_each(|future| _ = future.now_or_never());
        assert_eq!(workers.run(|| 7).await, 7);
    }
}
