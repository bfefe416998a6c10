//! A [`Home`] in a data directory, with the fjall engine.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use kv_core::id::{ClusterId, NodeId, StoreId};

use super::{FreeSpace, Home, Identity, Joined, JournalCut, coordination, holdings, release};
use crate::directory::{DataDir, ENGINE, Expected, Note, aside};
use crate::fjall::{self, FjallEngine, Settings, cut, migration, salvage};
use crate::identity::FORMAT_OF_KEYSPACES;
use crate::{Engine, StorageError, disk};

const ZOOKEEPER: &str = "zookeeper";

pub struct DiskHome {
    directory: DataDir,
    settings: Settings,
    engine: Option<Arc<FjallEngine>>,
    has_open_failed: bool,
    can_salvage: bool,
    is_cut: bool,
    unreported_cut: Option<JournalCut>,
    is_quarantine_requested: bool,
}

impl DiskHome {
    /// Opens the data directory at `path`, checking that it belongs to `cluster` and `node` if those are given. A new
    /// directory gets the store ID `fresh`, which must be random.
    ///
    /// # Errors
    /// If the directory is locked, corrupt, of another format, or another node's. It is left unchanged.
    pub fn open(
        path: &Path,
        cluster: Option<String>,
        node: Option<NodeId>,
        settings: Settings,
        fresh: StoreId,
    ) -> Result<DiskHome, StorageError> {
        let expected = Expected { cluster, node, engine: fjall::NAME.into() };
        let directory = DataDir::open(path, &expected, fresh)?;
        if !directory.was_clean() && directory.identity().start > 1 {
            log::info!("the last shutdown was not clean; recovering from the journal");
        }
        Ok(DiskHome {
            directory,
            settings,
            engine: None,
            has_open_failed: false,
            can_salvage: false,
            is_cut: false,
            unreported_cut: None,
            is_quarantine_requested: false,
        })
    }

    /// Declares the store an old copy. It then counts as one whose journal was cut, and no peer knows of a later start:
    /// its start number becomes the Unix time in seconds.
    pub fn declare_snapshot(&mut self, now_ms: u64) -> Result<(), StorageError> {
        let cut = JournalCut { detail: "the store was restored from a snapshot".into(), lacks_synced_writes: true };
        cut::record(&self.directory.engine_path()?, &cut)?;
        self.directory.raise_start(now_ms / 1000)
    }

    /// The path of the coordination database, for offline tools.
    pub fn coordination_file(&self) -> PathBuf {
        self.directory.coordination_file()
    }

    fn open_and_migrate(&mut self) -> Result<FjallEngine, StorageError> {
        let may_add_keyspaces = self.identity().format < FORMAT_OF_KEYSPACES;
        let was_clean = self.was_clean();
        let engine = self
            .directory
            .open_engine(|path| FjallEngine::open_with(path, &self.settings, may_add_keyspaces, was_clean))?;
        migration::run(&engine, &mut self.directory).map_err(|error| self.directory.at_stake(error))?;
        Ok(engine)
    }
}

impl Home for DiskHome {
    fn identity(&self) -> &Identity {
        self.directory.identity()
    }

    fn was_clean(&self) -> bool {
        self.directory.was_clean() && !self.is_cut
    }

    fn missing(&self) -> Option<String> {
        let (Note { store, cluster, node, .. }, file) = self.directory.missing()?;
        Some(format!(
            "{} is empty, but store {store} of node {node} in cluster '{cluster}' belongs there ({})",
            self.directory.path().display(),
            file.display()
        ))
    }

    fn is_unmounted(&self) -> bool {
        self.directory.is_unmounted()
    }

    fn has_set_aside(&self) -> bool {
        aside::is_in(self.directory.path())
    }

    fn former_cluster(&self) -> Option<ClusterId> {
        aside::last_cluster(self.directory.path())
    }

    fn note_beside(&self) {
        self.directory.note_beside();
    }

    fn is_in_place(&self) -> bool {
        self.directory.is_in_place()
    }

    fn holdings(&mut self) -> String {
        let path = self.directory.path().to_path_buf();
        let mut last_used = None;
        disk::visit(&path, &mut |file, found| {
            // Files outside the engine's directory were written by this start.
            if file.components().any(|part| part.as_os_str() == "engine") {
                last_used = last_used.max(found.modified().ok());
            }
        });
        let engine = self.open_engine();
        let held = holdings(self.identity(), engine.as_deref());
        let ago = last_used.and_then(|at| at.elapsed().ok()).map(|ago| format!(", last written to {} ago", rough(ago)));
        format!("{} holds {held}{}", path.display(), ago.unwrap_or_default())
    }

    fn adopt(&mut self, joined: Joined, store: StoreId) -> Result<(), StorageError> {
        self.directory.adopt(joined, store)
    }

    fn set_generation(&mut self, generation: u32) -> Result<(), StorageError> {
        self.directory.set_generation(generation)
    }

    fn withdraw_start(&mut self) -> Result<(), StorageError> {
        self.directory.withdraw_start()
    }

    fn set_aside(&mut self, fresh: StoreId) -> Result<(), StorageError> {
        release(&mut self.engine)
            .map_err(|handles| StorageError::StillOpen { path: self.directory.path().into(), handles })?;
        self.directory.set_aside(fresh)?;
        self.can_salvage = false;
        self.unreported_cut = None;
        Ok(())
    }

