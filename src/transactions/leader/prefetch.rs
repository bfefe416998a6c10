//! Reads the declared keys of waiting requests in parallel while the disk is slow.
//!
//! The executor runs one request at a time, so its own reads cannot overlap. These reads only fill the cache, and the
//! requests keep their order.

use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::future::{FutureExt, LocalBoxFuture, join_all};
use futures_util::stream::FuturesOrdered;
use kv_storage::Space;

use super::Requester;
use crate::raft::Replica;
use crate::state::{Executor, Job};

/// Per request.
const KEYS_MAX: usize = 256;

pub(super) struct Prefetcher {
    term: u64,
    jobs: FuturesOrdered<LocalBoxFuture<'static, Job<Requester>>>,
}

impl Prefetcher {
    pub fn new(term: u64) -> Prefetcher {
        Prefetcher { term, jobs: FuturesOrdered::new() }
    }

    /// Passes the job to the executor, unless it must wait for its own reads or for an earlier job's.
    pub fn push(&mut self, job: Job<Requester>, executor: &mut Executor<Requester>, replica: &Replica) {
        let (storage, mut reads) = (&replica.storage, vec![]);
        if storage.engine().has_slow_reads() {
            let area = storage.area(replica.machine.area());
            for key in executor.uncached_keys(&job.request, KEYS_MAX) {
                let (engine, stored) = (Arc::downgrade(storage.engine()), area.key(&key));
                let (term, layers) = (self.term, replica.machine.layers.clone());
                let checkpoints = layers.lock().checkpoints();
                // The executor repeats a read that has failed, and handles the error.
                let read = move || engine.upgrade()?.get(Space::Meta, &stored).ok();
                reads.push(storage.host.node().env.workers().read(read).map(move |value| {
                    if let Some(value) = value {
                        layers.lock().cache_prefetched(term, checkpoints, &key, &value.unwrap_or_default());
                    }
                }));
            }
        }
        match reads.is_empty() && self.jobs.is_empty() {
            true => executor.push(job),
            false => self.jobs.push_back(join_all(reads).map(|_| job).boxed_local()),
        }
    }

    /// The oldest job, once its keys have been read. `None` if no job waits.
    pub async fn next(&mut self) -> Option<Job<Requester>> {
        self.jobs.next().await
    }

    /// Passes on the jobs that are ready.
    pub fn release(&mut self, executor: &mut Executor<Requester>) {
        while !self.jobs.is_empty()
            && let Some(job) = self.jobs.next().now_or_never().flatten()
        {
            executor.push(job);
        }
    }
}
