//! Reads the numbers and strings that all types consist of, and keeps the checksum.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::io::{self, BufRead, ErrorKind};

use bytes::Bytes;
use crc::{Digest, Table};
use kv_core::allowance;

use crate::format::CRC;
use crate::{Error, Result, lzf};

const BUFFER_BYTES: usize = 64 << 10;
/// In work units.
const READ_COST: usize = 8;

pub struct Input<'a> {
    source: Box<dyn BufRead + 'a>,
    /// Most reads are of a few bytes. They need no call of the source, and the checksum gets whole buffers.
    buffer: Cow<'a, [u8]>,
    position: usize,
    /// Of all that precedes the buffer.
    checksum: Digest<'static, u64, Table<16>>,
    buffer_offset: u64,
    pub decompressed_bytes_left: u64,
    pub string_bytes_max: u64,
    /// Whether a longer string was skipped, and returned as an empty one.
    pub has_skipped: bool,
    pub warnings: BTreeSet<&'static str>,
}

impl<'a> Input<'a> {
    pub fn new(source: impl BufRead + 'a, string_bytes_max: usize) -> Input<'a> {
        Input {
            source: Box::new(source),
            buffer: Cow::default(),
            position: 0,
            checksum: CRC.digest(),
            buffer_offset: 0,
            decompressed_bytes_left: u64::MAX,
            string_bytes_max: string_bytes_max as u64,
            has_skipped: false,
            warnings: BTreeSet::new(),
        }
    }

    pub fn of_slice(bytes: &'a [u8], string_bytes_max: usize) -> Input<'a> {
        Input { buffer: bytes.into(), ..Input::new(io::empty(), string_bytes_max) }
    }

    /// The input that has not been read.
    pub fn into_rest(self) -> impl BufRead + 'a {
        let mut buffered = io::Cursor::new(self.buffer);
        buffered.set_position(self.position as u64);
        io::Read::chain(buffered, self.source)
    }

    pub fn offset(&self) -> u64 {
        self.buffer_offset + self.position as u64
    }

    pub fn checksum(&self) -> u64 {
        let mut checksum = self.checksum.clone();
        checksum.update(&self.buffer[..self.position]);
        checksum.finalize()
    }

    pub fn is_at_end(&mut self) -> Result<bool> {
        while self.position == self.buffer.len() {
            let next = match self.source.fill_buf() {
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Err(Error::Truncated),
                Ok([]) => return Ok(true),
                next => next?,
            };
            self.checksum.update(&self.buffer);
            self.buffer_offset += self.buffer.len() as u64;
            self.position = 0;
            let buffer = self.buffer.to_mut();
            buffer.clear();
            buffer.extend_from_slice(&next[..next.len().min(BUFFER_BYTES)]);
            self.source.consume(buffer.len());
        }
        Ok(false)
    }

    fn consume(&mut self, mut count: u64, mut take: impl FnMut(&[u8])) -> Result<()> {
        while count > 0 {
            if self.is_at_end()? {
                return Err(Error::Truncated);
            }
            let buffered = &self.buffer[self.position..];
            let length = count.min(buffered.len() as u64) as usize;
            allowance::spend(READ_COST + length)?;
            take(&buffered[..length]);
            self.position += length;
            count -= length as u64;
        }
        Ok(())
    }

    pub fn skip(&mut self, count: u64) -> Result<()> {
        self.consume(count, |_| {})
    }

    /// Copies only if the bytes are not all in the buffer.
    pub fn bytes(&mut self, count: u64) -> Result<Cow<'_, [u8]>> {
        let start = self.position;
        if count <= (self.buffer.len() - start) as u64 {
            allowance::spend(READ_COST + count as usize)?;
            self.position += count as usize;
            return Ok(self.buffer[start..self.position].into());
        }
        let mut bytes = Vec::with_capacity(count.min(BUFFER_BYTES as u64) as usize);
        self.consume(count, |piece| bytes.extend_from_slice(piece))?;
        Ok(bytes.into())
    }

    #[inline]
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        let Some(&array) = self.buffer[self.position..].first_chunk() else {
            return self.bytes(N as u64)?[..].try_into().map_err(|_| Error::Truncated);
        };
        allowance::spend(READ_COST + N)?;
        self.position += N;
        Ok(array)
    }

    #[inline]
    pub fn byte(&mut self) -> Result<u8> {
        self.array().map(|[byte]| byte)
    }

    /// Milliseconds since 1970. `None` is stored as -1.
    pub fn time(&mut self) -> Result<Option<u64>> {
        let time = i64::from_le_bytes(self.array()?);
        Ok((time != -1).then_some(time.max(0) as u64))
    }

    pub fn length(&mut self) -> Result<u64> {
        let first = self.byte()?;
        self.length_from(first)
    }

    pub fn skip_lengths(&mut self, count: usize) -> Result<()> {
        (0..count).try_for_each(|_| self.length().map(drop))
    }

    #[inline]
    fn length_from(&mut self, first: u8) -> Result<u64> {
        Ok(match first {
            ..0x40 => first.into(),
            0x40..0x80 => u16::from_be_bytes([first & 0x3f, self.byte()?]).into(),
            0x80 => u32::from_be_bytes(self.array()?).into(),
            0x81 => u64::from_be_bytes(self.array()?),
            _ => return Err(Error::Corrupt("length")),
        })
    }

    pub fn string(&mut self) -> Result<Bytes> {
        let (stored, original) = match self.byte()? {
            0xc0 => return Ok(decimal(i8::from_le_bytes(self.array()?).into())),
            0xc1 => return Ok(decimal(i16::from_le_bytes(self.array()?).into())),
            0xc2 => return Ok(decimal(i32::from_le_bytes(self.array()?).into())),
            0xc3 => (self.length()?, Some(self.length()?)),
            first => (self.length_from(first)?, None),
        };
        if original > Some(stored.saturating_mul(lzf::RATIO_MAX)) {
            return Err(Error::Corrupt("compressed string"));
        }
        if stored.max(original.unwrap_or(0)) > self.string_bytes_max {
            self.has_skipped = true;
            return self.skip(stored).map(|()| Bytes::new());
        }
        let Some(length) = original else { return Ok(self.bytes(stored)?.into_owned().into()) };
        self.count_decompressed(length)?;
        let original = lzf::decompress(&self.bytes(stored)?, length as usize);
        original.map(Bytes::from).ok_or(Error::Corrupt("compressed string"))
    }

    /// Call it before an allocation that is larger than the input from which it is made.
    pub fn count_decompressed(&mut self, bytes: u64) -> Result<()> {
        self.decompressed_bytes_left = self.decompressed_bytes_left.checked_sub(bytes).ok_or(Error::TooLarge)?;
        Ok(allowance::spend(bytes as usize)?)
    }
}

pub fn decimal(number: i64) -> Bytes {
    Bytes::copy_from_slice(number.format_into(&mut core::fmt::NumBuffer::new()).as_bytes())
}
