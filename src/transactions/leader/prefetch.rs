//! Reads the declared keys of waiting requests in parallel while the disk is slow.
//!
//! The executor runs one request at a time, so its own reads cannot overlap. These reads only fill the engine's cache:
//! their results are dropped, and the requests keep their order.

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

#[derive(Default)]
pub(super) struct Prefetcher(FuturesOrdered<LocalBoxFuture<'static, Job<Requester>>>);

impl Prefetcher {
    /// Passes the job to the executor, unless it must wait for its own reads or for an earlier job's.
    pub fn push(&mut self, job: Job<Requester>, executor: &mut Executor<Requester>, replica: &Replica) {
        let (storage, mut reads) = (&replica.storage, vec![]);
        if storage.engine().has_slow_reads() {
            let area = storage.area(replica.machine.area());
            for key in executor.uncached_keys(&job.request, KEYS_MAX) {
                let (engine, key) = (Arc::downgrade(storage.engine()), area.key(&key));
                let read = move || drop(engine.upgrade().map(|engine| engine.get(Space::Meta, &key)));
                reads.push(storage.host.node().env.workers().read(read));
            }
        }
        match reads.is_empty() && self.0.is_empty() {
            true => executor.push(job),
            false => self.0.push_back(join_all(reads).map(|_| job).boxed_local()),
        }
    }

    /// The oldest job, once its keys have been read. `None` if no job waits.
    pub async fn next(&mut self) -> Option<Job<Requester>> {
        self.0.next().await
    }

    /// Passes on the jobs that are ready.
    pub fn release(&mut self, executor: &mut Executor<Requester>) {
        while !self.0.is_empty()
            && let Some(job) = self.0.next().now_or_never().flatten()
        {
            executor.push(job);
        }
    }
}
