//! The `objects` file of a backup.
//!
//! The file is a sequence of chunks, with keys in partition order. A chunk is a 4-byte body length, the body's 8-byte
//! xxh3-64 checksum (both big-endian), and the body: a MessagePack list of (key, encoded object) pairs. Corruption
//! loses one chunk, unless it affects a length field. A large collection has several [segments](Segment) in place of
//! its object.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::path::Path;

use bytes::Bytes;
use kv_core::blob;
use kv_core::collection::patch::Segment;
use kv_core::key::Key;
use kv_core::msgpack;
use kv_wire::message::Object;
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use crate::staging::create_private;

const HEADER: usize = 12;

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
        let objects: Vec<(Key, Object)> = objects.into_iter().map(|(key, object)| (key, Object(object))).collect();
        let body = rmp_serde::to_vec(&objects).map_err(io::Error::other)?;
        let length = u32::try_from(body.len()).map_err(io::Error::other)?;
        let before = self.bytes;
        for part in [&length.to_be_bytes()[..], &xxh3_64(&body).to_be_bytes(), &body] {
            self.sum.update(part);
            self.file.write_all(part)?;
            self.bytes += part.len() as u64;
        }
        Ok(self.bytes - before)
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
    Intact(Vec<(Key, Object)>, u64),
    /// Bytes that were skipped because they are corrupt.
    Corrupt,
}

pub struct Reader {
    file: BufReader<File>,
    left: u64,
    sum: Xxh3,
}

impl Reader {
    pub fn open(path: &Path) -> io::Result<Reader> {
        let file = File::open(path)?;
        let left = file.metadata()?.len();
        Ok(Reader { file: BufReader::new(file), left, sum: Xxh3::new() })
    }

    /// Hex-encoded checksum of the bytes read so far.
    pub fn checksum(&self) -> String {
        format!("{:016x}", self.sum.digest())
    }

    pub fn next(&mut self) -> io::Result<Option<Chunk>> {
        if self.left == 0 {
            return Ok(None);
        }
        let mut header = [0; HEADER];
        if self.left < HEADER as u64 {
            return Ok(Some(self.skip_rest()));
        }
        self.file.read_exact(&mut header)?;
        let (length, sum) = header.split_at(4);
        let length = u32::from_be_bytes(length.try_into().expect("four bytes"));
        if u64::from(length) > self.left - HEADER as u64 {
            return Ok(Some(self.skip_rest()));
        }
        let mut body = vec![0; length as usize];
        self.file.read_exact(&mut body)?;
        let bytes = HEADER as u64 + u64::from(length);
        self.left -= bytes;
        self.sum.update(&header);
        self.sum.update(&body);
        let (is_intact, body) = (xxh3_64(&body).to_be_bytes() == sum, Bytes::from(body));
        let objects = is_intact.then(|| blob::within(&body, || msgpack::decode(&body)).ok()).flatten();
        Ok(Some(objects.map_or(Chunk::Corrupt, |objects| Chunk::Intact(objects, bytes))))
    }

    /// Skips the rest of the file, because the next chunk boundary is unknown.
    fn skip_rest(&mut self) -> Chunk {
        self.left = 0;
        Chunk::Corrupt
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(path: &Path) -> (Vec<(Key, Object)>, u64) {
        let (mut reader, mut objects, mut damaged) = (Reader::open(path).unwrap(), vec![], 0);
        while let Some(chunk) = reader.next().unwrap() {
            match chunk {
                Chunk::Intact(some, _) => objects.extend(some),
                Chunk::Corrupt => damaged += 1,
            }
        }
        (objects, damaged)
    }

    #[test]
    fn corruption_loses_chunks_and_is_counted() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("objects");
        let object = |i: u8| (Key::bare(vec![i; 3]), Bytes::from(vec![i; 50]));
        let mut writer = Writer::create(&path).unwrap();
        let chunks: Vec<u64> = (0..3).map(|i| writer.add(vec![object(2 * i), object(2 * i + 1)]).unwrap()).collect();
        let written = writer.finish().unwrap();
        assert_eq!((written.keys, written.bytes), (6, chunks.iter().sum()));
        let whole = std::fs::read(&path).unwrap();
        let (objects, damaged) = all(&path);
        assert_eq!((objects.len(), damaged), (6, 0));
        assert!((0..6).all(|i| objects[i] == (object(i as u8).0, Object(object(i as u8).1))));

        for at in 0..whole.len() {
            let mut content = whole.clone();
            content[at] ^= 0x81;
            std::fs::write(&path, &content).unwrap();
            let (left, damaged) = all(&path);
            assert!(damaged > 0 && left.len() < 6, "a flip at {at} was not noticed");
            assert!(
                left.iter().all(|object| objects.contains(object)),
                "a flip at {at} produced an object that was never written"
            );

            std::fs::write(&path, &whole[..at]).unwrap();
            let (left, damaged) = all(&path);
            assert_eq!(left[..], objects[..left.len()], "a cut at {at}");
            assert!(left.len() < 6 && (damaged > 0 || (at as u64).is_multiple_of(chunks[0])), "a cut at {at}");
        }
    }
}
