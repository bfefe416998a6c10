//! Reads the declared keys of waiting requests in parallel while reads need the disk.
//!
//! The executor runs one request at a time, so its own reads cannot overlap. These reads only fill the cache, and the
//! requests keep their order. Large values are left to the executor.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::{FutureExt, LocalBoxFuture, join_all};
use futures_util::stream::FuturesOrdered;
use kv_node::runtime::workers::READERS;
use kv_storage::{Prefetched, Space};

use super::Requester;
use crate::raft::{Machine, RaftReplica};
use crate::state::{Executor, LeaderJob, StoredRecord};

/// Per request.
const KEYS_MAX: usize = 256;
const STRING_BYTES_MAX: usize = 256 << 10;

pub(super) struct Prefetcher {
    term: u64,
    /// Each with the number of its reads, of which `reads` is the sum.
    jobs: FuturesOrdered<LocalBoxFuture<'static, (LeaderJob<Requester>, usize)>>,
    reads: usize,
}

impl Prefetcher {
    pub fn new(term: u64) -> Prefetcher {
        Prefetcher { term, jobs: FuturesOrdered::new(), reads: 0 }
    }

    /// Passes the job to the executor, unless it must wait for its own reads or for an earlier job's.
    pub fn push(&mut self, job: LeaderJob<Requester>, executor: &mut Executor<Requester>, replica: &RaftReplica) {
        let mut reads = vec![];
        if replica.storage.engine().has_slow_reads() {
            for key in executor.uncached_keys(&job.request, KEYS_MAX) {
                let reader = Reader { term: self.term, machine: replica.machine.clone() };
                let mut read = reader.read_record(key, self.reads + reads.len() < READERS).boxed_local();
                if (&mut read).now_or_never().is_none() {
                    reads.push(read);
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
    pub async fn next(&mut self) -> Option<LeaderJob<Requester>> {
        let (job, reads) = self.jobs.next().await?;
        self.reads -= reads;
        debug_assert!(!self.jobs.is_empty() || self.reads == 0, "`reads` must be the sum for the waiting jobs");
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

struct Reader {
    term: u64,
    machine: Arc<Machine>,
}

impl Reader {
    /// Also reads the extents of a paged string.
    async fn read_record(self, key: Vec<u8>, may_try_inline: bool) {
        let Some(record) = self.read(&key, may_try_inline).await else { return };
        let extents = StoredRecord::extent_keys(key, record, STRING_BYTES_MAX);
        join_all(extents.iter().map(|key| self.read(key, may_try_inline))).await;
    }

    /// The executor repeats a read that has failed, and handles the error.
    async fn read(&self, key: &[u8], may_try_inline: bool) -> Option<Bytes> {
        let Machine { storage, layers, .. } = &*self.machine;
        let checkpoints = layers.lock().checkpoints();
        let stored = storage.area(self.machine.area()).key(key);
        let found = match may_try_inline.then(|| storage.engine().prefetch(Space::Records, &stored, false)).flatten() {
            Some(found) => found,
            None => storage.host.node().env.workers().prefetch(storage.engine(), Space::Records, stored.into()).await?,
        };
        let Prefetched::Value(value) = found else { return None };
        layers.lock().cache_prefetched(self.term, checkpoints, key, value.as_deref().unwrap_or_default());
        value
    }
}
