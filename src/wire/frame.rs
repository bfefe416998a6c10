//! Frames: a length, then MessagePack.
//!
//! The header is four big-endian bytes. Its highest bit says that the message continues in the next frame, and the
//! other bits give the length of the payload. Lengths are checked before memory is allocated, so a connection can make
//! a node buffer at most `message_bytes_max`.

use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kv_core::{blob, msgpack};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncReadExt};

use crate::writer::Writer;

const HEADER: usize = 4;
/// Set in a header if the message continues in the next frame.
const CONTINUES: u32 = 1 << 31;
/// The largest read from a socket. A buffer starts at a sixteenth of this size.
const READ_CHUNK: usize = 64 << 10;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FrameLimits {
    /// Excludes the header.
    pub frame_bytes_max: u32,
    /// The sum over all frames of one message.
    pub message_bytes_max: u32,
}

impl Default for FrameLimits {
    fn default() -> Self {
        FrameLimits { frame_bytes_max: 4 << 20, message_bytes_max: 256 << 20 }
    }
}

/// The limits for the handshake, which is the first frame of a connection.
pub const GREETING: FrameLimits = FrameLimits { frame_bytes_max: 1024, message_bytes_max: 1024 };

/// An invalid frame. The connection cannot be used afterwards.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FrameError {
    #[error("a frame of {bytes} bytes, the limit is {limit}")]
    TooLong { bytes: u64, limit: u32 },
    #[error("malformed message: {0}")]
    Malformed(String),
    #[error("the connection ended inside a frame")]
    Truncated,
}

impl From<FrameError> for io::Error {
    fn from(error: FrameError) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, error)
    }
}

/// Appends `message` to `out`, in as many frames as it needs.
pub fn encode<T: Serialize + ?Sized>(message: &T, frame_bytes_max: u32, out: &mut BytesMut) {
    encode_with(frame_bytes_max, out, |out| serialize(message, out));
}

pub(crate) fn serialize<T: Serialize + ?Sized>(value: &T, out: &mut BytesMut) {
    Writer { tail: out, parts: None }.serialize(value);
}

pub(crate) fn to_bytes(value: &impl Serialize) -> Bytes {
    let mut encoded = BytesMut::new();
    serialize(value, &mut encoded);
    encoded.freeze()
}

/// Like [`encode`], for the message that `write` appends.
pub(crate) fn encode_with(frame_bytes_max: u32, out: &mut BytesMut, write: impl FnOnce(&mut BytesMut)) {
    let start = out.len();
    out.put_u32(0);
    write(out);
    let length = out.len() - start - HEADER;
    if length <= frame_bytes_max as usize {
        out[start..start + HEADER].copy_from_slice(&(length as u32).to_be_bytes());
        return;
    }
    let whole = out.split_off(start).freeze().slice(HEADER..);
    let pieces = whole.chunks(frame_bytes_max as usize);
    let last = pieces.len() - 1;
    for (i, piece) in pieces.enumerate() {
        put_header(piece.len(), i < last, out);
        out.put_slice(piece);
    }
}

pub fn put_header(length: usize, continues: bool, out: &mut BytesMut) {
    out.put_u32(length as u32 | if continues { CONTINUES } else { 0 });
}

/// Decodes a message. Its blobs are slices of `frame`.
pub fn decode<T: DeserializeOwned>(frame: &Bytes) -> Result<T, FrameError> {
    blob::within(frame, || msgpack::decode(frame)).map_err(|e| FrameError::Malformed(e.to_string()))
}

/// Splits a byte stream into messages.
#[derive(Debug)]
pub struct Splitter {
    limits: FrameLimits,
    pieces: BytesMut,
}

impl Splitter {
    pub fn new(limits: FrameLimits) -> Splitter {
        Splitter { limits, pieces: BytesMut::new() }
    }

    /// Removes the next complete message from the front of `input`, if there is one.
    pub fn next(&mut self, input: &mut BytesMut) -> Result<Option<Bytes>, FrameError> {
        while let Some(header) = input.get(..HEADER) {
            let header = u32::from_be_bytes(header.try_into().expect("four bytes"));
            let length = (header & !CONTINUES) as usize;
            self.check(length)?;
            if input.len() < HEADER + length {
                return Ok(None);
            }
            input.advance(HEADER);
            let piece = input.split_to(length);
            if header & CONTINUES == 0 && self.pieces.is_empty() {
                return Ok(Some(piece.freeze()));
            }
            self.pieces.extend_from_slice(&piece);
            if header & CONTINUES == 0 {
                return Ok(Some(std::mem::take(&mut self.pieces).freeze()));
            }
        }
        Ok(None)
    }

    fn check(&self, length: usize) -> Result<(), FrameError> {
        let FrameLimits { frame_bytes_max, message_bytes_max } = self.limits;
        if length > frame_bytes_max as usize {
            return Err(FrameError::TooLong { bytes: length as u64, limit: frame_bytes_max });
        }
        if self.pieces.len() + length > message_bytes_max as usize {
            return Err(FrameError::TooLong { bytes: (self.pieces.len() + length) as u64, limit: message_bytes_max });
        }
        Ok(())
    }

