//! Scalable Bloom filters with the sizes and hashes of RedisBloom, so that a filter can move between the two.
//!
//! A filter is a chain of sub-filters. Once the last has reached its capacity, a larger one with half the error rate
//! follows. The blob has the options and the expansion, and then each sub-filter's header and bits.

mod bits;
mod encoding;

use std::f64::consts::LN_2;

use bits::ChangedChunks;
pub use encoding::BloomType;
use encoding::{CHAIN_BYTES, HEADER_BYTES};
use kv_core::allowance::{self, BYTES_PER_WORK_UNIT};
use kv_core::collection::Collection;
use murmur2::{murmur2, murmur64a};

use crate::{Error, Result};

/// Without this option, RedisBloom rounds sizes up to a power of two.
const EXACT_SIZE: u32 = 1;
const HASH_64: u32 = 4;
const NON_SCALING: u32 = 8;
/// Rounded as in RedisBloom.
const LN_2_SQUARED: f64 = 0.480453013918201;

pub struct Parameters {
    pub error_rate: f64,
    pub capacity: u64,
    pub expansion: u32,
    pub scales: bool,
}

/// The headers of a filter, and the changes that it has not saved yet.
pub struct Filter {
    options: u32,
    expansion: u32,
    parts: Vec<SubFilter>,
    changed: ChangedChunks,
}

#[derive(Clone, Copy)]
struct SubFilter {
    /// Where its bits start in the blob.
    offset: usize,
    bytes: u64,
    bits: u64,
    items: u64,
    error_rate: f64,
    bits_per_item: f64,
    hashes: u32,
    capacity: u64,
    /// Unless it is 0, this replaces `bits`.
    bits_log2: u8,
}

impl Default for Parameters {
    fn default() -> Parameters {
        Parameters { error_rate: 0.01, capacity: 100, expansion: 2, scales: true }
    }
}

impl SubFilter {
    fn new(capacity: u64, error_rate: f64) -> Result<SubFilter> {
        if error_rate == 0.0 {
            return Err(Error::Invalid("the error rate of a new sub-filter would be 0; use a higher rate or capacity"));
        }
        let bits_per_item = -error_rate.ln() / LN_2_SQUARED;
        let bytes = ((capacity as f64 * bits_per_item) as u64).max(1).div_ceil(64) * 8;
        let bits = bytes.saturating_mul(8);
        let hashes = (LN_2 * bits_per_item).ceil() as u32;
        Ok(SubFilter { offset: 0, bytes, bits, items: 0, error_rate, bits_per_item, hashes, capacity, bits_log2: 0 })
    }

    fn used_bits(&self) -> u64 {
        if self.bits_log2 == 0 { self.bits } else { 1_u64.unbounded_shl(self.bits_log2.into()) }
    }

    /// The offset in the blob and the mask of each bit of an item.
    fn probes(self, [first, second]: [u64; 2]) -> impl Iterator<Item = (usize, u8)> {
        (0..self.hashes).map(move |round| {
            let bit = first.wrapping_add(second.wrapping_mul(round.into())) % self.used_bits();
            (self.offset + (bit / 8) as usize, 1 << (bit % 8))
        })
    }

