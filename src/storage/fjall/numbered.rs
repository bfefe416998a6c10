//! Detects new tables and journals, which are numbered in ascending order.

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use crate::disk;

/// The resolution of a directory's modification time: changes within this interval may get the same time.
const SAME_TIME: Duration = Duration::from_millis(50);

/// Watches one directory.
pub(super) struct Numbered {
    folder: PathBuf,
    /// Other files must not count as the newest: a `2027.log` would hide every later journal.
    extension: Option<&'static OsStr>,
    changed: Option<SystemTime>,
    newest: Option<u64>,
}

impl Numbered {
    pub fn tables(folder: PathBuf) -> Numbered {
        Numbered { folder, extension: None, changed: None, newest: None }
    }

    pub fn journals(folder: PathBuf) -> Numbered {
        Numbered { extension: Some(OsStr::new("jnl")), ..Numbered::tables(folder) }
    }

    /// The files created since the last successful call, or all files at the first. Cheap if there are none.
    pub fn begun(&mut self) -> io::Result<Vec<PathBuf>> {
        let changed = fs::metadata(&self.folder).and_then(|folder| folder.modified()).ok();
        if changed.is_some() && changed == self.changed {
            return Ok(vec![]);
        }
        let settled = changed.filter(|changed| changed.elapsed().is_ok_and(|ago| ago > SAME_TIME));
        let mut new = disk::list(&self.folder)?;
        new.retain(|path| path.extension() == self.extension && number(path) > self.newest);
        self.changed = settled;
        self.newest = self.newest.max(new.iter().filter_map(|path| number(path)).max());
        Ok(new)
    }
}

pub(super) fn number(path: &Path) -> Option<u64> {
    path.file_stem()?.to_str()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use super::*;

    #[test]
    fn each_file_is_reported_once() {
        let dir = tempfile::tempdir().unwrap();
        let create = |name: &str| drop(File::create(dir.path().join(name)).unwrap());
        let mut files = Numbered::journals(dir.path().into());
        assert!(files.begun().unwrap().is_empty());
        create("7.jnl");
        create("lock");
        create("2027.log");
        assert_eq!(files.begun().unwrap(), [dir.path().join("7.jnl")]);
        create("10.jnl");
        assert_eq!(files.begun().unwrap(), [dir.path().join("10.jnl")]);
        assert!(files.begun().unwrap().is_empty());
    }

    #[test]
    fn a_failed_listing_is_reported_and_repeated() {
        let dir = tempfile::tempdir().unwrap();
        let folder = dir.path().join("engine");
        let mut files = Numbered::journals(folder.clone());
        // A file has a modification time, but cannot be listed.
        File::create(&folder).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        assert!(files.begun().is_err());

        fs::remove_file(&folder).unwrap();
        fs::create_dir(&folder).unwrap();
        File::create(folder.join("1.jnl")).unwrap();
        File::open(&folder).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        assert_eq!(files.begun().unwrap(), [folder.join("1.jnl")]);
    }
}
