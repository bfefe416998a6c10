//! The entries of one index. A document gets the next ID when it enters the index, and keeps it until it leaves.
//!
//! | kind | rest of the key | value |
//! |---|---|---|
//! | `#` | | the [`Statistics`] |
//! | `n` | name | the ID |
//! | `d` | ID | the document's record |
//! | `f` | field, a tag, number or point, 0, ID | the name |
//! | `m` | field, 0, ID | the name of a document that lacks the field |
//! | `t` | word, 0, ID | |
//! | `w` | word | the number of documents with the word, and its stem |
//! | `s` | stem, 0, word | |
//! | `v` | field, block, ID | packed vectors |
//! | `b` | field, block | the XOR of the hashes of the block's vectors |
//! | `e` | name | why the key cannot be indexed |
//!
//! A field with [partitions](crate::partitions) also has these:
//!
//! | kind | rest of the key | value |
//! |---|---|---|
//! | `p` | field | for each partition, its ID and a byte that says whether it is retired |
//! | `c` | field, partition | the rotated centroid, as little-endian `f32` |
//! | `h` | field, partition | the partition's head |
//! | `q` | field, partition, ID | the vector's code |
//! | `l` | field, the hash of the packed vector, ID | the partition |
//! | `u` | field, ID | nothing: the document's vectors have no code |

use bytes::Bytes;
use kv_core::collection::{PageError, PageResult};
use kv_core::msgpack;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

pub const STATISTICS: &[u8] = b"#";
pub const NAME: u8 = b'n';
pub const DOCUMENT: u8 = b'd';
pub const VALUE: u8 = b'f';
pub const MISSING: u8 = b'm';
pub const TEXT: u8 = b't';
pub const WORD: u8 = b'w';
pub const STEM: u8 = b's';
pub const VECTOR: u8 = b'v';
pub const BLOCK: u8 = b'b';
pub const FAILURE: u8 = b'e';
pub const DIRECTORY: u8 = b'p';
pub const CENTROID: u8 = b'c';
pub const HEAD: u8 = b'h';
pub const CODE: u8 = b'q';
pub const LOCATION: u8 = b'l';
pub const UNCODED: u8 = b'u';

/// A key has only this much of a tag or word.
pub const TERM_BYTES_MAX: usize = 256;
/// The end of a posting's key.
pub const POSTING_SUFFIX_BYTES: usize = 1 + size_of::<u64>();

/// Keys and values, and the key to continue after, if any.
pub type Page = (Vec<(Bytes, Bytes)>, Option<Bytes>);

/// Reads the entries of one index.
pub trait Entries {
    fn get(&mut self, key: &[u8]) -> PageResult<Option<Bytes>>;

    /// About `limit` entries whose keys start with `prefix` and follow `after`.
    fn scan(&mut self, prefix: &[u8], after: &[u8], limit: usize) -> PageResult<Page>;
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Statistics {
    pub(crate) last_id: u64,
    pub documents: u64,
    /// The keys that are left out because a field has the wrong type.
    pub failures: u64,
    pub(crate) words: u64,
    /// The size of all other entries.
    pub bytes: u64,
}

impl Statistics {
    pub fn read(entries: &mut dyn Entries) -> PageResult<Statistics> {
        Statistics::decode(entries.get(STATISTICS)?.as_deref())
    }

    pub(crate) fn decode(stored: Option<&[u8]>) -> PageResult<Statistics> {
        stored.map_or(Ok(Statistics::default()), msgpack::decode).map_err(|_| PageError::Corrupt)
    }

    /// The name of one of the `failures`, and its reason.
    pub fn first_failure(&self, entries: &mut dyn Entries) -> PageResult<Option<(Bytes, Bytes)>> {
        let mut next = (self.failures > 0).then(Bytes::new);
        while let Some(after) = next {
            let (found, end) = entries.scan(&[FAILURE], &after, 1)?;
            if let Some((key, reason)) = found.into_iter().next() {
                return Ok(Some((key.slice(1..), reason)));
            }
            next = end;
        }
        Ok(None)
    }
}

pub fn key(kind: u8, rest: &[u8]) -> Vec<u8> {
    [&[kind], rest].concat()
}

pub fn field_key(kind: u8, field: usize, rest: &[u8]) -> Vec<u8> {
    [&[kind, field as u8], rest].concat()
}

pub fn document_key(id: u64) -> Vec<u8> {
    key(DOCUMENT, &id.to_be_bytes())
}

pub fn stem_key(stem: &[u8], word: &[u8]) -> Vec<u8> {
    [&[STEM], stem, &[0], word].concat()
}

pub fn vector_key(field: usize, block: u64, id: u64) -> Vec<u8> {
    field_key(VECTOR, field, [block, id].map(u64::to_be_bytes).as_flattened())
}

pub fn vector_hash(id: u64, vectors: &[u8]) -> u64 {
    xxh3_64_with_seed(vectors, id)
}

pub fn truncate(term: &[u8]) -> &[u8] {
    &term[..term.len().min(TERM_BYTES_MAX)]
}

pub fn first_u64(bytes: &[u8]) -> u64 {
    bytes.first_chunk().copied().map_or(0, u64::from_be_bytes)
}

pub fn last_u64(bytes: &[u8]) -> u64 {
    bytes.last_chunk().copied().map_or(0, u64::from_be_bytes)
}

/// Keeps the order of numbers.
pub fn encode_number(number: f64) -> [u8; 8] {
    let bits = (number + 0.0).to_bits();
    (if bits >> 63 == 0 { bits | 1 << 63 } else { !bits }).to_be_bytes()
}

pub fn decode_number(bytes: &[u8]) -> f64 {
    let bits = first_u64(bytes);
    f64::from_bits(if bits >> 63 == 0 { !bits } else { bits ^ 1 << 63 })
}
