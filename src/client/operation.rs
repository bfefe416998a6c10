//! Builders for single-key operations.
//!
//! An operation from [`Client::get`] or a similar method is bound to that client and can be awaited. One from `new` is
//! unbound and is an item for [`Client::multi_get`], [`Client::multi_put`] or [`Client::multi_delete`].

use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use kv_core::bucket::{BlindWrite, OnSiblings, QuorumSize};
use kv_core::key::{DEFAULT_BUCKET, Key};
use kv_core::request::{Change, Condition, Edit, Edited, Operation, Options, Request};
use kv_wire::collection::ReadMode;

use super::answer::FromAnswer;
use super::{AnyRead, Client, ClientError, Context, Read, TypedRead, Written, dispatch};

/// The future that awaiting an operation produces.
pub type Answering<'c, T> = Pin<Box<dyn Future<Output = Result<T, ClientError>> + Send + 'c>>;

/// The key and options that every operation has.
#[derive(Clone, Debug)]
pub(super) struct Common {
    pub(super) bucket: Bytes,
    name: Bytes,
    pub(super) options: Options,
    pub(super) timeout: Option<Duration>,
}

impl Common {
    pub(super) fn new(key: impl AsRef<[u8]>) -> Common {
        Common {
            bucket: Bytes::from_static(DEFAULT_BUCKET.as_bytes()),
            name: Bytes::copy_from_slice(key.as_ref()),
            options: Options::default(),
            timeout: None,
        }
    }

    pub(super) fn key(&self) -> Key {
        Key::new(self.bucket.clone(), self.name.clone())
    }
}

/// Options that all operations share.
macro_rules! key_options {
    () => {
        /// Sets the key's bucket. Default: `default`.
        pub fn bucket(mut self, bucket: impl AsRef<[u8]>) -> Self {
            self.common.bucket = Bytes::copy_from_slice(bucket.as_ref());
            self
        }

        /// Counts the replicas of the [client's zone](crate::Builder::zone) or of the whole cluster. Default: the
        /// bucket's setting. It replaces any `n`.
        pub fn locality(mut self, locality: kv_core::bucket::Locality) -> Self {
            self.common.options.set_locality(locality);
            self
        }

        /// Overrides the client's timeout, which includes retries.
        pub fn timeout(mut self, timeout: Duration) -> Self {
            self.common.timeout = Some(timeout);
            self
        }
    };
}

pub(super) use key_options;

/// Options that reads and writes share.
macro_rules! common_options {
    () => {
        key_options!();

        /// Uses only the first `n` primary replicas (N). It cannot exceed the bucket's `n`.
        pub fn n(mut self, n: u8) -> Self {
            self.common.options.replicas = kv_core::request::ReplicaChoice::First(n);
            self
        }

        /// Sets whether fallback nodes may replace primaries that are down (a sloppy quorum). Default: the bucket's
        /// setting.
        pub fn sloppy(mut self, sloppy: bool) -> Self {
            self.common.options.sloppy = Some(sloppy);
            self
        }

        /// Counts only primaries towards the quorum. With R + W > N, a strict read sees every strict write that was
        /// acknowledged before it.
        pub fn strict(mut self) -> Self {
            self.common.options.strict = true;
            self
        }
    };
}

/// Options of writes.
macro_rules! write_options {
    () => {
        /// Sets the causal context, so that the write replaces exactly the values that were read. Concurrent writes
        /// become siblings. Accepts `&context` or `read.context.as_ref()`.
        pub fn context<'a>(mut self, context: impl Into<Option<&'a Context>>) -> Self {
            self.context = context.into().map(|context| context.as_bytes().clone());
            self
        }

        /// Sets how many replicas, including fallbacks, must persist the write (W): a number or a [`QuorumSize`].
        pub fn w(mut self, w: impl Into<QuorumSize>) -> Self {
            self.common.options.w = Some(w.into());
            self
        }

        /// Sets how many of the W replicas must be primaries (PW).
        pub fn pw(mut self, pw: impl Into<QuorumSize>) -> Self {
            self.common.options.pw = Some(pw.into());
            self
        }
    };
}

/// A read. Await it to get a [`Read`]. Options that are not set come from the bucket.
#[derive(Clone, Debug)]
#[must_use = "an operation does nothing until it is awaited"]
pub struct Get<C = ()> {
    client: C,
    common: Common,
}

/// A write. Await it to get a [`Written`]. Options that are not set come from the bucket.
#[derive(Clone, Debug)]
#[must_use = "an operation does nothing until it is awaited"]
pub struct Put<C = ()> {
    client: C,
    common: Common,
    value: Bytes,
    metadata: Option<Bytes>,
    context: Option<Bytes>,
    ttl: Option<Duration>,
    blind: Option<BlindWrite>,
}

