//! `<name>.store.toml`: a file next to the data directory that records which store belongs in it.
//!
//! If a disk is mounted late, the node finds an empty directory and would start as a new store. This file, on the
//! parent directory's disk, reveals that. It is best effort: the parent may be on the same disk, or read-only.
//!
//! If the data directory itself is missing, it was removed on purpose, since an unmounted disk leaves its mount point.

use std::fs;
use std::path::{Path, PathBuf};

use kv_core::id::{NodeId, StoreId};
use serde::{Deserialize, Serialize};

use super::{Identity, disk, identity, take};

const HEADER: &str =
    "# Records which store belongs in the data directory of this name. If that disk is lost, delete this file.\n";

/// The store that belongs in a directory.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Note {
    pub store: StoreId,
    pub cluster: String,
    pub node: NodeId,
    /// Whether the directory was a mount point.
    pub is_mounted: bool,
}

/// The note's path; `None` if the directory has no name.
pub(super) fn file(path: &Path) -> Option<PathBuf> {
    Some(path.with_file_name(format!("{}.{}", path.file_name()?.to_str()?, identity::FILE)))
}

pub(super) fn read(path: &Path) -> Option<Note> {
    let file = file(path)?;
    let content = fs::read_to_string(&file).ok()?;
    toml::from_str(&content).map_err(|error| log::warn!("{}: {error}", file.display())).ok()
}

/// Writes the note, unless it is up to date.
pub(super) fn note(path: &Path, identity: &Identity) {
    let (Some(file), Some(joined)) = (file(path), &identity.joined) else { return };
    let is_mounted = take::is_mounted(path);
    let note = Note { store: identity.store, cluster: joined.name.clone(), node: joined.node, is_mounted };
    if read(path).as_ref() == Some(&note) {
        return;
    }
    let above = file.parent().filter(|above| !above.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let (Ok(content), Some(name)) = (toml::to_string(&note), file.file_name().and_then(|name| name.to_str())) else {
        return;
    };
    if let Err(error) = disk::replace_file(above, name, format!("{HEADER}{content}").as_bytes()) {
        log::debug!("cannot record next to {} which store belongs there: {error}", path.display());
    }
}

pub(super) fn forget(path: &Path) {
    if let Some(file) = file(path) {
        let _ = fs::remove_file(file);
    }
}
