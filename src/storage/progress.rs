//! The `progress` file, which shows whether another part of a data directory was replaced by an older version.
//!
//! An older version of a file passes every checksum, so only a record outside it can reveal it. Each sector of this
//! file describes one part, and has its own checksum:
//!
//! ```text
//! 0      store.toml          the store's ID, its start number and its generation
//! 1      coordination.redb   the number of its last fsynced commit
//! 2      ring                the checksums that the file may have
//! 3, 4   engine/             a copy of the ledger
//! ```
//!
//! A sector is written only once the state that it describes is durable. A missing, corrupt or outdated sector
//! therefore demands less, but nothing wrong, and most writes need no fsync.
//!
//! Releases up to 0.1.6 do not maintain the file, so it does not count after one of them has started.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use bytes::{Buf, BufMut};
use kv_core::id::StoreId;
use xxhash_rust::xxh3::xxh3_64;

use crate::identity::Identity;
use crate::{StorageError, disk};

pub(crate) const FILE: &str = "progress";

/// The unit that a disk writes atomically.
pub(crate) const SECTOR_BYTES: usize = 512;
const CHECKSUM_BYTES: usize = size_of::<u64>();

const IDENTITY_AT: usize = 0;
const COORDINATION_AT: usize = SECTOR_BYTES;
const RING_AT: usize = 2 * SECTOR_BYTES;
const LEDGER_AT: usize = 3 * SECTOR_BYTES;
const FILE_BYTES: usize = 5 * SECTOR_BYTES;

/// A sector with a checksum and the content that `fill` writes.
pub(crate) fn seal(fill: impl FnOnce(&mut [u8])) -> [u8; SECTOR_BYTES] {
    let mut sector = [0; SECTOR_BYTES];
    let (mut checksum, body) = sector.split_at_mut(CHECKSUM_BYTES);
    fill(body);
    checksum.put_u64(xxh3_64(body));
    sector
}

/// The content of the sector at offset `at`, unless it is missing or corrupt.
pub(crate) fn unseal(file: &[u8], at: usize) -> Option<&[u8]> {
    let mut body = file.get(at..at + SECTOR_BYTES)?;
    let checksum = body.get_u64();
    (checksum == xxh3_64(body)).then_some(body)
}

/// What the file says.
pub(crate) struct Recorded {
    pub start: u64,
    pub generation: u32,
    pub coordination_commit: u64,
    pub ring_checksums: Option<[u64; 2]>,
    pub ledger: Vec<u8>,
}

impl Recorded {
    /// `None` unless the file describes the store `identity`. Without an identity, any intact file counts.
    pub fn read(directory: &Path, identity: Option<&Identity>) -> Result<Option<Recorded>, StorageError> {
        let Some(content) = disk::read_if_exists(&directory.join(FILE))? else { return Ok(None) };
        let Some(mut header) = unseal(&content, IDENTITY_AT) else { return Ok(None) };
        let store = StoreId(header.get_u128());
        let start = header.get_u64();
        if identity.is_some_and(|identity| identity.store != store || identity.start > start) {
            return Ok(None);
        }
        Ok(Some(Recorded {
            start,
            generation: header.get_u32(),
            coordination_commit: unseal(&content, COORDINATION_AT).map_or(0, |mut body| body.get_u64()),
            ring_checksums: unseal(&content, RING_AT).map(|mut body| [body.get_u64(), body.get_u64()]),
            ledger: content.get(LEDGER_AT..).unwrap_or_default().to_vec(),
        }))
    }
}

/// Writes the file in place, which needs no free disk space.
#[derive(Debug)]
pub(crate) struct Progress(File);

impl Progress {
    /// Durably replaces the file with one that demands nothing.
    pub fn create(directory: &Path, identity: &Identity) -> io::Result<Progress> {
        let mut content = [0; FILE_BYTES];
        content[..SECTOR_BYTES].copy_from_slice(&header(identity));
        disk::replace_file(directory, FILE, &content)?;
        Progress::open(directory)
    }

    pub fn open(directory: &Path) -> io::Result<Progress> {
        File::options().write(true).open(directory.join(FILE)).map(Progress)
    }

    pub fn record_identity(&self, identity: &Identity) -> io::Result<()> {
        self.write(IDENTITY_AT, &header(identity))?;
        self.sync()
    }

    pub fn record_coordination_commit(&self, commit: u64) -> io::Result<()> {
        self.write(COORDINATION_AT, &seal(|mut body| body.put_u64(commit)))
    }

    pub fn record_ring_checksums(&self, checksums: [u64; 2]) -> io::Result<()> {
        self.write(RING_AT, &seal(|mut body| body.put_slice(checksums.map(u64::to_be_bytes).as_flattened())))
    }

    pub fn record_ledger(&self, sectors: &[u8]) -> io::Result<()> {
        self.write(LEDGER_AT, sectors)
    }

    pub fn sync(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn write(&self, at: usize, sectors: &[u8]) -> io::Result<()> {
        self.0.write_all_at(sectors, at as u64)
    }
}

fn header(identity: &Identity) -> [u8; SECTOR_BYTES] {
    seal(|mut body| {
        body.put_u128(identity.store.0);
        body.put_u64(identity.start);
        body.put_u32(identity.generation);
    })
}

#[cfg(test)]
mod tests;