/// A delete, which writes a tombstone. Await it to get a [`Written`].
#[derive(Clone, Debug)]
#[must_use = "an operation does nothing until it is awaited"]
pub struct Delete<C = ()> {
    client: C,
    common: Common,
    context: Option<Bytes>,
}

/// An atomic increment from [`Client::add`]. Await it to get the new value.
#[derive(Clone)]
#[must_use = "an operation does nothing until it is awaited"]
pub struct Add<'c> {
    pub(super) client: &'c Client,
    pub(super) common: Common,
    pub(super) number: i64,
}

impl Get {
    /// Creates a read for [`Client::multi_get`].
    pub fn new(key: impl AsRef<[u8]>) -> Get {
        Get { client: (), common: Common::new(key) }
    }
}

impl<K: AsRef<[u8]>> From<K> for Get {
    fn from(key: K) -> Get {
        Get::new(key)
    }
}

impl Put {
    /// Creates a write for [`Client::multi_put`].
    pub fn new(key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Put {
        let (common, value) = (Common::new(key), value.into());
        Put { client: (), common, value, metadata: None, context: None, ttl: None, blind: None }
    }
}

impl<K: AsRef<[u8]>, V: Into<Bytes>> From<(K, V)> for Put {
    fn from((key, value): (K, V)) -> Put {
        Put::new(key, value)
    }
}

impl Delete {
    /// Creates a delete for [`Client::multi_delete`].
    pub fn new(key: impl AsRef<[u8]>) -> Delete {
        Delete { client: (), common: Common::new(key), context: None }
    }
}

impl<K: AsRef<[u8]>> From<K> for Delete {
    fn from(key: K) -> Delete {
        Delete::new(key)
    }
}

impl<C> Get<C> {
    common_options!();

    /// Sets how many replicas must answer (R): a number or a [`QuorumSize`].
    pub fn r(mut self, r: impl Into<QuorumSize>) -> Self {
        self.common.options.r = Some(r.into());
        self
    }

    /// Sets how many of the R replicas must be primaries (PR).
    pub fn pr(mut self, pr: impl Into<QuorumSize>) -> Self {
        self.common.options.pr = Some(pr.into());
        self
    }

    pub(super) fn on<D>(self, client: D) -> Get<D> {
        Get { client, common: self.common }
    }

    fn parts(self) -> (C, Request, Option<Duration>) {
        let operation = Operation::Get { key: self.common.key() };
        (self.client, Request { operation, options: self.common.options }, self.common.timeout)
    }
}

impl Get<&Client> {
    /// Reads the key even if it holds a Redis collection, with all of its elements.
    ///
    /// # Errors
    /// Those of an ordinary read, except for [`ClientError::is_wrong_type`].
    /// A collection in a transactional bucket can be too large to read whole.
    pub async fn typed(self) -> Result<TypedRead, ClientError> {
        let (client, request, timeout) = self.parts();
        client.get_typed(request, timeout, ReadMode::WithElements).await
    }

    /// Like [`Get::typed`], but leaves out the TTLs of hash fields.
    ///
    /// # Errors
    /// Those of [`Get::typed`], and [`ClientError::is_wrong_type`] for a stream.
    pub async fn any_type(self) -> Result<AnyRead, ClientError> {
        let (client, request, timeout) = self.parts();
        client.get_any(request, timeout, ReadMode::WithElements).await
    }

    /// Like [`Get::any_type`], but leaves out the elements of a collection. Use it to get the context for a write.
    pub async fn without_elements(self) -> Result<AnyRead, ClientError> {
        let (client, request, timeout) = self.parts();
        client.get_any(request, timeout, ReadMode::WithoutElements).await
    }
}

impl<C> Put<C> {
    common_options!();
    write_options!();

    /// Expires the value after `ttl`. The clock of the node that coordinates a read decides whether it has expired.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(ttl);
        self
    }

    /// Stores opaque metadata with the value. Pass [`Value::metadata`](super::Value::metadata) from a read to copy a
    /// value together with its HTTP headers.
    pub fn metadata(mut self, metadata: impl Into<Option<Bytes>>) -> Self {
        self.metadata = metadata.into();
        self
    }

    /// Sets what the write replaces if it has no context, overriding the bucket's `blind_write`.
    pub fn blind(mut self, blind: BlindWrite) -> Self {
        self.blind = Some(blind);
        self
    }

    /// Adds the value as a sibling of the existing values instead of overwriting them. Has no effect on a write with a
    /// context. Short for `.blind(BlindWrite::Sibling)`.
    pub fn sibling(self) -> Self {
        self.blind(BlindWrite::Sibling)
    }

