//! An in-memory [`Home`], for nodes without persistence and for simulation.
//!
//! A [`MemoryDirectory`] outlives the homes opened on it, and can be rolled back or emptied. Its parts fail
//! independently: the engine is on a [`MemoryDisk`], which can lose power, and a [`DatabaseFile`] provides the
//! coordination database. The identity and the ring are replaced atomically and durably, like the real files.

use std::fmt;
use std::path::Path;
use std::sync::{Arc, Mutex};

use kv_core::id::{ClusterId, StoreId};
use kv_core::sync::lock;
use redb::backends::InMemoryBackend;

use super::{FreeSpace, Home, Identity, Joined, holdings, release};
use crate::memory::{self, MemoryDisk};
use crate::{Engine, StorageError};

/// The name of the engine.
pub const NAME: &str = "memory";

/// The path shown in errors.
const PATH: &str = "memory";

/// Where a home in memory keeps the coordination service's database.
pub trait DatabaseFile: Send + Sync {
    /// Opens the database, creating an empty one if there is none.
    fn open(&self) -> Result<redb::Database, StorageError>;

    /// Deletes the database if it exists.
    fn remove(&self);
}

/// A database that is lost when it is closed.
struct Ephemeral;

impl DatabaseFile for Ephemeral {
    fn open(&self) -> Result<redb::Database, StorageError> {
        let backend = InMemoryBackend::new();
        redb::Database::builder().create_with_backend(backend).map_err(|e| StorageError::database(Path::new(PATH), e))
    }

    fn remove(&self) {}
}

/// A data directory in memory. Clones share its state.
#[derive(Clone)]
pub struct MemoryDirectory {
    disk: MemoryDisk,
    database: Arc<dyn DatabaseFile>,
    metadata: Arc<Mutex<Metadata>>,
}

/// The directory's state, apart from the engine and the coordination database.
#[derive(Clone, Default)]
struct Metadata {
    /// `None`: the directory is empty.
    identity: Option<Identity>,
    was_clean: bool,
    ring: Option<Vec<u8>>,
    aside: Vec<SetAside>,
    successor_of_old_copy: Option<StoreId>,
}

/// A quarantined store.
#[derive(Clone, Debug)]
pub struct SetAside {
    pub identity: Identity,
    pub bytes: memory::Snapshot,
}

/// A directory's contents at one moment, without the coordination database.
#[derive(Clone)]
pub struct Snapshot {
    metadata: Metadata,
    bytes: memory::Snapshot,
}

impl Default for MemoryDirectory {
    fn default() -> Self {
        MemoryDirectory::new(MemoryDisk::new(), Arc::new(Ephemeral))
    }
}

impl fmt::Debug for MemoryDirectory {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.debug_struct("MemoryDirectory").field("identity", &lock(&self.metadata).identity).finish_non_exhaustive()
    }
}

impl MemoryDirectory {
    /// An empty directory whose engine will be on `disk`.
    pub fn new(disk: MemoryDisk, database: Arc<dyn DatabaseFile>) -> MemoryDirectory {
        MemoryDirectory { disk, database, metadata: Arc::default() }
    }

    /// Opens the directory and increments its start number. An empty one gets a store with the ID `fresh`.
    pub fn open(&self, fresh: StoreId) -> MemoryHome {
        let mut metadata = lock(&self.metadata);
        let identity = match metadata.identity.take() {
            Some(identity) => Identity { start: identity.start + 1, ..identity },
            None => Identity::fresh(NAME, fresh),
        };
        metadata.identity = Some(identity.clone());
        let was_clean = std::mem::take(&mut metadata.was_clean);
        drop(metadata);
        MemoryHome { directory: self.clone(), identity, was_clean, engine: None }
    }

    pub fn disk(&self) -> &MemoryDisk {
        &self.disk
    }

    /// `None` if the directory is empty.
    pub fn identity(&self) -> Option<Identity> {
        lock(&self.metadata).identity.clone()
    }

    /// The quarantined stores, oldest first.
    pub fn aside(&self) -> Vec<SetAside> {
        lock(&self.metadata).aside.clone()
    }

    /// A copy of what is durable now.
    pub fn snapshot(&self) -> Snapshot {
        Snapshot { metadata: lock(&self.metadata).clone(), bytes: self.disk.snapshot() }
    }

    /// Restores a snapshot of this or another directory. No home may be open on it. The caller must restore the
    /// coordination database separately.
    pub fn restore(&self, snapshot: &Snapshot) {
        self.disk.restore(&snapshot.bytes);
        *lock(&self.metadata) = snapshot.metadata.clone();
    }

