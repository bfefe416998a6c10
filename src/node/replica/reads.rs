//! Reads records on other threads while the disk is slow, so that reads overlap and the event loop does not wait.
//!
//! A request whose record is not cached starts a read. It waits for that read, and so do all later requests for the key,
//! in order. Writes that are not requests, such as expiry, do not wait: they make the read's result outdated.

use std::sync::Arc;

use actix::prelude::*;
use bytes::Bytes;
use kv_core::hash::HashMap;
use kv_core::key::Key;
use kv_core::mutant;
use kv_storage::Space;
use kv_wire::message::{ReplicaError, ToCoordinator, ToReplica};
use kv_wire::redis::RedisRequest;

use super::Replica;
use super::cache::{Stored, detached};
use super::held::HeldRequest;
use super::messages::{Envelope, OwnQuestion, Question, ReplicaBatch, ReplicaSink};
use super::parking::{batches, payload_bytes};

/// Per replica.
const BYTES_MAX: usize = 32 << 20;
const REQUEST_OVERHEAD_BYTES: usize = 512;

/// The requests that wait for a read, by stored key.
#[derive(Default)]
pub(super) struct PendingReads {
    waiting: HashMap<Bytes, Vec<HeldRequest>>,
    bytes: usize,
}

fn key_of(question: &Question) -> Option<&Key> {
    match question {
        Question::Any(
            ToReplica::Store { key, .. }
            | ToReplica::Fetch { key, .. }
            | ToReplica::Examine { key, .. }
            | ToReplica::Claim { key, .. }
            | ToReplica::Propose { key, .. }
            | ToReplica::Release { key, .. }
            | ToReplica::Redis { request: RedisRequest::Pages { key, .. }, .. },
        )
        | Question::Own(
            OwnQuestion::Mint { key, .. }
            | OwnQuestion::Open { key, .. }
            | OwnQuestion::HandedOff { key, .. }
            | OwnQuestion::Drop { key, .. },
        ) => Some(key),
        _ => None,
    }
}

fn bytes_of(envelope: &Envelope) -> usize {
    REQUEST_OVERHEAD_BYTES + payload_bytes(&envelope.question)
}

impl Replica {
    /// Takes the requests that must wait for a read out of the batch.
    #[inline]
    pub(super) fn defer_for_reads(&mut self, batch: &mut ReplicaBatch, ctx: &Context<Self>) {
        let is_slow = self.records.engine().has_slow_reads();
        if is_slow || !self.reads.waiting.is_empty() {
            let questions = std::mem::take(&mut batch.questions).into_iter();
            batch.questions =
                questions.filter_map(|envelope| self.defer(envelope, &batch.sink, is_slow, ctx)).collect();
        }
    }

    /// Returns the request if it can be served now.
    fn defer(
        &mut self,
        envelope: Envelope,
        sink: &Arc<dyn ReplicaSink>,
        is_slow: bool,
        ctx: &Context<Self>,
    ) -> Option<Envelope> {
        let Some(key) = key_of(&envelope.question) else { return Some(envelope) };
        let stored = key.stored(envelope.partition);
        let is_reading = self.reads.waiting.contains_key(&stored);
        let is_read = matches!(envelope.question, Question::Any(ToReplica::Fetch { .. }));
        if !is_reading && (!is_slow || self.records.cache().contains(&stored))
            || mutant!(WriteOvertakesRead) && !is_read
        {
            return Some(envelope);
        }
        if self.reads.bytes >= BYTES_MAX {
            let error = ReplicaError::Overloaded("the limit on requests that wait for disk reads".into());
            self.reply(&**sink, vec![ToCoordinator::Failed { id: envelope.id(), error }]);
            return None;
        }
        if !is_reading {
            self.start_read(stored.clone(), ctx);
        }
        self.reads.bytes += bytes_of(&envelope);
        self.reads.waiting.entry(stored).or_default().push((sink.clone(), envelope));
        None
    }

    fn start_read(&mut self, stored: Bytes, ctx: &Context<Self>) {
        self.records.begin_read(stored.clone());
        // A read that waits for a thread must not keep the engine open.
        let (engine, key, replica) = (Arc::downgrade(&self.parts.engine), stored.clone(), ctx.address());
        let read = self.parts.env.workers().read(move || {
            let record = engine.upgrade()?.get(Space::Objects, &key).ok()?;
            Some(record.as_deref().map(detached))
        });
        actix_rt::spawn(async move { replica.do_send(ReadEnded { stored, record: read.await }) });
    }
}

#[derive(Message)]
#[rtype(result = "()")]
struct ReadEnded {
    stored: Bytes,
    /// `None` if the read failed. The requests then repeat it, and handle the error.
    record: Option<Stored>,
}

impl Handler<ReadEnded> for Replica {
    type Result = ();

    fn handle(&mut self, ReadEnded { stored, record }: ReadEnded, ctx: &mut Context<Self>) {
        let requests = self.reads.waiting.remove(&stored).unwrap_or_default();
        self.reads.bytes -= requests.iter().map(|(_, envelope)| bytes_of(envelope)).sum::<usize>();
        self.records.end_read(&stored, record);
        for batch in batches(requests) {
            self.execute_now(batch, ctx);
        }
    }
}
