//! Causal contexts. A client receives one as opaque bytes and sends it back with its next write.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::actor::COMMANDS;
use super::{Dot, Timestamp, VersionVector, clock};
use crate::form::{Encode, Reader};
use crate::key::Key;
use crate::{blob, msgpack};

/// The format version, and first byte, of an encoded context.
pub(super) const FORMAT: u8 = 1;
const CHECKSUM_BYTES: usize = 8;

/// The set of writes that an object or a client has seen: a version vector, plus single dots beyond it.
///
/// A read returns the object's context. A write that leaves concurrent siblings returns a context that covers the write
/// and what its writer had read, but not those siblings. Such a set has gaps, which a vector cannot express, hence the
/// dots. A replica that lacks the writes in a gap keeps the gap in its object until they arrive.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Context {
    pub vector: VersionVector,
    /// Sorted. None is covered by the vector or directly follows it.
    pub dots: Vec<Dot>,
    /// The highest timestamp covered. A later write gets a higher one.
    pub time: Timestamp,
}

/// Why a client's causal context was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BadContext {
    #[error("it is truncated")]
    Truncated,
    /// Created by a newer version.
    #[error("its format {0} is not supported by this version")]
    Format(u8),
    #[error("its checksum is wrong: it was damaged, or belongs to another key")]
    Checksum,
    /// The checksum matches, but the content is invalid.
    #[error("it is malformed")]
    Malformed,
}

impl Context {
    #[inline]
    pub fn covers(&self, dot: Dot) -> bool {
        self.vector.covers(dot) || self.dots.binary_search(&dot).is_ok()
    }

    /// Adds one write.
    pub fn add(&mut self, dot: Dot, time: Timestamp) {
        self.time = self.time.max(clock::seen(time));
        if clock::is_command(time) {
            self.vector.advance(COMMANDS, time);
        }
        if dot.counter <= self.vector.get(dot.actor).saturating_add(1) {
            self.vector.advance(dot.actor, dot.counter);
        } else if let Err(position) = self.dots.binary_search(&dot) {
            self.dots.insert(position, dot);
        }
        self.absorb();
    }

    /// The timestamp of the newest command seen; zero if there is none.
    #[inline]
    pub fn newest_command(&self) -> Timestamp {
        self.vector.get(COMMANDS)
    }

    /// Takes the union.
    pub fn join(&mut self, other: &Context) {
        self.time = self.time.max(other.time);
        self.vector.join(&other.vector);
        if !other.dots.is_empty() {
            self.dots.extend(&other.dots);
            self.dots.sort_unstable();
            self.dots.dedup();
        }
        self.absorb();
    }

    pub(super) fn retain(&mut self, keeps: impl Fn(super::Actor) -> bool) {
        self.vector.retain(&keeps);
        self.dots.retain(|dot| keeps(dot.actor));
    }

    /// Whether this is a superset of `other`.
    pub fn dominates(&self, other: &Context) -> bool {
        self.vector.dominates(&other.vector) && other.dots.iter().all(|dot| self.covers(*dot))
    }

    /// Checks the invariants of `vector` and `dots`, which decoded input may violate.
    pub(super) fn is_well_formed(&self) -> bool {
        let sorted = self.dots.windows(2).all(|pair| pair[0] < pair[1]);
        let is_beyond = |dot: &Dot| self.vector.get(dot.actor).saturating_add(1) < dot.counter;
        sorted && self.vector.is_well_formed() && self.dots.iter().all(is_beyond)
    }

    /// Moves into the vector each dot that directly follows it, and drops the dots that it covers.
    fn absorb(&mut self) {
        let vector = &mut self.vector;
        self.dots.retain(|dot| {
            if vector.get(dot.actor).checked_add(1) == Some(dot.counter) {
                vector.advance(dot.actor, dot.counter);
            }
            !vector.covers(*dot)
        });
    }

    /// The highest counter of `actor` that is covered, ignoring gaps.
    pub fn highest(&self, actor: super::Actor) -> u64 {
        // Binary search: a forged context may have very many dots and be queried for very many actors.
        let end = self.dots.partition_point(|dot| dot.actor <= actor);
        let beyond = self.dots[..end].last().filter(|dot| dot.actor == actor);
        beyond.map_or_else(|| self.vector.get(actor), |dot| dot.counter)
    }

    /// The number of vector entries and single dots.
    pub fn entries(&self) -> usize {
        self.vector.len() + self.dots.len()
    }

    /// The opaque encoding for clients. Its checksum binds it to `key`, so that it is rejected for any other key.
    pub fn encode(&self, key: &Key) -> Bytes {
        let body_bytes = 1 + self.length();
        blob::compact(body_bytes + CHECKSUM_BYTES, |room| {
            let (body, sum) = room.split_at_mut(body_bytes);
            body[0] = FORMAT;
            self.write(&mut &mut body[1..]);
            sum.copy_from_slice(&checksum(body, key).to_be_bytes());
        })
    }

    pub fn decode(bytes: &[u8], key: &Key) -> Result<Context, BadContext> {
        let Some(body_end) = bytes.len().checked_sub(CHECKSUM_BYTES).filter(|&end| end > 1) else {
            return Err(BadContext::Truncated);
        };
        let (body, sum) = bytes.split_at(body_end);
        if body[0] != FORMAT {
            return Err(BadContext::Format(body[0]));
        }
        if sum != checksum(body, key).to_be_bytes() {
            return Err(BadContext::Checksum);
        }
        let context = Reader::new(&Bytes::copy_from_slice(body), 1).read().or_else(|| msgpack::decode(&body[1..]).ok());
        let context: Context = context.ok_or(BadContext::Malformed)?;
        if context.is_well_formed() { Ok(context) } else { Err(BadContext::Malformed) }
    }
}

pub(super) fn checksum(body: &[u8], key: &Key) -> u64 {
    xxh3_64_with_seed(body, key.token().0)
}
