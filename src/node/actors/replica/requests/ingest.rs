//! Stores a page of a transfer or a restore with one request.
//!
//! Nearly all of its keys are new here. Their records are written in key order around the objects as they were
//! received, and stay neither in the cache nor among the recently written keys. The rest is returned to the sender.

use bytes::Bytes;
use kv_core::collection::{self, merge};
use kv_core::id::Partition;
use kv_core::key::Key;
use kv_core::mutant;
use kv_core::version::{Merged, Object, Record};
use kv_wire::peer::{PeerReply, PeerResponse};

use super::Header;
use crate::actors::replica::Replica;
use crate::actors::replica::cache::CachedRecord;
use crate::actors::replica::turn::{Outcome, Reply, Turn};
use crate::stats::Counter;

impl Replica {
    pub(super) fn ingest(&mut self, turn: &mut Turn, header: Header, mut objects: Vec<(Key, Bytes)>) -> Outcome {
        self.admission.check_write(turn, header.expires)?;
        let count = objects.len();
        if !self.admission.is_short_of_space() {
            turn.batch.changes.reserve(count);
            objects.retain(|(key, object)| self.store_new(turn, header.partition, key, object).is_none());
        }
        self.parts.stats.add(Counter::ReplicaStores, (count - objects.len()) as u64);
        let ticket = (objects.len() < count).then_some(turn.ticket);
        Ok(Reply::after(ticket, PeerReply { id: header.id, response: PeerResponse::Ingested { rest: objects } }))
    }

    /// `None` if the key may have a record or waiting requests, or the object has pages or a mergeable value.
    fn store_new(&mut self, turn: &mut Turn, partition: Partition, key: &Key, encoded: &Bytes) -> Option<()> {
        let (object, mut record) = (Object::decode(encoded).ok()?, Record::default());
        let is_plain = collection::paged_value(&object).is_none() && merge::find(&object).is_none();
        if !is_plain || self.copies.is_running(key) || self.held.is_pinned(key) {
            return None;
        }
        let (merged, _) = record.merge(object, turn.ring.view.buckets.settings(&key.bucket).conflict, &self.life);
        let is_as_sent = merged == Merged::Replaced && encoded.len() == record.object.encoded_bytes();
        let slot = is_as_sent.then(|| self.records.reserve_new(partition, key))??;
        if mutant!(IngestActorMark) {
            record.mark = record.object.siblings.last().map(|sibling| sibling.dot.actor);
        }
        record.renew(turn.wall_ms);
        self.acceptor.judge_store(self.records.key(slot), &Object::default(), &record.object);
        self.held.on_merged(key, &record.object.context);
        self.records.write_moved(turn, slot, CachedRecord::new(&record, record.encode_around(encoded)));
        Some(())
    }
}
