//! Paged listing of a bucket.

use std::collections::VecDeque;
use std::fmt;
use std::future::Future;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context as Task, Poll, ready};

use bytes::Bytes;
use futures_core::Stream;
use kv_core::collection::is_marker;
use kv_core::listing::PAGE_KEYS_MAX;
use kv_core::request::{Failure, Value};
use kv_wire::list::{ListRequest, Listed};

use super::{AnyEntry, Client, ClientError, Context, TypedEntry, TypedValue, dispatch};

/// A listed key with its values.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    /// The key, without its bucket.
    pub key: Bytes,
    /// All siblings, newest first; never empty.
    pub values: Vec<Value>,
    /// Pass this to the next write to replace all of `values`.
    pub context: Option<Context>,
}

/// One page of a [`Listing`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Page<I> {
    /// Keys or entries. Can be empty before the end of the listing, because tombstones are skipped.
    pub items: Vec<I>,
    /// Progress: how many partitions have been listed completely.
    pub partitions_done: u32,
    /// The cluster's total number of partitions.
    pub partitions: u32,
}

/// A cursor over a bucket, from [`Client::keys`] or [`Client::entries`]. Advance it with [`Listing::next_page`].
#[derive(Clone)]
#[must_use = "a listing does nothing until `next_page` is called"]
pub struct Listing<I> {
    client: Client,
    request: ListRequest,
    partitions_done: u32,
    ended: bool,
    item: PhantomData<fn() -> I>,
}

/// The item type of a listing.
pub trait FromListed: Sized {
    /// Whether the listing must fetch values.
    const VALUES: bool;

    /// Converts a key from a node's response.
    fn from_listed(listed: Listed) -> Result<Self, Failure>;
}

impl FromListed for Bytes {
    const VALUES: bool = false;

    fn from_listed(listed: Listed) -> Result<Bytes, Failure> {
        Ok(listed.name)
    }
}

impl FromListed for Entry {
    const VALUES: bool = true;

    fn from_listed(listed: Listed) -> Result<Entry, Failure> {
        if listed.values.iter().any(|value| is_marker(value.metadata.as_ref())) {
            return Err(Failure::WrongType(format!(
                "{} is a Redis collection; list this bucket with `keys` or `any_entries`",
                listed.name.escape_ascii()
            )));
        }
        Ok(Entry { key: listed.name, values: listed.values, context: listed.context.map(Context::from_bytes) })
    }
}

impl FromListed for AnyEntry {
    const VALUES: bool = true;

    fn from_listed(listed: Listed) -> Result<AnyEntry, Failure> {
        let TypedEntry { key, values } = TypedEntry::from_listed(listed)?;
        Ok(AnyEntry { key, values: values.into_iter().map(TypedValue::into_plain).collect() })
    }
}

impl FromListed for TypedEntry {
    const VALUES: bool = true;

    fn from_listed(listed: Listed) -> Result<TypedEntry, Failure> {
        Ok(TypedEntry { key: listed.name, values: listed.values.into_iter().map(TypedValue::decode).collect() })
    }
}

impl Client {
    /// Lists the live keys of a bucket.
    ///
    /// Each key appears once, ordered by partition and then by name. Keys written or deleted during the listing may or
    /// may not appear. The result is as fresh as a read with the bucket's R, so a key that only a fallback holds may be
    /// missing until hinted handoff delivers it.
    ///
    /// ```no_run
    /// # async fn example(client: kv::client::Client) -> Result<(), kv::client::ClientError> {
    /// let mut keys = client.keys("carts").prefix("2024-");
    /// while let Some(page) = keys.next_page().await? {
    ///     for key in page.items {
    ///         println!("{key:?}");
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// [`Listing::items`] turns the listing into a stream.
    pub fn keys(&self, bucket: impl AsRef<[u8]>) -> Listing<Bytes> {
        Listing::new(self, bucket.as_ref())
    }

    /// Like [`Client::keys`], but also returns each key's values and context. A page that has a Redis collection
    /// fails with [`ClientError::is_wrong_type`].
    pub fn entries(&self, bucket: impl AsRef<[u8]>) -> Listing<Entry> {
        Listing::new(self, bucket.as_ref())
    }

