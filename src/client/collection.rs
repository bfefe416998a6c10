//! Keys that hold a Redis hash, set, sorted set or list. These are read and written whole.

use std::future::IntoFuture;
use std::time::Duration;

use bytes::Bytes;
use kv_core::collection::{self, Contents};
use kv_core::id::NodeId;
use kv_core::request::{Answer, Edited, Request, Value};
use kv_wire as wire;
use kv_wire::collection::ReadMode;

use super::answer::FromAnswer;
use super::operation::{Answering, Common, key_options};
use super::{Client, ClientError, Context, Read, dispatch};

/// A write gets its timeout once more for each such amount of data.
const BYTES_PER_TIMEOUT: usize = 1 << 20;

/// A value of any type.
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
    /// All siblings, newest first; never empty. The elements of a large collection are left out.
    pub values: Vec<AnyValue>,
}

/// A write from [`Client::put_collection`]. Await it to learn whether the collection was stored.
#[derive(Clone)]
#[must_use = "an operation does nothing until it is awaited"]
pub struct PutCollection<'c> {
    client: &'c Client,
    common: Common,
    contents: &'c Contents,
    expires_ms: Option<u64>,
    replaces: bool,
}

impl AnyValue {
    /// Whether this is a collection whose elements were left out.
    pub fn lacks_elements(&self) -> bool {
        matches!(self, AnyValue::Collection { contents: None, .. })
    }

    pub(super) fn decode(value: Value) -> AnyValue {
        if !collection::is_marker(value.metadata.as_ref()) {
            return AnyValue::String(value);
        }
        let Value { bytes, written_ms, expires_ms, .. } = value;
        AnyValue::Collection { contents: Contents::decode(&bytes).ok(), written_ms, expires_ms }
    }
}

impl FromAnswer for AnyRead {
    fn from_answer(answer: Answer, address: &str) -> Result<AnyRead, ClientError> {
        let Read { values, context, replicas } = Read::from_answer(answer, address)?;
        Ok(AnyRead { values: values.into_iter().map(AnyValue::decode).collect(), context, replicas })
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
        let operation = wire::collection::write(common.key(), contents, expires_ms, replaces);
        let request = Request { operation, options: common.options };
        let usual = client.topology.settings().timeout;
        let timeout = common.timeout.unwrap_or(usual.saturating_mul(1 + (request.weight() / BYTES_PER_TIMEOUT) as u32));
        Box::pin(async move {
            let (answer, address) = dispatch::perform(&client.topology, request, Some(timeout)).await?;
            let replies = Edited::from_answer(answer, &address)?.before.unwrap_or_default();
            match wire::collection::was_written(&replies) {
                Some(written) => Ok(written?),
                None => Err(ClientError::OutcomeUnknown { address, reason: "the response was malformed".into() }),
            }
        })
    }
}

impl Client {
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
        PutCollection { client: self, common: Common::new(key), contents, expires_ms: None, replaces: true }
    }

    /// Tries the `Get` first, which is cheaper and works with nodes of every release.
    pub(super) async fn get_any(
        &self,
        mut get: Request,
        timeout: Option<Duration>,
        mode: ReadMode,
    ) -> Result<AnyRead, ClientError> {
        match self.perform(get.clone(), timeout).await {
            Err(error) if error.is_wrong_type() => get.operation = mode.operation(get.operation.key().clone()),
            read => return read,
        }
        let (answer, address) = dispatch::perform(&self.topology, get, timeout).await?;
        let read = AnyRead::from_answer(answer, &address)?;
        if mode == ReadMode::WithElements && read.values.iter().any(AnyValue::lacks_elements) {
            return Err(ClientError::Protocol { address, reason: "malformed collection".into() });
        }
        Ok(read)
    }
}
