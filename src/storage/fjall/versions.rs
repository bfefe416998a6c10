//! Detects keyspaces that were replaced by older versions of themselves, or by those of another store.
//!
//! An older keyspace is valid by itself, but lacks the writes that were flushed since, whose journals may be deleted.
//! Each flush and compaction gives a keyspace's manifest a higher number. The second sector of the
//! [ledger](super::ledger) has the numbers that are known to be durable, the store's ID and the files'
//! [origin](super::origin).
//!
//! The check must precede any opening of a tree, which deletes the tables that its manifest does not name.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::{Buf, BufMut};
use kv_core::id::StoreId;

use super::ledger::StoredLedgers;
use super::manifest;
use super::origin::{DatabaseId, Fingerprint, KnownBatch};
use crate::StorageError;
use crate::progress::{SECTOR_BYTES, seal, unseal};

/// The offset in the ledger. Releases up to 0.1.6 leave this sector unchanged, or remove it.
const SECTOR_AT: usize = SECTOR_BYTES;
const ENTRY_BYTES: usize = size_of::<u16>() + size_of::<u64>();

#[derive(Default)]
pub(super) struct Versions {
    /// `None` until the store belongs to a cluster, because joining can change its ID.
    pub store: Option<StoreId>,
    pub database: Option<DatabaseId>,
    pub synced_batch: KnownBatch,
    /// The lowest possible manifest number of each keyspace, by the number of its directory.
    pub manifests: BTreeMap<u16, u64>,
}

impl Versions {
    /// Returns whether that is news.
    pub fn raise(&mut self, keyspace: u16, manifest: u64) -> bool {
        let known = self.manifests.entry(keyspace).or_default();
        let is_news = *known < manifest;
        *known = manifest.max(*known);
        is_news
    }

    pub fn encode(&self) -> [u8; SECTOR_BYTES] {
        seal(|mut body| {
            body.put_u8(self.store.is_some().into());
            body.put_u128(self.store.map_or(0, |store| store.0));
            body.put_u8(self.database.is_some().into());
            body.put_u64(self.database.map_or(0, |database| database.0));
            body.put_u64(self.synced_batch.seqnos.start);
            body.put_u64(self.synced_batch.seqnos.end);
            body.put_u64(self.synced_batch.fingerprint.0);
            for (keyspace, manifest) in &self.manifests {
                body.put_u16(*keyspace);
                body.put_u64(*manifest);
            }
        })
    }

    /// A missing or corrupt sector demands nothing.
    pub fn decode(ledger: &[u8]) -> Versions {
        let Some(mut body) = unseal(ledger, SECTOR_AT) else { return Versions::default() };
        let has_store = body.get_u8() != 0;
        let store = StoreId(body.get_u128());
        let has_database = body.get_u8() != 0;
        let database = DatabaseId(body.get_u64());
        let mut versions = Versions {
            store: has_store.then_some(store),
            database: has_database.then_some(database),
            synced_batch: KnownBatch {
                seqnos: body.get_u64()..body.get_u64(),
                fingerprint: Fingerprint(body.get_u64()),
            },
            manifests: BTreeMap::new(),
        };
        let (entries, _) = body.as_chunks::<ENTRY_BYTES>();
        for entry in entries {
            let mut entry = entry.as_slice();
            versions.raise(entry.get_u16(), entry.get_u64());
        }
        versions
    }
}

/// One error for each keyspace of a closed database that is older than the rest of its data directory or another
/// store's, and one if the whole database is another store's. It writes nothing and needs no lock. It skips keyspaces
/// whose version is unreadable.
pub(crate) fn find_outdated(database: &Path) -> Result<Vec<StorageError>, StorageError> {
    let ledgers = StoredLedgers::read(database)?;
    let mut found = vec![];
    let expected = ledgers.versions();
    if let Some((owner, identity)) = expected.store.zip(ledgers.identity.as_ref())
        && owner != identity.store
    {
        let detail = format!("it belongs to store {owner}, but store.toml names store {}", identity.store);
        found.push(StorageError::corrupt(database, detail));
    }
    let own_id = expected.database;
    for (keyspace, expected) in expected.manifests {
        let tree = manifest::tree_path(database, keyspace);
        if DatabaseId::of_keyspace(&tree).zip(own_id).is_some_and(|(found, own)| found != own) {
            found.push(StorageError::corrupt(&tree, "it belongs to another store"));
        } else if let Ok(current) = manifest::current_number(&tree)
            && current < expected
        {
            let detail = format!(
                "it is older than the rest of the store and may lack writes (it has version {current}, and had reached \
                 {expected})"
            );
            found.push(StorageError::corrupt(&tree, detail));
        }
    }
    Ok(found)
}

/// Whether a closed database is known to have stored a batch.
pub(crate) fn was_written(database: &Path) -> Result<bool, StorageError> {
    let ledgers = StoredLedgers::read(database)?;
    let has_flushed = ledgers.versions().manifests.iter().any(|(keyspace, manifest)| *keyspace > 0 && *manifest > 0);
    Ok(has_flushed || ledgers.journal_check().synced_below() > 0)
}
