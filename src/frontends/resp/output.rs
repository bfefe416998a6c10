//! Encoded replies that wait for the socket.

use std::collections::VecDeque;

use bytes::{Buf, Bytes, BytesMut};

use super::reply::{Protocol, Reply, head};

/// The target size of one write. Larger values are queued by reference.
const CHUNK_BYTES: usize = 64 << 10;
/// Array elements are queued by reference from this size on, so that encoding a huge array copies little.
const SHARED_ELEMENT_BYTES: usize = 256;
/// The bytes that one call of [`Output::compact`] copies: about a millisecond of work.
const COMPACT_BYTES_MAX: usize = 4 << 20;

/// A byte queue that never reallocates its backlog and frees memory as it drains.
#[derive(Default)]
pub struct Output {
    /// The oldest bytes, in allocations of exactly [`CHUNK_BYTES`].
    blocks: VecDeque<Bytes>,
    block_bytes: usize,
    /// A chunk may keep a much larger allocation alive.
    chunks: VecDeque<Bytes>,
    chunk_bytes: usize,
    tail: BytesMut,
}

impl Output {
    pub fn len(&self) -> usize {
        self.block_bytes + self.chunk_bytes + self.tail.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn push(&mut self, reply: Reply, protocol: Protocol) {
        // Saves an empty buffer from growing several times.
        self.tail.reserve(reply.weight().min(SHARED_ELEMENT_BYTES));
        self.encode(reply, protocol, CHUNK_BYTES);
    }

    pub fn push_raw(&mut self, bytes: &[u8]) {
        self.tail.extend_from_slice(bytes);
        self.seal_if_full();
    }

    /// Appends encoded replies that are a part of `buffer`.
    #[inline]
    pub fn push_part_of(&mut self, buffer: &Bytes, part: &[u8]) {
        if part.len() < CHUNK_BYTES { self.push_raw(part) } else { self.push_chunk(buffer.slice_ref(part)) }
    }

    pub fn append(&mut self, other: Output) {
        other.blocks.into_iter().chain(other.chunks).for_each(|chunk| self.push_chunk(chunk));
        self.push_raw(&other.tail);
    }

    /// Makes a backlog occupy no more memory than its length. Returns `false` if it must be called again.
    pub fn compact(&mut self) -> bool {
        for _ in 0..(self.chunk_bytes.min(COMPACT_BYTES_MAX) / CHUNK_BYTES) {
            let mut block = Vec::with_capacity(CHUNK_BYTES);
            while block.len() < CHUNK_BYTES {
                let count = self.chunks[0].len().min(CHUNK_BYTES - block.len());
                block.extend_from_slice(&self.chunks[0][..count]);
                consume(&mut self.chunks, &mut self.chunk_bytes, count);
            }
            self.blocks.push_back(block.into());
            self.block_bytes += CHUNK_BYTES;
        }
        self.chunk_bytes < CHUNK_BYTES
    }

    /// The bytes to write next. Small chunks are merged to save system calls.
    pub fn front(&mut self) -> &[u8] {
        if !self.blocks.is_empty() {
            return &self.blocks[0];
        }
        let mut bytes = 0;
        let small = self.chunks.iter().take_while(|chunk| {
            bytes += chunk.len();
            bytes <= CHUNK_BYTES
        });
        if let count @ 2.. = small.count() {
            let merged = self.chunks.drain(..count).collect::<Vec<_>>().concat();
            self.chunks.push_front(merged.into());
        }
        self.chunks.front().map_or(&self.tail, |chunk| chunk)
    }

    /// Discards the first `count` bytes of [`Output::front`].
    pub fn advance(&mut self, count: usize) {
        if !self.blocks.is_empty() {
            consume(&mut self.blocks, &mut self.block_bytes, count);
        } else if !self.chunks.is_empty() {
            consume(&mut self.chunks, &mut self.chunk_bytes, count);
        } else {
            self.tail.advance(count);
        }
    }

    fn encode(&mut self, reply: Reply, protocol: Protocol, shared_bytes_min: usize) {
        match reply {
            Reply::Bulk(bytes) if bytes.len() >= shared_bytes_min => {
                head(&mut self.tail, b'$', bytes.len() as i64);
                self.push_chunk(bytes);
                self.tail.extend_from_slice(b"\r\n");
            }
            Reply::Array(elements) if elements.iter().map(Reply::weight).sum::<usize>() > CHUNK_BYTES => {
                head(&mut self.tail, b'*', elements.len() as i64);
                elements.into_iter().for_each(|element| self.encode(element, protocol, SHARED_ELEMENT_BYTES));
            }
            Reply::Encoded(bytes) if bytes.len() >= shared_bytes_min => self.push_chunk(bytes),
            // All subscribers share a large payload.
            Reply::Push(parts) => {
                head(&mut self.tail, if protocol == Protocol::Resp3 { b'>' } else { b'*' }, parts.len() as i64);
                parts.into_iter().for_each(|part| self.encode(part, protocol, CHUNK_BYTES));
            }
            reply => reply.encode(protocol, &mut self.tail),
        }
        self.seal_if_full();
    }

    fn seal_if_full(&mut self) {
        if self.tail.len() >= CHUNK_BYTES {
            let chunk = std::mem::take(&mut self.tail).freeze();
            self.push_chunk(chunk);
        }
    }

    fn push_chunk(&mut self, chunk: Bytes) {
        self.chunk_bytes += self.tail.len() + chunk.len();
        if !self.tail.is_empty() {
            self.chunks.push_back(self.tail.split().freeze());
        }
        self.chunks.push_back(chunk);
    }
}

/// Discards `count` bytes of the first chunk. `bytes` is the length of all chunks.
fn consume(chunks: &mut VecDeque<Bytes>, bytes: &mut usize, count: usize) {
    chunks[0].advance(count);
    *bytes -= count;
    if *bytes == 0 {
        *chunks = VecDeque::new();
    } else if chunks[0].is_empty() {
        chunks.pop_front();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunking_does_not_change_the_byte_stream() {
        let bulks = [0, 300, 40_000, 40_000, 5, 70_000, 300].map(|length| Reply::text("x".repeat(length)));
        let (mut output, mut expected, mut written) = (Output::default(), BytesMut::new(), vec![]);
        for reply in bulks.iter().chain([&Reply::Array(bulks.to_vec()), &Reply::Push(bulks.to_vec())]) {
            let mut other = Output::default();
            for target in [&mut output, &mut other] {
                target.push(reply.clone(), Protocol::Resp2);
                reply.encode(Protocol::Resp2, &mut expected);
            }
            other.compact();
            output.compact();
            output.append(other);
        }
        while !output.is_empty() {
            assert_eq!(written.len() + output.len(), expected.len());
            let count = output.front().len().min(9_999);
            written.extend_from_slice(&output.front()[..count]);
            output.advance(count);
        }
        assert!(written == expected);
    }

    #[test]
    fn a_compacted_backlog_releases_the_values_that_it_was_sliced_from() {
        let (mut output, value) = (Output::default(), Bytes::from(vec![0; 1 << 20]));
        (0..100).for_each(|_| output.push(Reply::Bulk(value.slice(..CHUNK_BYTES)), Protocol::Resp2));
        output.push(Reply::text("x".repeat(CHUNK_BYTES)), Protocol::Resp2);
        assert!(!output.compact() && !value.is_unique());
        assert!(output.compact() && value.is_unique());
    }
}
