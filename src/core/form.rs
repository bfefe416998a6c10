//! A hand-written MessagePack codec for the values that every request encodes or decodes several times.
//!
//! It produces the same bytes as serde, but faster. Its reader accepts exactly the form that serde writes, and callers
//! fall back to serde for any other input.

use bytes::{Bytes, BytesMut};
use serde::de::DeserializeOwned;

use crate::blob;
use crate::id::Epoch;
use crate::key::{DEFAULT_BUCKET, Key};
use crate::msgpack::{self, DecodeError};

const NIL: u8 = 0xc0;
/// The most elements to allocate room for before they are read. One byte of input can announce a large element.
const CAPACITY_MAX: usize = 1024;

/// A buffer, or a counter that measures the encoding.
pub trait Out {
    fn put(&mut self, bytes: &[u8]);
}

impl Out for usize {
    #[inline(always)]
    fn put(&mut self, bytes: &[u8]) {
        *self += bytes.len();
    }
}

impl Out for BytesMut {
    #[inline(always)]
    fn put(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }
}

/// A buffer of the measured size.
impl Out for &mut [u8] {
    #[inline(always)]
    fn put(&mut self, bytes: &[u8]) {
        let (first, rest) = std::mem::take(self).split_at_mut(bytes.len());
        first.copy_from_slice(bytes);
        *self = rest;
    }
}

pub trait Encode {
    fn write(&self, to: &mut impl Out);

    /// The encoded size in bytes.
    fn length(&self) -> usize {
        let mut length = 0;
        self.write(&mut length);
        length
    }
}

pub trait Decode: Sized {
    /// `None` if the input is not in the expected form. The reader's position is then undefined.
    fn read(from: &mut Reader) -> Option<Self>;
}

/// A position in a buffer. The byte strings that it reads are slices of that buffer.
#[derive(Clone, Copy)]
pub struct Reader<'a> {
    buffer: &'a Bytes,
    /// The end of `buffer` that has not been read.
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    /// How much of the buffer precedes the next read.
    pub fn offset(&self) -> usize {
        self.buffer.len() - self.rest.len()
    }

    #[inline]
    pub fn new(buffer: &'a Bytes, offset: usize) -> Reader<'a> {
        Reader { buffer, rest: &buffer[offset..] }
    }

    #[inline(always)]
    pub fn read<T: Decode>(&mut self) -> Option<T> {
        T::read(self)
    }

    /// Reads a value in any form that serde accepts.
    pub fn read_with_serde<T: DeserializeOwned>(&mut self) -> Result<T, DecodeError> {
        blob::within(self.buffer, || msgpack::decode_prefix(&mut self.rest))
    }

    /// Consumes `expected` if it comes next.
    #[inline(always)]
    pub fn consume(&mut self, expected: &[u8]) -> bool {
        self.rest.strip_prefix(expected).map(|rest| self.rest = rest).is_some()
    }

    #[inline(always)]
    pub fn expect(&mut self, expected: &[u8]) -> Option<()> {
        self.consume(expected).then_some(())
    }

    /// Reads the header of a struct with fewer than 16 fields.
    #[inline(always)]
    pub fn tuple(&mut self, length: u8) -> Option<()> {
        self.expect(&[0x90 | length])
    }

    /// Reads the header of an array. Each element takes at least one byte, so the input bounds the result.
    #[inline(always)]
    pub fn array(&mut self) -> Option<usize> {
        let length = match self.fixed()? {
            [few @ 0x90..0xa0] => usize::from(few & 0xf),
            [0xdc] => u16::from_be_bytes(self.fixed()?).into(),
            [0xdd] => u32::from_be_bytes(self.fixed()?) as usize,
            _ => return None,
        };
        (length <= self.rest.len()).then_some(length)
    }

    #[inline(always)]
    fn fixed<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (first, rest) = self.rest.split_first_chunk()?;
        self.rest = rest;
        Some(*first)
    }

    #[inline(always)]
    fn blob(&mut self) -> Option<&'a [u8]> {
        let length = match self.fixed()? {
            [0xc4] => u8::from_be_bytes(self.fixed()?).into(),
            [0xc5] => u16::from_be_bytes(self.fixed()?).into(),
            [0xc6] => u32::from_be_bytes(self.fixed()?) as usize,
            _ => return None,
        };
        self.rest.split_off(..length)
    }

    /// The last `length` bytes that were read.
    #[inline(always)]
    fn share(&self, length: usize) -> Bytes {
        let end = self.buffer.len() - self.rest.len();
        self.buffer.slice(end - length..end)
    }
}

