//! The files of an archive, which is the directory `archive` of a place. Its first era is in that directory, and each
//! later one has the same files in `era-NUMBER`.
//!
//! ```text
//! catalog-TIME-…json                   Catalog
//! metadata-TIME-…gz                    its users and znodes
//! head-TIME-…json                      Head
//! NUMBER-RUN/base-PART-…gz             pages of a snapshot
//! NUMBER-RUN/chain-…json               ChainManifest, written after the base
//! NUMBER-RUN/segment-AFTER-LAST-END-FLUSHES-…gz    Segment
//! NUMBER-RUN/end-LAST-END-…            a Confirmation that no head has any more; the file is empty
//! head-request                         a reader waits for a new head; the file is empty, and only in `archive`
//! ```
//!
//! Each other name ends with the file's size and checksum, so a listing shows a missing or cut file without the key.
//! Times are Unix milliseconds by the nodes' clocks, and the `END` of a period is not part of it.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use kv_backup::codec::Codec;
use kv_backup::manifest::{Manifest, checksum, to_json};
use kv_backup::place::Place;
use kv_cli_runtime::CliError;
use kv_core::shard::SlotRange;
use kv_wire::history::{Flush, OrdinaryFlush, Position};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub const FORMAT: u32 = 1;
pub const DIRECTORY: &str = "archive";

pub const CATALOG: &str = "catalog";
pub const METADATA: &str = "metadata";
pub const HEAD: &str = "head";
pub const BASE: &str = "base";
pub const CHAIN: &str = "chain";
pub const SEGMENT: &str = "segment";
pub const END: &str = "end";
pub const HEAD_REQUEST: &str = "head-request";

/// The buckets and the metadata from `taken_ms` on.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Catalog {
    pub taken_ms: u64,
    /// The catalog before it. The change happened between the end of that period and `taken_ms`.
    pub previous: Option<Period>,
    /// Of a backup without keys.
    pub manifest: Manifest,
    /// The name of a file.
    pub metadata: String,
    /// What began the era. Release 0.1.7 wrote neither this nor the following.
    pub set_back: Option<SetBack>,
    /// The times that the clock has jumped over since the catalog before.
    #[serde(default)]
    pub skipped: Vec<Range<u64>>,
    pub ordinary: Option<OrdinaryKeys>,
    pub ordinary_flush: Option<OrdinaryFlush>,
}

/// Bounds the times that a clock has shown twice.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SetBack {
    pub from_ms: u64,
    /// Zero if it is unknown.
    pub to_ms: u64,
}

/// The ordinary buckets that may have keys.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct OrdinaryKeys {
    pub buckets: BTreeSet<String>,
    /// Whether all others are known to be empty.
    pub is_complete: bool,
}

/// The time during which a catalog is known to have been current.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Period {
    pub taken_ms: u64,
    pub end_ms: u64,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct Head {
    pub catalog: Period,
    pub chains: Vec<Confirmation>,
}

/// Says that a chain has reached `batch`, and that no later batch precedes `end_ms`.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct Confirmation {
    pub chain: String,
    pub batch: u64,
    pub end_ms: u64,
}

/// A shard as a client can name it. Its group may change.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ShardName {
    pub bucket: String,
    pub slots: SlotRange,
    /// The bucket's number of shards.
    pub shards: usize,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct ChainManifest {
    pub shard: ShardName,
    /// Of the base. The chain covers the times from its `next_ms` on.
    pub start: Position,
    /// The names of its parts. Empty if the chain starts before the shard's first batch.
    pub base: Vec<String>,
    pub is_encrypted: bool,
}

#[derive(Default, Serialize, Deserialize)]
pub struct Segment {
    pub end: Position,
    pub flushes: Vec<Flush>,
    pub pages: Vec<Bytes>,
}

#[derive(Serialize, Deserialize)]
struct Versioned<T> {
    format: u32,
    content: T,
}

impl Catalog {
    pub fn transactional_buckets(&self) -> impl Iterator<Item = &String> {
        self.manifest.buckets.iter().filter(|(_, bucket)| bucket.transactions).map(|(name, _)| name)
    }

    /// Says which buckets the archive has.
    pub fn describe_coverage(&self) -> String {
        let list = |is_transactional: bool| {
            let buckets = self.manifest.buckets.iter().filter(|(_, bucket)| bucket.transactions == is_transactional);
            Vec::from_iter(buckets.map(|(name, _)| name.as_str())).join(", ")
        };
        let archived = match list(true) {
            names if names.is_empty() => "no bucket, because none is transactional".into(),
            names => names,
        };
        let ordinary = match list(false) {
            names if names.is_empty() => "any bucket that is not transactional".into(),
            names => format!("{names}, and any other bucket that is not transactional"),
        };
        format!("archived continuously: {archived}; only in the backups: {ordinary}")
    }
}

impl Head {
    /// Whether the two differ only in their times.
    pub fn has_positions_of(&self, other: &Head) -> bool {
        let is_same =
            |(own, other): (&Confirmation, &Confirmation)| own.chain == other.chain && own.batch == other.batch;
        self.catalog.taken_ms == other.catalog.taken_ms
            && self.chains.len() == other.chains.len()
            && self.chains.iter().zip(&other.chains).all(is_same)
    }
}

