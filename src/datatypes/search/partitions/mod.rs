//! The entries of approximate vector search, for an `HNSW` field.
//!
//! The vectors are divided into partitions, as in SPFresh (Xu et al., SOSP 2023). The `directory` lists the partitions,
//! each with a centroid. A write adds its vector to the partition with the nearest centroid, as a short `code`. A
//! search scans the codes of the partitions near its query, and reads the whole vectors of only the best candidates.
//!
//! Background `tasks` split a partition that has grown and dissolve one that has shrunk, so an index needs no training.
//! Each of their steps is a transaction that leaves every vector in exactly one listed partition.
//!
//! A document with several vectors, or with one that is too long for `f32` arithmetic, has no code. It is listed as
//! *uncoded*, and every search compares it exactly.

pub mod code;
pub mod directory;
mod editor;
pub mod kernels;
mod split;
mod tasks;
#[cfg(test)]
mod tests;

pub(crate) use editor::Editor;
use kv_core::collection::{PageError, PageResult};
use kv_core::msgpack;
use serde::{Deserialize, Serialize};
pub use tasks::run_task;
use xxhash_rust::xxh3::xxh3_64;

use crate::entries::{self, Entries, field_key};

/// What changes with a partition's members.
#[derive(Clone, Serialize, Deserialize)]
pub struct Head {
    pub count: u64,
    /// The XOR of the hashes of the codes. It identifies a cached copy of them.
    pub digest: u64,
    /// The partition is split when it has more members than this.
    limit: u64,
    state: State,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
enum State {
    Settled,
    /// A split has created the partition. Its neighbours may still have vectors that are nearer to its centroid.
    New,
    /// Deletes have left few members.
    Shrunk,
    /// The partition gets no new members, and searches still read those that it has.
    Retired(Drain),
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Drain {
    /// The members up to this ID have left.
    moved: u64,
    children: Vec<u64>,
    /// A member with a greater squared distance from the children and their neighbours is compared with all centroids.
    outlier_distance: f32,
}

impl Head {
    pub fn read(entries: &mut dyn Entries, field: usize, partition: u64) -> PageResult<Option<Head>> {
        entries.get(&partition_key(entries::HEAD, field, partition))?.as_deref().map(Head::decode).transpose()
    }

    fn decode(stored: &[u8]) -> PageResult<Head> {
        msgpack::decode(stored).map_err(|_| PageError::Corrupt)
    }
}

fn partition_key(kind: u8, field: usize, partition: u64) -> Vec<u8> {
    field_key(kind, field, &partition.to_be_bytes())
}

fn code_key(field: usize, partition: u64, id: u64) -> Vec<u8> {
    field_key(entries::CODE, field, [partition, id].map(u64::to_be_bytes).as_flattened())
}

/// The start of the keys that locate the documents with this vector. A search for a stored vector finds it through
/// them, even if later splits have put other centroids nearer to it than its own.
pub fn location_prefix(field: usize, packed: &[u8]) -> Vec<u8> {
    field_key(entries::LOCATION, field, &xxh3_64(packed).to_be_bytes())
}
