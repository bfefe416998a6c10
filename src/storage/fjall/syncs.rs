//! Journal fsyncs that cannot miss a failure.
//!
//! Fjall also fsyncs its journal in the background, and records a failure only after releasing the journal's lock. An
//! fsync that waited for that lock would succeed, because Linux marks the unwritten pages clean. But Linux reports an
//! error once to each open file description, so the fsyncs that writes wait for use their own.

use std::fs::File;
use std::io;
use std::path::PathBuf;

use kv_core::sort::ColdSort;

use super::numbered::{Numbered, number};
use super::zeroing::Zeroing;

pub(super) struct Syncs {
    files: Numbered,
    /// Oldest first; all but the last are complete.
    unsynced: Vec<File>,
    /// For the last journal.
    zeroing: Option<Zeroing>,
}

impl Syncs {
    pub fn new(folder: PathBuf) -> io::Result<Syncs> {
        let mut syncs = Syncs { files: Numbered::journals(folder), unsynced: vec![], zeroing: None };
        syncs.open_new()?;
        Ok(syncs)
    }

    /// Makes everything written to the journals durable. `exclude_writes` must keep fjall from writing until its
    /// result is dropped.
    pub fn sync<T>(&mut self, exclude_writes: impl FnOnce() -> T) -> io::Result<()> {
        self.open_new()?;
        if let Some(Err(error)) = self.zeroing.as_mut().map(|zeroing| zeroing.before_sync(exclude_writes)) {
            log::debug!("cannot allocate the journal's blocks in advance: {error}");
            self.zeroing = None;
        }
        for journal in &self.unsynced {
            journal.sync_data()?;
        }
        self.unsynced.drain(..self.unsynced.len().saturating_sub(1));
        Ok(())
    }

    fn open_new(&mut self) -> io::Result<()> {
        let mut begun = self.files.begun()?;
        begun.cold_sort_by_key(|path| number(path));
        for path in begun {
            self.zeroing = Zeroing::open(&path);
            match File::open(path) {
                // Fjall deletes a journal only when all its data is in fsynced tables.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                journal => self.unsynced.push(journal?),
            }
        }
        Ok(())
    }
}
