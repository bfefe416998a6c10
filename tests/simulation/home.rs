//! A simulated machine's storage: a data directory that contains the Raft database and an engine that reports durable
//! writes to the history.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kv_checkers::history::What;
use kv_config::StorageConfig;
use kv_coordination::nookeeper::store::{FileCopy, SimulatedFile};
use kv_core::id::StoreId;
use kv_storage::home::JournalCut;
use kv_storage::home::memory::{DatabaseFile, MemoryDirectory, MemoryHome, Snapshot};
use kv_storage::home::{FreeSpace, Home, Identity, Joined};
use kv_storage::memory::MemoryDisk;
use kv_storage::{Engine, StorageError};
use kv_test_support::lock::lock;
use rand::rngs::StdRng;

use crate::damage::{Damage, Damageable, JournalState, corruption};
use crate::recorder::Recorder;
use crate::watched::WatchedEngine;

const CUT_DETAIL: &str = "the journal lacks fsynced writes";

/// A disk that contains one data directory. Clones share their state.
#[derive(Clone)]
pub struct Drive {
    pub directory: MemoryDirectory,
    /// The coordination service's file.
    pub file: SimulatedFile,
    pub damage: Arc<Mutex<Damage>>,
}

/// A snapshot of a whole drive.
#[derive(Clone)]
pub struct Copy {
    directory: Snapshot,
    file: FileCopy,
    damage: Damage,
}

struct RaftFile(SimulatedFile);

impl DatabaseFile for RaftFile {
    fn open(&self) -> Result<redb::Database, StorageError> {
        self.0.open().map_err(|error| StorageError::database(Path::new("raft"), error))
    }

    fn remove(&self) {
        self.0.wipe();
    }
}

impl Drive {
    pub fn new() -> Drive {
        let file = SimulatedFile::new();
        let directory = MemoryDirectory::new(MemoryDisk::new(), Arc::new(RaftFile(file.clone())));
        Drive { directory, file, damage: Arc::default() }
    }

    /// The storage engine's disk.
    pub fn disk(&self) -> &MemoryDisk {
        self.directory.disk()
    }

    /// A store that has only just joined has none.
    pub fn has_ring(&self) -> bool {
        self.cached_ring().is_some()
    }

    pub fn cached_ring(&self) -> Option<Vec<u8>> {
        // Opening counts as a start.
        let copy = Drive::new().directory;
        copy.restore(&self.directory.snapshot());
        copy.open(StoreId(0)).load_ring()
    }

    pub fn store(&self) -> Option<StoreId> {
        self.directory.identity().map(|identity| identity.store)
    }

    /// How many times the store has started.
    pub fn start(&self) -> u64 {
        self.directory.identity().map_or(0, |identity| identity.start)
    }

    /// Simulates a crash of the process that uses the drive.
    pub fn crash(&self) {
        self.disk().crash();
        self.file.crash();
    }

    /// Simulates a power loss: any part of the unsynced engine and Raft data may be lost.
    pub fn power_loss(&self, rng: &mut StdRng) {
        self.disk().power_loss(rng);
        self.file.power_loss(rng);
        lock(&self.damage).rotate_journal();
    }

    /// Erases the drive. The data directory must be closed.
    pub fn wipe(&self) {
        self.directory.wipe();
        *lock(&self.damage) = Damage::default();
    }

    /// Snapshots the durable contents, as a volume snapshot does.
    pub fn copy(&self) -> Copy {
        Copy { directory: self.directory.snapshot(), file: self.file.snapshot(), damage: lock(&self.damage).clone() }
    }

    /// Replaces the contents with a snapshot. The data directory must be closed.
    pub fn restore(&self, copy: &Copy) {
        self.directory.restore(&copy.directory);
        self.file.restore(&copy.file);
        let mut damage = lock(&self.damage);
        *damage = copy.damage.clone();
        damage.rotate_journal();
    }

    /// Does what `kv-server salvage --snapshot` does, at this time since the start of the simulation.
    pub fn declare_snapshot(&self, now: Duration) {
        if self.directory.identity().is_some_and(|identity| identity.engine_made) {
            lock(&self.damage).journal = JournalState::Salvaged;
            self.directory.raise_start(now.as_millis() as u64);
        }
    }

    /// Opens the data directory as a process does. An empty one gets the store ID `fresh`.
    pub fn open(&self, fresh: StoreId, recorder: Arc<Recorder>) -> WatchedHome {
        WatchedHome {
            home: self.directory.open(fresh),
            engine: None,
            damage: self.damage.clone(),
            recorder,
            is_quarantine_requested: false,
            storage: StorageConfig::default(),
            missing: None,
        }
    }
}

