//! Sorts pairs of byte strings by their keys, in bounded memory: sorted runs go to a temporary file, and are merged.

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};

/// The lengths of the key and of the value precede them.
const HEAD_BYTES: usize = 2 * size_of::<u32>();
const BUFFER_BYTES_MAX: usize = 256 << 10;
const BUFFER_BYTES_MIN: usize = 4 << 10;

/// Most comparisons end within the first bytes of the keys, which saves reading them from all over the memory.
type KeyStart = [u64; 4];

pub struct Sorter {
    memory_bytes: usize,
    pairs: Vec<u8>,
    /// With the offset of each pair.
    index: Vec<(KeyStart, usize)>,
    file: BufWriter<File>,
    runs: Vec<Range<u64>>,
}

/// Yields the pairs in order. Equal keys follow each other.
pub struct Sorted {
    runs: BinaryHeap<Box<Run>>,
    /// The values share its allocations.
    values: BytesMut,
}

/// A run at its next pair, whose value is read only when it is needed.
struct Run {
    start: KeyStart,
    key: Vec<u8>,
    value_bytes: usize,
    input: BufReader<FileRange>,
}

struct FileRange {
    file: Arc<File>,
    range: Range<u64>,
}

fn start_of(key: &[u8]) -> KeyStart {
    let mut start = [[0; size_of::<u64>()]; 4];
    let length = key.len().min(size_of::<KeyStart>());
    start.as_flattened_mut()[..length].copy_from_slice(&key[..length]);
    start.map(u64::from_be_bytes)
}

fn lengths_of(mut head: &[u8]) -> (usize, usize) {
    (head.get_u32() as usize, head.get_u32() as usize)
}

impl Sorter {
    pub fn new(memory_bytes: usize) -> io::Result<Sorter> {
        let file = BufWriter::with_capacity(BUFFER_BYTES_MAX, tempfile::tempfile()?);
        Ok(Sorter { memory_bytes, pairs: Vec::with_capacity(memory_bytes), index: vec![], file, runs: vec![] })
    }

    pub fn add(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        let used_bytes = self.pairs.len() + size_of_val(&self.index[..]);
        if used_bytes + HEAD_BYTES + key.len() + value.len() > self.memory_bytes {
            self.write_run()?;
        }
        self.index.push((start_of(key), self.pairs.len()));
        for length in [key.len(), value.len()] {
            self.pairs.extend(u32::try_from(length).map_err(io::Error::other)?.to_be_bytes());
        }
        self.pairs.extend_from_slice(key);
        self.pairs.extend_from_slice(value);
        Ok(())
    }

    fn write_run(&mut self) -> io::Result<()> {
        let pairs = &self.pairs;
        let key_at = |offset: usize| &pairs[offset + HEAD_BYTES..][..lengths_of(&pairs[offset..]).0];
        self.index
            .sort_unstable_by(|left, right| left.0.cmp(&right.0).then_with(|| key_at(left.1).cmp(key_at(right.1))));
        for (_, offset) in self.index.drain(..) {
            let (key_bytes, value_bytes) = lengths_of(&pairs[offset..]);
            self.file.write_all(&pairs[offset..][..HEAD_BYTES + key_bytes + value_bytes])?;
        }
        let start = self.runs.last().map_or(0, |run| run.end);
        self.runs.push(start..start + pairs.len() as u64);
        self.pairs.clear();
        Ok(())
    }

    pub fn finish(mut self) -> io::Result<Sorted> {
        self.write_run()?;
        let file = Arc::new(self.file.into_inner()?);
        let buffer_bytes = (self.memory_bytes / self.runs.len()).clamp(BUFFER_BYTES_MIN, BUFFER_BYTES_MAX);
        let mut runs = BinaryHeap::new();
        for range in self.runs {
            let input = BufReader::with_capacity(buffer_bytes, FileRange { file: file.clone(), range });
            let mut run = Box::new(Run { start: KeyStart::default(), key: vec![], value_bytes: 0, input });
            if run.advance()? {
                runs.push(run);
            }
        }
        Ok(Sorted { runs, values: BytesMut::new() })
    }
}

impl Sorted {
    /// `None` at the end.
    pub fn next_key(&self) -> Option<&[u8]> {
        self.runs.peek().map(|run| &run.key[..])
    }

    /// Returns the value of [`Sorted::next_key`], and moves on.
    pub fn take_value(&mut self) -> io::Result<Bytes> {
        let mut run = self.runs.peek_mut().ok_or(io::ErrorKind::UnexpectedEof)?;
        if self.values.len() < run.value_bytes {
            self.values = BytesMut::zeroed(run.value_bytes.max(BUFFER_BYTES_MAX));
        }
        let mut value = self.values.split_to(run.value_bytes);
        run.input.read_exact(&mut value)?;
        if !run.advance()? {
            PeekMut::pop(run);
        }
        Ok(value.freeze())
    }
}

impl Run {
    /// Returns `false` at the end of the run.
    fn advance(&mut self) -> io::Result<bool> {
        if self.input.buffer().is_empty() && self.input.get_ref().range.is_empty() {
            return Ok(false);
        }
        let mut head = [0; HEAD_BYTES];
        self.input.read_exact(&mut head)?;
        let (key_bytes, value_bytes) = lengths_of(&head);
        self.key.resize(key_bytes, 0);
        self.input.read_exact(&mut self.key)?;
        self.start = start_of(&self.key);
        self.value_bytes = value_bytes;
        Ok(true)
    }
}

/// Reversed, because the heap yields its greatest element.
impl Ord for Run {
    fn cmp(&self, other: &Run) -> Ordering {
        other.start.cmp(&self.start).then_with(|| other.key.cmp(&self.key))
    }
}

impl PartialOrd for Run {
    fn partial_cmp(&self, other: &Run) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Run {
    fn eq(&self, other: &Run) -> bool {
        self.key == other.key
    }
}

impl Eq for Run {}

impl Read for FileRange {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = (self.range.end - self.range.start).min(buffer.len() as u64);
        let read = self.file.read_at(&mut buffer[..length as usize], self.range.start)?;
        self.range.start += read as u64;
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use xxhash_rust::xxh3::xxh3_64;

    use super::*;

    #[test]
    fn pairs_of_any_size_come_back_in_order() {
        // The keys differ only beyond their starts, or only in their number of zeros.
        let key = |number: u64| [vec![0; number as usize % 40], (number % 900).to_be_bytes().into()].concat();
        let pair = |number: u64| (key(xxh3_64(&number.to_be_bytes())), vec![number as u8; number as usize % 700]);
        for memory_bytes in [1, 10_000, 10 << 20] {
            let mut expected = Vec::from_iter((0..3000).map(pair).chain([(vec![], vec![1; 1 << 20])]));
            let mut sorter = Sorter::new(memory_bytes).unwrap();
            expected.iter().for_each(|(key, value)| sorter.add(key, value).unwrap());
            let mut sorted = sorter.finish().unwrap();
            let mut found = vec![];
            while let Some(key) = sorted.next_key().map(<[u8]>::to_vec) {
                found.push((key, sorted.take_value().unwrap().to_vec()));
            }
            assert!(found.is_sorted_by_key(|(key, _)| key));
            found.sort();
            expected.sort();
            assert!(found == expected);
        }
    }
}
