//! Keys that hold a Redis collection. These are read and written whole.

use std::future::{IntoFuture, ready};
use std::time::Duration;

use bytes::Bytes;
use kv_core::collection::{AnyContents, Contents};
use kv_core::id::NodeId;
use kv_core::request::{Answer, Edited, Failure, Request, Value};
use kv_wire as wire;
use kv_wire::collection::ReadMode;

use super::answer::FromAnswer;
use super::operation::{Answering, Common, key_options};
use super::{Client, ClientError, Context, Read, TypedRead, TypedValue, dispatch};

/// A write gets its timeout once more for each such amount of data.
const BYTES_PER_TIMEOUT: usize = 1 << 20;

/// A string, hash, set, sorted set or list. [`TypedValue`] also covers streams and the TTLs of hash fields.
#[derive(Clone, PartialEq, Debug)]
pub enum AnyValue {
    /// An ordinary value.
    String(Value),
    /// A hash, set, sorted set or list.
    Collection {
        /// `None` if the elements were left out. [`Get::any_type`](super::Get::any_type) always returns them.
        contents: Option<Contents>,
        /// Unix milliseconds.
        written_ms: u64,
        /// Unix milliseconds.
        expires_ms: Option<u64>,
    },
}

/// Like [`Read`], for a key of any type.
#[derive(Clone, PartialEq, Debug)]
pub struct AnyRead {
    /// All siblings, newest first. At most one is a collection.
    pub values: Vec<AnyValue>,
    /// Pass this to the next write to replace all of `values`. `None` if no replica that answered knows the key.
    pub context: Option<Context>,
    /// The nodes that answered.
    pub replicas: Vec<NodeId>,
}

/// A listed key of any type, from [`Client::any_entries`].
#[derive(Clone, PartialEq, Debug)]
pub struct AnyEntry {
    /// The key, without its bucket.
    pub key: Bytes,
    /// All siblings, newest first; never empty. The elements of a stream or a large collection are left out.
    pub values: Vec<AnyValue>,
}

/// A write from [`Client::put_collection`]. Await it to learn whether the collection was stored.
#[derive(Clone)]
#[must_use = "an operation does nothing until it is awaited"]
pub struct PutCollection<'c> {
    client: &'c Client,
    common: Common,
    contents: Elements<'c>,
    expires_ms: Option<u64>,
    replaces: bool,
}

#[derive(Clone)]
enum Elements<'c> {
    Plain(&'c Contents),
    Typed(&'c AnyContents),
}

impl AnyValue {
    /// Whether this is a collection whose elements were left out.
    pub fn lacks_elements(&self) -> bool {
        matches!(self, AnyValue::Collection { contents: None, .. })
    }
}

impl FromAnswer for TypedRead {
    fn from_answer(answer: Answer, address: &str) -> Result<TypedRead, ClientError> {
        let Read { values, context, replicas } = Read::from_answer(answer, address)?;
        Ok(TypedRead { values: values.into_iter().map(TypedValue::decode).collect(), context, replicas })
    }
}

impl PutCollection<'_> {
    key_options!();

    /// Expires the key at this Unix time in milliseconds.
    pub fn expires_ms(mut self, expires_ms: impl Into<Option<u64>>) -> Self {
        self.expires_ms = expires_ms.into();
        self
    }

    /// Leaves the key unchanged if it has a value.
    pub fn if_absent(mut self) -> Self {
        self.replaces = false;
        self
    }
}

impl<'c> IntoFuture for PutCollection<'c> {
    type Output = Result<bool, ClientError>;
    type IntoFuture = Answering<'c, bool>;