    pub(super) fn on<D>(self, client: D) -> Put<D> {
        let Put { common, value, metadata, context, ttl, blind, .. } = self;
        Put { client, common, value, metadata, context, ttl, blind }
    }

    fn parts(self) -> (C, Request, Option<Duration>) {
        let operation = Operation::Put {
            key: self.common.key(),
            value: self.value,
            metadata: self.metadata,
            context: self.context,
            ttl_ms: self.ttl.map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX)),
            blind: self.blind,
        };
        (self.client, Request { operation, options: self.common.options }, self.common.timeout)
    }
}

impl<C> Delete<C> {
    common_options!();
    write_options!();

    pub(super) fn on<D>(self, client: D) -> Delete<D> {
        Delete { client, common: self.common, context: self.context }
    }

    fn parts(self) -> (C, Request, Option<Duration>) {
        let operation = Operation::Delete { key: self.common.key(), context: self.context };
        (self.client, Request { operation, options: self.common.options }, self.common.timeout)
    }
}

impl Add<'_> {
    key_options!();
}

impl Client {
    /// Reads a key.
    ///
    /// ```no_run
    /// # async fn example(client: kv::client::Client) -> Result<(), kv::client::ClientError> {
    /// let read = client.get("foo").r(2).await?;
    /// match read.value() {
    ///     Some(value) => println!("{value:?}"),
    ///     None => println!("not found"),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn get(&self, key: impl AsRef<[u8]>) -> Get<&Client> {
        Get::new(key).on(self)
    }

    /// Writes a key.
    ///
    /// With the [context](Put::context) of a read, the value replaces exactly what was read, and a concurrent write
    /// becomes a sibling. Without one, the bucket's `blind_write` applies: by default the last write wins.
    ///
    /// ```no_run
    /// # async fn example(client: kv::client::Client) -> Result<(), kv::client::ClientError> {
    /// client.put("foo", "bar").w(3).await?;
    ///
    /// // Append without losing concurrent updates.
    /// let read = client.get("cart").await?;
    /// let mut items: Vec<u8> = read.siblings().flatten().copied().collect();
    /// items.push(b'x');
    /// let mut put = client.put("cart", items);
    /// if let Some(context) = &read.context {
    ///     put = put.context(context);
    /// }
    /// put.await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Put<&Client> {
        Put::new(key, value).on(self)
    }

    /// Deletes a key. With a [context](Delete::context) it removes exactly the values that were read; without one, the
    /// values that the coordinating replica has.
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Delete<&Client> {
        Delete::new(key).on(self)
    }

    /// Atomically adds `number` to a key that holds a decimal integer, and returns the sum. A missing key counts as 0.
    ///
    /// Acknowledged additions are never lost and are applied one after another. The operation needs a majority of the
    /// key's primaries, unless the bucket has `collections = merge`. If the outcome is unknown, read the key before
    /// retrying. [`Client::counter`] also takes quorum options.
    ///
    /// ```no_run
    /// # async fn example(client: kv::client::Client) -> Result<(), kv::client::ClientError> {
    /// let visits: i64 = client.add("visits", 1).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn add(&self, key: impl AsRef<[u8]>, number: i64) -> Add<'_> {
        Add { client: self, common: Common::new(key), number }
    }

    pub(super) async fn perform<T: FromAnswer>(
        &self,
        request: Request,
        timeout: Option<Duration>,
    ) -> Result<T, ClientError> {
        let (answer, address) = dispatch::perform(&self.topology, request, timeout).await?;
        T::from_answer(answer, &address)
    }
}

macro_rules! awaited {
    ($operation:ident, $answer:ty) => {
        impl<'c> IntoFuture for $operation<&'c Client> {
            type Output = Result<$answer, ClientError>;
            type IntoFuture = Answering<'c, $answer>;

            fn into_future(self) -> Self::IntoFuture {
                let (client, request, timeout) = self.parts();
                Box::pin(client.perform(request, timeout))
            }
        }
    };
}

awaited!(Get, Read);
awaited!(Put, Written);
awaited!(Delete, Written);

impl<'c> IntoFuture for Add<'c> {
    type Output = Result<i64, ClientError>;
    type IntoFuture = Answering<'c, i64>;

    fn into_future(self) -> Self::IntoFuture {
        let Add { client, common, number } = self;
        let change = Change::Add { number };
        let edit = Edit { condition: Condition::Always, change, fetch: false, on_siblings: OnSiblings::Error };
        let request = Request { operation: Operation::Edit { key: common.key(), edit }, options: common.options };
        Box::pin(async move { Ok(client.perform::<Edited>(request, common.timeout).await?.number) })
    }
}
