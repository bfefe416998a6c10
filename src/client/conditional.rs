//! Conditional writes (compare-and-set) and read-modify-write.

use std::future::IntoFuture;
use std::time::Duration;

use bytes::Bytes;
use kv_core::bucket::OnSiblings;
use kv_core::request::{Change, Condition, Edit, Edited, Lifetime, Operation, Request};

use super::operation::{Answering, Common, key_options};
use super::{Client, ClientError, Context, Read};

/// A conditional write or delete. Await it to learn whether the condition held and the change was applied.
#[derive(Clone)]
#[must_use = "an operation does nothing until it is awaited"]
pub struct Conditional<'c> {
    client: &'c Client,
    common: Common,
    condition: Condition,
    change: Change,
}

impl Conditional<'_> {
    key_options!();

    /// Stores opaque metadata with the value, such as HTTP headers.
    pub fn metadata(mut self, new: Option<Bytes>) -> Self {
        if let Change::Put { metadata, .. } = &mut self.change {
            *metadata = new;
        }
        self
    }

    /// Expires the written value after `ttl`. Has no effect on a delete.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        if let Change::Put { lifetime, .. } = &mut self.change {
            *lifetime = Lifetime::Ms(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX));
        }
        self
    }
}

impl<'c> IntoFuture for Conditional<'c> {
    type Output = Result<bool, ClientError>;
    type IntoFuture = Answering<'c, bool>;

    fn into_future(self) -> Self::IntoFuture {
        let Conditional { client, common, condition, change } = self;
        let edit = Edit { condition, change, fetch: false, on_siblings: OnSiblings::Error };
        let request = Request { operation: Operation::Edit { key: common.key(), edit }, options: common.options };
        Box::pin(async move { Ok(client.perform::<Edited>(request, common.timeout).await?.done) })
    }
}

impl Client {
    /// Writes a key only if it has no value. At most one of several concurrent calls succeeds.
    ///
    /// All conditional operations need a majority of the key's primaries, regardless of the bucket's quorums. If the
    /// outcome is unknown, read the key before retrying.
    ///
    /// ```no_run
    /// # async fn example(client: kv::client::Client) -> Result<(), kv::client::ClientError> {
    /// use std::time::Duration;
    ///
    /// if client.put_if_absent("lock", "mine").ttl(Duration::from_secs(30)).await? {
    ///     println!("acquired the lock");
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn put_if_absent(&self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Conditional<'_> {
        self.conditional(key, Condition::Absent, put(value))
    }

    /// Writes a key only if it has not changed since a read. Pass `read.context.as_ref()` as `since`.
    pub fn put_if_unchanged(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
        since: Option<&Context>,
    ) -> Conditional<'_> {
        self.conditional(key, unchanged(since), put(value))
    }

    /// Deletes a key only if it has not changed since a read. Pass `read.context.as_ref()` as `since`.
    pub fn delete_if_unchanged(&self, key: impl AsRef<[u8]>, since: Option<&Context>) -> Conditional<'_> {
        self.conditional(key, unchanged(since), Change::Delete)
    }

    /// Reads a key, computes a new value with `change` and writes it, starting over if another write intervened.
    ///
    /// `change` sees all siblings and may run several times. If it returns `None`, the key is left unchanged. Returns
    /// the value that was written.
    ///
    /// ```no_run
    /// # async fn example(client: kv::client::Client) -> Result<(), kv::client::ClientError> {
    /// let line = client
    ///     .update("carts", "ann", |read| {
    ///         let mut items: Vec<String> = read.siblings().map(|v| String::from_utf8_lossy(v).into_owned()).collect();
    ///         items.push("pears".into());
    ///         Some(items.join(", "))
    ///     })
    ///     .await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Those of [`Client::get`] and [`Client::put_if_unchanged`].
    pub async fn update<V: Into<Bytes>>(
        &self,
        bucket: impl AsRef<[u8]>,
        key: impl AsRef<[u8]>,
        mut change: impl FnMut(&Read) -> Option<V>,
    ) -> Result<Option<Bytes>, ClientError> {
        let (bucket, key) = (bucket.as_ref(), key.as_ref());
        loop {
            let read = self.get(key).bucket(bucket).await?;
            let Some(value) = change(&read).map(V::into) else { return Ok(None) };
            if self.put_if_unchanged(key, value.clone(), read.context.as_ref()).bucket(bucket).await? {
                return Ok(Some(value));
            }
        }
    }

    fn conditional(&self, key: impl AsRef<[u8]>, condition: Condition, change: Change) -> Conditional<'_> {
        Conditional { client: self, common: Common::new(key), condition, change }
    }
}

fn put(value: impl Into<Bytes>) -> Change {
    Change::Put { value: value.into(), metadata: None, lifetime: Lifetime::Unlimited }
}

fn unchanged(since: Option<&Context>) -> Condition {
    Condition::Unchanged { since: since.map(|context| context.as_bytes().clone()) }
}
