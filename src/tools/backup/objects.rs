//! The `objects` file of a backup.
//!
//! The file is a sequence of chunks, with keys in partition order. A chunk is a 4-byte body length, the body's 8-byte
//! xxh3-64 checksum (both big-endian), and the body: a MessagePack list of (key, encoded object) pairs. Corruption
//! loses one chunk, unless it affects a length field. A large collection has several [segments](Segment) in place of
//! its object.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::ops::Range;
use std::path::Path;

use bytes::{Buf, Bytes};
use kv_cli_runtime::CliError;
use kv_core::collection::patch::Segment;
use kv_core::key::Key;
use kv_core::{blob, msgpack};
use kv_wire::message::Object;
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use crate::place::Place;
use crate::staging::create_private;

pub const OBJECTS: &str = "objects";
const HEADER: usize = 12;
const READ_BYTES: usize = 8 << 20;

/// A key with its encoded object or segment.
pub type Entry = (Key, Bytes);

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Totals {
    pub keys: u64,
    pub bytes: u64,
    /// Hex-encoded checksum of the whole file.
    pub checksum: String,
}

pub fn count_keys(objects: &[(Key, Bytes)]) -> u64 {
    objects.iter().filter(|(_, object)| Segment::ends_key(object)).count() as u64
}

pub fn entry_bytes((key, object): &Entry) -> u64 {
    (key.bucket.len() + key.name.len() + object.len()) as u64
}

pub fn encode_chunk(objects: Vec<Entry>) -> io::Result<Vec<u8>> {
    let objects: Vec<(Key, Object)> = objects.into_iter().map(|(key, object)| (key, Object(object))).collect();
    let body = msgpack::encode(&objects);
    let length = u32::try_from(body.len()).map_err(io::Error::other)?;
    Ok([&length.to_be_bytes()[..], &xxh3_64(&body).to_be_bytes(), &body].concat())
}

/// Removes the first chunk. If that is truncated, it removes everything.
pub fn decode_chunk(input: &mut Bytes) -> Chunk {
    let bytes = chunk_bytes(input);
    if bytes > input.len() {
        input.clear();
        return Chunk::Corrupt;
    }
    let mut body = input.split_to(bytes).slice(size_of::<u32>()..);
    let is_intact = body.get_u64() == xxh3_64(&body);
    match is_intact.then(|| blob::within(&body, || msgpack::decode::<Vec<(Key, Object)>>(&body))) {
        Some(Ok(objects)) => Chunk::Intact(objects.into_iter().map(|(key, it)| (key, it.0)).collect(), bytes as u64),
        _ => Chunk::Corrupt,
    }
}

/// The size of the first chunk, as far as `input` reveals it.
fn chunk_bytes(input: &[u8]) -> usize {
    HEADER + input.first_chunk().map_or(0, |length| u32::from_be_bytes(*length) as usize)
}

pub struct Writer {
    file: BufWriter<File>,
    sum: Xxh3,
    keys: u64,
    bytes: u64,
}

impl Writer {
    pub fn create(path: &Path) -> io::Result<Writer> {
        Ok(Writer { file: BufWriter::new(create_private(path)?), sum: Xxh3::new(), keys: 0, bytes: 0 })
    }

    /// Appends a chunk and returns its size in bytes.
    pub fn add(&mut self, objects: Vec<(Key, Bytes)>) -> io::Result<u64> {
        self.keys += count_keys(&objects);
        let chunk = encode_chunk(objects)?;
        self.sum.update(&chunk);
        self.file.write_all(&chunk)?;
        self.bytes += chunk.len() as u64;
        Ok(chunk.len() as u64)
    }

    /// Flushes and fsyncs the file.
    pub fn finish(self) -> io::Result<Totals> {
        self.file.into_inner()?.sync_all()?;
        Ok(Totals { keys: self.keys, bytes: self.bytes, checksum: format!("{:016x}", self.sum.digest()) })
    }
}

