//! Typed requests on behalf of one user.

use std::sync::Arc;

use bytes::Bytes;
use kv_config::NodeLimits;
use kv_core::access::{Denied, Need, Right};
use kv_core::bucket::{Locality, OnSiblings, QuorumSize};
use kv_core::collection::{Kind, PageError, is_marker, kind_of};
use kv_core::id::NodeId;
use kv_core::key::Key;
use kv_core::listing::Cursor;
use kv_core::request::{Answer, Change, Condition, Edit, Edited, Failure, Operation, Options, Request, Setting, Value};
use kv_node::NodeHandle;
use kv_node::clients::access::Caller;
use kv_node::runtime::env::{Moment, now};
use kv_node::runtime::workers::Workers;
use kv_transactions::state::tracking::Tracker;
use kv_wire::list::ListRequest;
use kv_wire::peer::Hold;

use super::channel::{Channel, RequestOrder, Retries, Shared};
use super::functions::Catalog;
use crate::error::CommandResult;

/// The user, database and quorums of a command, captured when it is parsed. A later `AUTH`, `SELECT` or `KV.QUORUM`
/// gives the session a new `Client` and does not affect commands in flight.
#[derive(Clone)]
pub struct Client {
    pub channel: Arc<Channel>,
    pub caller: Caller,
    pub bucket: Bytes,
    pub options: Options,
    /// Set within [`Client::holding`].
    pub hold: Option<Hold>,
    pub tracker: Option<Tracker>,
    /// Set from `WATCH` to `EXEC`. A local quorum could return an older version than the watched one.
    pub is_watching: bool,
    /// Whether LRU eviction ignores this client's reads.
    pub no_touch: bool,
}

/// The result of a read.
#[derive(Clone)]
pub struct Snapshot {
    /// All siblings, newest first.
    pub values: Vec<Value>,
    /// `None` if no replica knows the key.
    pub context: Option<Bytes>,
    /// The nodes that answered.
    pub replicas: Vec<NodeId>,
}

impl Snapshot {
    pub fn from_answer(answer: Answer) -> Result<Snapshot, Failure> {
        let Answer::Read { values, context, replicas } = answer else { return Err(unexpected_answer()) };
        Ok(Snapshot { values, context, replicas })
    }

    /// Whether the newest value is the root of a collection.
    pub fn is_collection(&self) -> bool {
        self.values.first().is_some_and(|value| is_marker(value.metadata.as_ref()))
    }

    /// The reply of `TYPE`, if the key has a valid value.
    pub fn type_name(&self) -> Option<&'static str> {
        let value = &self.values.first()?.bytes;
        if self.is_collection() { kind_of(value).map(Kind::name) } else { Some("string") }
    }

    /// The value, for a command that cannot handle siblings.
    pub fn single(&self, on_siblings: OnSiblings) -> Result<Option<&Value>, Failure> {
        match (self.values.len(), on_siblings) {
            (count @ 2.., OnSiblings::Error) => Err(Failure::Siblings { count: count as u32 }),
            _ => Ok(self.values.first()),
        }
    }
}

pub fn bucket_of(node: &NodeHandle, database: u32) -> Bytes {
    match database {
        0 => Bytes::from_static(node.ring.load().database_zero()),
        number => format!("db{number}").into(),
    }
}

pub fn unexpected_answer() -> Failure {
    Failure::OutcomeUnknown("the coordinator's answer does not match the request".into())
}

impl Client {
    pub fn new(channel: Arc<Channel>, caller: Caller, bucket: Bytes) -> Client {
        let options = Options::default();
        Client { channel, caller, bucket, options, hold: None, tracker: None, is_watching: false, no_touch: false }
    }

    /// For another API. No connection submits its requests, so they need [`Channel::flushing`].
    pub fn detached(node: &NodeHandle, caller: &Caller, arbiter: usize, bucket: Bytes, options: Options) -> Client {
        let shared = Arc::new(Shared::new(&node.config.node.limits, Default::default()));
        let channel = Arc::new(Channel::new(node.clone(), shared, arbiter));
        Client { options, ..Client::new(channel, caller.clone(), bucket) }
    }

    pub fn node(&self) -> &NodeHandle {
        &self.channel.node
    }

    pub fn workers(&self) -> &Workers {
        self.node().env.workers()
    }

    pub fn limits(&self) -> &NodeLimits {
        &self.node().config.node.limits
    }

    pub fn reply_bytes_max(&self) -> usize {
        self.limits().message_bytes_max as usize
    }

    /// How many requests one command may have in flight, given that each may return a value of the maximum size.
    pub fn concurrency(&self) -> usize {
        let limits = self.limits();
        let values = limits.message_bytes_max / 2 / limits.object.value_bytes_max.max(1);
        values.min(limits.connection_calls_max).max(1) as usize
    }

    pub fn now_ms(&self) -> u64 {
        self.node().env.wall_ms()
    }

    /// For a request that starts now.
    pub fn deadline(&self) -> Moment {
        now() + self.node().config.node.timing.request_timeout()
    }

    pub fn key(&self, name: Bytes) -> Key {
        Key { bucket: self.bucket.clone(), name }
    }

    pub fn on_siblings(&self) -> OnSiblings {
        self.node().ring.load().buckets.settings(&self.bucket).resp_siblings
    }

    /// Whether the key's bucket has `collections = merge`.
    pub fn merges(&self, key: &Key) -> bool {
        self.node().ring.load().buckets.merges(&key.bucket)
    }

