//! The output of the message encoder. Frames and chunks share one type, so that each message is compiled once for both.

use std::collections::VecDeque;
use std::io;

use bytes::{Bytes, BytesMut};
use kv_core::blob;
use serde::Serialize;

/// One growing buffer would be copied repeatedly, into memory that the kernel must first map.
const PART_BYTES: usize = 8 << 10;

pub struct Writer<'a> {
    pub tail: &'a mut BytesMut,
    /// If present, it receives the output before `tail`: full buffers, and large byte strings without a copy.
    pub parts: Option<&'a mut VecDeque<Bytes>>,
}

impl Writer<'_> {
    pub fn serialize<T: Serialize + ?Sized>(mut self, value: &T) {
        rmp_serde::encode::write(&mut self, value).expect("messages serialize into memory");
    }

    #[cold]
    fn grow(&mut self, bytes: &[u8]) {
        if let Some(parts) = &mut self.parts {
            if bytes.len() >= blob::SHARED_BYTES_MIN {
                return parts.extend([self.tail.split().freeze(), blob::share(bytes)]);
            }
            if self.tail.len() + bytes.len() > PART_BYTES {
                parts.push_back(std::mem::replace(self.tail, BytesMut::with_capacity(PART_BYTES)).freeze());
            }
        }
        self.tail.extend_from_slice(bytes);
    }
}

impl io::Write for Writer<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes).map(|()| bytes.len())
    }

    /// Unlike `BufMut::writer`, this reduces each of the encoder's many short writes to a few instructions.
    #[inline(always)]
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        if bytes.len() < blob::SHARED_BYTES_MIN && bytes.len() <= self.tail.capacity() - self.tail.len() {
            self.tail.extend_from_slice(bytes);
        } else {
            self.grow(bytes);
        }
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
