//! The second phase of Paxos: the round proposes its result, and keeps what lets the next round skip the first phase.

use bytes::Bytes;
use kv_core::collection::merge::{Counter, Stamp, Writer};
use kv_core::collection::{self, patch};
use kv_core::id::StoreId;
use kv_core::path::{BatchQuorum, RoundPath, Source, WriteMode};
use kv_core::request::{Answer, Operation, Request, Value};
use kv_core::version::fence::Ballot;
use kv_core::version::{Dot, Payload, Sibling, Timestamp};
use kv_wire::peer::Constraints;

use super::{ClaimState, Round, is_change};
use crate::actors::coordinator::cluster::ClusterView;
use crate::actors::coordinator::ordering::base::{Base, LocalVersion};
use crate::actors::coordinator::ordering::cache::Committed;
use crate::actors::coordinator::ordering::executor::NewValue;
use crate::actors::coordinator::request::{Job, changed};
use crate::actors::coordinator::table::Table;

impl Round {
    /// The timestamp of a write that the round computes now. A failed proposal must lose to those of later claims.
    pub fn timestamp(&self, cluster: &ClusterView) -> Timestamp {
        match self.ballot() {
            Some(ballot) if self.needs.merge.is_none() => ballot,
            _ => cluster.env().timestamp(),
        }
    }

    /// What the batch needs in order to change a mergeable value.
    pub fn writer(&self, cluster: &ClusterView, base: &Base) -> Option<Writer> {
        let LocalVersion { dot, time, .. } = *base.local.as_ref()?;
        Some(Writer { stamp: Stamp::after(self.timestamp(cluster).max(time), dot), creates: self.bucket_merges })
    }

    /// The write of [`RoundPath::PlainWrite`].
    pub fn plain_write(&mut self, table: &Table) -> Option<Box<Job>> {
        // Each `SET` of the batch replaces the one before, and no read is in between.
        let last = self.jobs(table).next_back()?;
        let mut job = Job::new(last.request.clone(), Source::Round(self.route.since));
        job.expires_ms = last.expires_ms;
        job.constraints = Constraints { hold: None, ..self.constraints };
        self.results = vec![Ok(changed(true)); self.batch.len()];
        // The cached version is about to be replaced without a claim.
        self.committed = None;
        Some(job)
    }

    /// The write that stores `new`. `None` if it needs a claim that the round does not have.
    pub fn proposal(
        &mut self,
        table: &Table,
        own: StoreId,
        new: NewValue,
        base: Base,
        now_ms: u64,
    ) -> Option<Box<Job>> {
        let NewValue { operation, counter, writer, expires_ms, is_mergeable, wakes } = new;
        // The delete of a mergeable value removes only the elements that it has seen, so it needs a stamp too.
        let was_mergeable = base.local.as_ref().is_some_and(|local| local.is_mergeable);
        let is_delete = matches!(operation, Operation::Delete { .. });
        let is_stamped = is_mergeable || is_delete && (was_mergeable || self.needs.merge.is_some());
        let stamp = writer.map(|writer| writer.stamp);
        let claim = self.claim.get();
        let ballot = claim.map(|claim| Ballot { time: claim.ballot, is_retained: self.has_retained_claim() });
        let quorum = self.quorum(table);
        let (mode, options) = WriteMode::of_round(self.needs, quorum, if is_stamped { stamp } else { None }, ballot)?;

        let mut job = Job::new(Request { operation, options }, Source::Round(self.route.since));
        job.mode = mode;
        job.expires_ms = expires_ms;
        self.wakes = wakes;
        self.committed = None;
        if let ClaimState::Locked(claim) = self.claim
            && mode.proposal().is_some()
        {
            self.claim = ClaimState::Proposed(claim);
        }

        let Some(claim) = claim else { return Some(job) };
        // A sloppy quorum is no majority of the primaries, and the writes of other APIs do not pass through this queue.
        let is_cached = !matches!(quorum, BatchQuorum::Sloppy(_))
            && !base.is_causal
            && self.jobs(table).any(|job| job.source.is_ordered());
        if !is_cached {
            return Some(job);
        }
        let value = cached_value(&job, counter.as_ref(), now_ms);
        let local = match stamp {
            // A write that is not stamped starts an actor of its own, unless the replica already has one for the key.
            Some(stamp) if is_stamped || stamp.dot().counter > 1 => {
                let counter = counter.or_else(|| counter_of(value.clone()?, stamp.dot(), claim.ballot));
                let next_dot = Dot { counter: stamp.dot().counter + 1, ..stamp.dot() };
                Some(LocalVersion { dot: next_dot, time: stamp.time(), is_mergeable, counter })
            }
            _ => None,
        };
        // Any other primary expects a rival, so it claims the key for each round.
        let retained = if RoundPath::is_first_primary(&self.route, own) { Some((claim, value)) } else { None };
        // `on_written` adds the context. If the write fails, this is dropped with the round.
        self.committed = Some(Committed { context: Bytes::new(), retained, local });
        Some(job)
    }

    /// The round's write has succeeded with this causal context.
    pub fn on_written(&mut self, context: Bytes) {
        // A plain write has not read the key, so its replies have no context.
        if !self.has_claim() && self.needs.merge.is_none() {
            return;
        }
        if let ClaimState::Proposed(claim) = self.claim {
            self.claim = ClaimState::Retained(claim);
        }
        // Only the last change has seen everything that the new context covers.
        if let Some(Ok(Answer::Edited(last))) = self.results.iter_mut().rfind(|result| is_change(result)) {
            last.context = Some(context.clone());
        } else {
            // The write was a rewrite, which has outdated the context that the reads have seen.
            for result in &mut self.results {
                if let Ok(Answer::Read { context: rewritten, .. }) = result {
                    *rewritten = Some(context.clone());
                }
            }
        }
        if let Some(version) = &mut self.committed {
            version.context = context;
        }
    }
}

/// What a read would return after the write. Of a collection, that is only the root.
fn cached_value(write: &Job, counter: Option<&Counter>, now_ms: u64) -> Option<Value> {
    let (bytes, metadata) = match (&write.request.operation, counter) {
        (_, Some(counter)) => (counter.clone().value(), None),
        (Operation::Put { value, metadata, .. }, _) if collection::is_marker(metadata.as_ref()) => {
            (patch::root_of(value), metadata.clone())
        }
        (Operation::Put { value, metadata, .. }, _) => (value.clone(), metadata.clone()),
        _ => return None,
    };
    Some(Value { bytes, metadata, written_ms: now_ms, expires_ms: write.expires_ms })
}

/// The counter from which a later increment continues, if the string is a number.
fn counter_of(Value { bytes, metadata, expires_ms, .. }: Value, dot: Dot, time: Timestamp) -> Option<Counter> {
    Counter::of_string(&Sibling { dot, time, payload: Payload::Value(bytes), metadata, expires_ms })
}
