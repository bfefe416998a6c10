//! Encodes and parses journal batches in the format of fjall 3 (`journal/writer.rs`): a header with the item count and
//! the sequence number, the items, and a trailer with their checksum.

use std::io::{self, BufRead};
use std::ops::Range;

use bytes::{Buf, BufMut, Bytes};
use lz4_flex013::block::{compress_into, decompress_into, get_maximum_output_size};
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use super::origin::Fingerprint;
use crate::{Batch, Space};

pub(super) const HEAD: u8 = 1;
pub(super) const ITEM: u8 = 2;
const END: u8 = 3;
pub(super) const HEAD_BYTES: usize = 13;
/// The last bytes of a complete batch.
const TRAILER: [u8; 4] = *b"FJL\x03";
const COMPRESSED_BYTES_MIN: usize = 4096;

/// Kept from batch to batch, because fresh memory costs page faults.
#[derive(Default)]
pub(super) struct Buffers {
    pub encoded: Vec<u8>,
    compressed: Vec<u8>,
}

impl Buffers {
    pub fn capacity(&self) -> usize {
        self.encoded.capacity() + self.compressed.capacity()
    }
}

/// Replaces the content of [`Buffers::encoded`] with a batch.
pub(super) fn encode(seqno: u64, batch: &Batch, keyspace_of: impl Fn(Space) -> u64, buffers: &mut Buffers) {
    let Buffers { encoded: out, compressed } = buffers;
    out.clear();
    out.put_u8(HEAD);
    out.put_u32_le(batch.changes.len() as u32);
    out.put_u64_le(seqno);
    for (space, key, change) in &batch.changes {
        let value = change.as_deref().unwrap_or_default();
        let mut stored = value;
        if value.len() >= COMPRESSED_BYTES_MIN {
            compressed.resize(compressed.len().max(get_maximum_output_size(value.len())), 0);
            if let Some(length) = compress_into(value, compressed).ok().filter(|length| *length < value.len()) {
                stored = &compressed[..length];
            }
        }
        out.put_u8(ITEM);
        out.put_u8(change.is_none().into());
        out.put_u8((stored.len() < value.len()).into());
        out.put_u64_le(keyspace_of(*space));
        out.put_u16_le(key.len() as u16);
        out.put_u32_le(value.len() as u32);
        out.put_u32_le(stored.len() as u32);
        out.extend_from_slice(key);
        out.extend_from_slice(stored);
    }
    let checksum = xxh3_64(&out[HEAD_BYTES..]);
    out.put_u8(END);
    out.put_u64_le(checksum);
    out.extend_from_slice(&TRAILER);
}

pub(super) struct Item<'a> {
    pub keyspace: u64,
    pub key: &'a [u8],
    pub is_removal: bool,
    pub stored: &'a [u8],
    /// The offset of `stored` in the batch.
    pub offset: usize,
    /// The length of the value, if it is compressed.
    pub original_bytes: Option<u32>,
}

impl Item<'_> {
    /// `None` for a removal.
    pub fn value(&self) -> io::Result<Option<Bytes>> {
        let Some(length) = self.original_bytes else {
            return Ok((!self.is_removal).then(|| Bytes::copy_from_slice(self.stored)));
        };
        let value = decompress(self.stored, length as usize);
        let value =
            value.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "a value cannot be decompressed"))?;
        Ok(Some(value.into()))
    }
}

pub(super) fn decompress(stored: &[u8], length: usize) -> Option<Vec<u8>> {
    let mut data = vec![0; length];
    (decompress_into(stored, &mut data).ok()? == length).then_some(data)
}

/// [`Batches`] must have verified the batch, so that all its lengths are right.
pub(super) fn items(batch: &[u8]) -> impl Iterator<Item = Item<'_>> {
    let mut rest = &batch[HEAD_BYTES..];
    std::iter::from_fn(move || {
        if rest.get_u8() != ITEM {
            return None;
        }
        let is_removal = rest.get_u8() != 0;
        let is_compressed = rest.get_u8() != 0;
        let keyspace = rest.get_u64_le();
        let key_bytes = rest.get_u16_le();
        let value_bytes = rest.get_u32_le();
        let stored_bytes = rest.get_u32_le();
        let key = rest.split_off(..key_bytes.into())?;
        let offset = batch.len() - rest.len();
        let stored = rest.split_off(..stored_bytes as usize)?;
        Some(Item { keyspace, key, is_removal, stored, offset, original_bytes: is_compressed.then_some(value_bytes) })
    })
}

pub(super) struct Batches<R> {
    bytes: R,
    at: u64,
    end: u64,
    checksum: Xxh3,
    fingerprint: Option<Fingerprint>,
}

impl<R: BufRead> Batches<R> {
    pub fn new(bytes: R) -> Batches<R> {
        Batches { bytes, at: 0, end: 0, checksum: Xxh3::new(), fingerprint: None }
    }

    /// The total length of the complete batches read so far.
    pub fn end(&self) -> u64 {
        self.end
    }

    /// Of the batch that [`Batches::next_number`] has just returned.
    pub fn fingerprint(&self) -> Fingerprint {
        self.fingerprint.unwrap_or_default()
    }

    /// The sequence number of the next batch; `None` if there is no complete one.
    pub fn next_number(&mut self) -> io::Result<Option<u64>> {
        match self.read_batch() {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
            result => result,
        }
    }