    /// No home may be open on it. The next start counts as one after a crash.
    pub fn raise_start(&self, start: u64) {
        let mut metadata = lock(&self.metadata);
        metadata.was_clean = false;
        if let Some(identity) = &mut metadata.identity {
            identity.start = identity.start.max(start);
        }
    }

    /// Empties it. No home may be open on it.
    pub fn wipe(&self) {
        self.disk.wipe();
        self.database.remove();
        *lock(&self.metadata) = Metadata::default();
    }
}

/// An open [`MemoryDirectory`].
pub struct MemoryHome {
    directory: MemoryDirectory,
    identity: Identity,
    was_clean: bool,
    engine: Option<Arc<dyn Engine>>,
}

impl MemoryHome {
    fn keep_identity(&self) {
        lock(&self.directory.metadata).identity = Some(self.identity.clone());
    }
}

impl Home for MemoryHome {
    fn identity(&self) -> &Identity {
        &self.identity
    }

    fn was_clean(&self) -> bool {
        self.was_clean
    }

    fn has_set_aside(&self) -> bool {
        !lock(&self.directory.metadata).aside.is_empty()
    }

    fn former_cluster(&self) -> Option<ClusterId> {
        Some(lock(&self.directory.metadata).aside.last()?.identity.joined.as_ref()?.cluster)
    }

    fn holdings(&mut self) -> String {
        let engine = self.open_engine();
        format!("{PATH} holds {}", holdings(self.identity(), engine.as_deref()))
    }

    fn adopt(&mut self, joined: Joined, store: StoreId) -> Result<(), StorageError> {
        self.identity.adopt(Path::new(PATH), joined, store)?;
        self.keep_identity();
        Ok(())
    }

    fn set_generation(&mut self, generation: u32) -> Result<(), StorageError> {
        self.identity.raise(Path::new(PATH), generation)?;
        self.keep_identity();
        Ok(())
    }

    fn withdraw_start(&mut self) -> Result<(), StorageError> {
        self.identity.withdraw_start();
        self.keep_identity();
        Ok(())
    }

    fn set_aside(&mut self, fresh: StoreId) -> Result<(), StorageError> {
        release(&mut self.engine).map_err(|handles| StorageError::StillOpen { path: PATH.into(), handles })?;
        let identity = std::mem::replace(&mut self.identity, Identity::fresh(NAME, fresh));
        self.was_clean = false;
        let directory = &self.directory;
        let mut metadata = lock(&directory.metadata);
        metadata.aside.push(SetAside { identity, bytes: directory.disk.snapshot() });
        (metadata.identity, metadata.ring) = (Some(self.identity.clone()), None);
        directory.disk.wipe();
        directory.database.remove();
        Ok(())
    }

    fn set_aside_old_copy(&mut self, fresh: StoreId) -> Result<(), StorageError> {
        lock(&self.directory.metadata).successor_of_old_copy = Some(fresh);
        self.set_aside(fresh)
    }

    fn replaces_old_copy(&self) -> bool {
        lock(&self.directory.metadata).successor_of_old_copy == Some(self.identity.store)
    }

    fn open_engine(&mut self) -> Result<Arc<dyn Engine>, StorageError> {
        if let Some(engine) = &self.engine {
            return Ok(engine.clone());
        }
        let engine = self.engine.insert(Arc::new(self.directory.disk.open())).clone();
        self.identity.engine_made = true;
        self.keep_identity();
        Ok(engine)
    }

    fn free_space(&self) -> FreeSpace {
        let disk = self.directory.disk.clone();
        Box::new(move || disk.free_bytes())
    }

    fn open_coordination(&mut self) -> Result<redb::Database, StorageError> {
        if !self.identity.coordination_made {
            self.directory.database.remove();
        }
        let database = self.directory.database.open()?;
        self.identity.coordination_made = true;
        self.keep_identity();
        Ok(database)
    }

    fn drop_coordination(&mut self) -> Result<(), StorageError> {
        self.identity.coordination_made = false;
        self.keep_identity();
        self.directory.database.remove();
        Ok(())
    }

    fn save_ring(&self, ring: &[u8]) -> Result<(), StorageError> {
        lock(&self.directory.metadata).ring = Some(ring.into());
        Ok(())
    }

    fn load_ring(&self) -> Option<Vec<u8>> {
        lock(&self.directory.metadata).ring.clone()
    }

    fn close(mut self: Box<Self>) -> Result<(), StorageError> {
        if let Some(engine) = &self.engine {
            engine.sync()?;
        }
        lock(&self.directory.metadata).was_clean = release(&mut self.engine).is_ok();
        Ok(())
    }
}
