//! A directory of backups, on a file system or in object storage.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use kv_cli_runtime::CliError;

use crate::local::LocalStore;
use crate::s3::{S3Store, SCHEME};
use crate::store::{Listing, Store};

#[derive(Clone)]
pub struct Place {
    pub store: Arc<dyn Store>,
    /// A path or URL, as the user gave it.
    pub path: PathBuf,
}

impl Place {
    pub fn open(path: &Path) -> Result<Place, CliError> {
        let text = path.to_string_lossy();
        let store: Arc<dyn Store> = match text.split_once("://") {
            Some((SCHEME, rest)) => Arc::new(S3Store::open(rest).map_err(|reason| CliError::file(path, reason))?),
            Some((scheme, _)) if !scheme.contains('/') => {
                return Err(CliError::file(path, "expected a directory or s3://BUCKET/PREFIX"));
            }
            _ => Arc::new(LocalStore),
        };
        Ok(Place { store, path: path.into() })
    }

    pub fn is_local(&self) -> bool {
        !self.path.to_string_lossy().starts_with(&format!("{SCHEME}://"))
    }

    pub fn canonical_name(&self) -> String {
        self.store.canonical_name(&self.path)
    }

    pub fn child(&self, name: &str) -> Place {
        Place { store: self.store.clone(), path: self.path.join(name) }
    }

    pub fn sibling(&self, name: &str) -> Place {
        // A local path may be `.` or a symbolic link.
        let real = self.is_local().then(|| self.path.canonicalize().ok()).flatten();
        Place { store: self.store.clone(), path: real.as_ref().unwrap_or(&self.path).with_file_name(name) }
    }

    pub fn error(&self, reason: impl ToString) -> CliError {
        CliError::file(&self.path, reason)
    }

    /// `None` if the file does not exist.
    pub async fn read(&self, name: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>, CliError> {
        self.child(name).if_found(self.store.read(self.path.join(name), range).await)
    }

    pub async fn write(&self, name: &str, content: Bytes) -> Result<(), CliError> {
        self.store.write(self.path.join(name), content).await.map_err(|error| self.child(name).storage_error(error))
    }

    /// A directory that does not exist is empty.
    pub async fn list(&self) -> Result<Listing, CliError> {
        Ok(self.if_found(self.store.list(self.path.clone()).await)?.unwrap_or_default())
    }

    pub async fn delete(&self, name: &str) -> Result<(), CliError> {
        self.child(name).if_found(self.store.delete(self.path.join(name)).await).map(drop)
    }

    fn if_found<T>(&self, result: io::Result<T>) -> Result<Option<T>, CliError> {
        match result {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            result => result.map(Some).map_err(|error| self.storage_error(error)),
        }
    }

    fn storage_error(&self, error: io::Error) -> CliError {
        let is_outage = error.kind() == io::ErrorKind::TimedOut;
        CliError::Storage { path: self.path.display().to_string(), reason: error.to_string(), is_outage }
    }
}

/// Turns a [canonical name](Place::canonical_name) into an argument for a command.
pub fn without_endpoint(name: &str) -> &str {
    name.rsplit_once(" at ").filter(|_| name.starts_with("s3://")).map_or(name, |(url, _)| url)
}