    fn read_batch(&mut self) -> io::Result<Option<u64>> {
        const KIND_AND_COMPRESSION_BYTES: u64 = 2;
        const KEYSPACE_BYTES: u64 = 8;

        if self.read()? != [HEAD] {
            return Ok(None);
        }
        let mut left = u32::from_le_bytes(self.read()?);
        let number = u64::from_le_bytes(self.read()?);
        self.checksum.reset();
        self.fingerprint = None;
        loop {
            let [kind] = self.read()?;
            match (kind, left.checked_sub(1)) {
                (ITEM, Some(others)) => {
                    self.checksum.update(&[kind]);
                    self.pass(KIND_AND_COMPRESSION_BYTES + KEYSPACE_BYTES)?;
                    let key_bytes = u16::from_le_bytes(self.read_entry()?);
                    let uncompressed_bytes = u32::from_le_bytes(self.read_entry()?);
                    let value_bytes = u32::from_le_bytes(self.read_entry()?);
                    if self.fingerprint.is_none() {
                        let key = self.read_key(key_bytes)?;
                        self.fingerprint = Some(Fingerprint::new(&key, uncompressed_bytes as usize));
                    } else {
                        self.pass(key_bytes.into())?;
                    }
                    self.pass(value_bytes.into())?;
                    left = others;
                }
                (END, None) => {
                    let is_whole =
                        u64::from_le_bytes(self.read()?) == self.checksum.digest() && self.read()? == TRAILER;
                    self.end = if is_whole { self.at } else { self.end };
                    return Ok(is_whole.then_some(number));
                }
                _ => return Ok(None),
            }
        }
    }

    fn read<const BYTES: usize>(&mut self) -> io::Result<[u8; BYTES]> {
        let mut bytes = [0; BYTES];
        self.bytes.read_exact(&mut bytes)?;
        self.at += BYTES as u64;
        Ok(bytes)
    }

    /// Reads bytes of an entry and adds them to the checksum.
    fn read_entry<const BYTES: usize>(&mut self) -> io::Result<[u8; BYTES]> {
        let bytes = self.read()?;
        self.checksum.update(&bytes);
        Ok(bytes)
    }

    fn read_key(&mut self, length: u16) -> io::Result<Vec<u8>> {
        let mut key = vec![0; length.into()];
        self.bytes.read_exact(&mut key)?;
        self.at += u64::from(length);
        self.checksum.update(&key);
        Ok(key)
    }

    /// Skips bytes of an entry.
    fn pass(&mut self, mut bytes: u64) -> io::Result<()> {
        self.at += bytes;
        while bytes > 0 {
            let next = self.bytes.fill_buf()?;
            let passed = next.len().min(usize::try_from(bytes).unwrap_or(usize::MAX));
            if passed == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            self.checksum.update(&next[..passed]);
            self.bytes.consume(passed);
            bytes -= passed as u64;
        }
        Ok(())
    }
}

/// The positions and sequence numbers of the complete batches. After unreadable data, it resumes at the next trailer.
pub(super) fn find_all(content: &[u8]) -> impl Iterator<Item = (Range<usize>, u64)> {
    let mut at = 0;
    std::iter::from_fn(move || {
        loop {
            let mut batches = Batches::new(&content[at..]);
            if let Ok(Some(number)) = batches.next_number() {
                let start = at;
                at += batches.end() as usize;
                return Some((start..at, number));
            }
            at += content[at..].windows(TRAILER.len()).position(|bytes| bytes == TRAILER)? + TRAILER.len();
        }
    })
}

#[cfg(test)]
pub(super) mod examples {
    use std::fs;
    use std::path::Path;

    use super::super::{Batch, Engine, FjallEngine, Settings, Space};
    use super::{Batches, TRAILER};

    /// A journal of three batches: a short value, a compressed value and a removal.
    pub fn written(directory: &Path) -> Vec<u8> {
        let engine = FjallEngine::open(directory, &Settings { reserve_bytes: 0, ..Settings::default() }).unwrap();
        for value in [Some(vec![1; 10]), Some(vec![2; 100_000]), None] {
            let mut batch = Batch::default();
            batch.changes.push((Space::Objects, "key".into(), value.map(Into::into)));
            batch.put(Space::Meta, &b"key"[..], &b"value"[..]);
            engine.apply(batch).unwrap();
        }
        drop(engine);
        let mut content = fs::read(directory.join("0.jnl")).unwrap();
        content.truncate(content.iter().rposition(|byte| *byte != 0).unwrap() + 1);
        content
    }

    /// The offsets of the batches.
    pub fn heads(content: &[u8]) -> Vec<usize> {
        let ends = content.windows(TRAILER.len()).enumerate().filter(|(_, bytes)| *bytes == TRAILER);
        let behind = ends.map(|(at, _)| at + TRAILER.len()).filter(|at| *at < content.len());
        std::iter::once(0).chain(behind).collect()
    }

    #[test]
    fn a_batch_is_whole_until_a_bit_is_flipped() {
        const NUMBER: std::ops::Range<usize> = 5..13;
        let content = written(tempfile::tempdir().unwrap().path());
        let heads = heads(&content);
        let read = |content: &[u8]| {
            let mut batches = Batches::new(content);
            let count = std::iter::from_fn(|| batches.next_number().unwrap()).count();
            (count, batches.end() as usize)
        };
        assert_eq!((heads.len(), read(&content)), (3, (3, content.len())));
        assert_eq!(read(&content[..content.len() - 1]), (2, heads[2]), "it is cut short");
        for at in (heads[1]..heads[2]).filter(|at| !NUMBER.contains(&(at - heads[1]))) {
            let mut flipped = content.clone();
            flipped[at] ^= 0x81;
            assert_eq!(read(&flipped), (1, heads[1]), "flipped at {at}");
        }
    }
}