#[derive(Debug)]
pub enum Chunk {
    /// The chunk's objects and its size in the file.
    Intact(Vec<Entry>, u64),
    /// Bytes that were skipped because they are corrupt.
    Corrupt,
}

pub struct FileReader {
    directory: Place,
    /// The part of the file that has not been fetched.
    rest: Range<u64>,
    buffer: Bytes,
    sum: Xxh3,
}

impl FileReader {
    pub async fn open(directory: Place) -> Result<FileReader, CliError> {
        let file = directory.list().await?.files.remove(OBJECTS);
        let file = file.ok_or_else(|| directory.child(OBJECTS).error("the file is missing"))?;
        Ok(FileReader { directory, rest: 0..file.bytes, buffer: Bytes::new(), sum: Xxh3::new() })
    }

    /// Hex-encoded checksum of the bytes read so far.
    pub fn checksum(&self) -> String {
        format!("{:016x}", self.sum.digest())
    }

    pub async fn next(&mut self) -> Result<Option<Chunk>, CliError> {
        while let lacking @ 1.. = chunk_bytes(&self.buffer).saturating_sub(self.buffer.len()) {
            let Range { start, end } = self.rest;
            if lacking as u64 > end - start {
                // The next chunk boundary is unknown.
                let is_at_end = self.buffer.is_empty() && self.rest.is_empty();
                self.rest.start = end;
                self.buffer = Bytes::new();
                return Ok((!is_at_end).then_some(Chunk::Corrupt));
            }
            self.rest.start = end.min(start + lacking.max(READ_BYTES) as u64);
            let read = self.directory.read(OBJECTS, Some(start..self.rest.start)).await?.unwrap_or_default();
            self.sum.update(&read);
            self.buffer = [&self.buffer[..], &read].concat().into();
        }
        Ok(Some(decode_chunk(&mut self.buffer)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn all(path: &Path) -> (Vec<Entry>, u64) {
        let directory = Place::open(path.parent().unwrap()).unwrap();
        let mut reader = FileReader::open(directory).await.unwrap();
        let mut objects = vec![];
        let mut damaged = 0;
        while let Some(chunk) = reader.next().await.unwrap() {
            match chunk {
                Chunk::Intact(some, _) => objects.extend(some),
                Chunk::Corrupt => damaged += 1,
            }
        }
        (objects, damaged)
    }

    #[tokio::test]
    async fn corruption_loses_chunks_and_is_counted() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("objects");
        let object = |i: u8| (Key::bare(vec![i; 3]), Bytes::from(vec![i; 50]));
        let mut writer = Writer::create(&path).unwrap();
        let chunks: Vec<u64> = (0..3).map(|i| writer.add(vec![object(2 * i), object(2 * i + 1)]).unwrap()).collect();
        let written = writer.finish().unwrap();
        assert_eq!((written.keys, written.bytes), (6, chunks.iter().sum()));
        let whole = std::fs::read(&path).unwrap();
        let (objects, damaged) = all(&path).await;
        assert_eq!((objects.len(), damaged), (6, 0));
        assert!((0..6).all(|i| objects[i] == object(i as u8)));

        for at in 0..whole.len() {
            let mut content = whole.clone();
            content[at] ^= 0x81;
            std::fs::write(&path, &content).unwrap();
            let (left, damaged) = all(&path).await;
            assert!(damaged > 0 && left.len() < 6, "a flip at {at} was not noticed");
            assert!(
                left.iter().all(|object| objects.contains(object)),
                "a flip at {at} produced an object that was never written"
            );

            std::fs::write(&path, &whole[..at]).unwrap();
            let (left, damaged) = all(&path).await;
            assert_eq!(left[..], objects[..left.len()], "a cut at {at}");
            assert!(left.len() < 6 && (damaged > 0 || (at as u64).is_multiple_of(chunks[0])), "a cut at {at}");
        }
    }
}
