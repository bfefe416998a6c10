//! A filter as a blob, in RDB files, and in the chunks of `BF.SCANDUMP`. Numbers are little-endian.

use std::ops::Range;

use bytes::{Buf, BufMut, Bytes};
use kv_core::collection::{BLOB_BYTES_MAX, Collection, Kind};

use super::{Filter, SubFilter};
use crate::Field::{self, Double, Integer};
use crate::{Error, ModuleType, RdbValue, Result, UNKNOWN_ENCODING};

pub(super) const CHAIN_BYTES: usize = 8;
/// A sub-filter has the same header in the blob and in `BF.SCANDUMP`.
pub(super) const HEADER_BYTES: usize = 53;
const DUMP_HEADER_BYTES: usize = 20;
const DUMP_CHUNK_BYTES: usize = 512 << 10;
/// For both hashes and sub-filters. Halving an error rate this often makes it 0.
const COUNT_MAX: usize = 1100;
const RDB_VERSION: u16 = 4;
const INVALID: Error = Error::Invalid("received bad data");

impl SubFilter {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(HEADER_BYTES);
        for number in [self.bytes, self.bits, self.items, self.error_rate.to_bits(), self.bits_per_item.to_bits()] {
            out.put_u64_le(number);
        }
        out.put_u32_le(self.hashes);
        out.put_u64_le(self.capacity);
        out.put_u8(self.bits_log2);
        out
    }

    fn decode(mut header: &[u8], offset: usize) -> SubFilter {
        SubFilter {
            offset,
            bytes: header.get_u64_le(),
            bits: header.get_u64_le(),
            items: header.get_u64_le(),
            error_rate: header.get_f64_le(),
            bits_per_item: header.get_f64_le(),
            hashes: header.get_u32_le(),
            capacity: header.get_u64_le(),
            bits_log2: header.get_u8(),
        }
    }

    fn range(&self) -> Range<usize> {
        self.offset..self.offset + self.bytes as usize
    }
}

impl Filter {
    pub fn open(blob: &Collection) -> Result<Filter> {
        Filter::read(blob.blob_len(), |range| Ok(blob.read_blob(range)?))
    }

    fn from_bytes(blob: &[u8]) -> Result<Filter> {
        Filter::read(blob.len(), |range| blob.get(range).map(Vec::from).ok_or(INVALID))
    }

    fn read(len: usize, read: impl Fn(Range<usize>) -> Result<Vec<u8>>) -> Result<Filter> {
        let mut chain = &read(0..CHAIN_BYTES)?[..];
        let mut filter = Filter::new(chain.get_u32_le(), chain.get_u32_le());
        let mut at = CHAIN_BYTES;
        while at != len || filter.parts.is_empty() {
            let part = SubFilter::decode(&read(at..at + HEADER_BYTES)?, at + HEADER_BYTES);
            filter.push(part)?;
            at = part.range().end;
        }
        Ok(filter)
    }

    pub(super) fn push(&mut self, part: SubFilter) -> Result<()> {
        if part.bytes > BLOB_BYTES_MAX.saturating_sub(part.offset) as u64 {
            return Err(Error::TooLarge(BLOB_BYTES_MAX));
        }
        self.parts.push(part);
        let is_valid = (1..=8 * part.bytes).contains(&part.used_bits())
            && (1..=COUNT_MAX).contains(&(part.hashes as usize))
            && part.capacity > 0
            && part.error_rate > 0.0
            && part.error_rate < 1.0
            && self.parts.len() <= COUNT_MAX;
        if is_valid { Ok(()) } else { Err(INVALID) }
    }

    /// The rest of a sub-filter's bits. An iterator is 1 plus the number of bytes before them.
    fn bits_from(&self, iterator: u64) -> Option<Range<usize>> {
        let mut skipped = iterator.checked_sub(1)?;
        for part in &self.parts {
            if skipped < part.bytes {
                return Some(part.offset + skipped as usize..part.range().end);
            }
            skipped -= part.bytes;
        }
        None
    }

    /// Returns the next iterator and a chunk. The first chunk has all headers, and the last is empty.
    pub fn dump_chunk(&self, blob: &Collection, iterator: u64) -> Result<(u64, Vec<u8>)> {
        if iterator == 0 {
            let mut out = Vec::from(self.items().to_le_bytes());
            out.extend([self.parts.len() as u32, self.options, self.expansion].map(u32::to_le_bytes).as_flattened());
            out.extend(self.parts.iter().flat_map(SubFilter::encode));
            return Ok((1, out));
        }
        let Some(rest) = self.bits_from(iterator) else { return Ok((0, vec![])) };
        let chunk = blob.read_blob(rest.start..rest.end.min(rest.start + DUMP_CHUNK_BYTES))?;
        Ok((iterator + chunk.len() as u64, chunk))
    }

