//! The encodings that pack many elements into one string: listpack, ziplist, zipmap and intset.

use std::ops::Range;

use bytes::Bytes;
use kv_core::allowance;

use crate::input::decimal;
use crate::{Error, Result};

const END: u8 = 0xff;
/// Introduces a length of four bytes in a ziplist or zipmap.
const LONG: u8 = 0xfe;
const LISTPACK_HEADER_BYTES: usize = 6;
const CORRUPT: Error = Error::Corrupt("packed collection");
/// In work units.
const ELEMENT_COST: usize = 32;

/// Reads the elements in order.
pub struct Packed {
    bytes: Bytes,
    position: usize,
    encoding: Encoding,
    /// `None` if the header does not have the count.
    left: Option<usize>,
}

enum Element {
    Integer(i64),
    Text(Range<usize>),
}

#[derive(Clone, Copy)]
enum Encoding {
    Listpack,
    Ziplist,
    ZipmapField,
    ZipmapValue,
    Intset { width: usize },
}

impl Packed {
    pub fn listpack(bytes: Bytes) -> Result<Packed> {
        Packed::with_size(bytes, Encoding::Listpack, 0)
    }

    pub fn ziplist(bytes: Bytes) -> Result<Packed> {
        Packed::with_size(bytes, Encoding::Ziplist, size_of::<u32>())
    }

    pub fn zipmap(bytes: Bytes) -> Result<Packed> {
        let mut packed = Packed::terminated(bytes, Encoding::ZipmapField)?;
        packed.left = Some(packed.unsigned(1)?).filter(|pairs| *pairs < LONG.into()).map(|pairs| 2 * pairs);
        Ok(packed)
    }

    pub fn intset(bytes: Bytes) -> Result<Packed> {
        let mut packed = Packed { bytes, position: 0, encoding: Encoding::Intset { width: 0 }, left: None };
        let (width @ (2 | 4 | 8), count) = (packed.unsigned(4)?, packed.unsigned(4)?) else { return Err(CORRUPT) };
        Ok(Packed { encoding: Encoding::Intset { width }, left: Some(count), ..packed })
    }

    fn with_size(bytes: Bytes, encoding: Encoding, tail_offset_bytes: usize) -> Result<Packed> {
        let (size, mut packed) = (bytes.len(), Packed::terminated(bytes, encoding)?);
        if packed.unsigned(4)? != size {
            return Err(CORRUPT);
        }
        packed.take(tail_offset_bytes)?;
        packed.left = Some(packed.unsigned(2)?).filter(|count| *count < u16::MAX.into());
        Ok(packed)
    }

    fn terminated(mut bytes: Bytes, encoding: Encoding) -> Result<Packed> {
        bytes.truncate(bytes.strip_suffix(&[END]).ok_or(CORRUPT)?.len());
        Ok(Packed { bytes, position: 0, encoding, left: None })
    }

    pub fn has_more(&self) -> bool {
        self.position < self.bytes.len() || self.left > Some(0)
    }

    /// Returns an integer as text.
    pub fn element(&mut self) -> Result<Bytes> {
        Ok(match self.next()? {
            Element::Integer(number) => decimal(number),
            Element::Text(range) => self.bytes.slice(range),
        })
    }

    pub fn integer(&mut self) -> Result<i64> {
        match self.next()? {
            Element::Integer(number) => Ok(number),
            Element::Text(range) => parse(&self.bytes[range]).ok_or(CORRUPT),
        }
    }

    pub fn score(&mut self) -> Result<Option<f64>> {
        Ok(match self.next()? {
            Element::Integer(number) => Some(number as f64),
            Element::Text(range) => parse(&self.bytes[range]),
        })
    }

    fn next(&mut self) -> Result<Element> {
        allowance::spend(ELEMENT_COST)?;
        if let Some(left) = &mut self.left {
            *left = left.checked_sub(1).ok_or(CORRUPT)?;
        }
        match self.encoding {
            Encoding::Listpack => self.listpack_element(),
            Encoding::Ziplist => self.ziplist_element(),
            Encoding::Intset { width } => self.signed(width),
            Encoding::ZipmapField => {
                self.encoding = Encoding::ZipmapValue;
                self.short_or_long().and_then(|length| self.text(length))
            }
            Encoding::ZipmapValue => {
                self.encoding = Encoding::ZipmapField;
                let length = self.short_or_long()?;
                let padding = self.unsigned(1)?;
                let value = self.text(length)?;
                self.take(padding).map(|_| value)
            }
        }
    }

