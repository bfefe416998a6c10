//! The source of an export: a running cluster or a backup.

use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use kv::client::{Client, Entry, Listing, Page, Value};
use kv::core::key::Key;
use kv::core::version::Object;
use kv::wire::message::Object as Encoded;

use crate::backup::folder;
use crate::backup::objects::{Chunk, Reader};
use crate::exit::CliError;
use crate::keys::Range;

pub enum Source {
    Cluster(Listing<Entry>),
    Backup(Box<BackupSource>),
}

pub struct BackupSource {
    folder: PathBuf,
    objects: Reader,
    /// The expected checksum of the objects.
    checksum: String,
    partitions: u32,
    bucket: Vec<u8>,
    prefix: Vec<u8>,
    now_ms: u64,
}

impl Source {
    pub fn cluster(client: &Client, range: &Range) -> Source {
        Source::Cluster(client.entries(&range.bucket).prefix(&range.prefix))
    }

    /// Lists the keys that were live in the backup and have not expired since.
    pub fn backup(folder: &Path, range: &Range) -> Result<Source, CliError> {
        let (manifest, objects) = folder::open(folder)?;
        let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64);
        let (bucket, prefix) = (range.bucket.as_ref().to_vec(), range.prefix.as_ref().to_vec());
        let (folder, partitions) = (folder.into(), manifest.partitions);
        let source = BackupSource { folder, objects, checksum: manifest.checksum, partitions, bucket, prefix, now_ms };
        Ok(Source::Backup(Box::new(source)))
    }

    pub async fn next_page(&mut self) -> Result<Option<Page<Entry>>, CliError> {
        match self {
            Source::Cluster(listing) => Ok(listing.next_page().await?),
            Source::Backup(source) => {
                // Signals are delivered only while the runtime has control.
                tokio::task::yield_now().await;
                source.next_page()
            }
        }
    }
}

impl BackupSource {
    fn next_page(&mut self) -> Result<Option<Page<Entry>>, CliError> {
        let objects = match self.objects.next().map_err(|error| CliError::file(&self.folder, error))? {
            None if self.objects.checksum() == self.checksum => return Ok(None),
            Some(Chunk::Intact(objects, _)) => objects,
            None | Some(Chunk::Corrupt) => {
                let advice = "the backup is corrupt or truncated; `kv-cli restore` restores the readable part, and \
                    `--check` reports its size";
                return Err(CliError::file(&self.folder, advice));
            }
        };
        let done = objects.last().map_or(0, |(key, _)| key.token().partition(self.partitions).0.into());
        let items = objects.into_iter().filter_map(|(key, object)| self.entry(key, &object)).collect();
        Ok(Some(Page { items, partitions_done: done, partitions: self.partitions }))
    }

    /// Returns `None` if the key is outside the range, deleted or expired.
    fn entry(&self, key: Key, object: &Encoded) -> Option<Entry> {
        if key.bucket != self.bucket || !key.name.starts_with(&self.prefix) {
            return None;
        }
        let object = Object::decode(&object.0).ok()?;
        let values = Value::all(&object, self.now_ms);
        (!values.is_empty()).then_some(Entry { key: key.name, values, context: None })
    }
}
