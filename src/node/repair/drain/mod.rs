//! Finds keys in partitions for which this store is not a primary.
//!
//! The ring lists a store that gives up a partition as draining. Other leftovers are not listed: they come from a node
//! that was absent while its partitions moved, a drain interrupted by a crash, or manual changes. A [`Sweep`] therefore
//! cycles slowly through the other partitions and checks each for keys. It ignores hinted keys, which hinted handoff
//! removes.
//!
//! [`crate::repair::transfer`] then runs a normal [`kv_core::transfer::Drain`], which drops a version only when every
//! primary has it or a newer one.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use kv_core::hint;
use kv_core::id::{Partition, StoreId};
use kv_core::key::Key;
use kv_core::ring::Ring;
use kv_core::version::Record;
use kv_core::yielding::PAUSE;
use kv_storage::{Engine, ScanPage, Space, StorageError};

use crate::actors::replica::HintGauge;
use crate::store::readable;

/// Keys per storage scan.
const SCAN: usize = 64;
/// After this many hinted keys, or at a long run of removed ones, the partition is reported as found and the drain
/// checks the rest.
const KEYS_MAX: usize = 512;

/// A cursor that cycles through all partitions.
#[derive(Debug)]
pub struct Sweep {
    round: Duration,
    next: u32,
}

impl Sweep {
    /// `round` is the duration of one full cycle.
    pub fn new(round: Duration) -> Sweep {
        Sweep { round, next: 0 }
    }

    /// Checks the partitions that became due during `since_last`. Returns those in which `own` has keys without being a
    /// primary.
    pub fn look(
        &mut self,
        since_last: Duration,
        ring: &Ring,
        own: StoreId,
        engine: &dyn Engine,
        hints: &HintGauge,
    ) -> Vec<Partition> {
        let all = ring.partitions();
        let part = since_last.as_millis().saturating_mul(all.into()).div_ceil(self.round.as_millis().max(1));
        let due = u32::try_from(part).unwrap_or(all).min(all);
        let targets = hints.targets();
        let mut found = vec![];
        for _ in 0..due {
            let partition = Partition((self.next % all) as u16);
            self.next = (self.next + 1) % all;
            if ring.owns(own, partition, u8::MAX) {
                continue;
            }
            match holds_unhinted(engine, partition, &targets) {
                Ok(true) => found.push(partition),
                Ok(false) => {}
                Err(error) => log::warn!("cannot scan partition {partition} for leftover keys: {error}"),
            }
        }
        found
    }
}

fn holds_unhinted(engine: &dyn Engine, partition: Partition, targets: &[StoreId]) -> Result<bool, StorageError> {
    let (mut after, mut seen): (Option<Bytes>, usize) = (None, 0);
    loop {
        let ScanPage { entries: keys, next } =
            readable::scan(engine, Space::Objects, &partition.0.to_be_bytes(), after.as_deref(), SCAN)?;
        for (stored, _) in &keys {
            if !is_hinted(engine, stored, targets)? {
                return Ok(true);
            }
        }
        seen += keys.len();
        match next {
            Some(_) if keys.len() == SCAN && seen < KEYS_MAX => after = next,
            Some(_) if seen < KEYS_MAX && engine.damage().is_some() => after = next,
            _ => return Ok(next.is_some()),
        }
    }
}

/// Whether the store has any record, apart from corrupt ranges and the undecodable records of the `replicated`
/// partitions. It pauses, because a drained store has a tombstone for each key.
pub(crate) async fn holds_any(engine: &dyn Engine, replicated: &BTreeSet<Partition>) -> Result<bool, StorageError> {
    let is_replicated =
        |stored: &Bytes| Key::from_stored(stored).is_some_and(|(partition, _)| replicated.contains(&partition));
    let mut after: Option<Bytes> = None;
    loop {
        let page = readable::scan(engine, Space::Objects, &[], after.as_deref(), SCAN)?;
        let has_record =
            page.entries.iter().any(|(stored, record)| !is_replicated(stored) || Record::decode(record).is_ok());
        if has_record || page.next.is_none() {
            return Ok(has_record);
        }
        after = page.next;
        tokio::time::sleep(PAUSE).await;
    }
}

/// Whether the key has a hint for one of `targets`.
pub(crate) fn is_hinted(engine: &dyn Engine, stored: &[u8], targets: &[StoreId]) -> Result<bool, StorageError> {
    for target in targets {
        if readable::hint(engine, &hint::stored(*target, stored))?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use kv_core::hint::Budget;
    use kv_core::id::Epoch;
    use kv_core::ring::Slice;
    use kv_storage::Batch;
    use kv_storage::memory::MemoryDisk;

    use super::*;
    use crate::fixture::member;

    const OWN: StoreId = StoreId(9);
    const OTHER: StoreId = StoreId(1);

    fn ring() -> Ring {
        let slices: Vec<Slice<u16>> = (0..8).map(|i| Slice::at_rest(vec![if i == 3 { 1 } else { 0 }])).collect();
        Ring::of(Epoch::default(), 1, vec![member(OTHER.0), member(OWN.0)], &slices).expect("a ring")
    }

    fn found(kept: &[(u16, &'static str)], hinted: &[(u16, &'static str)]) -> Vec<u16> {
        let engine = MemoryDisk::new().open();
        let stored = |(partition, name): &(u16, &'static str)| Key::bare(*name).stored(Partition(*partition));
        let mut batch = Batch::default();
        for key in kept.iter().chain(hinted) {
            batch.put(Space::Objects, stored(key), Bytes::from_static(b"record"));
        }
        hinted.iter().for_each(|key| batch.put(Space::Hints, hint::stored(OTHER, &stored(key)), Bytes::new()));
        engine.apply(batch).expect("applied");
        let gauge = HintGauge::count(&engine, Budget::UNBOUNDED).expect("counted");
        let mut sweep = Sweep::new(Duration::from_secs(4));
        // The sweep covers two of the eight partitions per second.
        let mut look = || sweep.look(Duration::from_secs(1), &ring(), OWN, &engine, &gauge);
        let round: Vec<Vec<Partition>> = (0..4).map(|_| look()).collect();
        assert!(round.iter().all(|found| found.len() <= 2));
        round.concat().into_iter().map(|partition| partition.0).collect()
    }

    #[test]
    fn the_sweep_finds_unowned_keys_without_hints() {
        assert!(found(&[], &[]).is_empty());
        assert_eq!(found(&[(0, "a"), (3, "owned"), (6, "b")], &[(5, "c")]), [0, 6]);
        assert_eq!(found(&[(5, "b")], &[(5, "a"), (5, "c")]), [5]);
    }
}
