//! A replica's Raft storage and applied state.
//!
//! One redb file holds the log, the vote, the commit index and the last snapshot. [`LogStore`] and [`Machine`]
//! implement openraft's storage traits, and [`Replica`] exposes the applied state to readers.
//!
//! An entry is fsynced before it is acknowledged, and applied in memory once committed. Periodic snapshots truncate the
//! log. At startup the replica loads the snapshot and replays the committed entries after it. If the majority is
//! permanently lost, [`recover()`] starts a new generation from one survivor's file.

mod file;
mod history;
mod incoming;
mod log;
mod machine;
mod record;
mod recover;
mod replica;
#[cfg(any(test, feature = "mutants"))]
mod simulated_file;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use file::File;
pub use file::{FileError, OpenError};
pub(super) use history::History;
use incoming::Incoming;
pub use log::LogStore;
pub use machine::Machine;
pub use recover::{RecoverError, Recovered, Survey, read_tree, recover, recover_path, survey, survey_path};
use redb::{Database, DatabaseError};
pub use replica::Replica;
#[cfg(any(test, feature = "mutants"))]
pub use simulated_file::{FileCopy, SimulatedFile};

/// The redb page cache. It can be small, because the applied state is in memory anyway.
const CACHE_BYTES: usize = 8 << 20;

/// Opens a replica's storage, initializing it if the database is empty.
pub fn open(database: Database) -> Result<(LogStore, Machine), OpenError> {
    let file = File::open(database)?;
    history::discard_if_diverged(&file)?;
    let incoming = Incoming::default();
    let machine = Machine::open(file.clone(), incoming.clone())?;
    Ok((LogStore { file, incoming, reader_term: None, was_append_slow: false }, machine))
}

/// Opens an existing file with a full integrity check, so that corruption is found immediately.
fn existing(path: &Path) -> Result<Database, DatabaseError> {
    Database::builder().set_cache_size(CACHE_BYTES).set_check_integrity_on_open(true).open(path)
}

/// An error with the path of the file that caused it.
#[derive(Debug, thiserror::Error)]
#[error("{}: {cause}", path.display())]
pub struct PathError<E: std::error::Error> {
    pub path: PathBuf,
    pub cause: E,
}

fn at_path<T, E: std::error::Error>(path: &Path, result: Result<T, E>) -> Result<T, PathError<E>> {
    result.map_err(|cause| PathError { path: path.to_owned(), cause })
}
