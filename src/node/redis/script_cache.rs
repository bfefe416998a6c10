//! Lua script sources by SHA-1 digest, for `EVALSHA`.
//!
//! Each node has its own in-memory LRU cache and asks its peers on a miss, so a script loaded through one node runs
//! through any. Nothing is persisted: Redis clients send the source again when they get `NOSCRIPT`.

use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use hashlink::LinkedHashMap;
use hex::FromHex;
use kv_core::sync::lock;
use kv_wire::message::{ScriptRequest, ToCoordinator, ToReplica};
use sha1::{Digest as _, Sha1};

use crate::NodeHandle;

/// Beyond this size, the least recently used scripts are evicted.
const BYTES_MAX: usize = 16 << 20;
/// An entry's share of the map and of the allocator's bookkeeping.
const ENTRY_OVERHEAD_BYTES: usize = 256;
/// A peer that takes longer counts as a miss.
const PEER_TIMEOUT: Duration = Duration::from_secs(1);

type Digest = [u8; 20];

fn digest_of(source: &[u8]) -> Digest {
    Sha1::digest(source).into()
}

fn parse_digest(text: &[u8]) -> Option<Digest> {
    Digest::from_hex(text).ok()
}

/// The SHA-1 of `data` in lowercase hexadecimal.
pub fn sha1_hex(data: &[u8]) -> String {
    hex::encode(digest_of(data))
}

/// The scripts of one node, shared by all its connections.
#[derive(Default)]
pub struct ScriptCache(Mutex<Lru>);

#[derive(Default)]
struct Lru {
    /// The least recently used comes first.
    sources: LinkedHashMap<Digest, Bytes>,
    bytes: usize,
}

impl Lru {
    fn get(&mut self, digest: &Digest) -> Option<Bytes> {
        self.sources.to_back(digest).cloned()
    }

    fn insert(&mut self, digest: Digest, source: &[u8]) {
        let weight = source.len() + ENTRY_OVERHEAD_BYTES;
        if weight > BYTES_MAX || self.get(&digest).is_some() {
            return;
        }
        while self.bytes + weight > BYTES_MAX
            && let Some((_, evicted)) = self.sources.pop_front()
        {
            self.bytes -= evicted.len() + ENTRY_OVERHEAD_BYTES;
        }
        self.bytes += weight;
        // A slice would keep the connection's whole read buffer alive.
        self.sources.insert(digest, Bytes::copy_from_slice(source));
    }
}

impl ScriptCache {
    /// Stores a copy of `source` and returns its digest in hexadecimal.
    pub fn insert(&self, source: &[u8]) -> String {
        let digest = digest_of(source);
        lock(&self.0).insert(digest, source);
        hex::encode(digest)
    }

    /// Looks up a hexadecimal digest, in either case, on this node only.
    pub fn get(&self, digest: &[u8]) -> Option<Bytes> {
        lock(&self.0).get(&parse_digest(digest)?)
    }

    /// Applies a request to this node's cache only.
    pub(crate) fn serve(&self, request: ScriptRequest) -> Option<Bytes> {
        match request {
            ScriptRequest::Find(digest) => lock(&self.0).get(&digest),
            ScriptRequest::Flush => {
                *lock(&self.0) = Lru::default();
                None
            }
        }
    }
}

impl NodeHandle {
    /// Looks up a hexadecimal digest on this node, then on every reachable peer.
    pub async fn find_script(&self, digest: &[u8]) -> Option<Bytes> {
        if let Some(source) = self.redis.scripts.get(digest) {
            return Some(source);
        }
        let digest = parse_digest(digest)?;
        let source = self.broadcast(ScriptRequest::Find(digest)).await?;
        lock(&self.redis.scripts.0).insert(digest, &source);
        Some(source)
    }

    /// Empties the cache of this node and of every reachable peer.
    pub async fn flush_scripts(&self) {
        self.redis.scripts.serve(ScriptRequest::Flush);
        self.broadcast(ScriptRequest::Flush).await;
    }

    /// Returns the first source that matches the request.
    async fn broadcast(&self, request: ScriptRequest) -> Option<Bytes> {
        let mut answers = self.peer_caller(0).ask(None, PEER_TIMEOUT, move |id| ToReplica::Script { id, request });
        loop {
            if let ToCoordinator::Script { source: Some(source), .. } = answers.recv().await?
                && request == ScriptRequest::Find(digest_of(&source))
            {
                return Some(source);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digests_match_in_either_case_until_a_flush() {
        let cache = ScriptCache::default();
        let digest = cache.insert(b"return 1");
        assert_eq!(digest, "e0e1f9fabfc9d4800c877a703b823ac0578ff8db");
        assert_eq!(cache.get(digest.to_uppercase().as_bytes()).as_deref(), Some(&b"return 1"[..]));
        assert_eq!(cache.get(&digest.as_bytes()[..39]), None);
        cache.serve(ScriptRequest::Flush);
        assert_eq!(cache.get(digest.as_bytes()), None);
    }

    #[test]
    fn the_least_recently_used_script_is_evicted() {
        let (mut lru, half) = (Lru::default(), vec![0; BYTES_MAX / 2 - ENTRY_OVERHEAD_BYTES]);
        lru.insert([1; 20], &half);
        lru.insert([2; 20], &half);
        lru.get(&[1; 20]);
        // Even an empty script takes space, and one that can never fit evicts nothing.
        lru.insert([3; 20], b"");
        lru.insert([4; 20], &vec![0; BYTES_MAX]);
        assert_eq!([1, 2, 3, 4].map(|byte| lru.get(&[byte; 20]).is_some()), [true, false, true, false]);
    }
}
