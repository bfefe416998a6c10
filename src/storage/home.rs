//! A store's persistent state: its identity, its engine, the coordination database and the last known ring.
//!
//! A node uses its [`Home`] in this order:
//!
//! 1. [`Home::identity`] identifies the store. [`Home::adopt`] records the cluster that a fresh store founds or joins.
//! 2. [`Home::open_coordination`] opens the database of the coordination service, which validates the start. A store
//!    that was rolled back, or of which a copy is running, is [quarantined](Home::set_aside) before it serves data.
//! 3. [`Home::open_engine`] opens the data.
//! 4. Each new ring is [saved](Home::save_ring), for a start without the coordination service.
//! 5. [`Home::close`] shuts down cleanly. Dropping a home is equivalent to a crash.
//!
//! [`disk`] implements it with a data directory, and [`memory`] in memory or on a simulated disk.

pub(crate) mod coordination;
pub mod disk;
pub mod memory;

use std::sync::Arc;

use bytes::Bytes;
use kv_core::id::{ClusterId, StoreId};

pub use super::identity::{Identity, Joined};
use super::{Engine, Space, StorageError};

/// Returns the free bytes on a home's disk, if known.
pub type FreeSpace = Box<dyn Fn() -> Option<u64> + Send>;

/// Says that a journal may have ended early.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JournalCut {
    pub detail: String,
    /// False if nothing indicates that the missing part was fsynced.
    pub lacks_synced_writes: bool,
}

/// Exclusive access to a store's persistent state. Its methods may block on the disk.
pub trait Home: Send {
    fn identity(&self) -> &Identity;

    /// Whether the last shutdown was clean; `false` at the first start.
    fn was_clean(&self) -> bool;

    /// Describes the store that should be here and is not, possibly because its disk is not mounted.
    fn missing(&self) -> Option<String> {
        None
    }

    /// Whether the missing store was on its own disk, which is not mounted.
    fn is_unmounted(&self) -> bool {
        false
    }

    /// Whether a store was quarantined here, which explains its absence.
    fn has_set_aside(&self) -> bool {
        false
    }

    /// The cluster of the store that was last quarantined here.
    fn former_cluster(&self) -> Option<ClusterId> {
        None
    }

    /// Records outside this home's disk that the store belongs here.
    fn note_beside(&self) {}

    /// False if the home's path leads elsewhere by now, for example after a mount.
    fn is_in_place(&self) -> bool {
        true
    }

    /// Describes the store's contents for an operator. May take seconds.
    fn holdings(&mut self) -> String;

    /// Durably makes the store a member of `joined` under the ID `store`, which is its own or one that the cluster
    /// reserved for it. Idempotent.
    ///
    /// # Errors
    /// [`StorageError::Belongs`] if it already belongs to another cluster or node, or has another ID.
    fn adopt(&mut self, joined: Joined, store: StoreId) -> Result<(), StorageError>;

    /// Durably records that the store takes part in this generation of the coordination service.
    ///
    /// # Errors
    /// [`StorageError::OlderGeneration`] if it took part in a later one.
    fn set_generation(&mut self, generation: u32) -> Result<(), StorageError>;

    /// Durably undoes this start, after the cluster has rejected the store as a copy and before it has served.
    /// Otherwise a copy that keeps restarting would overtake the original's start number, and the original would be
    /// rejected.
    fn withdraw_start(&mut self) -> Result<(), StorageError>;

    /// Quarantines the store and starts a new one with the random ID `fresh`. The coordination database must be closed.
    ///
    /// # Errors
    /// [`StorageError::StillOpen`] while another handle on the engine exists.
    fn set_aside(&mut self, fresh: StoreId) -> Result<(), StorageError>;

    /// Like [`Home::set_aside`], for a store that was rolled back. It has passed nothing on to the other replicas.
    fn set_aside_old_copy(&mut self, fresh: StoreId) -> Result<(), StorageError> {
        self.set_aside(fresh)
    }

    /// Whether [`Home::set_aside_old_copy`] has created this store.
    fn replaces_old_copy(&self) -> bool {
        false
    }

    /// Asks the owner of this home to call [`Home::set_aside`] once the node has stopped, because the store is damaged.
    fn request_quarantine(&mut self) {}

    fn is_quarantine_requested(&self) -> bool {
        false
    }

    /// The disk space of the engine's files, whether or not they can be opened.
    fn engine_bytes(&self) -> u64 {
        0
    }

