//! Encoded replies that wait for the socket.

use std::collections::VecDeque;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::reply::{Protocol, Reply, head};

/// The target size of one write. Larger values are queued by reference.
const CHUNK_BYTES: usize = 64 << 10;
/// Array elements are queued by reference from this size on, so that encoding a huge array copies little.
const SHARED_ELEMENT_BYTES: usize = 256;

/// A byte queue that never reallocates its backlog and frees memory as it drains.
#[derive(Default)]
pub struct Output {
    chunks: VecDeque<Bytes>,
    chunk_bytes: usize,
    tail: BytesMut,
}

impl Output {
    pub fn len(&self) -> usize {
        self.chunk_bytes + self.tail.len()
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
        self.tail.put_slice(bytes);
        self.seal_if_full();
    }

    pub fn append(&mut self, other: Output) {
        other.chunks.into_iter().for_each(|chunk| self.push_chunk(chunk));
        self.push_raw(&other.tail);
    }

    /// The bytes to write next. Small chunks are merged to save system calls.
    pub fn front(&mut self) -> &[u8] {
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
        let Some(chunk) = self.chunks.front_mut() else { return self.tail.advance(count) };
        chunk.advance(count);
        self.chunk_bytes -= count;
        if self.chunk_bytes == 0 {
            self.chunks = VecDeque::new();
        } else if chunk.is_empty() {
            self.chunks.pop_front();
        }
    }

    fn encode(&mut self, reply: Reply, protocol: Protocol, shared_bytes_min: usize) {
        match reply {
            Reply::Bulk(bytes) if bytes.len() >= shared_bytes_min => {
                head(&mut self.tail, b'$', bytes.len() as i64);
                self.push_chunk(bytes);
                self.tail.put_slice(b"\r\n");
            }
            Reply::Array(elements) if elements.iter().map(Reply::weight).sum::<usize>() > CHUNK_BYTES => {
                head(&mut self.tail, b'*', elements.len() as i64);
                elements.into_iter().for_each(|element| self.encode(element, protocol, SHARED_ELEMENT_BYTES));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunking_does_not_change_the_byte_stream() {
        let bulks = [0, 300, 40_000, 40_000, 5, 70_000, 300].map(|length| Reply::text("x".repeat(length)));
        let (mut output, mut expected, mut written) = (Output::default(), BytesMut::new(), vec![]);
        for reply in bulks.iter().chain([&Reply::Array(bulks.to_vec())]) {
            let mut other = Output::default();
            for target in [&mut output, &mut other] {
                target.push(reply.clone(), Protocol::Resp2);
                reply.encode(Protocol::Resp2, &mut expected);
            }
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
}
