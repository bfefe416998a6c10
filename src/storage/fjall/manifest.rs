//! Verifies the table manifests before the trees are opened.
//!
//! Each tree has a manifest of its tables, and a `current` file with that manifest's number and checksum. `lsm-tree`
//! ignores the checksum (3.1, `version/recovery.rs`), so a flipped bit can hide tables or cause a panic. It also takes
//! a tree without a `current` file for a new one. Both cases are errors here.

use std::fs;
use std::path::{Path, PathBuf};

use lsm_tree::{AbstractTree, SeqNo, SequenceNumberCounter};
use xxhash_rust::xxh3::xxh3_128;

use super::numbered::number;
use super::reading_failed;
use crate::{StorageError, disk};

pub(super) const TREES: &str = "keyspaces";
const CURRENT: &str = "current";

/// The trees that every database has: fjall's own, and the three of data directory format 3.
const ORIGINAL_TREES: u64 = 4;

/// Checks every tree of a database whose creation was completed. With `may_add`, a crash may have interrupted the
/// creation of a later tree.
pub(super) fn verify(database: &Path, may_add: bool) -> Result<(), StorageError> {
    for tree in trees(database)? {
        if !(may_add && is_unfinished(&tree)) {
            verify_tree(&tree)?;
        }
    }
    Ok(())
}

/// The highest sequence number of a batch in the tables of a closed, verified database.
pub(super) fn highest_flushed(database: &Path) -> Result<Option<SeqNo>, StorageError> {
    let mut highest = None;
    // Fjall's own tree is not written through the journal.
    for tree in trees(database)?.iter().filter(|tree| number(tree) != Some(0) && !is_unfinished(tree)) {
        highest = highest.max(highest_flushed_in(tree)?);
    }
    Ok(highest)
}

pub(super) fn highest_flushed_in(tree: &Path) -> Result<Option<SeqNo>, StorageError> {
    let counter = SequenceNumberCounter::default;
    let opened = lsm_tree::Config::new(tree, counter(), counter()).open();
    Ok(opened.map_err(|error| reading_failed(tree, error))?.get_highest_persisted_seqno())
}

fn trees(database: &Path) -> Result<Vec<PathBuf>, StorageError> {
    let folder = database.join(TREES);
    let mut trees = disk::list(&folder).map_err(|error| StorageError::missing_or_io(&folder, error))?;
    trees.retain(|tree| tree.is_dir());
    Ok(trees)
}

fn is_unfinished(tree: &Path) -> bool {
    let is_empty = match fs::read_dir(tree.join("tables")) {
        Ok(mut tables) => tables.next().is_none(),
        Err(error) => error.kind() == std::io::ErrorKind::NotFound,
    };
    number(tree) >= Some(ORIGINAL_TREES) && is_empty && matches!(tree.join(CURRENT).try_exists(), Ok(false))
}

/// The directory of the keyspace with this number.
pub(super) fn tree_path(database: &Path, keyspace: u16) -> PathBuf {
    database.join(TREES).join(keyspace.to_string())
}

/// The number of the tree's manifest, which need not exist.
pub(super) fn current_number(tree: &Path) -> Result<u64, StorageError> {
    read_current(tree).map(|(number, _)| number)
}

fn read_current(tree: &Path) -> Result<(u64, u128), StorageError> {
    let path = tree.join(CURRENT);
    let current = fs::read(&path).map_err(|error| StorageError::missing_or_io(&path, error))?;
    decode_current(&current).ok_or_else(|| StorageError::corrupt(&path, "it is not in fjall 3 format"))
}

/// Returns the number of the tree's manifest.
pub(super) fn verify_tree(tree: &Path) -> Result<u64, StorageError> {
    let (number, checksum) = read_current(tree)?;
    let manifest_path = tree.join(format!("v{number}"));
    let manifest = fs::read(&manifest_path).map_err(|error| StorageError::missing_or_io(&manifest_path, error))?;
    if xxh3_128(&manifest) != checksum {
        return Err(StorageError::corrupt(&manifest_path, "its checksum does not match"));
    }
    Ok(number)
}

/// The manifest's number and checksum, both little-endian, then one byte for the checksum type.
fn decode_current(current: &[u8]) -> Option<(u64, u128)> {
    const XXH3: u8 = 0;
    let (number, rest) = current.split_first_chunk()?;
    let (checksum, kind) = rest.split_first_chunk()?;
    (kind == [XXH3]).then(|| (u64::from_le_bytes(*number), u128::from_le_bytes(*checksum)))
}
