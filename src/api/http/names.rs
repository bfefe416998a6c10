//! Names that are found page by page: the keys of a bucket, or the buckets themselves.

use std::collections::BTreeSet;

use actix_web::web;
use bytes::Bytes;

use super::desk::Desk;
use super::refusal::Refusal;
use super::target::type_and_name;
use crate::core::access::Need;
use crate::core::listing::{Cursor, PAGE_KEYS_MAX};
use crate::core::request::Failure;
use crate::node::access::Caller;
use crate::node::env::Moment;
use crate::wire::list::ListRequest;

/// Keys that are looked at before the rest of their bucket is passed over.
const SAMPLE: u32 = 4;
/// Buckets that one listing can tell apart: it has to remember them.
const BUCKETS_MAX: usize = 1_000_000;

/// Names, some at a time.
pub trait Names {
    /// Some more, perhaps none; `None` at the end.
    async fn more(&mut self) -> Result<Option<Vec<Bytes>>, Refusal>;
}

/// The live keys of a bucket.
pub struct Keys {
    desk: web::Data<Desk>,
    caller: Caller,
    request: ListRequest,
    until: Option<Moment>,
    ended: bool,
}

impl Keys {
    /// Nothing is asked yet.
    pub fn new(desk: web::Data<Desk>, caller: Caller, bucket: Bytes, until: Option<Moment>) -> Keys {
        Keys { desk, caller, request: request(bucket, PAGE_KEYS_MAX), until, ended: false }
    }
}

impl Names for Keys {
    async fn more(&mut self) -> Result<Option<Vec<Bytes>>, Refusal> {
        if self.ended {
            return Ok(None);
        }
        let page = self.desk.list(&self.caller, &self.request, self.until).await?;
        self.ended = page.next.is_none();
        self.request.cursor = page.next;
        Ok(Some(page.keys.into_iter().map(|key| key.name).collect()))
    }
}

/// The buckets of a type that have live keys, and in which the caller may read.
///
/// In a partition the keys of a bucket lie together. So of each bucket a few keys are looked at, and then the listing goes on
/// behind its last one: it costs a page for each bucket of each partition, however many keys there are.
pub struct BucketNames {
    desk: web::Data<Desk>,
    caller: Caller,
    kind: Bytes,
    request: ListRequest,
    until: Option<Moment>,
    seen: BTreeSet<Bytes>,
    ended: bool,
}

impl BucketNames {
    /// Nothing is asked yet.
    pub fn new(desk: web::Data<Desk>, caller: Caller, kind: Bytes, until: Option<Moment>) -> BucketNames {
        BucketNames {
            desk,
            caller,
            kind,
            request: request(Bytes::new(), SAMPLE),
            until,
            seen: BTreeSet::new(),
            ended: false,
        }
    }
}

impl Names for BucketNames {
    async fn more(&mut self) -> Result<Option<Vec<Bytes>>, Refusal> {
        if self.ended {
            return Ok(None);
        }
        let page = self.desk.list(&self.caller, &self.request, self.until).await?;
        let place =
            |next: Bytes| Cursor::decode(&next, page.partitions).map_err(|bad| Failure::Invalid(bad.to_string()));
        let mut next = page.next.map(place).transpose()?;
        // Within the partition it can go on behind the last bucket found.
        if let (Some(Cursor { after: Some(after), .. }), Some(last)) = (&mut next, page.keys.last()) {
            let behind = behind(with_length(&last.name));
            *after = behind.max(after.clone());
        }
        self.ended = next.is_none();
        self.request.cursor = next.map(|next| next.encode());
        let mut found = vec![];
        for key in page.keys {
            let bucket = with_length(&key.name).slice(2..);
            let (kind, name) = type_and_name(&bucket);
            if kind == self.kind && !self.seen.contains(&bucket) && self.caller.could(Need::Listing(&bucket, &[])) {
                found.push(bucket.slice_ref(name));
                self.seen.insert(bucket);
            }
        }
        if self.seen.len() > BUCKETS_MAX {
            let reason = format!("there are more than {BUCKETS_MAX} buckets, which are too many to list");
            return Err(Failure::Invalid(reason).into());
        }
        Ok(Some(found))
    }
}

fn request(bucket: Bytes, keys_max: u32) -> ListRequest {
    ListRequest { bucket, prefix: Bytes::new(), cursor: None, keys_max, values: false }
}

/// The bucket, with its length before it, of a name that has both before it.
fn with_length(name: &Bytes) -> Bytes {
    let length = name.first_chunk::<2>().map_or(0, |length| u16::from_be_bytes(*length).into());
    name.slice(..name.len().min(2 + length))
}

/// What is greater than everything that begins so, and not greater than anything else: the next number.
fn behind(beginning: Bytes) -> Bytes {
    let mut next = beginning.to_vec();
    for byte in next.iter_mut().rev() {
        *byte = byte.wrapping_add(1);
        if *byte > 0 {
            break;
        }
    }
    next.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::id::Partition;
    use crate::core::key::Key;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn behind_a_bucket_come_the_others(
            one in proptest::collection::vec(250u8.., 1..4),
            other in proptest::collection::vec(250u8.., 1..4),
            name in proptest::collection::vec(any::<u8>(), 1..4),
        ) {
            let stored = |bucket: &Vec<u8>| Key::new(bucket.clone(), name.clone()).stored(Partition(0)).slice(2..);
            let (first, second) = (stored(&one), stored(&other));
            let behind = behind(with_length(&first));
            prop_assert_eq!(&with_length(&first)[2..], &one[..]);
            prop_assert!(first < behind);
            let follows = (other.len(), &other) > (one.len(), &one);
            prop_assert_eq!(second > behind, follows);
        }
    }
}