    /// For commands that run on this node, on a key with this many values.
    pub fn setting(&self, siblings: usize) -> Setting<'_> {
        let on_siblings = if siblings > 1 { self.on_siblings() } else { OnSiblings::Error };
        Setting { limits: &self.limits().object, now_ms: self.now_ms(), on_siblings }
    }

    pub fn require(&self, rights: &[Right], key: &Key) -> Result<(), Denied> {
        rights.iter().try_for_each(|right| self.caller.may(Need::key(*right, key)))
    }

    /// A client whose reads see every acknowledged read-modify-write, even if the bucket's `r` is 1.
    pub fn with_majority_reads(&self) -> Client {
        let mut client = self.with_quorum_reads();
        client.options.set_locality(Locality::Cluster);
        client
    }

    /// Like [`Client::with_majority_reads`], but a local quorum stays local.
    pub fn with_quorum_reads(&self) -> Client {
        Client { options: Options { r: Some(QuorumSize::Quorum), pr: None, ..self.options.clone() }, ..self.clone() }
    }

    pub async fn functions(&self) -> CommandResult<Arc<Catalog>> {
        self.channel.shared.functions.load(self.node()).await
    }

    /// Whether requests ask for local quorums.
    pub fn is_zonal(&self) -> bool {
        let by_bucket = || self.node().ring.load().is_zoned(&self.bucket);
        self.options.locality().map_or_else(by_bucket, |locality| locality == Locality::Zone)
    }

    /// `operation` is called for each attempt.
    pub fn send(
        &self,
        route: RequestOrder,
        operation: impl Fn() -> Operation,
    ) -> impl Future<Output = Result<Answer, Failure>> {
        self.channel.send(&self.caller, route, self.hold, move || {
            let operation = operation();
            let mut options = self.options.clone();
            if !matches!(route, RequestOrder::Causal) && self.is_strict_in(&operation.key().bucket) {
                options.strict = true;
            }
            if self.is_watching {
                options.set_locality(Locality::Cluster);
            }
            Request { operation, options }
        })
    }

    /// Whether commands use strict quorums although the connection has not asked for them. `KV.QUORUM` can override it.
    #[inline]
    pub fn is_strict_in(&self, bucket: &[u8]) -> bool {
        self.node().is_strict_database(bucket)
            && self.options.sloppy != Some(true)
            && self.options.locality() != Some(Locality::Zone)
    }

    pub fn get(&self, key: &Key) -> impl Future<Output = Result<Snapshot, Failure>> {
        self.read(RequestOrder::ORDERED, key)
    }

    /// Like [`Client::get`], but the snapshot may have no context.
    pub fn get_values(&self, key: &Key) -> impl Future<Output = Result<Snapshot, Failure>> {
        self.read(RequestOrder::OrderedValues, key)
    }

    async fn read(&self, route: RequestOrder, key: &Key) -> Result<Snapshot, Failure> {
        let get = || Operation::Get { key: key.clone() };
        Snapshot::from_answer(match self.send(route, get).await {
            // The replicas that answered lack a collection's pages. A strict read moves to one that has them.
            Err(failure) if PageError::of(&failure).is_some() => {
                let mut strict = self.clone();
                (strict.options.strict, strict.options.sloppy) = (true, None);
                Box::pin(async move { strict.send(route, get).await }).await?
            }
            result => result?,
        })
    }

    pub async fn put(
        &self,
        key: &Key,
        value: &Bytes,
        metadata: Option<&Bytes>,
        expires_ms: Option<u64>,
    ) -> Result<(), Failure> {
        let put = || {
            let (key, value, metadata) = (key.clone(), value.clone(), metadata.cloned());
            Operation::Put { key, value, metadata, context: None, ttl_ms: None, blind: None }
        };
        self.send(RequestOrder::Ordered { expires_ms }, put).await.map(drop)
    }

    /// Returns whether the key existed.
    pub async fn delete(&self, key: &Key) -> Result<bool, Failure> {
        match self.send(RequestOrder::ORDERED, || Operation::Delete { key: key.clone(), context: None }).await? {
            Answer::Edited(edited) => Ok(edited.done),
            _ => Err(unexpected_answer()),
        }
    }

    pub async fn edit(&self, key: &Key, condition: &Condition, change: &Change) -> Result<Edited, Failure> {
        self.edit_via(RequestOrder::ORDERED, key, condition, change).await
    }

    pub(super) async fn edit_via(
        &self,
        route: RequestOrder,
        key: &Key,
        condition: &Condition,
        change: &Change,
    ) -> Result<Edited, Failure> {
        let edit = || {
            let (condition, change, on_siblings) = (condition.clone(), change.clone(), self.on_siblings());
            Operation::Edit { key: key.clone(), edit: Edit { condition, change, fetch: false, on_siblings } }
        };
        match self.send(route, edit).await? {
            Answer::Edited(edited) => Ok(edited),
            _ => Err(unexpected_answer()),
        }
    }

    /// One page of the database's key names, and the cursor of the next page.
    pub async fn list(
        &self,
        cursor: &Cursor,
        prefix: &Bytes,
        keys_max: u32,
        with_deleted: bool,
    ) -> Result<(Vec<Bytes>, Option<Cursor>), Failure> {
        let (bucket, prefix, cursor) = (self.bucket.clone(), prefix.clone(), Some(cursor.encode()));
        let request = ListRequest { bucket, prefix, cursor, keys_max, values: false };
        let mut retries = Retries::default();
        let page = loop {
            let result = self.node().list(&self.caller, request.clone(), with_deleted, self.deadline()).await;
            if !matches!(result, Err(Failure::Overloaded { .. })) || !retries.wait().await {
                break result?;
            }
        };
        let next = page.next.map(|next| Cursor::decode(&next, page.partitions)).transpose();
        let next = next.map_err(|error| Failure::Invalid(error.to_string()))?;
        Ok((page.keys.into_iter().map(|key| key.name).collect(), next))
    }
}
