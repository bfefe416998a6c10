//! Writes many keys of a backup or of an import (since version 10) with one request.

use bytes::Bytes;
use kv_core::key::Key;
use kv_core::request::Failure;
use serde::{Deserialize, Serialize};

/// The objects in one request, which take a replica about a millisecond.
pub const PAGE_OBJECTS_MAX: usize = 320;

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct RestorePage {
    /// As in `Operation::Merge`.
    pub held_ms: Option<u64>,
    pub objects: Vec<(Key, Bytes)>,
}

/// An ordinary bucket takes only the keys that it lacks, and only with `replaces`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ImportPage {
    pub bucket: Bytes,
    /// Whether a key that exists gets the new value.
    pub replaces: bool,
    pub keys: Vec<EncodedKey>,
}

/// A key whose value has the form in which a transactional bucket stores it.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct EncodedKey {
    #[serde(with = "kv_core::blob")]
    pub name: Bytes,
    /// A string, or a collection with all its pages attached.
    #[serde(with = "kv_core::blob")]
    pub value: Bytes,
    pub is_collection: bool,
    /// For a collection, its [stored expiry](kv_core::collection::Collection::stored_expiry).
    pub expires_ms: Option<u64>,
}

impl EncodedKey {
    pub fn weight(&self) -> usize {
        self.name.len() + self.value.len()
    }
}

pub fn check_page_size(keys: usize) -> Result<(), Failure> {
    if keys > PAGE_OBJECTS_MAX {
        return Err(Failure::Invalid(format!("nothing was restored: send at most {PAGE_OBJECTS_MAX} objects")));
    }
    Ok(())
}

/// The positions of the keys that were written. The client sends the others one by one, which also reports any error.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Restored(pub Vec<usize>);
