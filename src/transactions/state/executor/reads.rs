//! The reads that do not wait for the open batch.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use kv_core::id::StoreId;

use super::{Executor, Finished, LeaderJob, Requester, run_step};
use crate::state::strings::Strings;
use crate::state::{Abort, BatchId, Dependency, Input, LeaderRequest, Settings, SharedLayers, Transaction};

/// A request with one step, which reads too much to run while other requests wait.
pub struct DeferredRead {
    origin: StoreId,
    request: LeaderRequest,
    pub settings: Arc<Settings>,
    now_ms: u64,
}

impl DeferredRead {
    /// `view` must have been [pinned](SharedLayers::pin) after the request's outcome was released.
    pub fn run(self, view: &Arc<SharedLayers>) -> Result<Bytes, Abort> {
        let now_ms = self.now_ms.max(view.lock().header().time_ms);
        read_committed(self.origin, &self.request, self.settings, view, now_ms)
    }
}

impl<R: Requester> Executor<R> {
    pub(super) fn defer(&mut self, mut job: LeaderJob<R>) {
        let mut rest = Strings(job.request.steps.clone());
        rest.next();
        job.request.steps.truncate(job.request.steps.len() - rest.0.len());
        let settings = self.transaction.settings.clone();
        let outcome = Abort::Deferred.into_outcome(&settings);
        let read = DeferredRead {
            origin: job.origin,
            request: job.request.clone(),
            settings,
            now_ms: self.transaction.now_ms(),
        };
        // The view must have the slot's earlier writes, and the time at which keys count as expired.
        self.transaction.depend_on_open_batch();
        self.finish(job, outcome);
        if let Some(finished) = self.finished.last_mut() {
            finished.deferred = Some(read.into());
        }
    }

    /// Removes the outcomes that do not depend on the open batch.
    pub fn take_reads(&mut self) -> Vec<Finished<R>> {
        let Some(first) = self.first_read.take() else { return vec![] };
        let mut reads = Vec::with_capacity(self.finished.len() - first);
        reads.extend(self.finished.extract_if(first.., |finished| finished.dependency < Dependency::Open));
        self.reply_bytes -= reads.iter().map(Finished::bytes).sum::<usize>();
        reads
    }

    /// The batch that [`Dependency::Proposed`] stands for.
    pub fn last_sealed(&self) -> BatchId {
        self.transaction.layers.lock().speculation.header.batch
    }

    /// Runs the first steps of a request ahead of the queue, for as long as they only read the committed state. Returns
    /// their replies, if any. The request's slot must have no other request whose outcome is unknown.
    pub fn read_now(&mut self, origin: StoreId, request: &LeaderRequest, input: Input) -> Option<Bytes> {
        // Blocked requests get new elements before any other request sees them.
        if !self.waiters.ready.is_empty() || !self.begin_run(input) {
            return None;
        }
        if self.transaction.header.is_closed || !self.transaction.follow_clock() {
            // A change of the input may have stored the resident collections, which changes the totals.
            self.end_run();
            return None;
        }
        debug_assert!(self.replies.is_empty(), "a read must not get the replies of another request");
        let client = request.tracker.map(|tracker| (origin, tracker));
        self.transaction.take_dependency();
        let mut steps = Strings(request.steps.clone());
        for index in 0.. {
            let Some(step) = steps.next() else { break };
            self.warm_up_steps(index, &step, &steps.0);
            let result = self.transact_for(client, |transaction, replies| {
                let start = replies.len();
                run_step(request, step.clone(), transaction, replies)?;
                let is_read = transaction.is_committed_read()?;
                if !is_read {
                    transaction.roll_back();
                    replies.truncate(start);
                }
                Ok(is_read)
            });
            if !matches!(result, Ok((true, _))) || self.replies.len() >= self.transaction.settings.batch_bytes_max() {
                break;
            }
        }
        self.end_run();
        let replies = (!self.replies.is_empty()).then(|| Bytes::copy_from_slice(&self.replies));
        self.replies.clear();
        replies
    }
}

/// Runs the first steps of a request that only reads on the committed state. No entry may be applied meanwhile.
pub fn read_committed(
    origin: StoreId,
    request: &LeaderRequest,
    settings: Arc<Settings>,
    layers: &Arc<SharedLayers>,
    now_ms: u64,
) -> Result<Bytes, Abort> {
    run_and_roll_back(origin, request, settings, layers, Input { now_ms, ..Input::default() }, |_| Ok(()))
}

/// Like [`read_committed`], for a request to an unused database that may write. `None` if it does.
pub fn run_without_effect(
    origin: StoreId,
    request: &LeaderRequest,
    settings: Arc<Settings>,
    layers: &Arc<SharedLayers>,
    now_ms: u64,
) -> Option<Result<Bytes, Abort>> {
    let mut has_effect = false;
    let input = Input { now_ms, ..Input::default() };
    let result = run_and_roll_back(origin, request, settings, layers, input, |transaction| {
        transaction.encode_all()?;
        has_effect |= transaction.has_effect();
        Ok(())
    });
    (!has_effect).then_some(result)
}

fn run_and_roll_back(
    origin: StoreId,
    request: &LeaderRequest,
    settings: Arc<Settings>,
    layers: &Arc<SharedLayers>,
    input: Input,
    mut after_step: impl FnMut(&mut Transaction) -> Result<(), Abort>,
) -> Result<Bytes, Abort> {
    let speculation = std::mem::take(&mut layers.lock().speculation);
    let mut transaction = Transaction::new(settings, layers.clone(), input.now_ms ^ request.attempt.sequence << 32);
    transaction.header = layers.lock().header();
    transaction.is_on_leader = false;
    transaction.set_input(input);
    transaction.follow_clock();
    let turn_end = transaction.turn_end();
    let mut replies = BytesMut::new();
    let mut result = Ok(());
    for step in Strings(request.steps.clone()) {
        transaction.begin();
        let limit = transaction.limit_step(origin, request);
        result = transaction.contain(|transaction| {
            run_step(request, step, transaction, &mut replies)?;
            after_step(transaction)
        });
        if limit.is_some_and(|limit| limit.is_exceeded()) {
            result = Err(Abort::TooSlow);
        }
        transaction.roll_back();
        if result.is_err() || replies.len() >= transaction.settings.batch_bytes_max() || transaction.is_past(turn_end) {
            break;
        }
    }
    layers.lock().speculation = speculation;
    result.map(|()| replies.freeze())
}
