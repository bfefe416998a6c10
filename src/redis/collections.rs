//! Collections in the native and HTTP APIs, whose clients must never see the stored form.

use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use kv_core::collection::{self, Collection, Contents, Environment, WRONG_TYPE};
use kv_core::id::Epoch;
use kv_core::key::Key;
use kv_core::request::{Answer, Failure, Operation, Options, Request, Value};
use kv_node::NodeHandle;
use kv_node::access::Caller;
use kv_node::coordinator::messages::{Answers, OrderedCall};
use kv_wire::compat::page_error;
use kv_wire::handshake::VERSION_OF_COLLECTIONS;
use kv_wire::list::ListPage;
use tokio::sync::oneshot;

use crate::store::read_collection;

/// Attempts before a read gives up on a key that keeps changing its type.
const ATTEMPTS_MAX: usize = 5;

/// Converts the elements of a collection into what a client receives.
pub type Render = fn(&Contents) -> Bytes;

/// Delivers the Coordinator's answer to one waiting task.
pub struct ReplySender(Mutex<Option<oneshot::Sender<Result<Answer, Failure>>>>);

impl ReplySender {
    pub fn channel() -> (Arc<ReplySender>, oneshot::Receiver<Result<Answer, Failure>>) {
        let (sender, receiver) = oneshot::channel();
        (Arc::new(ReplySender(Mutex::new(Some(sender)))), receiver)
    }
}

impl Answers for ReplySender {
    fn answer(&self, _: u64, _: Epoch, result: Result<Answer, Failure>) {
        if let Some(sender) = self.0.lock().unwrap_or_else(PoisonError::into_inner).take() {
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
            let mut answer = match self.get(self.options.clone()).await {
                Err(failure) if page_error(&failure).is_some() => {
                    self.get(Options { strict: true, sloppy: None, ..self.options.clone() }).await?
                }
                answer => answer?,
            };
            let Answer::Read { values, .. } = &mut answer else { return Ok(answer) };
            let Some(value) = values.iter_mut().find(|value| is_collection(value)) else { return Ok(answer) };
            let rendered = match render {
                Some(render) => self.render(value, render).await?,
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
        let (sender, answered) = ReplySender::channel();
        let request = Request { operation: Operation::Get { key: self.key.clone() }, options };
        let call = self.node.admit(self.caller, 0, request, sender)?;
        self.node.submit_ordered(self.arbiter, vec![OrderedCall::new(call)]);
        answered.await.unwrap_or(Err(Failure::ShuttingDown))
    }

    /// The result can be newer than `root`, and so than the context of the read. `None` if the collection is gone.
    async fn render(&self, root: &Value, render: Render) -> Result<Option<Value>, Failure> {
        let (Environment { pages, .. }, key) = (self.node.collection_environment(), self.key.clone());
        let stored = Collection::decode(&root.bytes, || Some((pages, key)));
        let cost = if stored.as_ref().is_ok_and(Collection::is_paged) { usize::MAX } else { root.bytes.len() };
        let workers = self.node.env.workers();
        let local = move || Contents::with_reserved(&stored?).map(|contents| render(&contents));
        if let Ok(bytes) = workers.compute(cost, local).await {
            return Ok(Some(Value { bytes, ..root.clone() }));
        }
        // This node lacks the pages of that version.
        let AnyRead { node, caller, arbiter, key, options } = self;
        let found = read_collection(node, caller, *arbiter, key.clone(), options.clone()).await?;
        let Some((contents, expires_ms)) = found else { return Ok(None) };
        let bytes = workers.run(move || render(&contents)).await;
        Ok(Some(Value { bytes, expires_ms, ..root.clone() }))
    }
}

pub fn is_collection(value: &Value) -> bool {
    collection::is_marker(value.metadata.as_ref())
}

/// Prepares a listing for a client that speaks protocol `version`. Only collections without pages get their elements,
/// so that the size of the page stays bounded.
pub fn convert_listing(mut page: ListPage, version: u16) -> Result<ListPage, Failure> {
    for listed in &mut page.keys {
        let Some(value) = listed.values.iter_mut().find(|value| is_collection(value)) else { continue };
        if version < VERSION_OF_COLLECTIONS {
            return Err(Failure::Invalid(format!(
                "{WRONG_TYPE}: {} is a Redis collection, which this client cannot list with values; upgrade the client",
                listed.name.escape_ascii()
            )));
        }
        let contents = Collection::decode(&value.bytes, || None).and_then(|root| Contents::with_reserved(&root));
        value.bytes = contents.map(|contents| contents.encode()).unwrap_or_default();
    }
    Ok(page)
}
