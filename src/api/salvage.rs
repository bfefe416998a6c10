//! Salvages the damaged journal of a stopped node.

use std::io;

use kv_config::Config;
use kv_storage::StorageError;
use kv_storage::home::Home;
use kv_storage::home::disk::DiskHome;

use crate::process::open_disk;

/// Holds the lock on the node's data directory.
pub struct Salvage {
    home: DiskHome,
    pub damage: String,
}

pub struct Salvaged {
    /// Describes what the store holds now.
    pub contents: String,
    pub needs_rebuild: bool,
}

impl Salvage {
    /// `None` if the store opens as it is. Fails if it has damage that a salvage does not repair.
    pub fn prepare(config: &Config) -> Result<Option<Salvage>, StorageError> {
        // Opening would create a store.
        let path = config.node.data_dir.clone();
        if matches!(path.join("store.toml").try_exists(), Ok(false)) {
            return Err(StorageError::Io { path, source: io::Error::other("it has no store.toml; check data_dir") });
        }
        let mut home = open_disk(config)?;
        match home.open_engine().map(drop) {
            Ok(()) if home.was_clean() => Box::new(home).close().map(|()| None),
            // The node must still learn that it has crashed.
            Ok(()) => Ok(None),
            Err(StorageError::Corrupt { path, detail, .. }) if home.can_salvage() => {
                Ok(Some(Salvage { home, damage: format!("{} is damaged: {detail}", path.display()) }))
            }
            Err(error) => Err(error),
        }
    }

    /// Safe to repeat after an interruption. The node reports the cut at its next start.
    pub fn carry_out(mut self) -> Result<Salvaged, StorageError> {
        self.home.salvage()?;
        let needs_rebuild = self.home.open_engine()?.damage().is_some();
        Ok(Salvaged { contents: self.home.holdings(), needs_rebuild })
    }
}