    fn contains(self, blob: &Collection, changed: &ChangedChunks, hashes: [u64; 2]) -> Result<bool> {
        for (at, mask) in self.probes(hashes) {
            if changed.byte(blob, at)? & mask == 0 {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

impl Filter {
    fn new(options: u32, expansion: u32) -> Filter {
        Filter { options, expansion, parts: vec![], changed: ChangedChunks::default() }
    }

    /// `blob` must be empty.
    pub fn create(blob: &mut Collection, parameters: &Parameters, bytes_max: usize) -> Result<Filter> {
        let options = EXACT_SIZE | HASH_64 | if parameters.scales { 0 } else { NON_SCALING };
        // The error rates of all sub-filters add up to the requested one.
        let error_rate = if parameters.scales { parameters.error_rate / 2.0 } else { parameters.error_rate };
        let mut filter = Filter::start(blob, options, parameters.expansion)?;
        filter.append(blob, SubFilter::new(parameters.capacity, error_rate)?, bytes_max)?;
        Ok(filter)
    }

    fn start(blob: &mut Collection, options: u32, expansion: u32) -> Result<Filter> {
        blob.extend_blob(CHAIN_BYTES);
        blob.write_blob(0, [options, expansion].map(u32::to_le_bytes).as_flattened())?;
        Ok(Filter::new(options, expansion))
    }

    fn append(&mut self, blob: &mut Collection, mut part: SubFilter, bytes_max: usize) -> Result<()> {
        part.offset = blob.blob_len() + HEADER_BYTES;
        if part.bytes > bytes_max.saturating_sub(part.offset) as u64 {
            return Err(Error::TooLarge(bytes_max));
        }
        blob.extend_blob(HEADER_BYTES + part.bytes as usize);
        blob.write_blob(part.offset - HEADER_BYTES, &part.encode())?;
        self.push(part)
    }

    fn hash(&self, item: &[u8]) -> Result<[u64; 2]> {
        allowance::spend(8 * item.len() / BYTES_PER_WORK_UNIT)?;
        if self.options & HASH_64 == 0 {
            let first = murmur2(item, 0x9747_b28c);
            return Ok([first, murmur2(item, first)].map(u64::from));
        }
        let first = murmur64a(item, 0xc6a4_a793_5bd1_e995);
        Ok([first, murmur64a(item, first)])
    }

    pub fn contains(&self, blob: &Collection, item: &[u8]) -> Result<bool> {
        let hashes = self.hash(item)?;
        self.parts.iter().try_rfold(false, |is_found, part| Ok(is_found || part.contains(blob, &self.changed, hashes)?))
    }

    /// Returns whether the item is new. The blob has it after [`Filter::save`]. [`Error::Full`] changes nothing.
    pub fn add(&mut self, blob: &mut Collection, item: &[u8], bytes_max: usize) -> Result<bool> {
        if self.contains(blob, item)? {
            return Ok(false);
        }
        if let Some(full) = self.parts.last().filter(|last| last.items >= last.capacity) {
            let capacity = full.capacity.saturating_mul(self.expansion().ok_or(Error::Full)?.into());
            let next = SubFilter::new(capacity, full.error_rate / 2.0)?;
            self.save(blob)?;
            self.append(blob, next, bytes_max)?;
        }
        let hashes = self.hash(item)?;
        let last = self.parts.last_mut().expect("a filter has a sub-filter");
        for (at, mask) in last.probes(hashes) {
            self.changed.set_bits(blob, at, mask)?;
        }
        last.items += 1;
        Ok(true)
    }

    pub fn save(&mut self, blob: &mut Collection) -> Result<()> {
        let Some(last) = self.parts.last().filter(|_| !self.changed.is_empty()) else { return Ok(()) };
        // A changed chunk may have the former header.
        std::mem::take(&mut self.changed).write(blob)?;
        Ok(blob.write_blob(last.offset - HEADER_BYTES, &last.encode())?)
    }

    pub fn items(&self) -> u64 {
        self.parts.iter().map(|part| part.items).fold(0, u64::saturating_add)
    }

    pub fn capacity(&self) -> u64 {
        self.parts.iter().map(|part| part.capacity).fold(0, u64::saturating_add)
    }

    pub fn sub_filters(&self) -> usize {
        self.parts.len()
    }

    /// About how many bits a command reads for one item.
    pub fn probes_per_item(&self) -> usize {
        2 * self.parts.len() + self.parts.last().map_or(0, |last| last.hashes as usize)
    }

    /// `None` if the filter does not scale.
    pub fn expansion(&self) -> Option<u32> {
        (self.options & NON_SCALING == 0 && self.expansion > 0).then_some(self.expansion)
    }

    /// The lines of `BF.DEBUG`.
    pub fn describe(&self) -> Vec<String> {
        let width = if self.options & HASH_64 == 0 { 32 } else { 64 };
        let parts = self.parts.iter().map(|SubFilter { bytes, bits, hashes, capacity, items, error_rate, .. }| {
            format!(
                "bytes:{bytes} bits:{bits} hashes:{hashes} hashwidth:{width} capacity:{capacity} size:{items} \
                 ratio:{error_rate:?}"
            )
        });
        std::iter::once(format!("size:{}", self.items())).chain(parts).collect()
    }
}

#[cfg(test)]
mod tests {
    use kv_core::collection::Kind;

    use super::*;

    /// Adds the items `0..count`, with `batch` of them in each command.
    fn fill(parameters: &Parameters, count: u32, batch: usize) -> Result<Collection> {
        let mut blob = Collection::new(Kind::Bloom);
        Filter::create(&mut blob, parameters, usize::MAX)?;
        for items in Vec::from_iter(0..count).chunks(batch) {
            let mut filter = Filter::open(&blob)?;
            for item in items {
                filter.add(&mut blob, &item.to_le_bytes(), usize::MAX)?;
            }
            filter.save(&mut blob)?;
        }
        Ok(blob)
    }

    #[test]
    fn a_batch_stores_the_same_bytes_as_single_items() {
        let single = fill(&Parameters::default(), 2000, 1).unwrap();
        let filter = Filter::open(&single).unwrap();
        assert_eq!(filter.sub_filters(), 5);
        assert!((0..2000_u32).all(|item| filter.contains(&single, &item.to_le_bytes()).unwrap()));
        for batch in [7, 100, 2000] {
            assert_eq!(fill(&Parameters::default(), 2000, batch).unwrap().whole_blob(), single.whole_blob());
        }
    }

    #[test]
    fn a_batch_writes_each_chunk_once() {
        let parameters = Parameters { capacity: 20_000, ..Parameters::default() };
        let blob = allowance::within(20_000 * 100, || fill(&parameters, 20_000, 20_000));
        assert!(blob.is_some_and(|blob| blob.is_ok()));
    }

    #[test]
    fn an_error_rate_that_cannot_be_halved_is_named() {
        let parameters = Parameters { error_rate: 1e-320, capacity: 1, expansion: 1, scales: true };
        assert!(fill(&parameters, 20, 20).is_err_and(|error| error.to_string().contains("error rate")));
    }
}
