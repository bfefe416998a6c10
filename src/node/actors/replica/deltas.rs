//! Joins and serves the [deltas](kv_core::collection::merge::delta) of large mergeable collections.

use std::sync::Arc;

use kv_core::collection::merge::ChangeLog;
use kv_core::collection::merge::delta::{self, Delta, ElementKeys, Pages};
use kv_core::collection::{PageResult, PageSource};
use kv_core::key::Key;
use kv_core::version::{Context, Object};
use kv_wire::message::{ReplicaError, ToCoordinator};
use kv_wire::peer::{PeerReply, PeerResponse};

use super::ReplicaParts;
use super::messages::ReplicaSink;
use super::pages::replica_error;
use super::records::RecordStore;
use super::requests::Header;
use super::snapshots::Snapshots;
use super::turn::{Outcome, Reply, Turn, malformed, unreadable};

/// Per replica. It holds about 40,000 small writes.
const CHANGE_LOG_BYTES: usize = 16 << 20;
/// A delta with more elements is joined on a worker.
const INLINE_ELEMENTS_MAX: usize = 256;
/// Elements whose keys add up to more are read on a worker.
const INLINE_KEY_BYTES_MAX: usize = 4096;

fn are_many(keys: &[ElementKeys]) -> bool {
    keys.iter().map(ElementKeys::bytes).sum::<usize>() > INLINE_KEY_BYTES_MAX
}

/// The elements that recent writes changed.
pub(super) struct Deltas {
    pub changes: ChangeLog,
}

fn page_source(records: &RecordStore) -> Arc<dyn PageSource> {
    records.pages().clone()
}

impl Deltas {
    pub fn new() -> Deltas {
        Deltas { changes: ChangeLog::new(CHANGE_LOG_BYTES) }
    }

    /// The delta of a write that is about to replace the stored object `old`.
    pub fn of_write(&mut self, records: &RecordStore, key: &Key, old: &Object, new: &Object) -> Option<Object> {
        let (delta, changed) = delta::of_write(old, new, Pages { key, source: &page_source(records) })?;
        self.changes.record(key, old, new.clock(), changed);
        Some(delta)
    }

    fn overlap(&self, key: &Key, ours: &Object, delta: &Delta) -> Option<Vec<ElementKeys>> {
        self.changes.since(key, ours, |seen| !delta.overlaps(seen)).map(|(_, changed)| changed)
    }

    /// Whether a delta that can be joined needs a worker.
    pub fn is_long(&self, key: &Key, ours: &Object, theirs: &Object, delta: &Delta) -> bool {
        ours.context.dominates(&delta.base)
            && !ours.context.dominates(&theirs.context)
            && (delta.len > INLINE_ELEMENTS_MAX || self.overlap(key, ours, delta).is_none_or(|keys| are_many(&keys)))
    }

    /// The merge of the stored object with a delta, as a patch.
    pub fn join(
        &mut self,
        records: &RecordStore,
        turn: &Turn,
        key: &Key,
        ours: &Object,
        delta: &Delta,
    ) -> PageResult<Object> {
        let conflict = turn.ring.view.buckets.settings(&key.bucket).conflict;
        let (joined, changed) =
            delta.join(ours, self.overlap(key, ours, delta), conflict, Pages { key, source: &page_source(records) })?;
        changed.into_iter().for_each(|changed| self.changes.record(key, ours, joined.clock(), changed));
        Ok(joined)
    }

    /// Answers with what has changed since `seen`, or with a snapshot if the log does not reach back that far.
    pub fn send_changes(
        &self,
        (records, snapshots): (&mut RecordStore, &mut Snapshots),
        parts: &ReplicaParts,
        turn: &mut Turn,
        Header { id, partition, .. }: Header,
        (key, seen): (Key, &Context),
        sink: Arc<dyn ReplicaSink>,
    ) -> Outcome {
        let slot = records.load(partition, &key)?;
        let object = records.newest_root(slot)?.as_ref().map(Object::decode).transpose().map_err(malformed)?;
        let found = object
            .filter(delta::is_possible)
            .and_then(|o| Some((self.changes.since(&key, &o, |base| seen.dominates(base))?, o)));
        let Some(((base, changed), object)) = found else { return snapshots.open(records, turn, id, partition, &key) };
        let is_long = are_many(&changed);
        let source = match is_long {
            true => Arc::new(records.pages().snapshot(&key).map_err(unreadable)?),
            false => page_source(records),
        };
        let bytes_max = parts.limits.message_bytes_max as usize / 2;
        let answer = move || match delta::of_elements(&object, &base, &changed, Pages { key: &key, source: &source }) {
            Ok(delta) if delta.encoded_bytes() <= bytes_max => {
                let response = PeerResponse::Opened { object: Some(delta.encode()), snapshot: None };
                PeerReply { id, response }
            }
            Ok(_) => ToCoordinator::Failed { id, error: ReplicaError::MissingPages },
            Err(error) => ToCoordinator::Failed { id, error: replica_error(error) },
        };
        if !is_long {
            return Ok(Reply::Now(answer()));
        }
        drop(parts.env.workers().run(move || sink.answer(vec![answer()])));
        Ok(Reply::None)
    }
}