/// An open data directory with an instrumented engine. It lasts for one start of a store.
pub struct WatchedHome {
    home: MemoryHome,
    /// `None` until the engine is opened.
    engine: Option<Arc<dyn Engine>>,
    damage: Arc<Mutex<Damage>>,
    recorder: Arc<Recorder>,
    is_quarantine_requested: bool,
    pub storage: StorageConfig,
    /// The store of a lost disk, which the note beside the data directory still names.
    pub missing: Option<StoreId>,
}

impl WatchedHome {
    fn quarantine(
        &mut self,
        set_aside: impl FnOnce(&mut MemoryHome) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        self.engine = None;
        let store = self.identity().store;
        set_aside(&mut self.home)?;
        *lock(&self.damage) = Damage::default();
        self.recorder.record(What::SetAside { store });
        Ok(())
    }
}

impl Home for WatchedHome {
    fn identity(&self) -> &Identity {
        self.home.identity()
    }

    fn was_clean(&self) -> bool {
        self.home.was_clean()
    }

    fn missing(&self) -> Option<String> {
        let store = self.missing.filter(|_| self.identity().joined.is_none())?;
        Some(format!("the data directory is empty, but store {store} belongs there"))
    }

    fn has_set_aside(&self) -> bool {
        self.home.has_set_aside()
    }

    fn holdings(&mut self) -> String {
        self.home.holdings()
    }

    fn adopt(&mut self, joined: Joined, store: StoreId) -> Result<(), StorageError> {
        self.home.adopt(joined, store)
    }

    fn set_generation(&mut self, generation: u32) -> Result<(), StorageError> {
        self.home.set_generation(generation)
    }

    fn withdraw_start(&mut self) -> Result<(), StorageError> {
        self.home.withdraw_start()
    }

    fn set_aside(&mut self, fresh: StoreId) -> Result<(), StorageError> {
        self.quarantine(|home| home.set_aside(fresh))
    }

    fn set_aside_old_copy(&mut self, fresh: StoreId) -> Result<(), StorageError> {
        self.quarantine(|home| home.set_aside_old_copy(fresh))
    }

    fn replaces_old_copy(&self) -> bool {
        self.home.replaces_old_copy()
    }

    fn request_quarantine(&mut self) {
        self.is_quarantine_requested = true;
    }

    fn is_quarantine_requested(&self) -> bool {
        self.is_quarantine_requested
    }

    /// The disk has no size, so it only matters whether the engine has files.
    fn engine_bytes(&self) -> u64 {
        self.identity().engine_made.into()
    }

    fn can_salvage(&self) -> bool {
        lock(&self.damage).journal == JournalState::Cut
    }

    fn salvage(&mut self) -> Result<(), StorageError> {
        if self.can_salvage() {
            lock(&self.damage).journal = JournalState::Salvaged;
            self.recorder.count("automatic step: salvage");
        }
        Ok(())
    }

    fn journal_cut(&self) -> Option<JournalCut> {
        let is_salvaged = lock(&self.damage).journal == JournalState::Salvaged;
        is_salvaged.then(|| JournalCut { detail: CUT_DETAIL.into(), lacks_synced_writes: true })
    }

    fn clear_journal_cut(&mut self) -> Result<(), StorageError> {
        lock(&self.damage).journal = JournalState::Whole;
        Ok(())
    }

    fn open_engine(&mut self) -> Result<Arc<dyn Engine>, StorageError> {
        if let Some(engine) = &self.engine {
            return Ok(engine.clone());
        }
        if self.can_salvage() {
            return Err(corruption("journal", &format!("{CUT_DETAIL}; run kv-server salvage")));
        }
        let (store, recorder) = (self.identity().store, self.recorder.clone());
        let engine =
            WatchedEngine::open(store, self.identity().start, self.home.open_engine()?, recorder, &self.storage);
        let engine = Damageable::open(Box::new(engine), self.damage.clone());
        Ok(self.engine.insert(Arc::new(engine)).clone())
    }

    fn free_space(&self) -> FreeSpace {
        self.home.free_space()
    }

    fn open_coordination(&mut self) -> Result<redb::Database, StorageError> {
        self.home.open_coordination()
    }

    fn drop_coordination(&mut self) -> Result<(), StorageError> {
        self.home.drop_coordination()
    }

    fn save_ring(&self, ring: &[u8]) -> Result<(), StorageError> {
        self.home.save_ring(ring)
    }

    fn load_ring(&self) -> Option<Vec<u8>> {
        self.home.load_ring()
    }

    fn close(mut self: Box<Self>) -> Result<(), StorageError> {
        self.engine = None;
        Box::new(self.home).close()
    }
}