    fn set_aside_old_copy(&mut self, fresh: StoreId) -> Result<(), StorageError> {
        self.directory.mark_old_copy(fresh)?;
        self.set_aside(fresh)
    }

    fn replaces_old_copy(&self) -> bool {
        aside::has_old_copy(self.directory.path(), self.identity().store)
    }

    fn request_quarantine(&mut self) {
        self.is_quarantine_requested = true;
    }

    fn is_quarantine_requested(&self) -> bool {
        self.is_quarantine_requested
    }

    fn engine_bytes(&self) -> u64 {
        disk::used_bytes(&self.directory.path().join(ENGINE))
    }

    fn open_engine(&mut self) -> Result<Arc<dyn Engine>, StorageError> {
        if let Some(engine) = &self.engine {
            return Ok(engine.clone());
        }
        let engine = self.open_and_migrate();
        self.has_open_failed = engine.is_err();
        self.can_salvage = engine.as_ref().is_err_and(StorageError::is_journal_damage);
        let engine = engine?;
        self.unreported_cut = cut::load(&self.directory.engine_path()?)?;
        self.is_cut |= self.unreported_cut.is_some();
        if engine.discarded_bytes() > 0 {
            log::warn!(
                "recovery dropped {} bytes of journal that were never fsynced or are damaged",
                engine.discarded_bytes()
            );
        }
        Ok(self.engine.insert(Arc::new(engine)).clone())
    }

    fn can_salvage(&self) -> bool {
        self.can_salvage
    }

    fn salvage(&mut self) -> Result<(), StorageError> {
        if self.can_salvage {
            self.is_cut = true;
            let salvaged = salvage::salvage(&self.directory.engine_path()?);
            // Corruption means that a table is damaged too.
            self.can_salvage = salvaged.as_ref().is_err_and(|error| !matches!(error, StorageError::Corrupt { .. }));
            salvaged?;
        }
        Ok(())
    }

    fn journal_cut(&self) -> Option<JournalCut> {
        self.unreported_cut.clone()
    }

    fn clear_journal_cut(&mut self) -> Result<(), StorageError> {
        if self.unreported_cut.is_some() {
            cut::clear(&self.directory.engine_path()?)?;
            self.unreported_cut = None;
        }
        Ok(())
    }

    fn raise_format(&mut self, format: u64) -> Result<(), StorageError> {
        // A later format promises the keyspaces, which opening adds to a directory of format 3.
        self.open_engine()?;
        self.directory.raise_format(format)
    }

    fn free_space(&self) -> FreeSpace {
        let path = self.directory.path().to_path_buf();
        Box::new(move || disk::free_bytes(&path).ok())
    }

    fn open_coordination(&mut self) -> Result<redb::Database, StorageError> {
        let (commit, progress) = self.directory.coordination_progress()?;
        self.directory.open_coordination(|path| coordination::open(path, commit, progress))
    }

    fn drop_coordination(&mut self) -> Result<(), StorageError> {
        self.directory.drop_coordination()
    }

    fn rejoin_coordination(&mut self, generation: u32) -> Result<(), StorageError> {
        self.directory.rejoin_coordination(generation)
    }

    fn save_ring(&self, ring: &[u8]) -> Result<(), StorageError> {
        self.directory.save_ring(ring)
    }

    fn load_ring(&self) -> Option<Vec<u8>> {
        self.directory.load_ring()
    }

    fn save_zookeeper(&self, content: &[u8]) -> Result<(), StorageError> {
        let path = self.directory.path();
        disk::replace_file(path, ZOOKEEPER, content).map_err(|error| StorageError::io(&path.join(ZOOKEEPER), error))
    }

    fn load_zookeeper(&self) -> Option<Vec<u8>> {
        std::fs::read(self.directory.path().join(ZOOKEEPER)).ok()
    }

    /// Fsyncs, closes the engine and writes the clean-shutdown marker. The marker is skipped if the disk is full, or if
    /// another engine handle could still invalidate it; the next start then recovers as after a crash.
    fn close(mut self: Box<Self>) -> Result<(), StorageError> {
        if self.has_open_failed {
            // The marker would list the damaged files, and the next start would refuse the restored ones.
            return Ok(());
        }
        if let Some(engine) = &self.engine {
            engine.sync()?;
        }
        let path = self.directory.path().to_path_buf();
        match release(&mut self.engine) {
            Ok(()) => match self.directory.close() {
                Err(error @ StorageError::DiskFull { .. }) => {
                    log::warn!("{} is not marked clean, so the next start will run recovery: {error}", path.display());
                    Ok(())
                }
                closed => closed,
            },
            Err(handles) => {
                let path = path.display();
                log::warn!(
                    "{path} is not marked clean, so the next start will run recovery: {handles} engine handles are open"
                );
                Ok(())
            }
        }
    }
}

/// Formats a duration in a single coarse unit.
fn rough(time: Duration) -> String {
    let seconds = time.as_secs();
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7200 => format!("{} min", seconds / 60),
        7200..172_800 => format!("{} h", seconds / 3600),
        _ => format!("{} days", seconds / 86_400),
    }
}
