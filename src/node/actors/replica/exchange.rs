//! Reads pages of a partition for anti-entropy and transfers; see [`kv_wire::exchange`].
//!
//! Each call does a bounded amount of work, so that client requests do not wait for it, and returns where to resume.

use std::collections::BTreeSet;

use bytes::Bytes;
use kv_core::id::Partition;
use kv_core::key::Key;
use kv_core::merkle::{Leaves, UNREADABLE};
use kv_core::transfer::{Objects, Versions};
use kv_core::version::{Object, Record};
use kv_core::yielding::STEP;
use kv_storage::Space;
use kv_wire::message::ReplicaError;

use super::merkle::version;
use super::records::{RecordStore, page_bytes};
use super::turn::{Turn, unreadable};
use super::walk::{Budget, Visited};
use crate::store::disk::Ticket;

/// How much one call reads at most.
pub(super) const BUDGET: Budget = Budget { keys: 1024, bytes: 256 << 10, time: STEP };
/// How many keys one call looks up at most.
pub(super) const LOOKUPS_MAX: usize = 128;

/// Reads the versions of up to `limit` keys that fall into `leaves`, in a tree of `leaf_count` leaves.
pub(super) fn read_versions(
    records: &mut RecordStore,
    partition: Partition,
    leaves: &[u32],
    leaf_count: usize,
    after: Option<Bytes>,
    limit: usize,
) -> Result<Versions, ReplicaError> {
    let (wanted, shape) = (BTreeSet::from_iter(leaves), Leaves::new(leaf_count));
    let mut clocks = vec![];
    let next = walk(records, partition, after, BUDGET, |key, record| {
        if wanted.contains(&shape.leaf_of(&key)) {
            clocks.push((key, Some(version(record)).filter(|clock| *clock != UNREADABLE)));
        }
        if clocks.len() < limit { Visited::GoOn } else { Visited::Enough }
    })?;
    clocks.iter().filter(|(_, clock)| clock.is_none()).for_each(|(stored, _)| records.report_corrupt(stored));
    Ok(Versions { clocks, next })
}

/// Objects whose collections still lack their pages.
#[derive(Default)]
pub(super) struct Draft {
    page: Objects,
    /// The indexes of those objects, and their stored keys.
    paged: Vec<(usize, Bytes)>,
    page_bytes: usize,
}

impl Draft {
    fn put(&mut self, stored: Bytes, record: &Bytes) {
        let index = self.page.objects.len();
        put(&mut self.page, stored.clone(), record);
        if Record::is_paged(record) && index < self.page.objects.len() {
            self.paged.push((index, stored));
            self.page_bytes += page_bytes(record);
        }
    }

    /// Replaces each paged collection with an export of its newest version. The reply must wait for the returned write.
    pub fn complete(
        self,
        turn: &mut Turn,
        records: &mut RecordStore,
    ) -> Result<(Objects, Option<Ticket>), ReplicaError> {
        let (Draft { mut page, paged, .. }, mut ticket) = (self, None);
        for (index, stored) in paged.into_iter().rev() {
            let slot = records.load_stored(&stored)?;
            ticket = ticket.max(records.cache().ticket(slot));
            match records.export_newest(turn, slot, &page.objects[index].0) {
                Ok(Some(whole)) => page.objects[index].1 = whole,
                Ok(None) => _ = page.objects.remove(index),
                Err(error @ ReplicaError::ReadOnly(_)) => return Err(error),
                Err(_) => {
                    page.objects.remove(index);
                    page.unreadable.push(stored);
                }
            }
        }
        Ok((page, ticket))
    }
}

/// Reads the objects that follow `after`.
pub(super) fn read_range(
    records: &mut RecordStore,
    partition: Partition,
    after: Option<Bytes>,
    bytes_max: usize,
) -> Result<Draft, ReplicaError> {
    let mut draft = Draft::default();
    let budget = Budget { bytes: bytes_max.min(BUDGET.bytes), ..BUDGET };
    draft.page.next = walk(records, partition, after, budget, |stored, record| {
        draft.put(stored, &record);
        if draft.page_bytes <= budget.bytes { Visited::GoOn } else { Visited::Enough }
    })?;
    draft.page.unreadable.iter().for_each(|stored| records.report_corrupt(stored));
    Ok(draft)
}

/// Reads the objects of the given stored keys. Those that exceed the budget are returned as left over.
pub(super) fn read_keys(
    records: &mut RecordStore,
    partition: Partition,
    keys: Vec<Bytes>,
) -> Result<Draft, ReplicaError> {
    let (mut draft, mut bytes) = (Draft::default(), 0);
    let mut keys = keys.into_iter();
    for stored in keys.by_ref().take(LOOKUPS_MAX) {
        if !stored.starts_with(&partition.0.to_be_bytes()) {
            return Err(ReplicaError::Malformed(format!("a key is not in partition {partition}")));
        }
        let record = match records.cache().unsettled(&stored) {
            Some(durable) => Ok(durable.record.clone()),
            // Bypass the cache, so that these reads do not evict the keys that clients use.
            None => records.engine().get(Space::Objects, &stored).map_err(unreadable),
        };
        match record {
            Ok(Some(record)) if bytes > 0 && bytes + draft.page_bytes + record.len() > BUDGET.bytes => {
                draft.page.left_over.push(stored);
                break;
            }
            Ok(Some(record)) => {
                bytes += record.len();
                draft.put(stored, &record);
            }
            Ok(None) => {}
            Err(_) => draft.page.unreadable.push(stored),
        }
    }
    draft.page.left_over.extend(keys);
    draft.page.unreadable.iter().for_each(|stored| records.report_corrupt(stored));
    Ok(draft)
}

/// Walks a partition and reports any unreadable range in it.
fn walk(
    records: &mut RecordStore,
    partition: Partition,
    after: Option<Bytes>,
    budget: Budget,
    visit: impl FnMut(Bytes, Bytes) -> Visited,
) -> Result<Option<Bytes>, ReplicaError> {
    let walk = records.walk(partition);
    let next = walk.on(after, budget, visit).map_err(unreadable)?;
    if walk.met_damage() {
        records.report_gap(partition);
    }
    Ok(next)
}

/// Adds a record's object to a page, or lists its key as unreadable.
pub fn put(page: &mut Objects, stored: Bytes, record: &Bytes) {
    let object = Record::split(record).and_then(|(_, object)| Object::decode(&object).map(|_| object));
    match (Key::from_stored(&stored), object) {
        (Some((_, key)), Ok(object)) => page.objects.push((key, object)),
        _ => page.unreadable.push(stored),
    }
}
