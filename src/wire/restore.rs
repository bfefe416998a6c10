//! Restores many keys of a backup with one request, through the bulk path of transfers. Since version 6.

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

impl RestorePage {
    pub fn check_size(&self) -> Result<(), Failure> {
        if self.objects.len() > PAGE_OBJECTS_MAX {
            return Err(Failure::Invalid(format!("nothing was restored: send at most {PAGE_OBJECTS_MAX} objects")));
        }
        Ok(())
    }
}

/// The positions of the objects that are now durable on all their primaries. The client merges the others one by one.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Restored(pub Vec<usize>);
