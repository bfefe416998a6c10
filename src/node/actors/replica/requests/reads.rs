//! Reads records from the disk on other threads, so that reads overlap and the event loop does not wait.
//!
//! A request whose record is not in memory starts a read. It waits for that read, and so do all later requests for the
//! key, in order. Writes that are not requests, such as expiry, do not wait: they make the read's result outdated.

use std::sync::Arc;

use actix::prelude::*;
use bytes::Bytes;
use futures_util::future::join_all;
use kv_core::hash::HashMap;
use kv_core::key::Key;
use kv_core::mutant;
use kv_storage::{ScanPage, Space};
use kv_wire::message::{ReplicaError, ToCoordinator, ToReplica};
use kv_wire::peer::{PeerMessage, PeerRequest};

use crate::actors::replica::Replica;
use crate::actors::replica::cache::Stored;
use crate::actors::replica::exchange::BUDGET;
use crate::actors::replica::held::HeldRequest;
use crate::actors::replica::messages::{Envelope, OwnQuestion, Question, ReplicaBatch, ReplicaSink};
use crate::actors::replica::parking::{batches, payload_bytes};
use crate::actors::replica::prefetch::Prefetch;
use crate::runtime::tasks;
use crate::runtime::workers::READERS;

/// Per replica.
const BYTES_MAX: usize = 32 << 20;
const REQUEST_OVERHEAD_BYTES: usize = 512;

/// The requests that wait for a read, by stored key.
#[derive(Default)]
pub(in crate::actors::replica) struct PendingReads {
    waiting: HashMap<Bytes, Vec<HeldRequest>>,
    bytes: usize,
    /// The result of a [`Wait::Page`], while its request runs.
    pub(super) scanned: Option<ScanPage>,
}

/// What a request must wait for.
enum Wait {
    /// By its stored key.
    Record(Bytes),
    Prefetch(Prefetch),
    /// A transfer compares the Merkle trees afterwards, so its page need not be read again as a prefetch is.
    Page {
        after: Option<Bytes>,
        bytes_max: usize,
    },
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
            | PeerMessage { request: PeerRequest::Pages { key, .. }, .. },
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
    pub(in crate::actors::replica) fn defer_for_reads(&mut self, batch: &mut ReplicaBatch, ctx: &mut Context<Self>) {
        self.records.clear_preloaded();
        let mut questions = batch.questions.iter().enumerate();
        let Some((first, wait)) = questions.find_map(|(index, envelope)| Some((index, self.wait_of(envelope)?))) else {
            return;
        };
        let mut known = Some(wait);
        for envelope in batch.questions.split_off(first) {
            match known.take().or_else(|| self.wait_of(&envelope)) {
                Some(wait) => self.defer(wait, envelope, batch.sink.clone(), ctx),
                None => batch.questions.push(envelope),
            }
        }
    }

    /// Also caches the request's record, if the engine has that in memory.
    #[inline]
    fn wait_of(&mut self, envelope: &Envelope) -> Option<Wait> {
        let Some(key) = key_of(&envelope.question) else {
            return match &envelope.question {
                Question::Any(ToReplica::Pull { after, bytes_max, .. }) if self.parts.engine.has_slow_reads() => {
                    Some(Wait::Page { after: after.clone(), bytes_max: BUDGET.bytes.min(*bytes_max as usize) })
                }
                _ => Prefetch::of_request(envelope, &mut self.records).map(Wait::Prefetch),
            };
        };
        let is_fetch = matches!(envelope.question, Question::Any(ToReplica::Fetch { .. }));
        if mutant!(WriteOvertakesRead) && !is_fetch {
            return None;
        }
        let must_wait = self.records.with_stored_key(envelope.partition, key, |records, stored| {
            if matches!(envelope.question, Question::Own(OwnQuestion::Drop { .. })) {
                records.read_ahead(stored);
            }
            let waiting = &self.reads.waiting;
            waiting.contains_key(stored) || !records.preload(stored, is_fetch, waiting.len() < READERS)
        });
        must_wait.then(|| Wait::Record(key.stored(envelope.partition)))
    }

    fn defer(&mut self, wait: Wait, envelope: Envelope, sink: Arc<dyn ReplicaSink>, ctx: &mut Context<Self>) {
        if self.reads.bytes >= BYTES_MAX {
            let error = ReplicaError::Overloaded("the limit on requests that wait for disk reads".into());
            return self.reply(&*sink, vec![ToCoordinator::Failed { id: envelope.id(), error }]);
        }
        match wait {
            Wait::Record(stored) => {
                if !self.reads.waiting.contains_key(&stored) {
                    self.start_read(stored.clone(), ctx);
                }
                self.reads.bytes += bytes_of(&envelope);
                self.reads.waiting.entry(stored).or_default().push((sink, envelope));
            }
            Wait::Page { after, bytes_max } => {
                let (prefix, bytes) = (envelope.partition.0.to_be_bytes(), REQUEST_OVERHEAD_BYTES);
                let scan = self.parts.env.workers().read_engine(&self.parts.engine, move |engine| {
                    engine.scan_bytes(Space::Objects, &prefix, after.as_deref(), (BUDGET.keys, bytes_max)).ok()
                });
                self.reads.bytes += bytes;
                ctx.spawn(scan.into_actor(self).map(move |scanned, this, ctx| {
                    (this.reads.bytes, this.reads.scanned) = (this.reads.bytes - bytes, scanned);
                    this.execute_now(ReplicaBatch { questions: vec![envelope], sink }, ctx);
                    this.reads.scanned = None;
                }));
            }
            Wait::Prefetch(prefetch) => {
                let bytes = REQUEST_OVERHEAD_BYTES + prefetch.bytes();
                self.reads.bytes += bytes;
                self.after_prefetch([prefetch], ctx, move |this, ctx| {
                    this.reads.bytes -= bytes;
                    this.execute_now(ReplicaBatch { questions: vec![envelope], sink }, ctx);
                });
            }
        }
    }

    /// Calls `then` at once if there is no prefetch.
    pub(in crate::actors::replica) fn after_prefetch(
        &mut self,
        prefetches: impl IntoIterator<Item = Prefetch>,
        ctx: &mut Context<Self>,
        then: impl FnOnce(&mut Replica, &mut Context<Replica>) + Send + 'static,
    ) {
        let start = |prefetch: Prefetch| prefetch.start(self.parts.env.workers(), &self.parts.engine);
        let reads = Vec::from_iter(prefetches.into_iter().map(start));
        if reads.is_empty() {
            return then(self, ctx);
        }
        let replica = ctx.address();
        tasks::spawn(async move {
            join_all(reads).await;
            replica.do_send(PrefetchEnded(then));
        });
    }

    fn start_read(&mut self, stored: Bytes, ctx: &Context<Self>) {
        self.records.begin_read(stored.clone());
        let read = self.parts.env.workers().get(&self.parts.engine, Space::Objects, stored.clone());
        let replica = ctx.address();
        tasks::spawn(async move { replica.do_send(ReadEnded { stored, record: read.await }) });
    }
}

#[derive(Message)]
#[rtype(result = "()")]
struct PrefetchEnded<F>(F);

impl<F: FnOnce(&mut Replica, &mut Context<Replica>)> Handler<PrefetchEnded<F>> for Replica {
    type Result = ();

    fn handle(&mut self, PrefetchEnded(then): PrefetchEnded<F>, ctx: &mut Context<Self>) {
        then(self, ctx);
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
