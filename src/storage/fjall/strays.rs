//! Detects unrelated files in fjall's directories.
//!
//! Fjall ignores most files that editors, file managers and operators leave, but some make it panic or fail with an
//! unspecific error. This module finds those first, so that the error names the file.

use std::fs::{self, DirEntry};
use std::path::Path;

use super::super::StorageError;

/// Fails if the database contains a file that would prevent fjall from opening it.
pub(super) fn refuse(database: &Path) -> Result<(), StorageError> {
    // Fjall treats every file with this extension as a journal.
    check(database, |entry| {
        let path = entry.path();
        let is_journal = path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("jnl"));
        let is_own = entry.file_name().to_str().and_then(|name| name.strip_suffix(".jnl")).is_some_and(is_number);
        path.to_str().is_none() || is_journal && (!is_own || path.is_dir())
    })?;
    let spaces = database.join("keyspaces");
    check(&spaces, |entry| entry.path().is_dir() && !entry.file_name().to_str().is_some_and(is_number))?;
    for space in fs::read_dir(&spaces).into_iter().flatten().flatten() {
        // Fjall ignores the files that macOS leaves.
        check(&space.path().join("tables"), |entry| {
            let name = entry.file_name();
            let is_known = name == ".DS_Store" || name.as_encoded_bytes().starts_with(b"._");
            !is_known && !name.to_str().is_some_and(is_number)
        })?;
    }
    Ok(())
}

fn is_number(name: &str) -> bool {
    name.parse::<u64>().is_ok()
}

/// Fails on the first stray entry of a directory, which need not exist.
fn check(directory: &Path, is_stray: impl Fn(&DirEntry) -> bool) -> Result<(), StorageError> {
    if !directory.is_dir() {
        return Ok(());
    }
    for entry in fs::read_dir(directory).map_err(|error| StorageError::io(directory, error))? {
        let entry = entry.map_err(|error| StorageError::io(directory, error))?;
        if is_stray(&entry) {
            return Err(StorageError::Stray { path: entry.path() });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::{FjallEngine, Settings};
    use super::*;

    #[test]
    fn unrelated_files_are_ignored_or_named_in_the_error() {
        let dir = tempfile::tempdir().unwrap();
        let open = || FjallEngine::open(dir.path(), &Settings::default());
        drop(open().unwrap());
        for harmless in
            [".DS_Store", "notes.txt", "version~", "keyspaces/.DS_Store", "keyspaces/1/.swp", "keyspaces/1/tables/._1"]
        {
            fs::write(dir.path().join(harmless), "x").unwrap();
            assert!(open().is_ok(), "{harmless}");
        }
        for stray in ["0 (copy).jnl", "keyspaces/1/tables/5~", "keyspaces/1/tables/.nfs001"] {
            let path = dir.path().join(stray);
            fs::write(&path, "x").unwrap();
            let error = open().err().unwrap();
            assert!(matches!(&error, StorageError::Stray { path: named } if *named == path), "{error}");
            fs::remove_file(path).unwrap();
        }
        let folder = dir.path().join("keyspaces/lost+found");
        fs::create_dir(&folder).unwrap();
        assert!(matches!(open(), Err(StorageError::Stray { path }) if path == folder));
    }
}