impl Encode for u64 {
    #[inline(always)]
    fn write(&self, to: &mut impl Out) {
        let bytes = self.to_be_bytes();
        match *self {
            small @ 0..0x80 => to.put(&[small as u8]),
            0x1_0000_0000.. => {
                to.put(&[0xcf]);
                to.put(&bytes);
            }
            0x80..0x100 => to.put(&[0xcc, bytes[7]]),
            0x100..0x1_0000 => to.put(&[0xcd, bytes[6], bytes[7]]),
            _ => to.put(&[0xce, bytes[4], bytes[5], bytes[6], bytes[7]]),
        }
    }
}

impl Decode for u64 {
    #[inline(always)]
    fn read(from: &mut Reader) -> Option<u64> {
        Some(match from.fixed()? {
            [small @ 0..0x80] => small.into(),
            [0xcf] => u64::from_be_bytes(from.fixed()?),
            [0xcc] => u8::from_be_bytes(from.fixed()?).into(),
            [0xcd] => u16::from_be_bytes(from.fixed()?).into(),
            [0xce] => u32::from_be_bytes(from.fixed()?).into(),
            _ => return None,
        })
    }
}

impl Decode for u32 {
    #[inline(always)]
    fn read(from: &mut Reader) -> Option<u32> {
        u64::read(from)?.try_into().ok()
    }
}

impl Encode for bool {
    #[inline(always)]
    fn write(&self, to: &mut impl Out) {
        to.put(&[0xc2 | u8::from(*self)]);
    }
}

impl Decode for bool {
    #[inline(always)]
    fn read(from: &mut Reader) -> Option<bool> {
        let [marker @ (0xc2 | 0xc3)] = from.fixed()? else { return None };
        Some(marker == 0xc3)
    }
}

impl<T: Encode> Encode for Option<T> {
    #[inline(always)]
    fn write(&self, to: &mut impl Out) {
        match self {
            Some(value) => value.write(to),
            None => to.put(&[NIL]),
        }
    }
}

impl<T: Decode> Decode for Option<T> {
    #[inline(always)]
    fn read(from: &mut Reader) -> Option<Option<T>> {
        if from.consume(&[NIL]) { Some(None) } else { from.read().map(Some) }
    }
}

#[inline(always)]
pub fn write_array_header(elements: usize, to: &mut impl Out) {
    let length = (elements as u32).to_be_bytes();
    match elements {
        few @ 0..16 => to.put(&[0x90 | few as u8]),
        16..0x1_0000 => to.put(&[0xdc, length[2], length[3]]),
        _ => to.put(&[0xdd, length[0], length[1], length[2], length[3]]),
    }
}

impl<T: Encode> Encode for Vec<T> {
    #[inline(always)]
    fn write(&self, to: &mut impl Out) {
        write_array_header(self.len(), to);
        for element in self {
            element.write(to);
        }
    }
}

impl<T: Decode> Decode for Vec<T> {
    #[inline(always)]
    fn read(from: &mut Reader) -> Option<Vec<T>> {
        let length = from.array()?;
        let mut elements = Vec::with_capacity(length.min(CAPACITY_MAX));
        for _ in 0..length {
            elements.push(from.read()?);
        }
        Some(elements)
    }
}

impl Encode for Bytes {
    #[inline(always)]
    fn write(&self, to: &mut impl Out) {
        let length = (self.len() as u32).to_be_bytes();
        match self.len() {
            0..0x100 => to.put(&[0xc4, length[3]]),
            0x100..0x1_0000 => to.put(&[0xc5, length[2], length[3]]),
            _ => to.put(&[0xc6, length[0], length[1], length[2], length[3]]),
        }
        to.put(self);
    }
}

impl Decode for Bytes {
    #[inline(always)]
    fn read(from: &mut Reader) -> Option<Bytes> {
        let length = from.blob()?.len();
        Some(from.share(length))
    }
}

impl Encode for Epoch {
    #[inline(always)]
    fn write(&self, to: &mut impl Out) {
        to.put(&[0x92]);
        u64::from(self.generation).write(to);
        self.counter.write(to);
    }
}

impl Decode for Epoch {
    #[inline(always)]
    fn read(from: &mut Reader) -> Option<Epoch> {
        from.tuple(2)?;
        Some(Epoch { generation: from.read()?, counter: from.read()? })
    }
}

impl Encode for Key {
    #[inline(always)]
    fn write(&self, to: &mut impl Out) {
        to.put(&[0x92]);
        self.bucket.write(to);
        self.name.write(to);
    }
}

impl Decode for Key {
    #[inline(always)]
    fn read(from: &mut Reader) -> Option<Key> {
        from.tuple(2)?;
        // A static string has no reference count to update.
        let bucket = match from.blob()? {
            bucket if bucket == DEFAULT_BUCKET.as_bytes() => Bytes::from_static(DEFAULT_BUCKET.as_bytes()),
            bucket => from.share(bucket.len()),
        };
        Some(Key { bucket, name: from.read()? })
    }
}
