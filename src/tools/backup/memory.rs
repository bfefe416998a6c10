//! A store for tests. Each operation yields first, so that a test can interleave and cancel them.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use bytes::Bytes;

use crate::place::Place;
use crate::store::{FileInfo, Listing, Store, StoreFuture};

type Files = BTreeMap<PathBuf, Bytes>;

#[derive(Default)]
pub struct MemoryStore(Mutex<Files>);

impl MemoryStore {
    pub fn place() -> Place {
        Place { store: Arc::new(MemoryStore::default()), path: "memory".into() }
    }

    fn run<T>(&self, operation: impl FnOnce(&mut Files) -> Option<T> + Send + 'static) -> StoreFuture<'_, T> {
        Box::pin(async {
            tokio::task::yield_now().await;
            operation(&mut self.0.lock().unwrap()).ok_or(io::ErrorKind::NotFound.into())
        })
    }
}

impl Store for MemoryStore {
    fn read(&self, path: PathBuf, range: Option<Range<u64>>) -> StoreFuture<'_, Bytes> {
        assert_eq!(range, None);
        self.run(move |files| files.get(&path).cloned())
    }

    fn write(&self, path: PathBuf, content: Bytes) -> StoreFuture<'_, ()> {
        self.run(move |files| {
            assert_eq!(files.insert(path, content), None, "a file was overwritten");
            Some(())
        })
    }

    fn list(&self, directory: PathBuf) -> StoreFuture<'_, Listing> {
        self.run(move |files| {
            let mut listing = Listing::default();
            let prefix = format!("{}/", directory.display());
            for (path, content) in files {
                let Some(name) = path.to_str()?.strip_prefix(&prefix) else { continue };
                match name.split_once('/') {
                    Some((name, _)) => _ = listing.directories.insert(name.into()),
                    None => {
                        _ = listing.files.insert(name.into(), FileInfo { bytes: content.len() as u64, modified_ms: 0 })
                    }
                }
            }
            Some(listing)
        })
    }

    fn delete(&self, path: PathBuf) -> StoreFuture<'_, ()> {
        self.run(move |files| files.remove(&path).map(drop))
    }
}
