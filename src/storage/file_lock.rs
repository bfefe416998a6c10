//! File locks that end when they are dropped.
//!
//! Closing a locked file is not enough. If another thread starts a process, the child shares the lock until its `exec`.

use std::fs::File;

/// A file that its owner has locked.
#[derive(Debug)]
pub struct LockedFile(pub File);

impl Drop for LockedFile {
    fn drop(&mut self) {
        // If this fails, the lock ends with the last descriptor.
        let _ = self.0.unlock();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_inherited_descriptor_does_not_keep_the_lock() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().lock().unwrap();
        let (locked, other) = (LockedFile(file.as_file().try_clone().unwrap()), file.reopen().unwrap());
        assert!(other.try_lock().is_err());
        drop(locked);
        other.try_lock().unwrap();
    }
}