    fn mid_message(&self) -> bool {
        !self.pieces.is_empty()
    }
}

/// Reads messages from a socket, with one system call for all messages that have arrived.
#[derive(Debug)]
pub struct FrameReader<R> {
    io: R,
    buffer: BytesMut,
    splitter: Splitter,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    pub fn new(io: R, limits: FrameLimits) -> FrameReader<R> {
        FrameReader { io, buffer: BytesMut::with_capacity(READ_CHUNK / 16), splitter: Splitter::new(limits) }
    }

    /// Raises the limits after the handshake.
    pub fn set_limits(&mut self, limits: FrameLimits) {
        self.splitter = Splitter::new(limits);
    }

    /// Returns the socket, unless input is buffered.
    pub fn into_inner(self) -> io::Result<R> {
        if self.buffer.is_empty() { Ok(self.io) } else { Err(io::Error::other("it spoke before it was welcomed")) }
    }

    /// The buffered input. After an error, it starts with the invalid bytes.
    pub fn unread(&self) -> &[u8] {
        &self.buffer
    }

    pub fn get_mut(&mut self) -> &mut R {
        &mut self.io
    }

    /// Waits for input and appends all complete messages to `messages`. Returns `false` if the connection ended between
    /// messages. Cancel-safe.
    pub async fn read(&mut self, messages: &mut Vec<Bytes>) -> io::Result<bool> {
        let before = messages.len();
        while messages.len() == before {
            if !self.read_some(messages).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Like [`FrameReader::read`], but also returns after input that completes no message.
    pub async fn read_some(&mut self, messages: &mut Vec<Bytes>) -> io::Result<bool> {
        if self.split(messages)? {
            return Ok(true);
        }
        if self.buffer.len() == self.buffer.capacity() {
            self.buffer.reserve(READ_CHUNK);
        }
        if self.io.read_buf(&mut self.buffer).await? == 0 {
            return if self.is_inside_message() { Err(FrameError::Truncated.into()) } else { Ok(false) };
        }
        self.split(messages)?;
        Ok(true)
    }

    /// Moves the complete messages out of the buffer, and returns whether there were any.
    fn split(&mut self, messages: &mut Vec<Bytes>) -> Result<bool, FrameError> {
        let before = messages.len();
        while let Some(message) = self.splitter.next(&mut self.buffer)? {
            messages.push(message);
        }
        Ok(messages.len() > before)
    }

    /// Whether the last read ended with a part of a message.
    pub fn is_inside_message(&self) -> bool {
        !self.buffer.is_empty() || self.splitter.mid_message()
    }

    /// Waits for one message and keeps any further input buffered. Returns `None` if the connection ended.
    pub async fn read_one<T: DeserializeOwned>(&mut self) -> io::Result<Option<T>> {
        loop {
            if let Some(message) = self.splitter.next(&mut self.buffer)? {
                return Ok(Some(decode(&message)?));
            }
            if self.io.read_buf(&mut self.buffer).await? == 0 {
                return if self.buffer.is_empty() { Ok(None) } else { Err(FrameError::Truncated.into()) };
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SMALL: FrameLimits = FrameLimits { frame_bytes_max: 64, message_bytes_max: 1000 };

    fn split_all(stream: &[u8], step: usize) -> Result<Vec<Vec<u8>>, FrameError> {
        let (mut splitter, mut input, mut found) = (Splitter::new(SMALL), BytesMut::new(), vec![]);
        for chunk in stream.chunks(step.max(1)) {
            input.extend_from_slice(chunk);
            while let Some(message) = splitter.next(&mut input)? {
                found.push(decode::<Vec<u8>>(&message)?);
            }
        }
        Ok(found)
    }

    proptest! {
        #[test]
        fn any_chunking_gives_the_same_messages(
            sent in proptest::collection::vec(proptest::collection::vec(0u8..128, 0..300), 0..6), step in 1usize..200,
        ) {
            let mut stream = BytesMut::new();
            sent.iter().for_each(|m| encode(m, SMALL.frame_bytes_max, &mut stream));
            prop_assert_eq!(split_all(&stream, step).unwrap(), sent);
        }

        #[test]
        fn garbage_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..300), step in 1usize..50) {
            let _ = split_all(&bytes, step);
        }
    }

    #[test]
    fn lengths_are_refused_before_they_are_read() {
        let (mut splitter, mut input) = (Splitter::new(SMALL), BytesMut::from(&(1u32 << 30).to_be_bytes()[..]));
        assert_eq!(splitter.next(&mut input), Err(FrameError::TooLong { bytes: 1 << 30, limit: 64 }));
        assert!(input.capacity() < 1 << 20);
    }

    #[test]
    fn endless_pieces_are_refused() {
        let (mut splitter, mut input) = (Splitter::new(SMALL), BytesMut::new());
        for _ in 0..100 {
            input.put_u32(64 | CONTINUES);
            input.put_bytes(0, 64);
        }
        assert_eq!(splitter.next(&mut input), Err(FrameError::TooLong { bytes: 1024, limit: 1000 }));
    }
}
