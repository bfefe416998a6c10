//! Detects the tables and journals that fjall creates, which it numbers in ascending order.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// The resolution of a directory's modification time: changes within this interval may get the same time.
const SAME_TIME: Duration = Duration::from_millis(50);

/// Watches one directory. Read errors are ignored, since fjall will report them too.
pub(super) struct Numbered {
    folder: PathBuf,
    changed: Option<SystemTime>,
    newest: Option<u64>,
}

impl Numbered {
    pub fn new(folder: PathBuf) -> Numbered {
        Numbered { folder, changed: None, newest: None }
    }

    /// The files created since the last call, or all files at the first call. Cheap if there are none.
    pub fn begun(&mut self) -> Vec<PathBuf> {
        let changed = fs::metadata(&self.folder).and_then(|folder| folder.modified()).ok();
        if changed.is_some() && changed == self.changed {
            return vec![];
        }
        self.changed = changed.filter(|changed| changed.elapsed().is_ok_and(|ago| ago > SAME_TIME));
        let paths = fs::read_dir(&self.folder).into_iter().flatten().flatten().map(|entry| entry.path());
        let new: Vec<PathBuf> = paths.filter(|path| number(path) > self.newest).collect();
        self.newest = self.newest.max(new.iter().filter_map(|path| number(path)).max());
        new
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
        let mut files = Numbered::new(dir.path().into());
        assert!(files.begun().is_empty());
        create("7.jnl");
        create("lock");
        assert_eq!(files.begun(), [dir.path().join("7.jnl")]);
        create("10.jnl");
        assert_eq!(files.begun(), [dir.path().join("10.jnl")]);
        assert!(files.begun().is_empty());
        assert!(Numbered::new(dir.path().join("gone")).begun().is_empty());
    }
}