impl std::fmt::Display for ShardName {
    fn fmt(&self, f: &mut std::fmt::Formatter) -> std::fmt::Result {
        match self.slots {
            SlotRange::ALL => write!(f, "bucket {}", self.bucket),
            slots => write!(f, "bucket {} (slots {slots})", self.bucket),
        }
    }
}

pub fn chain_name(number: u64, run: u32) -> String {
    format!("{number:06}-{run:08x}")
}

pub fn chain_number(name: &str) -> Option<u64> {
    let (number, run) = name.split_once('-')?;
    let number = number.parse().ok()?;
    (chain_name(number, u32::from_str_radix(run, 16).ok()?) == name).then_some(number)
}

pub fn era_number(name: &str) -> Option<u32> {
    name.strip_prefix("era-")?.parse().ok().filter(|number| *number > 1 && name == format!("era-{number}"))
}

/// The parts of a file's name.
pub struct FileName<'a> {
    pub kind: &'a str,
    pub numbers: Vec<u64>,
    pub bytes: u64,
    checksum: &'a str,
}

impl FileName<'_> {
    /// `None` for a foreign file, or one that is being written.
    pub fn parse(name: &str) -> Option<FileName<'_>> {
        let stem = [".json", ".gz", ".gz.age"].into_iter().find_map(|extension| name.strip_suffix(extension));
        let (stem, checksum) = stem.unwrap_or(name).rsplit_once('-')?;
        let mut fields = stem.split('-');
        let kind = fields.next()?;
        let mut numbers: Vec<u64> = fields.map(|field| field.parse().ok()).collect::<Option<_>>()?;
        let bytes = numbers.pop()?;
        let count = match kind {
            CHAIN => 0,
            CATALOG | METADATA | HEAD | BASE => 1,
            END => 2,
            SEGMENT => 4,
            _ => return None,
        };
        let is_valid = numbers.len() == count && checksum.len() == 16 && u64::from_str_radix(checksum, 16).is_ok();
        is_valid.then_some(FileName { kind, numbers, bytes, checksum })
    }
}

/// A directory of the archive.
#[derive(Clone)]
pub struct Directory {
    pub place: Place,
    pub codec: Codec,
}

impl Directory {
    pub fn of_era(place: &Place, codec: &Codec, number: u32) -> Directory {
        let first = Directory { place: place.child(DIRECTORY), codec: codec.clone() };
        if number == 1 { first } else { first.child(&format!("era-{number}")) }
    }

    pub fn child(&self, name: &str) -> Directory {
        Directory { place: self.place.child(name), codec: self.codec.clone() }
    }

    /// Each function that writes returns the file's name.
    pub async fn write_json(&self, kind: &str, numbers: &[u64], content: impl Serialize) -> Result<String, CliError> {
        self.write(kind, numbers, ".json", to_json(&Versioned { format: FORMAT, content }).into()).await
    }

    pub async fn write_encoded(&self, kind: &str, numbers: &[u64], content: Vec<u8>) -> Result<String, CliError> {
        let stored = self.codec.encode(content).await.map_err(|error| self.place.error(error))?;
        self.write(kind, numbers, if self.codec.encrypts() { ".gz.age" } else { ".gz" }, stored).await
    }

    pub async fn write_end(&self, confirmation: &Confirmation) -> Result<String, CliError> {
        self.child(&confirmation.chain).write(END, &[confirmation.batch, confirmation.end_ms], "", Bytes::new()).await
    }

    async fn write(&self, kind: &str, numbers: &[u64], extension: &str, stored: Bytes) -> Result<String, CliError> {
        let numbers = String::from_iter(numbers.iter().map(|number| format!("-{number:06}")));
        let name = format!("{kind}{numbers}-{}-{}{extension}", stored.len(), checksum(&stored));
        self.place.write(&name, stored).await?;
        Ok(name)
    }

    /// Each function that reads returns `None` if the file is missing or damaged.
    pub async fn read_json<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, CliError> {
        let Some(stored) = self.read(name).await? else { return Ok(None) };
        let malformed = |error| self.place.child(name).error(error);
        let Versioned { format, .. } =
            serde_json::from_slice::<Versioned<serde::de::IgnoredAny>>(&stored).map_err(malformed)?;
        if format > FORMAT {
            return Err(self
                .place
                .error(format!("the archive has format {format}; this kv-cli reads format {FORMAT}")));
        }
        Ok(Some(serde_json::from_slice::<Versioned<T>>(&stored).map_err(malformed)?.content))
    }

    pub async fn read_encoded(&self, name: &str) -> Result<Option<Bytes>, CliError> {
        let codec = match name.ends_with(".age") {
            true if self.codec.encrypts() => self.codec.clone(),
            true => return Err(self.place.error("the archive is encrypted; pass its key with --key-file")),
            false => self.codec.without_keys(),
        };
        let Some(stored) = self.read(name).await? else { return Ok(None) };
        codec.decode(stored).await.map(Some).map_err(|error| self.place.child(name).error(error))
    }

    pub async fn read_packed<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, CliError> {
        let Some(content) = self.read_encoded(name).await? else { return Ok(None) };
        kv_core::msgpack::decode(&content).map(Some).map_err(|error| self.place.child(name).error(error))
    }

    async fn read(&self, name: &str) -> Result<Option<Bytes>, CliError> {
        // A name from a manifest must not lead out of the directory.
        let Some(expected) = FileName::parse(name) else { return Ok(None) };
        Ok(self.place.read(name, None).await?.filter(|stored| checksum(stored) == expected.checksum))
    }
}