    /// Like [`Client::entries`], for a bucket that may have Redis collections.
    pub fn typed_entries(&self, bucket: impl AsRef<[u8]>) -> Listing<TypedEntry> {
        Listing::new(self, bucket.as_ref())
    }

    /// Like [`Client::typed_entries`], but leaves out the TTLs of hash fields and the elements of streams.
    pub fn any_entries(&self, bucket: impl AsRef<[u8]>) -> Listing<AnyEntry> {
        Listing::new(self, bucket.as_ref())
    }
}

impl<I: FromListed> Listing<I> {
    fn new(client: &Client, bucket: &[u8]) -> Listing<I> {
        let request = ListRequest {
            bucket: Bytes::copy_from_slice(bucket),
            prefix: Bytes::new(),
            cursor: None,
            keys_max: PAGE_KEYS_MAX,
            values: I::VALUES,
        };
        Listing { client: client.clone(), request, partitions_done: 0, ended: false, item: PhantomData }
    }

    /// Lists only keys with this prefix. Each partition is sorted by key, so other keys are not scanned.
    pub fn prefix(mut self, prefix: impl AsRef<[u8]>) -> Listing<I> {
        self.request.prefix = Bytes::copy_from_slice(prefix.as_ref());
        self
    }

    /// Sets the maximum number of keys per page, from 1 to 1,000 (the default). Pages also end at about 1 MiB.
    pub fn page_size(mut self, keys: u32) -> Listing<I> {
        self.request.keys_max = keys.clamp(1, PAGE_KEYS_MAX);
        self
    }

    /// Fetches the next page, or returns `None` at the end. Fails over to another node if necessary.
    ///
    /// After an error or cancellation, call it again to resume from the same position.
    ///
    /// # Errors
    /// [`Failure::NotCovered`](super::Failure::NotCovered) if too few primaries of a partition answer, and
    /// [`ClientError::Connect`] or [`ClientError::Timeout`] if no node does.
    pub async fn next_page(&mut self) -> Result<Option<Page<I>>, ClientError> {
        if self.ended {
            return Ok(None);
        }
        let page = dispatch::list(&self.client.topology, &self.request, self.partitions_done).await?;
        let items = page.keys.into_iter().map(I::from_listed).collect::<Result<_, _>>()?;
        self.partitions_done = page.partitions_done;
        self.ended = page.next.is_none();
        self.request.cursor = page.next;
        Ok(Some(Page { items, partitions_done: page.partitions_done, partitions: page.partitions }))
    }
}

impl<I: FromListed + Send + 'static> Listing<I> {
    /// Converts the listing into a stream of items. The stream ends after an error; use [`Listing::next_page`] to be
    /// able to resume.
    pub fn items(self) -> Items<I> {
        Items { page: VecDeque::new(), next: Some(Box::pin(page_after(self))) }
    }
}

type Paged<I> = (Listing<I>, Result<Option<Page<I>>, ClientError>);

/// The items of a [`Listing`], as a stream.
#[must_use = "a stream does nothing until it is polled"]
pub struct Items<I> {
    page: VecDeque<I>,
    next: Option<Pin<Box<dyn Future<Output = Paged<I>> + Send>>>,
}

async fn page_after<I: FromListed>(mut listing: Listing<I>) -> Paged<I> {
    let page = listing.next_page().await;
    (listing, page)
}

impl<I: FromListed + Send + Unpin + 'static> Stream for Items<I> {
    type Item = Result<I, ClientError>;

    fn poll_next(mut self: Pin<&mut Self>, task: &mut Task<'_>) -> Poll<Option<Self::Item>> {
        loop {
            if let Some(item) = self.page.pop_front() {
                return Poll::Ready(Some(Ok(item)));
            }
            let Some(next) = &mut self.next else { return Poll::Ready(None) };
            let (listing, page) = ready!(next.as_mut().poll(task));
            self.next = None;
            match page {
                Ok(Some(page)) => {
                    self.page = page.items.into();
                    self.next = Some(Box::pin(page_after(listing)));
                }
                Ok(None) => {}
                Err(error) => return Poll::Ready(Some(Err(error))),
            }
        }
    }
}

impl<I> fmt::Debug for Listing<I> {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.debug_struct("Listing").field("request", &self.request).finish_non_exhaustive()
    }
}
