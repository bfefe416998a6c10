//! Chunks: the pieces in which a link between nodes carries a large batch, with other frames between them.
//!
//! A link has two lanes for chunks, and each lane carries one batch at a time. The receiver acknowledges chunks, so
//! that the sender can limit how much data is ahead of its next small message. A chunk or acknowledgement is the
//! payload of an ordinary [`frame`](super::frame), and starts with the one byte that MessagePack never uses:
//!
//! ```text
//! chunk           = 0xc1, lane (0 or 1), bytes of the batch in later chunks (u32, big-endian), data
//! acknowledgement = 0xc1, 0xff, chunks received since the last acknowledgement (u32, big-endian)
//! ```

use std::collections::VecDeque;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::Serialize;
use tokio::time::Instant;

use super::frame::FrameError;
use super::writer::Writer;

pub const LANES: usize = 2;
/// The most data in one chunk.
pub const CHUNK_BYTES: usize = 32 << 10;

const MARKER: u8 = 0xc1;
/// Takes the place of the lane in an acknowledgement.
const ACKNOWLEDGEMENT: u8 = 0xff;
const HEADER: usize = 6;

/// An encoded batch that shares its large byte strings with the messages, so that they are copied only piece by piece.
#[derive(Default)]
pub struct Encoded {
    parts: VecDeque<Bytes>,
    remaining: usize,
}

impl Encoded {
    pub fn new<T: Serialize + ?Sized>(batch: &T) -> Encoded {
        let mut parts = VecDeque::new();
        let mut tail = BytesMut::new();
        Writer { tail: &mut tail, parts: Some(&mut parts) }.serialize(batch);
        parts.push_back(tail.freeze());
        Encoded { remaining: parts.iter().map(Bytes::len).sum(), parts }
    }

    pub fn remaining(&self) -> usize {
        self.remaining
    }

    /// Moves the next `length` bytes to `out`.
    pub fn move_to(&mut self, mut length: usize, out: &mut BytesMut) {
        self.remaining -= length;
        while length > 0 {
            let part = self.parts.front_mut().expect("the parts hold the remaining bytes");
            let moved = length.min(part.len());
            out.extend_from_slice(&part[..moved]);
            part.advance(moved);
            length -= moved;
            if part.is_empty() {
                self.parts.pop_front();
            }
        }
    }

    /// Moves the next chunk to `out` as one frame, and returns the length of its data.
    pub fn put_chunk(&mut self, lane: usize, frame_bytes_max: u32, out: &mut BytesMut) -> usize {
        let length = self.remaining.min(CHUNK_BYTES).min((frame_bytes_max as usize).saturating_sub(HEADER).max(1));
        put_header(lane as u8, (self.remaining - length) as u32, length, out);
        self.move_to(length, out);
        length
    }
}

pub fn put_acknowledgement(chunks: u32, out: &mut BytesMut) {
    put_header(ACKNOWLEDGEMENT, chunks, 0, out);
}

fn put_header(lane: u8, number: u32, data_bytes: usize, out: &mut BytesMut) {
    out.put_u32((HEADER + data_bytes) as u32);
    out.put_slice(&[MARKER, lane]);
    out.put_u32(number);
}

/// The payload of a frame.
#[derive(PartialEq, Debug)]
pub enum Payload {
    Batch(Bytes),
    /// The last chunk of a batch yields the batch, and the time at which its first chunk arrived.
    Chunk(Option<(Instant, Bytes)>),
    Acknowledgement {
        chunks: u32,
    },
}

/// Joins the chunks of each lane. It holds at most `message_bytes_max` per lane.
pub struct Reassembler {
    lanes: [Option<Partial>; LANES],
    message_bytes_max: u32,
}

struct Partial {
    began: Instant,
    length: usize,
    bytes: Vec<u8>,
}

impl Reassembler {
    pub fn new(message_bytes_max: u32) -> Reassembler {
        Reassembler { lanes: Default::default(), message_bytes_max }
    }

    pub fn receive(&mut self, payload: Bytes, arrived: Instant) -> Result<Payload, FrameError> {
        let Some((&[MARKER, lane, a, b, c, d], data)) = payload.split_first_chunk() else {
            return Ok(Payload::Batch(payload));
        };
        let number = u32::from_be_bytes([a, b, c, d]);
        if lane == ACKNOWLEDGEMENT {
            return Ok(Payload::Acknowledgement { chunks: number });
        }
        let lane = self.lanes.get_mut(lane as usize).ok_or_else(|| malformed("a chunk names an unknown lane"))?;
        let length = data.len() + number as usize;
        if length > self.message_bytes_max as usize {
            return Err(FrameError::TooLong { bytes: length as u64, limit: self.message_bytes_max });
        }
        // One allocation, because growing the buffer would copy megabytes at once.
        let partial = lane.get_or_insert_with(|| Partial { began: arrived, length, bytes: Vec::with_capacity(length) });
        if partial.bytes.len() + length != partial.length {
            return Err(malformed("a chunk does not continue its lane's batch"));
        }
        partial.bytes.extend_from_slice(data);
        Ok(Payload::Chunk(lane.take_if(|_| number == 0).map(|whole| (whole.began, whole.bytes.into()))))
    }
}

fn malformed(reason: &str) -> FrameError {
    FrameError::Malformed(reason.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::Object;

    #[test]
    fn encoding_shares_large_byte_strings() {
        let large = Object(vec![7; 1 << 20].into());
        let batch = [Object("small".into()), large.clone()];
        let mut encoded = Encoded::new(&batch);
        assert!(encoded.parts.iter().any(|part| part.as_ptr() == large.0.as_ptr()));
        let mut out = BytesMut::new();
        encoded.move_to(encoded.remaining(), &mut out);
        assert_eq!(out, rmp_serde::to_vec(&batch).unwrap());
    }

    #[test]
    fn invalid_chunks_are_refused() {
        let mut reassembler = Reassembler::new(100);
        let mut receive =
            |lane, later| reassembler.receive(vec![MARKER, lane, 0, 0, 0, later, 7].into(), Instant::now());
        assert_eq!(receive(0, 100), Err(FrameError::TooLong { bytes: 101, limit: 100 }));
        assert!(matches!(receive(2, 0), Err(FrameError::Malformed(_))));
        assert_eq!(receive(0, 5), Ok(Payload::Chunk(None)));
        assert!(matches!(receive(0, 5), Err(FrameError::Malformed(_))));
    }
}
