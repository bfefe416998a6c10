//! What the store remembers about the files that it has loaded or written.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use kv_client::Builder;
use kv_import::libraries::{self, Library};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use super::lineage::Lineage;
use crate::directory::{BEHAVIOR, Directory};
use crate::error::{Result, in_file};

pub const RECORD: &str = "dumps.json";

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    pub files: Vec<KnownFile>,
    /// That of a file which never changes, so it differs only in a copy of the whole directory.
    origin: Option<Stat>,
    /// The data of the last load or save.
    pub data: Option<Fingerprint>,
    /// That of the last save.
    pub lineage: Lineage,
    /// The start of the store after which the files had all of its data. Any later start makes this obsolete.
    pub current_after_start: Option<i64>,
    /// Whether the last save has written only the AOF.
    pub is_dump_outdated: bool,
    /// The RDB version for the server that has written the loaded file, if it may not load the default one.
    pub rdb_version: Option<u16>,
    /// The `maxmemory` of the cache that has written the loaded file, if that was KV.
    pub loaded_cache_limit: Option<u64>,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct KnownFile {
    stat: Stat,
    hash: u64,
    /// The store that has written it. Only that store is known to have all of the file's data, or newer.
    pub writer: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Stat {
    inode: u64,
    bytes: u64,
    modified: (i64, i64),
}

/// The default is that of a new store.
#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Fingerprint {
    pub keys: u64,
    libraries: u64,
}

impl Record {
    pub fn new(directory: &Directory) -> Record {
        Record { origin: origin(directory), ..Record::default() }
    }

    pub fn read(directory: &Directory) -> Result<Option<Record>> {
        let damaged = |_| in_file(&directory.path.join(RECORD))("it is damaged. Remove it to go on with KV's data");
        directory.read(RECORD)?.map(|text| serde_json::from_str(&text).map_err(damaged)).transpose()
    }

    pub fn write(&self, directory: &Directory) -> Result<()> {
        directory.write(RECORD, &serde_json::to_string(self).map_err(|error| error.to_string())?)
    }

    /// A file that was put back is not found even if its content is known, because the store may have changed since.
    pub fn find(&self, path: &Path) -> Option<&KnownFile> {
        let stat = Stat::of(path).ok()?;
        self.files.iter().find(|known| known.stat == stat)
    }

    pub fn is_written_by(&self, path: &Path, store: &str) -> bool {
        self.find(path).is_some_and(|known| known.writer.as_deref() == Some(store))
    }

    pub fn forget_all_but(&mut self, paths: &[PathBuf]) {
        self.files = paths.iter().filter_map(|path| self.find(path).cloned()).collect();
    }

    /// In a copy of the whole directory, the files are recognized by their content.
    pub fn follow_copy(&mut self, directory: &Directory, paths: &[PathBuf]) -> Result<()> {
        if self.origin == origin(directory) {
            return Ok(());
        }
        let mut files = vec![];
        for path in paths {
            let copy = KnownFile::read(path)?;
            if let Some(known) = self.files.iter().find(|known| copy.is_copy_of(known)) {
                files.push(KnownFile { stat: copy.stat, ..known.clone() });
            }
        }
        self.files = files;
        self.origin = origin(directory);
        self.write(directory)
    }
}

fn origin(directory: &Directory) -> Option<Stat> {
    Stat::of(&directory.path.join(BEHAVIOR)).ok()
}

impl KnownFile {
    pub fn read(path: &Path) -> Result<KnownFile> {
        let read = || -> io::Result<KnownFile> {
            let stat = Stat::of(path)?;
            let mut input = BufReader::with_capacity(1 << 20, File::open(path)?);
            let mut hasher = Xxh3::new();
            while let piece @ [_, ..] = input.fill_buf()? {
                hasher.update(piece);
                let length = piece.len();
                input.consume(length);
            }
            Ok(KnownFile { stat, hash: hasher.digest(), writer: None })
        };
        read().map_err(in_file(path))
    }

    pub fn read_all(paths: &[PathBuf]) -> Result<Vec<KnownFile>> {
        paths.iter().map(|path| KnownFile::read(path)).collect()
    }

    pub fn is_copy_of(&self, other: &KnownFile) -> bool {
        self.hash == other.hash && self.stat.bytes == other.stat.bytes
    }

    pub fn bytes(&self) -> u64 {
        self.stat.bytes
    }
}

impl Stat {
    fn of(path: &Path) -> io::Result<Stat> {
        let metadata = fs::metadata(path)?;
        Ok(Stat { inode: metadata.ino(), bytes: metadata.len(), modified: (metadata.mtime(), metadata.mtime_nsec()) })
    }
}

impl Fingerprint {
    pub fn new(keys: u64, libraries: &[Library]) -> Fingerprint {
        Fingerprint { keys, libraries: libraries.iter().fold(0, |digest, library| digest ^ xxh3_64(&library.source)) }
    }

    pub fn has_libraries(&self) -> bool {
        self.libraries != 0
    }

    /// `keys` is from the node's [`Position`](kv_redis::persistence::Position).
    pub async fn read(keys: Option<u64>, client: &Builder) -> Result<Option<Fingerprint>> {
        let Some(keys) = keys else { return Ok(None) };
        let client = client.clone().connect().await.map_err(|error| error.to_string())?;
        let (all, _) = libraries::read(&client).await.map_err(|error| error.to_string())?;
        Ok(Some(Fingerprint::new(keys, &all)))
    }
}
