//! Reads a closed database without fjall's recovery, which refuses damaged files and writes to the directory.
//!
//! Every entry of a table or a journal has a sequence number, so the newest readable version of a key can be found
//! without a manifest or an index. `tables` and `journals` each read their files once, and keep the positions of
//! what is intact. A lookup then reads those parts again.
//!
//! Where a newer version or a removal is unreadable, a lookup returns the older version.
//! [`DamagedDatabase::is_current`] says for which keys that is impossible.

mod blocks;
mod journals;
pub mod repair;
mod tables;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::ops::{Bound, RangeBounds};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use lsm_tree::SeqNo;

use self::journals::JournalIndex;
use self::tables::Tables;
use super::numbered::number;
use super::{cut, is_journal, manifest, versions, watermark};
use crate::{Ranges, ScanPage, Space, StorageError};

/// Marks a lost record or page of a transactional bucket.
pub const LOST_VALUE: &[u8] = &[0xff];
/// A page of a scan ends with the entry that reaches this size.
const PAGE_BYTES_MAX: usize = 4 << 20;

/// The number of a keyspace's directory. Fjall's own keyspace, which has only names and options, is 0.
const fn directory_of(space: Space) -> u64 {
    space as u64 + 1
}

/// The space of a keyspace as in format 3. A migration may have moved only some keys to the added keyspaces, so those
/// are read together with `meta`.
fn space_of(keyspace: u64) -> Option<Space> {
    match keyspace {
        0 => None,
        _ if keyspace == directory_of(Space::Objects) => Some(Space::Objects),
        // A hint only refers to an object.
        _ if keyspace == directory_of(Space::Hints) => None,
        _ => Some(Space::Meta),
    }
}

/// Whether a shard has stored this in place of a value that it could not compute from a damaged one. It counts as a
/// removal, so that [`DamagedDatabase::with_removed`] finds an intact copy of the earlier value.
fn is_placeholder(key: &[u8], value: &[u8]) -> bool {
    value == LOST_VALUE && Space::of(key) == Space::Records
}

/// One version of a key in a table.
struct Version {
    key: Bytes,
    seqno: SeqNo,
    /// `None` for a removal.
    value: Option<Bytes>,
}

/// Whether a read honors removals.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Removals {
    Honored,
    Ignored,
}

struct Contents {
    keyspaces: BTreeMap<u64, Tables>,
    journals: JournalIndex,
    general_damage: Vec<String>,
}

/// The readable keys of every space but [`Space::Hints`]. A scan must have a prefix that selects the keys of its space,
/// unless that is [`Space::Objects`]. Cheap to clone.
#[derive(Clone)]
pub struct DamagedDatabase {
    contents: Arc<Contents>,
    removals: Removals,
}

impl DamagedDatabase {
    /// Whether a journal or a table with this path, which is relative to the database, may be needed.
    pub(crate) fn has_data_in(file: &Path) -> bool {
        let keyspace = file.parent().filter(|folder| folder.ends_with("tables")).and_then(Path::parent);
        is_journal(file) || keyspace.and_then(number).and_then(space_of).is_some()
    }

    /// Reads all files once. `was_clean` says that they are those of a clean shutdown.
    pub(crate) fn open(
        database: &Path,
        was_clean: bool,
        mut general_damage: Vec<String>,
    ) -> Result<DamagedDatabase, StorageError> {
        general_damage.extend(cut::load(database)?.map(|cut| cut.detail));
        if cut::is_inconsistent(database)? {
            general_damage.push("a salvage has kept later writes without some earlier ones".into());
        }

        let trees = database.join(manifest::TREES);
        let listed = fs::read_dir(&trees).into_iter().flatten().flatten();
        let mut numbers = BTreeSet::from_iter(listed.filter_map(|entry| number(&entry.path())));
        // A database has either none of the added keyspaces or all of them.
        let has_added = numbers.last() > Some(&directory_of(Space::Meta));
        let expected = Space::ALL.into_iter().filter(|space| has_added || !Space::ADDED.contains(space));
        numbers.extend(expected.map(directory_of));
        numbers.remove(&0);

        let outdated = versions::find_outdated(database)?;
        general_damage.extend(outdated.iter().map(StorageError::to_string));
        let mut keyspaces = BTreeMap::new();
        for keyspace in numbers {
            let tree = trees.join(keyspace.to_string());
            let is_outdated =
                outdated.iter().any(|error| matches!(error, StorageError::Corrupt { path, .. } if *path == tree));
            keyspaces.insert(keyspace, Tables::open(&tree, is_outdated)?);
        }
        let journals = journals::survey(database, &keyspaces, was_clean, &mut general_damage)?;
        let journals = journals.index(|keyspace| keyspaces.get(&keyspace).and_then(Tables::complete_until))?;
        for keyspace in journals.keyspaces() {
            keyspaces.entry(keyspace).or_insert_with(|| Tables::missing(&trees.join(keyspace.to_string())));
        }
        let contents = Contents { keyspaces, journals, general_damage };
        Ok(DamagedDatabase { contents: contents.into(), removals: Removals::Honored })
    }

    /// Describes the damage that may have cost the latest version of any key.
    pub fn general_damage(&self) -> &[String] {
        &self.contents.general_damage
    }

