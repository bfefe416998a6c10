//! Reads pages of a partition for anti-entropy and transfers; see [`kv_wire::exchange`].
//!
//! Each call does a bounded amount of work, so that client requests do not wait for it, and returns where to resume.

use bytes::Bytes;
use kv_core::id::Partition;
use kv_core::key::Key;
use kv_core::merkle::{LeafDelta, UNREADABLE};
use kv_core::transfer::log_search::{LogPage, LogQuery};
use kv_core::transfer::{Objects, Versions};
use kv_core::version::{Object, Record};
use kv_core::yielding::STEP;
use kv_storage::{ScanPage, Space};
use kv_wire::exchange::SumsAnswer;
use kv_wire::message::ReplicaError;

use super::merkle::version;
use super::records::{RecordStore, page_bytes};
use super::turn::{Turn, unreadable};
use super::walk::{Budget, Visited};
use crate::runtime::env::now;
use crate::store::disk::Ticket;

/// How much one call reads at most.
pub(super) const BUDGET: Budget = Budget { keys: 1024, bytes: 256 << 10, time: STEP };
/// How many keys one call looks up at most.
pub(super) const LOOKUPS_MAX: usize = 128;
/// A log search gives up on a leaf whose candidates have larger records than this, since it reads them in one call.
const CANDIDATE_BYTES_MAX: usize = 16 << 20;

/// Reads the versions of up to `limit` keys that fall into `leaves`, in a tree of `leaf_count` leaves.
pub(super) fn read_versions(
    records: &mut RecordStore,
    partition: Partition,
    leaves: &[u32],
    leaf_count: usize,
    after: Option<Bytes>,
    limit: usize,
) -> Result<Versions, ReplicaError> {
    let mut is_wanted = vec![false; leaf_count];
    leaves.iter().filter(|leaf| (**leaf as usize) < leaf_count).for_each(|leaf| is_wanted[*leaf as usize] = true);
    let mut clocks = vec![];
    let next = walk(records, partition, after, BUDGET, None, |key, record| {
        if is_wanted[LeafDelta::new(&key, None, None).leaf(leaf_count) as usize] {
            clocks.push((key, Some(version(record)).filter(|clock| *clock != UNREADABLE)));
        }
        if clocks.len() < limit { Visited::GoOn } else { Visited::Enough }
    })?;
    clocks.iter().filter(|(_, clock)| clock.is_none()).for_each(|(stored, _)| records.report_corrupt(stored));
    Ok(Versions { clocks, next })
}

/// Answers for as many leaves as the budget allows. `None` if only a scan can: the tree is incomplete, or a candidate
/// is unreadable or too large.
pub(super) fn search_log(
    records: &mut RecordStore,
    partition: Partition,
    leaf_count: usize,
    query: &LogQuery,
) -> Option<LogPage> {
    let leaves = Vec::from_iter(query.leaves.iter().map(|(leaf, _)| *leaf));
    let sums = records.merkle().update(|trees| trees.sums(partition, leaf_count, u32::MAX, &leaves));
    let Ok(SumsAnswer::Whole(sums)) = sums else { return None };
    let (mut page, mut key_bytes, mut bytes, began) = (LogPage::default(), 0, 0, now());
    for (leaf, sum) in query.leaves.iter().zip(sums.0) {
        let mut candidates = vec![];
        for stored in records.merkle().candidates(partition, leaf, query.depth) {
            let record = durable_record(records, &stored).ok()?;
            (key_bytes, bytes) = (key_bytes + stored.len(), bytes + record.as_ref().map_or(0, Bytes::len));
            let clock = record.map(version);
            if clock == Some(UNREADABLE) || key_bytes > BUDGET.bytes || bytes > CANDIDATE_BYTES_MAX {
                return None;
            }
            candidates.push((stored, clock));
        }
        page.push(sum, candidates);
        if key_bytes > 0 && (bytes >= BUDGET.bytes || began.elapsed() >= BUDGET.time) {
            break;
        }
    }
    Some(page)
}

/// Bypasses the cache, so that these reads do not evict the keys that clients use.
pub(super) fn durable_record(records: &RecordStore, stored: &[u8]) -> Result<Option<Bytes>, ReplicaError> {
    match records.cache().unsettled(stored) {
        Some(durable) => Ok(durable.record.clone()),
        None => records.engine().get(Space::Objects, stored).map_err(unreadable),
    }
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
    scanned: Option<ScanPage>,
) -> Result<Draft, ReplicaError> {
    let mut draft = Draft::default();
    let budget = Budget { bytes: bytes_max.min(BUDGET.bytes), ..BUDGET };
    draft.page.next = walk(records, partition, after, budget, scanned, |stored, record| {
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
        match durable_record(records, &stored) {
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
    scanned: Option<ScanPage>,
    visit: impl FnMut(Bytes, Bytes) -> Visited,
) -> Result<Option<Bytes>, ReplicaError> {
    let walk = records.walk(partition).with_page(scanned);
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
