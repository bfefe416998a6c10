//! Detects keyspaces and journals that were copied from another database, such as the one that a restore has replaced.
//!
//! Such files pass every checksum, and their version numbers can be as high as the right ones. Each keyspace's folder
//! therefore has a file with a random ID of its database. A journal has no place for one, so the
//! [ledger](super::ledger) has a fingerprint of the last fsynced batch.

use std::hash::{BuildHasher, RandomState};
use std::ops::Range;
use std::path::Path;
use std::{fs, io};

use bytes::{Buf, BufMut};
use lsm_tree::SeqNo;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::disk;
use crate::progress::{seal, unseal};

const ID_FILE: &str = "database-id";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct DatabaseId(pub u64);

impl DatabaseId {
    pub fn random() -> DatabaseId {
        DatabaseId(RandomState::new().hash_one(()))
    }

    /// `None` if the file is missing or corrupt, which proves nothing.
    pub fn of_keyspace(tree: &Path) -> Option<DatabaseId> {
        let content = fs::read(tree.join(ID_FILE)).ok()?;
        unseal(&content, 0).map(|mut body| DatabaseId(body.get_u64()))
    }

    pub fn mark_keyspace(self, tree: &Path) -> io::Result<()> {
        if DatabaseId::of_keyspace(tree) == Some(self) {
            return Ok(());
        }
        disk::replace_file(tree, ID_FILE, &seal(|mut body| body.put_u64(self.0)))
    }
}

/// The hash of a batch's first key and of the length of its value.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Fingerprint(pub u64);

impl Fingerprint {
    pub fn new(key: &[u8], value_bytes: usize) -> Fingerprint {
        Fingerprint(xxh3_64_with_seed(key, value_bytes as u64))
    }
}

/// A batch that the database has written. The default describes none.
#[derive(Clone, Default)]
pub(super) struct KnownBatch {
    /// No other batch has a sequence number in this range.
    pub seqnos: Range<SeqNo>,
    pub fingerprint: Fingerprint,
}

impl KnownBatch {
    pub fn contradicts(&self, seqno: SeqNo, fingerprint: Fingerprint) -> bool {
        self.seqnos.contains(&seqno) && fingerprint != self.fingerprint
    }
}
