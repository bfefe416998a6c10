//! Reads the numbers and strings that all types consist of, and keeps the checksum.

use std::collections::BTreeSet;
use std::io::{BufRead, ErrorKind};

use bytes::Bytes;
use crc::{Digest, Table};
use kv_core::allowance;

use crate::format::CRC;
use crate::{Error, Result};

/// The longest back reference of LZF takes 3 bytes and yields 264.
const LZF_RATIO_MAX: u64 = 88;
/// In work units.
const READ_COST: usize = 8;

pub struct Input<'a> {
    source: Box<dyn BufRead + 'a>,
    checksum: Digest<'static, u64, Table<16>>,
    pub offset: u64,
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
            checksum: CRC.digest(),
            offset: 0,
            decompressed_bytes_left: u64::MAX,
            string_bytes_max: string_bytes_max as u64,
            has_skipped: false,
            warnings: BTreeSet::new(),
        }
    }

    pub fn checksum(&self) -> u64 {
        self.checksum.clone().finalize()
    }

    pub fn is_at_end(&mut self) -> Result<bool> {
        loop {
            match self.source.fill_buf() {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Err(Error::Truncated),
                buffered => return Ok(buffered?.is_empty()),
            }
        }
    }

    fn consume(&mut self, mut count: u64, mut take: impl FnMut(&[u8])) -> Result<()> {
        while count > 0 {
            if self.is_at_end()? {
                return Err(Error::Truncated);
            }
            let buffered = self.source.fill_buf()?;
            let length = count.min(buffered.len() as u64) as usize;
            allowance::spend(READ_COST + length)?;
            self.checksum.update(&buffered[..length]);
            take(&buffered[..length]);
            self.source.consume(length);
            (self.offset, count) = (self.offset + length as u64, count - length as u64);
        }
        Ok(())
    }

    pub fn skip(&mut self, count: u64) -> Result<()> {
        self.consume(count, |_| {})
    }

    pub fn bytes(&mut self, count: u64) -> Result<Vec<u8>> {
        let mut bytes = vec![];
        self.consume(count, |piece| bytes.extend_from_slice(piece))?;
        Ok(bytes)
    }

    pub fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        let (mut array, mut filled) = ([0; N], 0);
        self.consume(N as u64, |piece| {
            array[filled..][..piece.len()].copy_from_slice(piece);
            filled += piece.len();
        })?;
        Ok(array)
    }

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
            0xc0 => return Ok(i8::from_le_bytes(self.array()?).to_string().into()),
            0xc1 => return Ok(i16::from_le_bytes(self.array()?).to_string().into()),
            0xc2 => return Ok(i32::from_le_bytes(self.array()?).to_string().into()),
            0xc3 => (self.length()?, Some(self.length()?)),
            first => (self.length_from(first)?, None),
        };
        if original > Some(stored.saturating_mul(LZF_RATIO_MAX)) {
            return Err(Error::Corrupt("compressed string"));
        }
        if stored.max(original.unwrap_or(0)) > self.string_bytes_max {
            self.has_skipped = true;
            return self.skip(stored).map(|()| Bytes::new());
        }
        let stored = self.bytes(stored)?;
        let Some(length) = original.map(|length| length as usize) else { return Ok(stored.into()) };
        self.decompressed_bytes_left =
            self.decompressed_bytes_left.checked_sub(length as u64).ok_or(Error::TooLarge)?;
        allowance::spend(length)?;
        let original = lzf::decompress(&stored, length).ok().filter(|original| original.len() == length);
        original.map(Bytes::from).ok_or(Error::Corrupt("compressed string"))
    }
}
