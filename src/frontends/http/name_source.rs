//! Paged sources of key and bucket names for listings.

use std::collections::BTreeSet;

use actix_web::web;
use bytes::Bytes;
use kv_core::access::Need;
use kv_core::listing::{Cursor, PAGE_KEYS_MAX};
use kv_core::request::Failure;
use kv_node::NodeHandle;
use kv_node::clients::access::Caller;
use kv_node::runtime::env::Moment;
use kv_wire::list::ListRequest;

use super::backend::Backend;
use super::error::HttpResult;
use super::target::type_and_name;

/// Keys fetched per page before the listing skips the rest of their bucket.
const SAMPLE: u32 = 4;
/// Bounds the memory of a bucket listing, which remembers names to avoid duplicates.
const BUCKETS_MAX: usize = 1_000_000;

pub trait NameSource {
    /// The next page, which may be empty; `None` at the end.
    async fn next_page(&mut self) -> HttpResult<Option<Vec<Bytes>>>;
}

/// The live keys of a bucket.
pub struct Keys {
    backend: web::Data<Backend>,
    caller: Caller,
    request: ListRequest,
    until: Option<Moment>,
    ended: bool,
}

impl Keys {
    pub fn new(backend: web::Data<Backend>, caller: Caller, bucket: Bytes, until: Option<Moment>) -> Keys {
        Keys { backend, caller, request: request(bucket, PAGE_KEYS_MAX), until, ended: false }
    }
}

impl NameSource for Keys {
    async fn next_page(&mut self) -> HttpResult<Option<Vec<Bytes>>> {
        if self.ended {
            return Ok(None);
        }
        let page = self.backend.list(&self.caller, &self.request, self.until).await?;
        self.ended = page.next.is_none();
        self.request.cursor = page.next;
        Ok(Some(page.keys.into_iter().map(|key| key.name).collect()))
    }
}

/// The buckets of a type that have live keys and that the caller may list.
///
/// A bucket's keys are contiguous within a partition, so the listing samples a few and then skips to the next bucket.
/// It costs one page per bucket and partition, regardless of the number of keys.
pub struct BucketNames {
    backend: web::Data<Backend>,
    caller: Caller,
    /// `None` lists the buckets of all types, by the names that the other APIs use.
    kind: Option<Bytes>,
    request: ListRequest,
    until: Option<Moment>,
    seen: BTreeSet<Bytes>,
    ended: bool,
}

impl BucketNames {
    pub fn new(backend: web::Data<Backend>, caller: Caller, kind: Option<Bytes>, until: Option<Moment>) -> BucketNames {
        BucketNames {
            backend,
            caller,
            kind,
            request: request(Bytes::new(), SAMPLE),
            until,
            seen: BTreeSet::new(),
            ended: false,
        }
    }
}

impl NameSource for BucketNames {
    async fn next_page(&mut self) -> HttpResult<Option<Vec<Bytes>>> {
        if self.ended {
            return Ok(None);
        }
        let page = self.backend.list(&self.caller, &self.request, self.until).await?;
        let mut buckets = Vec::from_iter(page.keys.iter().map(|key| bucket_prefix(&key.name).slice(2..)));
        if self.request.cursor.is_none() {
            // The pages omit transactional buckets. One without a leader may have keys.
            let groups = self.backend.with_node(NodeHandle::clone)?.group_reports().await.into_iter();
            buckets.extend(groups.filter(|it| it.keys > 0 || it.leader.is_none()).map(|it| Bytes::from(it.bucket)));
        }
        let decode =
            |next: Bytes| Cursor::decode(&next, page.partitions).map_err(|bad| Failure::Invalid(bad.to_string()));
        let mut next = page.next.map(decode).transpose()?;
        // Skip the rest of the last bucket in this partition.
        if let (Some(Cursor { after: Some(after), .. }), Some(last)) = (&mut next, page.keys.last()) {
            let prefix_end = prefix_end(bucket_prefix(&last.name));
            *after = prefix_end.max(after.clone());
        }
        self.ended = next.is_none();
        self.request.cursor = next.map(|next| next.encode());
        let mut found = vec![];
        for bucket in buckets {
            let (kind, name) = type_and_name(&bucket);
            let is_listed = self.kind.as_ref().is_none_or(|listed| kind == *listed);
            if is_listed && !self.seen.contains(&bucket) && self.caller.could(Need::Listing(&bucket, &[])) {
                found.push(if self.kind.is_some() { bucket.slice_ref(name) } else { bucket.clone() });
                self.seen.insert(bucket);
            }
        }
        if self.seen.len() > BUCKETS_MAX {
            let reason = format!("cannot list more than {BUCKETS_MAX} buckets");
            return Err(Failure::Invalid(reason).into());
        }
        Ok(Some(found))
    }
}

fn request(bucket: Bytes, keys_max: u32) -> ListRequest {
    ListRequest { bucket, prefix: Bytes::new(), cursor: None, keys_max, values: false }
}

/// The start of a stored key: its bucket's two-byte length and name.
fn bucket_prefix(name: &Bytes) -> Bytes {
    let length = name.first_chunk::<2>().map_or(0, |length| u16::from_be_bytes(*length).into());
    name.slice(..name.len().min(2 + length))
}

/// The upper bound of all strings with this prefix: the prefix plus one, as a big-endian number.
fn prefix_end(prefix: Bytes) -> Bytes {
    let mut next = prefix.to_vec();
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
    use kv_core::id::Partition;
    use kv_core::key::Key;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn prefix_end_separates_buckets(
            one in proptest::collection::vec(250u8.., 1..4),
            other in proptest::collection::vec(250u8.., 1..4),
            name in proptest::collection::vec(any::<u8>(), 1..4),
        ) {
            let stored = |bucket: &Vec<u8>| Key::new(bucket.clone(), name.clone()).stored(Partition(0)).slice(2..);
            let (first, second) = (stored(&one), stored(&other));
            let prefix_end = prefix_end(bucket_prefix(&first));
            prop_assert_eq!(&bucket_prefix(&first)[2..], &one[..]);
            prop_assert!(first < prefix_end);
            let follows = (other.len(), &other) > (one.len(), &one);
            prop_assert_eq!(second > prefix_end, follows);
        }
    }
}
