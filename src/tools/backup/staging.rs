//! Writes a file or directory under a temporary name, so that it appears complete or not at all.
//!
//! ```text
//! PREFIX…/lock      locked while the command runs
//! PREFIX…/content   renamed to the destination
//! ```
//!
//! A command that is killed leaves its staging directory unlocked, and the next one in that location deletes it.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use tempfile::TempDir;

const LOCK: &str = "lock";
const CONTENT: &str = "content";

/// Dropping it deletes whatever has not been committed.
pub struct Staging {
    /// Declared first, because NFS cannot delete a directory that has an open file.
    _lock: File,
    directory: TempDir,
    destination: PathBuf,
}

impl Staging {
    /// Creates a directory next to `destination` that only its owner can access.
    pub fn begin(destination: &Path, prefix: &str) -> io::Result<Staging> {
        let parent = parent(destination);
        // Report a missing directory without the temporary name.
        parent.metadata()?;
        delete_abandoned(parent, prefix);
        let private = Permissions::from_mode(0o700);
        let directory = tempfile::Builder::new().prefix(prefix).permissions(private).tempdir_in(parent)?;
        // The file gets its name only once it is locked. On a file system without locks, nothing is deleted later.
        let unlocked = directory.path().join("unlocked");
        let lock = create_private(&unlocked)?;
        if lock.try_lock().is_ok() {
            fs::rename(unlocked, directory.path().join(LOCK))?;
        }
        Ok(Staging { _lock: lock, directory, destination: destination.into() })
    }

    /// Where to create the file or directory.
    pub fn content(&self) -> PathBuf {
        self.directory.path().join(CONTENT)
    }

    /// Fsyncs the content and moves it to the destination.
    pub fn commit(self) -> io::Result<()> {
        File::open(self.content())?.sync_all()?;
        fs::rename(self.content(), &self.destination)?;
        sync_parent(&self.destination)
    }
}

pub fn sync_parent(path: &Path) -> io::Result<()> {
    match File::open(parent(path)) {
        // A directory can be writable without being readable.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        parent => parent?.sync_all(),
    }
}

/// Creates a new file that only its owner can access.
pub fn create_private(path: &Path) -> io::Result<File> {
    File::options().write(true).create_new(true).mode(0o600).open(path)
}

pub fn parent(destination: &Path) -> &Path {
    destination.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Best effort. Skips symbolic links and other users' directories.
fn delete_abandoned(parent: &Path, prefix: &str) {
    let user = rustix::process::geteuid().as_raw();
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        let is_abandoned = entry.file_name().as_encoded_bytes().starts_with(prefix.as_bytes())
            && entry.metadata().is_ok_and(|found| found.is_dir() && found.uid() == user)
            && File::options().write(true).open(entry.path().join(LOCK)).is_ok_and(|lock| lock.try_lock().is_ok());
        if is_abandoned {
            _ = fs::remove_dir_all(entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_abandoned_directories_are_deleted() {
        let root = tempfile::tempdir().unwrap();
        let begin = || Staging::begin(&root.path().join("out"), ".staging-").unwrap();
        let running = begin();
        let killed = begin();
        let Staging { _lock: lock, directory, .. } = killed;
        let abandoned = directory.keep();
        drop(lock);
        // Earlier releases take no lock, so their directories may be in use.
        let unlocked = root.path().join(".staging-old");
        fs::create_dir(&unlocked).unwrap();

        drop(begin());
        assert!(!abandoned.exists() && unlocked.exists());
        fs::write(running.content(), "whole").unwrap();
        running.commit().unwrap();
        assert_eq!(fs::read_to_string(root.path().join("out")).unwrap(), "whole");
        assert_eq!(fs::read_dir(&root).unwrap().count(), 2);
    }
}
