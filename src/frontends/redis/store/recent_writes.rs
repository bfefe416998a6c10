//! A connection's recent writes to ordinary buckets, for `WAIT`.

use bytes::Bytes;
use kv_core::bucket::{Locality, QuorumSize};
use kv_core::key::Key;
use kv_core::request::Options;

/// Most connections never use `WAIT`, so the limit is low until they do.
const BYTES_MAX: (usize, usize) = (8 << 10, 1 << 20);
const KEY_OVERHEAD_BYTES: usize = 96;

#[derive(Clone, Default)]
pub struct RecentWrites {
    /// Each bucket with each explicit W that was used on it.
    pub quorums: Vec<(Bytes, Option<QuorumSize>)>,
    pub keys: Vec<Key>,
    /// Whether a request has asked for a local quorum explicitly.
    pub has_zonal: bool,
    /// There were too many keys to remember.
    pub is_incomplete: bool,
    bytes: usize,
    has_waited: bool,
    /// The next write starts a new list.
    is_closed: bool,
}

impl RecentWrites {
    #[inline]
    pub fn record(&mut self, key: &Key, options: &Options) {
        if self.is_closed {
            *self = RecentWrites { has_waited: true, ..RecentWrites::default() };
        }
        let w = options.w;
        self.has_zonal |= options.locality() == Some(Locality::Zone);
        if !self.quorums.iter().any(|(bucket, used)| *used == w && *bucket == key.bucket) {
            self.quorums.push((key.bucket.clone(), w));
        }
        if self.is_incomplete || self.keys.last() == Some(key) {
            return;
        }
        self.bytes += KEY_OVERHEAD_BYTES + key.name.len();
        self.keys.push(Key::new(key.bucket.clone(), Bytes::copy_from_slice(&key.name)));
        if self.bytes > if self.has_waited { BYTES_MAX.1 } else { BYTES_MAX.0 } {
            (self.keys, self.is_incomplete) = (vec![], true);
        }
    }

    /// The writes that a `WAIT` covers.
    pub fn close(&mut self) -> RecentWrites {
        self.is_closed = true;
        self.clone()
    }
}
