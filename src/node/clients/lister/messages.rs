//! Messages of the lister.

use actix::prelude::*;
use bytes::Bytes;
use kv_core::id::Partition;
use kv_core::request::Failure;
use kv_wire::list::{ListPage, ListRequest};

use crate::clients::admission::Permit;
use crate::runtime::env::Moment;

/// Requests one page of a listing. Fails with [`Failure::NotCovered`] if too few primaries respond; retrying is safe.
#[derive(Message)]
#[rtype(result = "Result<ListPage, Failure>")]
pub struct List {
    pub request: ListRequest,
    /// Whether to include deleted and expired keys that have not been purged yet.
    pub deleted: bool,
    pub deadline: Moment,
    /// Released when the page is complete.
    pub permit: Permit,
}

/// Requests the number of keys in a bucket.
#[derive(Message)]
#[rtype(result = "Counted")]
pub struct Count {
    pub bucket: Bytes,
    pub deadline: Moment,
}

/// A possibly partial key count.
#[derive(Clone, PartialEq, Eq, Debug, Default, MessageResponse)]
pub struct Counted {
    /// Keys that have an unexpired value.
    pub keys: u64,
    /// Partitions that `keys` does not include.
    pub unknown: Vec<Partition>,
}
