//! Collections in the native and HTTP APIs, whose clients must never see the stored form.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use kv_core::collection::{self, AnyContents, Collection, Environment, PageError};
use kv_core::containment::contain;
use kv_core::id::Epoch;
use kv_core::key::Key;
use kv_core::request::{self, Answer, Failure, Operation, Options, Request, Value};
use kv_core::sync::lock;
use kv_node::NodeHandle;
use kv_node::actors::coordinator::messages::{Answers, OrderedCall};
use kv_node::clients::access::Caller;
use kv_wire::list::ListPage;
use tokio::sync::oneshot;

pub use crate::store::group::transactional_read_bytes_max;
use crate::store::read_collection;

/// Attempts before a read gives up on a key that keeps changing its type.
const ATTEMPTS_MAX: usize = 5;
const RENDERING: &str = "a read of a collection";

/// Converts the elements of a collection into what a client receives.
pub type Render = fn(AnyContents) -> Bytes;

/// Delivers the Coordinator's answer to one waiting task.
pub struct ReplySender(Mutex<Option<oneshot::Sender<Result<Answer, Failure>>>>, Caller);

impl ReplySender {
    pub fn channel(caller: &Caller) -> (Arc<ReplySender>, oneshot::Receiver<Result<Answer, Failure>>) {
        let (sender, receiver) = oneshot::channel();
        (Arc::new(ReplySender(Mutex::new(Some(sender)), caller.clone())), receiver)
    }
}

impl Answers for ReplySender {
    fn on_latency(&self, kind: request::Kind, key: &Key, took: Duration) {
        self.1.activity().on_latency(kind, key, took);
    }

    fn answer(&self, _: u64, _: Epoch, result: Result<Answer, Failure>) {
        if let Some(sender) = lock(&self.0).take() {
            // The client may have disconnected.
            let _ = sender.send(result);
        }
    }
}

/// A read of a key of any type.
pub struct AnyRead<'a> {
    pub node: &'a NodeHandle,
    pub caller: &'a Caller,
    pub arbiter: usize,
    pub key: Key,
    pub options: Options,
}

impl AnyRead<'_> {
    /// Answers like a `Get`. A collection keeps its marker, and its value is the output of `render`, or else empty.
    pub async fn run(&self, render: Option<Render>) -> Result<Answer, Failure> {
        for _ in 0..ATTEMPTS_MAX {
            // A hash that exists at the time of the read has a field that is live at this earlier time.
            let now_ms = self.node.env.wall_ms();
            let mut answer = match self.get(self.options.clone()).await {
                Err(failure) if PageError::of(&failure).is_some() => {
                    self.get(Options { strict: true, sloppy: None, ..self.options.clone() }).await?
                }
                answer => answer?,
            };
            let Answer::Read { values, .. } = &mut answer else { return Ok(answer) };
            let Some(value) = values.iter_mut().find(|value| is_collection(value)) else { return Ok(answer) };
            value.expires_ms = own_expiry(value);
            let rendered = match render {
                Some(render) => self.render(value, render, now_ms).await?,
                None => Some(Value { bytes: Bytes::new(), ..value.clone() }),
            };
            if let Some(rendered) = rendered {
                *value = rendered;
                return Ok(answer);
            }
        }
        Err(Failure::Overloaded { limit: "the limit on concurrent changes of one key".into(), retry_after_ms: 10 })
    }

    async fn get(&self, options: Options) -> Result<Answer, Failure> {
        let (sender, answered) = ReplySender::channel(self.caller);
        let request = Request { operation: Operation::Get { key: self.key.clone() }, options };
        let call = self.node.admit(self.caller, 0, request, sender)?;
        self.node.submit_ordered(self.arbiter, vec![OrderedCall::new(call)]);
        answered.await.unwrap_or(Err(Failure::ShuttingDown))
    }

    /// The result can be newer than `root`, and so than the context of the read. `None` if the collection is gone.
    async fn render(&self, root: &Value, render: Render, now_ms: u64) -> Result<Option<Value>, Failure> {
        let (Environment { pages, .. }, key) = (self.node.collection_environment(), self.key.clone());
        let stored = Collection::decode(&root.bytes, || Some((pages, key)));
        stored.iter().try_for_each(|stored| self.check_size(stored))?;
        let cost = if stored.as_ref().is_ok_and(Collection::is_paged) {
            usize::MAX
        } else {
            stored.as_ref().map_or(0, Collection::bytes)
        };
        let workers = self.node.env.workers();
        let render = move |contents: AnyContents| (!contents.is_vacant(now_ms)).then(|| render(contents));
        let local = move || AnyContents::of(&stored?, now_ms).map(render);
        if let Ok(Some(bytes)) = workers.compute(cost, move || contain(RENDERING, local)).await? {
            return Ok(Some(Value { bytes, ..root.clone() }));
        }
        // This node lacks the pages of that version.
        let AnyRead { node, caller, arbiter, key, options } = self;
        let found = read_collection(node, caller, *arbiter, key.clone(), options.clone()).await;
        let found = found.map_err(|failure| match &failure {
            Failure::Invalid(reason) => Failure::Invalid(format!("{key} cannot be read whole: {reason}")),
            _ => failure,
        })?;
        let Some((contents, expires_ms)) = found else { return Ok(None) };
        let rendered = workers.run(move || contain(RENDERING, || render(contents))).await?;
        Ok(rendered.map(|bytes| Value { bytes, expires_ms, ..root.clone() }))
    }

    fn check_size(&self, collection: &Collection) -> Result<(), Failure> {
        let (key, kind, bytes) = (&self.key, collection.kind().name(), collection.bytes());
        match transactional_read_bytes_max(self.node, key) {
            Some(limit) if bytes > limit as usize => Err(Failure::Invalid(format!(
                "{key} cannot be read whole: the {kind} has {bytes} bytes, the limit is {limit} (a quarter of \
                 limits.message_bytes_max). Read it in ranges with Redis commands, or use `kv-cli export`"
            ))),
            _ => Ok(()),
        }
    }
}

/// The [`Render`] of the native protocol.
pub fn encode_natively(contents: AnyContents) -> Bytes {
    contents.encode()
}

fn own_expiry(root: &Value) -> Option<u64> {
    Collection::decode(&root.bytes, || None).map_or(root.expires_ms, |stored| stored.own_expiry(root.expires_ms))
}

pub fn is_collection(value: &Value) -> bool {
    collection::is_marker(value.metadata.as_ref())
}

/// Prepares a listing for a native client. Only collections without pages get their elements, so that the size of the
/// page stays bounded.
pub fn convert_listing(mut page: ListPage, now_ms: u64) -> ListPage {
    for listed in &mut page.keys {
        let Some(value) = listed.values.iter_mut().find(|value| is_collection(value)) else { continue };
        // The zeros of a blob are not stored, so it can be far larger than its root.
        let root = Collection::decode(&value.bytes, || None).ok();
        let root = root.filter(|root| !root.kind().is_blob() || root.bytes() <= value.bytes.len());
        let contents =
            root.and_then(|root| AnyContents::of(&root, now_ms).ok()).filter(|contents| !contents.is_vacant(now_ms));
        value.expires_ms = own_expiry(value);
        value.bytes = contents.map(encode_natively).unwrap_or_default();
    }
    page
}