    /// Opens the engine, and first migrates the data of an older release. Later calls return the same one.
    fn open_engine(&mut self) -> Result<Arc<dyn Engine>, StorageError>;

    /// Whether [`Home::open_engine`] has failed only because the journals lack fsynced writes.
    fn can_salvage(&self) -> bool {
        false
    }

    /// Keeps what is readable of the journals and moves the rest aside, so that the engine opens with a [`JournalCut`].
    fn salvage(&mut self) -> Result<(), StorageError> {
        Ok(())
    }

    /// Known once the engine is open. It survives restarts until [`Home::clear_journal_cut`].
    fn journal_cut(&self) -> Option<JournalCut> {
        None
    }

    fn clear_journal_cut(&mut self) -> Result<(), StorageError> {
        Ok(())
    }

    /// Durably raises the format of the data directory to at least `format`, which older releases refuse.
    fn raise_format(&mut self, _format: u64) -> Result<(), StorageError> {
        Ok(())
    }

    /// A function that reports the disk's free space.
    fn free_space(&self) -> FreeSpace;

    /// Opens or creates the coordination database. Only one may be open at a time.
    ///
    /// # Errors
    /// [`StorageError::Corrupt`] if it once existed and is missing: a Raft member that lost its vote must not vote.
    fn open_coordination(&mut self) -> Result<redb::Database, StorageError>;

    /// Deletes the coordination database after a forced recovery on another node. It must be closed, and
    /// [`Home::set_generation`] must first have given the store a new Raft identity.
    fn drop_coordination(&mut self) -> Result<(), StorageError>;

    /// Does [`Home::set_generation`] and [`Home::drop_coordination`], so that no crash leaves the old database in the
    /// new generation.
    fn rejoin_coordination(&mut self, generation: u32) -> Result<(), StorageError> {
        self.set_generation(generation)?;
        self.drop_coordination()
    }

    /// Durably replaces the last known ring.
    fn save_ring(&self, ring: &[u8]) -> Result<(), StorageError>;

    /// The last known ring, unless it is missing or corrupt.
    fn load_ring(&self) -> Option<Vec<u8>>;

    /// Durably records where the ZooKeeper of a node without a cluster file is.
    fn save_zookeeper(&self, _content: &[u8]) -> Result<(), StorageError> {
        Ok(())
    }

    fn load_zookeeper(&self) -> Option<Vec<u8>> {
        None
    }

    /// Shuts down cleanly. Drop all engine handles and close the coordination database first.
    fn close(self: Box<Self>) -> Result<(), StorageError>;
}

/// Drops a home's engine handle if it is the last one. Otherwise returns the number of other handles.
fn release<E: ?Sized>(engine: &mut Option<Arc<E>>) -> Result<(), usize> {
    match engine.as_ref().map_or(0, |engine| Arc::strong_count(engine) - 1) {
        0 => {
            *engine = None;
            Ok(())
        }
        handles => Err(handles),
    }
}

const COUNTED_MAX: usize = 1_000_000;

fn holdings(identity: &Identity, engine: Result<&dyn Engine, &StorageError>) -> String {
    let whose = match &identity.joined {
        Some(Joined { cluster, name, node }) => format!("of node {node} in cluster '{name}' ({cluster:?})"),
        None => "of no cluster".into(),
    };
    let keys = match engine.map_err(ToString::to_string).and_then(|engine| count(engine).map_err(|e| e.to_string())) {
        Ok(keys) if keys >= COUNTED_MAX => format!("more than {COUNTED_MAX} keys"),
        Ok(1) => "1 key".into(),
        Ok(keys) => format!("{keys} keys"),
        Err(error) => format!("unreadable data ({error})"),
    };
    let groups = engine.ok().and_then(|engine| engine.scan(Space::Queues, crate::space::GROUPS, None, 1).ok());
    if groups.is_some_and(|records| !records.is_empty()) {
        return format!("store {} {whose}, with transactional buckets, and {keys} outside them", identity.store);
    }
    format!("store {} {whose}, with {keys}", identity.store)
}

fn count(engine: &dyn Engine) -> Result<usize, StorageError> {
    const PAGE: usize = 1000;
    let (mut keys, mut after) = (0, None::<Bytes>);
    while keys < COUNTED_MAX {
        let page = engine.scan_page(Space::Objects, &[], after.as_deref(), PAGE)?;
        keys += page.entries.len();
        after = page.next;
        if after.is_none() {
            break;
        }
    }
    Ok(keys)
}

#[cfg(test)]
mod tests;
