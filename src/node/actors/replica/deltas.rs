//! Joins and serves the [deltas](kv_core::collection::merge::delta) of large mergeable collections.

use std::sync::Arc;

use kv_core::collection::merge::delta::{self, Delta, ElementKeys, Pages};
use kv_core::collection::{PageResult, PageSource};
use kv_core::key::Key;
use kv_core::version::{Context, Object};
use kv_wire::message::{ReplicaError, ToCoordinator};
use kv_wire::peer::{PeerReply, PeerResponse};

use super::Replica;
use super::messages::ReplicaSink;
use super::pages::replica_error;
use super::requests::Header;
use super::turn::{Outcome, Reply, Turn, malformed, unreadable};

/// Per replica. It holds about 40,000 small writes.
pub(super) const CHANGE_LOG_BYTES: usize = 16 << 20;
/// A delta with more elements is joined on a worker.
const INLINE_ELEMENTS_MAX: usize = 256;
/// Elements whose keys add up to more are read on a worker.
const INLINE_KEY_BYTES_MAX: usize = 4096;

fn are_many(keys: &[ElementKeys]) -> bool {
    keys.iter().map(ElementKeys::bytes).sum::<usize>() > INLINE_KEY_BYTES_MAX
}

impl Replica {
    fn page_source(&self) -> Arc<dyn PageSource> {
        self.records.pages().clone()
    }

    /// The delta of a write that is about to replace the stored object `old`.
    pub(super) fn delta_of_write(&mut self, key: &Key, old: &Object, new: &Object) -> Option<Object> {
        let (delta, changed) = delta::of_write(old, new, Pages { key, source: &self.page_source() })?;
        self.changes.record(key, old, new.clock(), changed);
        Some(delta)
    }

    fn overlap(&self, key: &Key, ours: &Object, delta: &Delta) -> Option<Vec<ElementKeys>> {
        self.changes.since(key, ours, |seen| !delta.overlaps(seen)).map(|(_, changed)| changed)
    }

    /// Whether a delta that can be joined needs a worker.
    pub(super) fn is_long_delta(&self, key: &Key, ours: &Object, theirs: &Object, delta: &Delta) -> bool {
        ours.context.dominates(&delta.base)
            && !ours.context.dominates(&theirs.context)
            && (delta.len > INLINE_ELEMENTS_MAX || self.overlap(key, ours, delta).is_none_or(|keys| are_many(&keys)))
    }

    /// The merge of the stored object with a delta, as a patch.
    pub(super) fn join_delta(&mut self, turn: &Turn, key: &Key, ours: &Object, delta: &Delta) -> PageResult<Object> {
        let conflict = turn.ring.view.buckets.settings(&key.bucket).conflict;
        let (joined, changed) =
            delta.join(ours, self.overlap(key, ours, delta), conflict, Pages { key, source: &self.page_source() })?;
        changed.into_iter().for_each(|changed| self.changes.record(key, ours, joined.clock(), changed));
        Ok(joined)
    }

    /// Answers with what has changed since `seen`, or with a snapshot if the log does not reach back that far.
    pub(super) fn send_changes(
        &mut self,
        turn: &mut Turn,
        Header { id, partition, .. }: Header,
        (key, seen): (Key, &Context),
        sink: Arc<dyn ReplicaSink>,
    ) -> Outcome {
        let slot = self.records.load(partition, &key)?;
        let object = self.records.newest_root(slot)?.as_ref().map(Object::decode).transpose().map_err(malformed)?;
        let found = object
            .filter(delta::is_possible)
            .and_then(|o| Some((self.changes.since(&key, &o, |base| seen.dominates(base))?, o)));
        let Some(((base, changed), object)) = found else { return self.open_snapshot(turn, id, partition, &key) };
        let is_long = are_many(&changed);
        let source = match is_long {
            true => Arc::new(self.records.pages().snapshot(&key).map_err(unreadable)?),
            false => self.page_source(),
        };
        let bytes_max = self.parts.limits.message_bytes_max as usize / 2;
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
        drop(self.parts.env.workers().run(move || sink.answer(vec![answer()])));
        Ok(Reply::None)
    }
}