    /// Describes the damage to the tables of a space.
    pub fn table_damage(&self, space: Space) -> impl Iterator<Item = &String> {
        self.keyspaces(space).flat_map(|(_, tables)| &tables.damage)
    }

    pub fn is_intact(&self) -> bool {
        self.general_damage().is_empty() && self.contents.keyspaces.values().all(|tables| tables.damage.is_empty())
    }

    /// Whether no damaged table may have a later version of the key.
    pub fn is_current(&self, space: Space, key: &[u8]) -> Result<bool, StorageError> {
        for (keyspace, tables) in self.keyspaces(space) {
            let found = self.first_version(keyspace, tables, Bound::Included(key), key)?;
            // No other keyspace has a key while this one has it.
            if found.is_some_and(|(found, value)| found == key && value.is_some()) {
                return Ok(!tables.may_lack(key));
            }
        }
        Ok(!self.keyspaces(space).any(|(_, tables)| tables.may_lack(key)))
    }

    /// A view in which a removed key, such as an entry of a Raft log, still has its last value that any file has.
    #[must_use]
    pub fn with_removed(&self) -> DamagedDatabase {
        DamagedDatabase { contents: self.contents.clone(), removals: Removals::Ignored }
    }

    /// The shared keyspace of format 3 comes last, because a migration moves keys out of it.
    fn keyspaces(&self, space: Space) -> impl Iterator<Item = (u64, &Tables)> {
        let all = self.contents.keyspaces.iter().rev().map(|(keyspace, tables)| (*keyspace, tables));
        let space = if Space::ADDED.contains(&space) { Space::Meta } else { space };
        all.filter(move |(keyspace, _)| space_of(*keyspace) == Some(space))
    }

    /// The first key of a keyspace from `start` on that has the prefix, and its value unless it was removed.
    fn first_version(
        &self,
        keyspace: u64,
        tables: &Tables,
        start: Bound<&[u8]>,
        prefix: &[u8],
    ) -> Result<Option<(Bytes, Option<Bytes>)>, StorageError> {
        let journals = &self.contents.journals;
        let in_tables = tables.first(start, prefix, self.removals)?;
        let in_journals = journals.first(keyspace, start, prefix, self.removals);
        match (in_tables, in_journals) {
            (Some(flushed), Some((key, change))) if (&flushed.key, change.seqno) < (key, flushed.seqno) => {
                Ok(Some((flushed.key, flushed.value)))
            }
            (_, Some((key, change))) => Ok(Some((key.clone(), journals.value(change, self.removals)?))),
            (flushed, None) => Ok(flushed.map(|flushed| (flushed.key, flushed.value))),
        }
    }

    /// The first entry of a keyspace from `start` on that has the prefix and has not been removed.
    fn first_entry(
        &self,
        keyspace: u64,
        tables: &Tables,
        start: Bound<&[u8]>,
        prefix: &[u8],
    ) -> Result<Option<(Bytes, Bytes)>, StorageError> {
        let mut found = self.first_version(keyspace, tables, start, prefix)?;
        while let Some((key, value)) = found {
            match value {
                Some(value) if key != watermark::KEY => return Ok(Some((key, value))),
                _ => found = self.first_version(keyspace, tables, Bound::Excluded(&key), prefix)?,
            }
        }
        Ok(None)
    }

    fn read(
        &self,
        space: Space,
        prefix: &[u8],
        after: Option<&[u8]>,
        (limit, bytes_max): (usize, usize),
    ) -> Result<ScanPage, StorageError> {
        let start = after.filter(|after| *after >= prefix).map_or(Bound::Included(prefix), Bound::Excluded);
        let keyspaces = Vec::from_iter(self.keyspaces(space));
        let mut heads = vec![];
        for (keyspace, tables) in &keyspaces {
            heads.push(self.first_entry(*keyspace, tables, start, prefix)?);
        }
        let mut page = ScanPage::default();
        let mut bytes = 0;
        while let Some((key, value)) = heads.iter().flatten().min_by_key(|(key, _)| key).cloned() {
            bytes += key.len() + value.len();
            page.entries.push((key.clone(), value));
            if page.entries.len() >= limit || bytes >= bytes_max {
                page.next = Some(key);
                break;
            }
            for (head, (keyspace, tables)) in heads.iter_mut().zip(&keyspaces) {
                if head.as_ref().is_some_and(|(own, _)| *own == key) {
                    *head = self.first_entry(*keyspace, tables, Bound::Excluded(&key), prefix)?;
                }
            }
        }
        Ok(page)
    }
}

impl Ranges for DamagedDatabase {
    fn scan(
        &self,
        space: Space,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, StorageError> {
        Ok(self.read(space, prefix, after, (limit, usize::MAX))?.entries)
    }

    fn scan_page(
        &self,
        space: Space,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<ScanPage, StorageError> {
        self.read(space, prefix, after, (limit, PAGE_BYTES_MAX))
    }
}

/// Whether `key` is within a range that begins at `start`.
fn reaches(key: &[u8], start: Bound<&[u8]>) -> bool {
    RangeBounds::<[u8]>::contains(&(start, Bound::Unbounded), key)
}
