//! File system helpers: free and used space, atomic file replacement and fsync.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use super::StorageError;

/// Below this much free space an engine rejects every write, even a delete. A large reserve leaves more room for
/// deletes.
pub fn write_floor(reserve_bytes: u64) -> u64 {
    const BYTES_MAX: u64 = 64 << 20;
    (reserve_bytes / 4).min(BYTES_MAX)
}

/// Bytes that this process may still write on the disk of `path`.
pub fn free_bytes(path: &Path) -> io::Result<u64> {
    let disk = rustix::fs::statvfs(path)?;
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// Bytes allocated to the files under `path`. Holes, and files that disappear during the walk, do not count.
pub fn used_bytes(path: &Path) -> u64 {
    const STAT_BLOCK_BYTES: u64 = 512;
    let mut bytes = 0;
    visit(path, &mut |_, file| bytes += file.blocks() * STAT_BLOCK_BYTES);
    bytes
}

/// Calls `file` for every file under `path`, recursively and in no order. Skips unreadable entries.
pub(super) fn visit(path: &Path, file: &mut impl FnMut(&Path, &fs::Metadata)) {
    for entry in fs::read_dir(path).into_iter().flatten().flatten() {
        match entry.metadata() {
            Ok(found) if found.is_dir() => visit(&entry.path(), file),
            Ok(found) => file(&entry.path(), &found),
            Err(_) => {}
        }
    }
}

/// Like [`visit`], but fails on an unreadable entry.
pub(super) fn visit_all(path: &Path, file: &mut impl FnMut(&Path, &fs::Metadata)) -> Result<(), StorageError> {
    let at_path = |error| StorageError::io(path, error);
    for entry in fs::read_dir(path).map_err(at_path)? {
        let entry = entry.map_err(at_path)?;
        match entry.metadata().map_err(|error| StorageError::io(&entry.path(), error))? {
            found if found.is_dir() => visit_all(&entry.path(), file)?,
            found => file(&entry.path(), &found),
        }
    }
    Ok(())
}

/// Whether this names a hidden or backup file, as left by editors, desktops and network file systems.
pub(super) fn is_litter(name: &OsStr) -> bool {
    let name = name.as_encoded_bytes();
    name.starts_with(b".") || name.ends_with(b"~")
}

/// The paths of a directory's entries.
pub(super) fn list(directory: &Path) -> io::Result<Vec<PathBuf>> {
    fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect()
}

/// `None` if the file does not exist.
pub(super) fn read_if_exists(path: &Path) -> Result<Option<Vec<u8>>, StorageError> {
    match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some).map_err(|error| StorageError::io(path, error)),
    }
}

/// Replaces a file atomically and durably.
pub(super) fn replace_file(directory: &Path, name: &str, content: &[u8]) -> io::Result<()> {
    replace_file_with_mode(directory, name, content, 0o666)
}

/// The umask applies to `mode`.
pub(super) fn replace_file_with_mode(directory: &Path, name: &str, content: &[u8], mode: u32) -> io::Result<()> {
    let written = directory.join(format!("{name}{UNFINISHED}"));
    let mut file = File::options().write(true).create(true).truncate(true).mode(mode).open(&written)?;
    file.write_all(content)?;
    file.sync_all()?;
    fs::rename(&written, directory.join(name))?;
    sync_directory(directory)
}

/// The suffix of the temporary file that [`replace_file`] writes.
pub(super) const UNFINISHED: &str = ".new";

/// Makes a directory's entries durable.
pub(super) fn sync_directory(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

/// Fsyncs all ancestors of a directory, since any of them may be new.
pub(super) fn sync_parents(directory: &Path) -> io::Result<()> {
    for parent in directory.canonicalize()?.ancestors().skip(1) {
        match sync_directory(parent) {
            // This process created nothing in a directory that it cannot read, and some directories cannot be fsynced.
            Err(error) if matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::InvalidInput) => {}
            result => result?,
        }
    }
    Ok(())
}

/// Fsyncs a directory and all directories below it.
pub(super) fn sync_directories(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            sync_directories(&entry.path())?;
        }
    }
    sync_directory(directory)
}

/// Makes the first `bytes` of a file durable by rewriting them in place.
///
/// An fsync alone is not enough after a failed one: Linux marks the unwritten pages clean, keeps serving them from the
/// page cache and never writes them. The file must be open for reading and writing, with no other writer.
pub(super) fn write_again(file: &File, bytes: u64) -> io::Result<()> {
    /// Zero pages are skipped: they may be holes, and filling those needs space.
    const PAGE: usize = 4096;
    let mut chunk = vec![0; 256 * PAGE];
    let mut at = 0;
    while at < bytes {
        let length = (bytes - at).min(chunk.len() as u64) as usize;
        file.read_exact_at(&mut chunk[..length], at)?;
        let is_written = |page: &[u8]| page.iter().any(|byte| *byte != 0);
        if chunk[..length].chunks(PAGE).all(is_written) {
            file.write_all_at(&chunk[..length], at)?;
        } else {
            for (number, page) in chunk[..length].chunks(PAGE).enumerate().filter(|(_, page)| is_written(page)) {
                file.write_all_at(page, at + (number * PAGE) as u64)?;
            }
        }
        at += length as u64;
    }
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rewriting_preserves_contents_and_holes() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let content: Vec<u8> = (0..3 << 20).map(|at| if at / 5000 % 3 == 0 { 0 } else { at as u8 }).collect();
        fs::write(&path, &content).unwrap();
        let file = File::options().read(true).write(true).open(&path).unwrap();
        file.set_len(1 << 30).unwrap();
        for bytes in [0, 1, 5000, content.len() as u64] {
            write_again(&file, bytes).unwrap();
        }
        assert!(used_bytes(dir.path()) < 4 << 20, "holes were filled");
        file.set_len(content.len() as u64).unwrap();
        assert!(fs::read(&path).unwrap() == content);
    }

    #[test]
    fn a_hole_takes_no_space() {
        let dir = tempfile::tempdir().unwrap();
        let file = File::create(dir.path().join("sparse")).unwrap();
        file.set_len(1 << 30).unwrap();
        fs::write(dir.path().join("full"), vec![1; 100_000]).unwrap();
        let used = used_bytes(dir.path());
        assert!((100_000..1 << 20).contains(&used), "{used}");
        assert!(free_bytes(dir.path()).unwrap() > 0);
    }
}