    fn into_future(self) -> Self::IntoFuture {
        let PutCollection { client, common, contents, expires_ms, replaces } = self;
        let contents = match contents {
            Elements::Plain(contents) => contents.encode(),
            Elements::Typed(AnyContents::Stream(stream)) if let Err(reason) = stream.check() => {
                return Box::pin(ready(Err(Failure::Invalid(format!("invalid stream: {reason}")).into())));
            }
            Elements::Typed(contents) => contents.encode(),
        };
        let operation = wire::collection::write_encoded(common.key(), contents, expires_ms, replaces);
        Box::pin(client.write_whole(Request { operation, options: common.options }, common.timeout))
    }
}

impl Client {
    pub(crate) async fn write_whole(&self, request: Request, timeout: Option<Duration>) -> Result<bool, ClientError> {
        let usual = self.topology.settings().timeout;
        let timeout = timeout.unwrap_or(usual.saturating_mul(1 + (request.weight() / BYTES_PER_TIMEOUT) as u32));
        let (answer, address) = dispatch::perform(&self.topology, request, Some(timeout)).await?;
        let Edited { done, before, .. } = Edited::from_answer(answer, &address)?;
        // There are no replies unless a program has run.
        let Some(replies) = before else { return Ok(done) };
        match wire::collection::was_written(&replies) {
            Some(written) => Ok(written?),
            None => Err(ClientError::OutcomeUnknown { address, reason: "the response was malformed".into() }),
        }
    }

    /// Atomically replaces a key's values, of any type, with a collection. It needs the permissions to read and write
    /// the key, and a majority of its primaries. The timeout grows with the size of the collection.
    ///
    /// ```no_run
    /// # async fn example(client: kv::client::Client) -> Result<(), kv::client::ClientError> {
    /// use kv::client::{AnyValue, Contents};
    ///
    /// client.put_collection("jobs", &Contents::List(vec!["a".into(), "b".into()])).await?;
    /// if let [AnyValue::Collection { contents: Some(list), .. }] = &client.get("jobs").any_type().await?.values[..] {
    ///     println!("{} jobs", list.len());
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn put_collection<'c>(&'c self, key: impl AsRef<[u8]>, contents: &'c Contents) -> PutCollection<'c> {
        let contents = Elements::Plain(contents);
        PutCollection { client: self, common: Common::new(key), contents, expires_ms: None, replaces: true }
    }

    /// Like [`Client::put_collection`], but also takes a stream or a hash with field TTLs.
    pub fn put_typed<'c>(&'c self, key: impl AsRef<[u8]>, contents: &'c AnyContents) -> PutCollection<'c> {
        let contents = Elements::Typed(contents);
        PutCollection { client: self, common: Common::new(key), contents, expires_ms: None, replaces: true }
    }

    pub(super) async fn get_any(
        &self,
        get: Request,
        timeout: Option<Duration>,
        mode: ReadMode,
    ) -> Result<AnyRead, ClientError> {
        let key = get.operation.key().clone();
        let TypedRead { values, context, replicas } = self.get_typed(get, timeout, mode).await?;
        let values = Vec::from_iter(values.into_iter().map(TypedValue::into_plain));
        if mode == ReadMode::WithElements && values.iter().any(AnyValue::lacks_elements) {
            return Err(wire::collection::unexpected_stream(&key).into());
        }
        Ok(AnyRead { values, context, replicas })
    }

    /// Tries the `Get` first, which is cheaper and works with nodes of every release.
    pub(super) async fn get_typed(
        &self,
        mut get: Request,
        timeout: Option<Duration>,
        mode: ReadMode,
    ) -> Result<TypedRead, ClientError> {
        match self.perform(get.clone(), timeout).await {
            Err(error) if error.is_wrong_type() => get.operation = mode.operation(get.operation.key().clone()),
            read => return read,
        }
        let (answer, address) = dispatch::perform(&self.topology, get, timeout).await?;
        let read = TypedRead::from_answer(answer, &address)?;
        if mode == ReadMode::WithElements && read.values.iter().any(TypedValue::lacks_elements) {
            return Err(ClientError::Protocol { address, reason: "malformed collection".into() });
        }
        Ok(read)
    }
}
