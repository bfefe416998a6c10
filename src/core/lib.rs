//! The distribution logic as pure state machines, with no threads, sockets, clocks or random sources.
//!
//! Time, randomness and bytes are arguments, so property tests can run this code quickly and `tests/scripts` can replay
//! it from a trace.
//!
//! | concern | modules |
//! |---|---|
//! | requests | [`request`], [`key`], [`bucket`], [`limits`], [`access`], [`listing`] |
//! | Redis data types | `value`, `collection` |
//! | placement and rebalancing | [`ring`], [`transfer`] |
//! | replication | [`path`], [`quorum`], [`version`], [`hint`] |
//! | Raft elections | [`election`] |
//! | repair and tombstone purging | [`anti_entropy`], [`merkle`], [`reap`] |
//! | lost and damaged stores | [`recovery`] |
//! | overload and clock skew | [`shedding`], [`backoff`], [`yielding`], `allowance`, [`skew`] |
//! | bugs that a request triggers | [`containment`] |
//! | slow nodes and bad links | [`impairment`] |
//! | encoding | [`msgpack`], [`form`], [`blob`], [`hash`] |

pub mod access;
pub mod allowance;
pub mod anti_entropy;
pub mod backoff;
pub mod blob;
pub mod bucket;
pub mod collection;
pub mod containment;
pub mod database;
pub mod election;
#[cfg(test)]
mod fixture;
pub mod form;
pub mod glob;
pub mod group;
pub mod hash;
pub mod hint;
pub mod id;
pub mod impairment;
mod in_place;
pub mod key;
pub mod limits;
pub mod listing;
pub mod merkle;
pub mod msgpack;
pub mod mutants;
pub mod path;
pub mod quorum;
pub mod reap;
pub mod recovery;
pub mod request;
pub mod ring;
pub mod shard;
pub mod shedding;
pub mod skew;
pub mod sort;
pub mod sync;
pub mod topic_filter;
pub mod transfer;
pub mod value;
pub mod version;
pub mod yielding;
