//! Salvages the damaged journal or table index, the lost metadata or the restored snapshot of a stopped node.

use std::time::UNIX_EPOCH;
use std::{fs, io};

use kv_config::Config;
use kv_coordination::registry::decode_membership;
use kv_storage::StorageError;
use kv_storage::fjall::rescue::repair::TableRepair;
use kv_storage::home::Home;
use kv_storage::home::disk::DiskHome;

use crate::process::open_disk;

/// Holds the lock on the node's data directory.
pub struct Salvage {
    home: DiskHome,
    pub damage: String,
    /// Whether the damage is to the coordination service's file, and not to a journal.
    pub is_of_metadata: bool,
    /// The tables whose data is intact. If there are any, the salvage only writes them again.
    pub tables: Vec<TableRepair>,
}

pub struct Salvaged {
    /// Describes what the store holds now.
    pub contents: String,
    pub needs_rebuild: bool,
}

impl Salvage {
    /// `None` if the store opens as it is. Fails if it has damage that a salvage does not repair.
    pub fn prepare(config: &Config) -> Result<Option<Salvage>, StorageError> {
        let mut home = open_existing(config)?;
        // No peer sees this start, and an old copy must not catch up with the number that they know.
        home.withdraw_start()?;
        let mut opened = home.open_engine().map(drop);
        let is_of_metadata = opened.is_ok() && home.identity().coordination_made;
        if is_of_metadata {
            opened = home.open_coordination().map(drop);
        }
        let can_salvage = if is_of_metadata { can_refound(config, &home) } else { home.can_salvage() };
        let may_be_table = !can_salvage && !is_of_metadata && matches!(opened, Err(StorageError::Corrupt { .. }));
        let tables = if may_be_table { TableRepair::find(&config.node.data_dir) } else { vec![] };
        match opened {
            Ok(()) if home.was_clean() => Box::new(home).close().map(|()| None),
            // The node must still learn that it has crashed.
            Ok(()) => Ok(None),
            Err(StorageError::Corrupt { path, detail, .. }) if can_salvage || !tables.is_empty() => {
                let damage = format!("{} is damaged: {detail}", path.display());
                Ok(Some(Salvage { home, damage, is_of_metadata, tables }))
            }
            Err(error) => Err(error),
        }
    }

    /// Safe to repeat after an interruption. The node reports the cut at its next start.
    pub fn carry_out(mut self) -> Result<Salvaged, StorageError> {
        if self.is_of_metadata {
            let path = self.home.coordination_file();
            match fs::rename(&path, path.with_extension("damaged")) {
                Err(source) if source.kind() != io::ErrorKind::NotFound => {
                    return Err(StorageError::Io { path, source });
                }
                _ => self.home.drop_coordination()?,
            }
        }
        for table in &self.tables {
            table.carry_out()?;
        }
        self.home.salvage()?;
        let needs_rebuild = self.home.open_engine()?.damage().is_some();
        Ok(Salvaged { contents: self.home.holdings(), needs_rebuild })
    }
}

/// Whether the node is its cluster's only one, and would recreate the metadata from its saved ring.
fn can_refound(config: &Config, home: &DiskHome) -> bool {
    let saved = home.load_ring().and_then(|content| decode_membership(&content).ok());
    saved.is_some_and(|(ring, _)| ring.members.len() == 1)
        && config.cluster.nodes.len() == 1
        && config.cluster.coordination.bootstrap
        && !config.node.joins()
        && home.identity().generation == 0
}

/// Lets the cluster take back an old copy of a store, without trusting it. Describes what the store holds.
pub fn declare_snapshot(config: &Config) -> Result<String, StorageError> {
    let mut home = open_existing(config)?;
    if home.identity().joined.is_none() || !home.identity().engine_made {
        return Err(refusal(
            config,
            "its store is empty; first put the snapshot or the set-aside-... store in its place",
        ));
    }
    home.declare_snapshot(UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64)?;
    if home.open_engine().is_err() {
        home.salvage()?;
        home.open_engine()?;
    }
    Ok(home.holdings())
}

fn open_existing(config: &Config) -> Result<DiskHome, StorageError> {
    // Opening would create a store.
    if matches!(config.node.data_dir.join("store.toml").try_exists(), Ok(false)) {
        return Err(refusal(config, "it has no store.toml; check data_dir"));
    }
    open_disk(config)
}

fn refusal(config: &Config, reason: &str) -> StorageError {
    StorageError::Io { path: config.node.data_dir.clone(), source: io::Error::other(reason) }
}
