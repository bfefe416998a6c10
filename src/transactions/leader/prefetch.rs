//! Reads the declared keys of waiting requests in parallel while reads need the disk.
//!
//! The executor runs one request at a time, so its own reads cannot overlap. These reads only fill the cache, and the
//! requests keep their order. Large values are left to the executor.

use futures_util::StreamExt;
use futures_util::future::{FutureExt, LocalBoxFuture, join_all};
use futures_util::stream::FuturesOrdered;
use kv_node::runtime::workers::READERS;
use kv_storage::{Prefetched, Space};

use super::Requester;
use crate::raft::Replica;
use crate::state::{Executor, Job};

/// Per request.
const KEYS_MAX: usize = 256;

pub(super) struct Prefetcher {
    term: u64,
    /// Each with the number of its reads, of which `reads` is the sum.
    jobs: FuturesOrdered<LocalBoxFuture<'static, (Job<Requester>, usize)>>,
    reads: usize,
}

impl Prefetcher {
    pub fn new(term: u64) -> Prefetcher {
        Prefetcher { term, jobs: FuturesOrdered::new(), reads: 0 }
    }

    /// Passes the job to the executor, unless it must wait for its own reads or for an earlier job's.
    pub fn push(&mut self, job: Job<Requester>, executor: &mut Executor<Requester>, replica: &Replica) {
        let (storage, mut reads) = (&replica.storage, vec![]);
        if storage.engine().has_slow_reads() {
            let area = storage.area(replica.machine.area());
            let (engine, workers) = (storage.engine(), storage.host.node().env.workers());
            for key in executor.uncached_keys(&job.request, KEYS_MAX) {
                let (term, layers, stored) = (self.term, replica.machine.layers.clone(), area.key(&key));
                let checkpoints = layers.lock().checkpoints();
                // The executor repeats a read that has failed, and handles the error.
                let cache = move |value: Option<Prefetched>| {
                    if let Some(Prefetched::Value(value)) = value {
                        layers.lock().cache_prefetched(term, checkpoints, &key, &value.unwrap_or_default());
                    }
                };
                let has_room = self.reads + reads.len() < READERS;
                match has_room.then(|| engine.prefetch(Space::Meta, &stored, false)).flatten() {
                    None => reads.push(workers.prefetch(engine, Space::Meta, stored.into()).map(cache)),
                    found => cache(found),
                }
            }
        }
        self.reads += reads.len();
        match reads.is_empty() && self.jobs.is_empty() {
            true => executor.push(job),
            false => self.jobs.push_back(join_all(reads).map(|reads| (job, reads.len())).boxed_local()),
        }
    }

    /// The oldest job, once its keys have been read. `None` if no job waits.
    pub async fn next(&mut self) -> Option<Job<Requester>> {
        let (job, reads) = self.jobs.next().await?;
        self.reads -= reads;
        Some(job)
    }

    /// Passes on the jobs that are ready.
    pub fn release(&mut self, executor: &mut Executor<Requester>) {
        while !self.jobs.is_empty()
            && let Some(job) = self.next().now_or_never().flatten()
        {
            executor.push(job);
        }
    }
}