    /// Takes a result of [`Filter::dump_chunk`].
    pub fn load_chunk(blob: &mut Collection, iterator: u64, chunk: &[u8], bytes_max: usize) -> Result<()> {
        if blob.is_empty() {
            return if iterator == 1 { load_headers(blob, chunk, bytes_max) } else { Err(Error::Invalid("not found")) };
        }
        match Filter::open(blob)?.bits_from(iterator.checked_sub(chunk.len() as u64).ok_or(INVALID)?) {
            None => Err(Error::Invalid("invalid offset - no link found")),
            Some(rest) if rest.len() < chunk.len() => Err(Error::Invalid("invalid chunk - Too big for current filter")),
            Some(rest) => Ok(blob.write_blob(rest.start, chunk)?),
        }
    }
}

fn load_headers(blob: &mut Collection, chunk: &[u8], bytes_max: usize) -> Result<()> {
    let (mut chain, headers) = chunk.split_at_checked(DUMP_HEADER_BYTES).ok_or(INVALID)?;
    let items = chain.get_u64_le();
    if headers.is_empty() || headers.len() != chain.get_u32_le() as usize * HEADER_BYTES {
        return Err(INVALID);
    }
    let mut filter = Filter::start(blob, chain.get_u32_le(), chain.get_u32_le())?;
    headers.chunks(HEADER_BYTES).try_for_each(|header| filter.append(blob, SubFilter::decode(header, 0), bytes_max))?;
    if filter.items() == items { Ok(()) } else { Err(INVALID) }
}

pub struct BloomType;

impl ModuleType for BloomType {
    fn kind(&self) -> Kind {
        Kind::Bloom
    }

    fn module(&self) -> &'static str {
        "bf"
    }

    fn normalize(&self, blob: &Bytes) -> Result<Bytes> {
        Filter::from_bytes(blob).map(|_| blob.clone())
    }

    fn decode_rdb(&self, value: &RdbValue) -> Result<Bytes> {
        let (RDB_VERSION, [Integer(_items), Integer(count), Integer(options), Integer(expansion), parts @ ..]) =
            (value.version, &value.fields[..])
        else {
            return Err(UNKNOWN_ENCODING);
        };
        let mut blob = [*options as u32, *expansion as u32].map(u32::to_le_bytes).concat();
        let parts = Some(parts.chunks(8)).filter(|parts| parts.len() as u64 == *count);
        for fields in parts.ok_or(INVALID)? {
            let &[
                Integer(capacity),
                Double(error_rate),
                Integer(hashes),
                Double(bits_per_item),
                Integer(bits),
                Integer(bits_log2),
                Field::String(ref data),
                Integer(items),
            ] = fields
            else {
                return Err(INVALID);
            };
            let bytes = data.len() as u64;
            let hashes = hashes.try_into().map_err(|_| INVALID)?;
            let bits_log2 = bits_log2.try_into().map_err(|_| INVALID)?;
            let part =
                SubFilter { offset: 0, bytes, bits, items, error_rate, bits_per_item, hashes, capacity, bits_log2 };
            blob.extend(part.encode());
            blob.extend_from_slice(data);
        }
        self.normalize(&blob.into())
    }

    fn encode_rdb(&self, blob: &Bytes) -> Result<RdbValue> {
        let filter = Filter::from_bytes(blob)?;
        let chain = [filter.items(), filter.parts.len() as u64, filter.options.into(), filter.expansion.into()];
        let mut fields = Vec::from(chain.map(Integer));
        for part in &filter.parts {
            fields.extend([
                Integer(part.capacity),
                Double(part.error_rate),
                Integer(part.hashes.into()),
                Double(part.bits_per_item),
                Integer(part.bits),
                Integer(part.bits_log2.into()),
                Field::String(blob.slice(part.range())),
                Integer(part.items),
            ]);
        }
        Ok(RdbValue { version: RDB_VERSION, fields })
    }

    fn display(&self, blob: &Bytes) -> Result<Bytes> {
        let filter = Filter::from_bytes(blob)?;
        let count = filter.sub_filters();
        Ok(format!("Items: {}\nCapacity: {}\nSub-filters: {count}", filter.items(), filter.capacity()).into())
    }
}
