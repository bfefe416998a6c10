//! Reads the ledger of a closed database, and compares the journals with it.

use std::io;
use std::ops::Range;
use std::path::Path;

use bytes::Buf;
use lsm_tree::SeqNo;

use super::{ENTRY_BYTES, FILE, FJALL_KEYSPACE, FORMAT, MARKER};
use crate::fjall::manifest;
use crate::fjall::versions::Versions;
use crate::identity::Identity;
use crate::progress::{Progress, Recorded, unseal};
use crate::{StorageError, directory, disk};

/// The ledger of a closed database, and what the data directory around it records.
pub(in crate::fjall) struct StoredLedgers {
    own: Option<Vec<u8>>,
    has_marker: bool,
    copy: Option<Vec<u8>>,
    /// `None` outside a data directory, or if `store.toml` is unreadable.
    pub identity: Option<Identity>,
}

impl StoredLedgers {
    pub fn read(database: &Path) -> Result<StoredLedgers, StorageError> {
        let own = disk::read_if_exists(&database.join(FILE))?;
        let has_marker = !matches!(database.join(MARKER).try_exists(), Ok(false));
        let mut stored = StoredLedgers { own, has_marker, copy: None, identity: None };
        if let Some(directory) = directory::containing(database) {
            stored.identity = directory::read_identity(directory).ok().flatten();
            stored.copy = Recorded::read(directory, stored.identity.as_ref())?.map(|recorded| recorded.ledger);
        }
        Ok(stored)
    }

    pub(super) fn open_copy(&self, database: &Path) -> io::Result<Option<Progress>> {
        directory::containing(database).filter(|_| self.copy.is_some()).map(Progress::open).transpose()
    }

    /// The highest that either ledger names. One of release 0.1.5 or 0.1.6 names only those of its entries.
    pub fn versions(&self) -> Versions {
        let mut versions = self.own.as_deref().map(Versions::decode).unwrap_or_default();
        let copy = self.copy.as_deref().map(Versions::decode).unwrap_or_default();
        // Only the copy is known to belong to the store.
        if copy.database.is_some() {
            versions.database = copy.database;
            versions.synced_batch = copy.synced_batch;
        }
        for (keyspace, manifest) in copy.manifests {
            versions.raise(keyspace, manifest);
        }
        for demand in self.journal_check().demands {
            versions.raise(demand.keyspace, demand.manifest);
        }
        versions
    }

    /// Uses the newer of the two ledgers. After a power loss, that can be either.
    pub fn journal_check(&self) -> JournalCheck {
        let ledger = if self.own.is_some() || self.has_marker { LedgerState::Lost } else { LedgerState::NeverWritten };
        let own = self.own.as_deref().and_then(JournalCheck::decode);
        let own = own.unwrap_or(JournalCheck { ledger, synced_below: 0, demands: vec![] });
        match self.copy.as_deref().and_then(JournalCheck::decode) {
            Some(copy) if copy.synced_below > own.synced_below => JournalCheck { ledger: own.ledger, ..copy },
            _ => own,
        }
    }
}

/// What a stored entry demands of the journals.
struct Demand {
    keyspace: u16,
    manifest: u64,
    seqnos: Range<SeqNo>,
    missing_batches: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::fjall) enum LedgerState {
    Intact,
    /// Missing or corrupt.
    Lost,
    NeverWritten,
}

/// Compares the journals of a closed database with its ledger.
pub(in crate::fjall) struct JournalCheck {
    pub ledger: LedgerState,
    synced_below: SeqNo,
    demands: Vec<Demand>,
}

impl JournalCheck {
    pub fn load(database: &Path) -> Result<JournalCheck, StorageError> {
        StoredLedgers::read(database).map(|stored| stored.journal_check())
    }

    fn decode(content: &[u8]) -> Option<JournalCheck> {
        let mut rest = unseal(content, 0)?;
        if rest.get_u8() != FORMAT {
            return None;
        }
        let end = rest.get_u64();
        let (entries, _) = rest.as_chunks::<ENTRY_BYTES>();
        let demands = entries.iter().map(|entry| entry.as_slice()).map(|mut stored| Demand {
            keyspace: stored.get_u16(),
            manifest: stored.get_u64(),
            seqnos: stored.get_u64()..end,
            missing_batches: stored.get_u64(),
        });
        // The rest of the file is zero, which is the number of fjall's own keyspace.
        let demands = demands.filter(|demand| demand.keyspace != FJALL_KEYSPACE).collect();
        Some(JournalCheck { ledger: LedgerState::Intact, synced_below: end, demands })
    }

    /// All batches with lower sequence numbers were fsynced.
    pub fn synced_below(&self) -> SeqNo {
        self.synced_below
    }

    /// The journals need no batch with a lower sequence number.
    pub fn flushed_below(&self) -> SeqNo {
        self.demands.iter().map(|demand| demand.seqnos.start).min().unwrap_or(self.synced_below)
    }

    /// Like [`JournalCheck::missing_batches`], without opening a tree, which writes to it. `highest_flushed` returns
    /// the highest sequence number in the tables of a keyspace. One with an unreadable manifest counts as not flushed.
    pub fn missing_batches_read_only(&self, database: &Path, highest_flushed: impl Fn(u64) -> Option<SeqNo>) -> u64 {
        let may_be_flushed = |demand: &Demand| {
            let current = manifest::verify_tree(&manifest::tree_path(database, demand.keyspace));
            match current.unwrap_or(0).checked_sub(demand.manifest) {
                None | Some(0) => false,
                Some(1) => highest_flushed(demand.keyspace.into()) >= Some(demand.seqnos.start),
                _ => true,
            }
        };
        let unmet = self.demands.iter().find(|demand| demand.missing_batches > 0 && !may_be_flushed(demand));
        unmet.map_or(0, |demand| demand.missing_batches)
    }

    pub fn on_batch(&mut self, seqno: SeqNo) {
        for demand in self.demands.iter_mut().filter(|demand| demand.seqnos.contains(&seqno)) {
            demand.missing_batches = demand.missing_batches.saturating_sub(1);
        }
    }

    /// Counts the missing batches that no table can have. Call it before a flush writes a new manifest.
    pub fn missing_batches(&self, database: &Path) -> Result<u64, StorageError> {
        for demand in self.demands.iter().filter(|demand| demand.missing_batches > 0) {
            if !demand.may_be_flushed(database)? {
                return Ok(demand.missing_batches);
            }
        }
        Ok(0)
    }
}

impl Demand {
    fn may_be_flushed(&self, database: &Path) -> Result<bool, StorageError> {
        let tree = manifest::tree_path(database, self.keyspace);
        match manifest::verify_tree(&tree)?.checked_sub(self.manifest) {
            None | Some(0) => Ok(false),
            Some(1) => Ok(manifest::highest_flushed_in(&tree)? >= Some(self.seqnos.start)),
            // After a flush, a compaction may have dropped the tombstones that had the highest sequence numbers.
            _ => Ok(true),
        }
    }
}
