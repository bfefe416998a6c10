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
use kv_wire::list::{ListPage, ListRequest};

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
        let request =
            ListRequest { bucket, prefix: Bytes::new(), cursor: None, keys_max: PAGE_KEYS_MAX, values: false };
        Keys { backend, caller, request, until, ended: false }
    }

    async fn fetch(&mut self) -> HttpResult<Option<ListPage>> {
        if self.ended {
            return Ok(None);
        }
        let page = self.backend.list(&self.caller, &self.request, self.until).await?;
        self.ended = page.next.is_none();
        self.request.cursor = page.next.clone();
        Ok(Some(page))
    }
}

impl NameSource for Keys {
    async fn next_page(&mut self) -> HttpResult<Option<Vec<Bytes>>> {
        Ok(self.fetch().await?.map(|page| page.keys.into_iter().map(|key| key.name).collect()))
    }
}

/// The buckets of a type that have live keys and that the caller may list.
///
/// A bucket's keys are contiguous within a partition, so the listing samples a few and then skips to the next bucket.
/// It costs one page per bucket and partition, regardless of the number of keys.
pub struct BucketNames {
    /// The keys of all buckets.
    samples: Keys,
    /// `None` lists the buckets of all types, by the names that the other APIs use.
    kind: Option<Bytes>,
    seen: BTreeSet<Bytes>,
}

impl BucketNames {
    pub fn new(backend: web::Data<Backend>, caller: Caller, kind: Option<Bytes>, until: Option<Moment>) -> BucketNames {
        let mut samples = Keys::new(backend, caller, Bytes::new(), until);
        samples.request.keys_max = SAMPLE;
        BucketNames { samples, kind, seen: BTreeSet::new() }
    }
}

impl NameSource for BucketNames {
    async fn next_page(&mut self) -> HttpResult<Option<Vec<Bytes>>> {
        let is_first = self.samples.request.cursor.is_none();
        let Some(page) = self.samples.fetch().await? else { return Ok(None) };
        let Keys { backend, caller, request, .. } = &mut self.samples;
        let mut buckets = Vec::from_iter(page.keys.iter().map(|key| bucket_prefix(&key.name).slice(2..)));
        if is_first {
            // The pages omit transactional buckets. One without a leader may have keys.
            let groups = backend.with_node(NodeHandle::clone)?.group_reports().await.into_iter();
            buckets.extend(groups.filter(|it| it.keys > 0 || it.leader.is_none()).map(|it| Bytes::from(it.bucket)));
        }
        // Skip the rest of the last bucket in this partition.
        if let (Some(next), Some(last)) = (&page.next, page.keys.last()) {
            let mut next = Cursor::decode(next, page.partitions).map_err(|bad| Failure::Invalid(bad.to_string()))?;
            next.after = next.after.map(|after| after.max(prefix_end(bucket_prefix(&last.name))));
            request.cursor = Some(next.encode());
        }
        let mut found = vec![];
        for bucket in buckets {
            let (kind, name) = type_and_name(&bucket);
            let is_listed = self.kind.as_ref().is_none_or(|listed| kind == *listed);
            if is_listed && !self.seen.contains(&bucket) && caller.could(Need::Listing(&bucket, &[])) {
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