    fn listpack_element(&mut self) -> Result<Element> {
        let start = self.position;
        let first = self.unsigned(1)?;
        let element = match first {
            ..0x80 => Element::Integer(first as i64),
            0x80..0xc0 => self.text(first & 0x3f)?,
            0xc0..0xe0 => Element::Integer(((((first << 8 | self.unsigned(1)?) as i16) << 3) >> 3).into()),
            0xe0..0xf0 => self.unsigned(1).and_then(|low| self.text((first & 0xf) << 8 | low))?,
            0xf0 => self.unsigned(4).and_then(|length| self.text(length))?,
            0xf1..=0xf4 => self.signed([2, 3, 4, 8][first - 0xf1])?,
            _ => return Err(CORRUPT),
        };
        // The element's size follows in groups of 7 bits. See `AMBIGUOUS_SIZES`.
        let size = self.position - start;
        let mut repeated = 0;
        while repeated < size {
            repeated = repeated << 7 | self.unsigned(1)? & 0x7f;
        }
        if repeated == size { Ok(element) } else { Err(CORRUPT) }
    }

    fn ziplist_element(&mut self) -> Result<Element> {
        let _previous_size = self.short_or_long()?;
        let first = self.unsigned(1)?;
        match first {
            ..0x40 => self.text(first),
            0x40..0x80 => self.unsigned(1).and_then(|low| self.text((first & 0x3f) << 8 | low)),
            0x80..0xc0 => self.unsigned(4).and_then(|length| self.text((length as u32).swap_bytes() as usize)),
            0xc0 => self.signed(2),
            0xd0 => self.signed(4),
            0xe0 => self.signed(8),
            0xf0 => self.signed(3),
            0xf1..0xfe => Ok(Element::Integer(first as i64 - 0xf1)),
            0xfe => self.signed(1),
            _ => Err(CORRUPT),
        }
    }

    fn short_or_long(&mut self) -> Result<usize> {
        let short = self.unsigned(1)?;
        if short == usize::from(LONG) { self.unsigned(4) } else { Ok(short) }
    }

    #[inline]
    fn take(&mut self, count: usize) -> Result<&[u8]> {
        let Some(taken) = self.bytes[self.position..].get(..count) else { return Err(CORRUPT) };
        self.position += count;
        Ok(taken)
    }

    #[inline]
    fn text(&mut self, length: usize) -> Result<Element> {
        self.take(length)?;
        Ok(Element::Text(self.position - length..self.position))
    }

    #[inline]
    fn unsigned(&mut self, width: usize) -> Result<usize> {
        Ok(self.take(width)?.iter().rfold(0, |high, byte| high << 8 | usize::from(*byte)))
    }

    fn signed(&mut self, width: usize) -> Result<Element> {
        let mut bytes = [0; 8];
        bytes[8 - width..].copy_from_slice(self.take(width)?);
        Ok(Element::Integer(i64::from_le_bytes(bytes) >> (64 - 8 * width)))
    }
}

pub fn parse<N: std::str::FromStr>(text: &[u8]) -> Option<N> {
    str::from_utf8(text).ok()?.parse().ok()
}

/// See [`Version::has_short_back_lengths`](crate::Version::has_short_back_lengths).
const AMBIGUOUS_SIZES: [usize; 3] = [(1 << 14) - 1, (1 << 21) - 1, (1 << 28) - 1];

pub fn is_ambiguous(string: &Bytes) -> bool {
    AMBIGUOUS_SIZES.contains(&(1 + size_of::<u32>() + string.len()))
}

#[derive(Default)]
pub struct ListpackWriter {
    pub pads_ambiguous_sizes: bool,
    body: Vec<u8>,
    count: usize,
}

impl ListpackWriter {
    pub fn integer(&mut self, number: i64) {
        match number {
            0..0x80 => self.push(&[number as u8], &[]),
            _ if let Ok(short) = i16::try_from(number) => self.push(&[0xf1], &short.to_le_bytes()),
            _ => self.push(&[0xf4], &number.to_le_bytes()),
        }
    }

    pub fn string(&mut self, text: &[u8]) {
        let [a, b, c, d] = (text.len() as u32).to_le_bytes();
        match text.len() {
            ..0x40 => self.push(&[0x80 | a], text),
            0x40..0x1000 => self.push(&[0xe0 | b, a], text),
            _ => self.push(&[0xf0, a, b, c, d], text),
        }
    }

    fn push(&mut self, prefix: &[u8], content: &[u8]) {
        self.count += 1;
        self.body.extend_from_slice(prefix);
        self.body.extend_from_slice(content);
        let size = prefix.len() + content.len();
        let last = size.ilog2() / 7 + u32::from(self.pads_ambiguous_sizes && AMBIGUOUS_SIZES.contains(&size));
        self.body.push((size >> (7 * last)) as u8);
        self.body.extend((0..last).rev().map(|group| (size >> (7 * group)) as u8 | 0x80));
    }

    pub fn finish(self) -> Vec<u8> {
        let size = (LISTPACK_HEADER_BYTES + self.body.len() + 1) as u32;
        let count = u16::try_from(self.count).unwrap_or(u16::MAX);
        [&size.to_le_bytes()[..], &count.to_le_bytes(), &self.body, &[END]].concat()
    }
}
