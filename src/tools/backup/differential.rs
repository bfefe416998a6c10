//! Computes and applies the difference between a cluster's keys and a full backup.
//!
//! Both are sorted, so one pass needs no index. The difference has the keys whose objects changed, and an empty object
//! for each key that is gone.

use std::cmp::Ordering;

use kv_cli_runtime::CliError;
use kv_core::key::Key;

use crate::objects::{Chunk, Entry, entry_bytes};
use crate::parts::{PartReader, PartWriter};

/// The order of [`Key::stored`].
pub fn compare(a: &Key, b: &Key, partitions: u32) -> Ordering {
    let prefix = |key: &Key| (key.token().partition(partitions), key.bucket.len());
    if a == b { Ordering::Equal } else { (prefix(a), &a.bucket, &a.name).cmp(&(prefix(b), &b.bucket, &b.name)) }
}

pub struct Differ {
    base: PartReader,
    partitions: u32,
    /// The last key, and whether it has changed. The first segment of a collection decides for all, because it has the
    /// root of the hash tree.
    last: Option<(Key, bool)>,
    /// Once this is set, the difference is unusable.
    pub damage: Option<String>,
}

impl Differ {
    pub fn new(base: PartReader, partitions: u32) -> Differ {
        Differ { base, partitions, last: None, damage: None }
    }

    pub async fn add(&mut self, (key, object): Entry, output: &mut PartWriter) -> Result<(), CliError> {
        let is_changed = match &self.last {
            Some((last, is_changed)) if *last == key => *is_changed,
            _ => {
                self.advance(Some(&key), output).await?;
                !self.base.entries.front().is_some_and(|old| old.0 == key && old.1 == object)
            }
        };
        if is_changed {
            output.push(&key, &object).await?;
        }
        self.last = Some((key, is_changed));
        Ok(())
    }

    /// Records the deletions before `end`, or all remaining ones.
    pub async fn advance(&mut self, end: Option<&Key>, output: &mut PartWriter) -> Result<(), CliError> {
        while self.damage.is_none() {
            self.damage = self.base.fill_if_readable().await?;
            let precedes = |(key, _): &mut Entry| end.is_none_or(|end| compare(key, end, self.partitions).is_lt());
            let Some((key, _)) = self.base.entries.pop_front_if(precedes) else { break };
            if self.last.as_ref().is_none_or(|(last, _)| *last != key) {
                output.push(&key, &[]).await?;
                self.last = Some((key, true));
            }
        }
        Ok(())
    }
}

/// Reads a differential backup and its base as one full backup.
pub struct Overlay {
    base: PartReader,
    changes: PartReader,
    partitions: u32,
    /// Whether the changes before the next one are lost. The base's keys in that range may be outdated or deleted.
    is_in_gap: bool,
    /// The first damaged part.
    pub damage: Option<String>,
}

impl Overlay {
    pub fn new(base: PartReader, changes: PartReader, partitions: u32) -> Overlay {
        Overlay { base, changes, partitions, is_in_gap: false, damage: None }
    }

    pub async fn next(&mut self) -> Result<Option<Chunk>, CliError> {
        let in_changes = self.changes.fill().await?;
        let in_base = self.base.fill().await?;
        self.is_in_gap |= in_changes.is_some();
        if let Some(damage) = in_changes.or(in_base) {
            self.damage.get_or_insert(damage);
            return Ok(Some(Chunk::Corrupt));
        }
        let base = &mut self.base.entries;
        let changes = &mut self.changes.entries;
        let mut entries = vec![];
        let has_ended = (base.is_empty(), changes.is_empty());
        // The chunk ends when either side must be refilled.
        while (base.is_empty(), changes.is_empty()) == has_ended {
            let order = match (base.front(), changes.front()) {
                (Some((old, _)), Some((new, _))) => compare(old, new, self.partitions),
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (None, None) => return Ok(None),
            };
            if order.is_gt() {
                self.is_in_gap = false;
                entries.extend(changes.pop_front().filter(|(_, object)| !object.is_empty()));
            } else {
                entries.extend(base.pop_front().filter(|_| order.is_lt() && !self.is_in_gap));
            }
        }
        let bytes = entries.iter().map(entry_bytes).sum();
        Ok(Some(Chunk::Intact(entries, bytes)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::collection::btree_map;
    use proptest::prelude::*;

    use super::*;
    use crate::memory::MemoryStore;
    use crate::parts::Files;

    const PARTITIONS: u32 = 4;

    /// The version of each key, which is also its number of segments.
    type Versions = BTreeMap<u8, u8>;

    fn entries(versions: &Versions) -> Vec<Entry> {
        let segments = |(&name, &version): (&u8, &u8)| {
            let key = Key::new(["z", "aa"][usize::from(name % 2)], vec![name]);
            (0..version).map(move |segment| (key.clone(), vec![version, segment].into()))
        };
        let mut entries: Vec<Entry> = versions.iter().flat_map(segments).collect();
        entries.sort_by_key(|(key, _)| key.stored(key.token().partition(PARTITIONS)));
        entries
    }

    async fn read(mut overlay: Overlay) -> (Vec<Entry>, bool) {
        let mut all = vec![];
        while let Some(chunk) = overlay.next().await.unwrap() {
            if let Chunk::Intact(entries, _) = chunk {
                all.extend(entries);
            }
        }
        (all, overlay.damage.is_none())
    }

    async fn check(old: Versions, new: Versions, lost: usize) {
        let files = [(); 2].map(|()| Files { directory: MemoryStore::place(), codec: Default::default() });
        let [mut full, mut changes] = files.clone().map(PartWriter::new);
        for (key, object) in entries(&old) {
            full.push(&key, &object).await.unwrap();
        }
        let base = full.finish().await.unwrap();
        let mut differ = Differ::new(PartReader::new(files[0].clone(), base.clone()), PARTITIONS);
        for entry in entries(&new) {
            differ.add(entry, &mut changes).await.unwrap();
        }
        differ.advance(None, &mut changes).await.unwrap();
        let layouts = [base, changes.finish().await.unwrap()];
        let reader = |side: usize| PartReader::new(files[side].clone(), layouts[side].clone());
        assert_eq!(read(Overlay::new(reader(0), reader(1), PARTITIONS)).await, (entries(&new), true));

        let nothing = PartReader::new(files[0].clone(), Default::default());
        let changed = new.clone().into_iter().filter(|(name, version)| old.get(name) != Some(version)).collect();
        assert_eq!(read(Overlay::new(nothing, reader(1), PARTITIONS)).await.0, entries(&changed));

        let side = lost % 2;
        let part = lost / 2;
        files[side].directory.delete(&layouts[side].part_name(part % layouts[side].parts.len())).await.unwrap();
        let (rest, is_intact) = read(Overlay::new(reader(0), reader(1), PARTITIONS)).await;
        let all = entries(&new);
        assert!(!is_intact && rest.iter().all(|entry| all.contains(entry)), "damage revealed an old value");
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(100))]
        #[test]
        fn a_base_and_its_difference_give_the_new_keys(
            old in btree_map(0..60u8, 1..4u8, 0..50),
            new in btree_map(0..60u8, 1..4u8, 0..50),
            lost: usize,
        ) {
            tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(check(old, new, lost));
        }
    }
}
