//! Suggests a rescue in the errors of a node that does not start.

use std::path::{self, Path, PathBuf};

use kv_diagnostics::advice::format::quoted;
use kv_storage::directory::stopped::StoppedDirectory;

use crate::process::RunError;
use crate::server::ServeError;

/// The message of an error that has ended a node.
pub fn explain(error: &RunError, data: &Path) -> String {
    match error {
        RunError::Signals(_) | RunError::Serve(ServeError::Listen(_)) => error.to_string(),
        _ => with_advice(&error.to_string(), data),
    }
}

/// Adds the rescue command to an error, if there is a store that the command could read.
pub fn with_advice(error: &str, data: &Path) -> String {
    let mut stores = [data.to_path_buf()].into_iter().chain(set_aside_stores(data));
    let store = stores.find(|path| StoppedDirectory::has_engine(path));
    // The error may be that another process uses the directory.
    let Some(store) = store.filter(|path| StoppedDirectory::open(path).is_ok()) else { return error.into() };
    format!(
        "{}. If no other node has this node's keys, first save the readable ones, which changes nothing here: \
         kv-server rescue {} --to rescued",
        error.trim_end_matches('.'),
        argument(&path::absolute(&store).unwrap_or(store))
    )
}

pub fn is_set_aside(name: &std::ffi::OsStr) -> bool {
    name.as_encoded_bytes().starts_with(b"set-aside-")
}

pub fn set_aside_stores(data: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = data.read_dir().into_iter().flatten().flatten();
    let stores = entries.filter(|entry| is_set_aside(&entry.file_name())).map(|entry| entry.path());
    stores.filter(|path| StoppedDirectory::has_engine(path))
}

pub fn argument(path: &Path) -> String {
    quoted(path.display().to_string())
}
