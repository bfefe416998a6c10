//! Single-key commands and searches for the web console, in any bucket and without a connection.

use bytes::{Bytes, BytesMut};
use kv_core::access::{Need, Right};
use kv_core::containment::contain_future;
use kv_core::key::Key;
use kv_core::request::{Failure, Options, bucket_full};
use kv_node::NodeHandle;
use kv_node::clients::access::Caller;
use kv_resp::{Protocol, Reply};
use kv_wire::boxed;

use crate::commands::search::queries::run_in_all_shards;
use crate::error::CommandError;
use crate::execution::{DataPath, KeyStep, adds_data};
use crate::store::group::decode_reply;
use crate::store::program::{Script, ScriptCall, WireStep};
use crate::store::{Client, unexpected_answer};

/// A reply as RESP2 has it. Numbers are text, and a null is an empty array.
#[derive(PartialEq, Eq, Debug)]
pub enum Response {
    Text(Bytes),
    Array(Vec<Response>),
}

impl Response {
    /// Empty for an array.
    pub fn text(&self) -> Bytes {
        if let Response::Text(text) = self { text.clone() } else { Bytes::new() }
    }

    pub fn items(&self) -> &[Response] {
        if let Response::Array(items) = self { items } else { &[] }
    }

    /// The leader of a transactional bucket sends only the encoded form, so every reply takes that route.
    fn of(reply: &Reply) -> Result<Response, Failure> {
        let mut encoded = BytesMut::new();
        reply.encode(Protocol::Resp2, &mut encoded);
        match encoded.strip_prefix(b"-ERR ").or(encoded.strip_prefix(b"-")) {
            Some(error) => Err(Failure::parse(&String::from_utf8_lossy(error.trim_ascii_end()))),
            None => decode_reply(&mut encoded.freeze()).map(Response::from_resp2).ok_or_else(unexpected_answer),
        }
    }

    fn from_resp2(reply: Reply) -> Response {
        match reply {
            Reply::Bulk(bytes) => Response::Text(bytes),
            Reply::Integer(number) => Response::Text(number.to_string().into()),
            Reply::Status(text) | Reply::Error(text) => Response::Text(text.into_owned().into()),
            Reply::Array(items) => Response::Array(items.into_iter().map(Response::from_resp2).collect()),
            _ => Response::Array(vec![]),
        }
    }
}

/// Runs commands on one key, one at a time. An error reply becomes [`Failure::Invalid`].
pub struct KeyClient {
    client: Client,
    key: Key,
}

impl KeyClient {
    pub fn new(node: &NodeHandle, caller: &Caller, arbiter: usize, key: Key, options: Options) -> KeyClient {
        let client = Client::detached(node, caller, arbiter, key.bucket.clone(), options);
        KeyClient { client: Client { no_touch: true, ..client }, key }
    }

    /// `arguments` follow the key. A subcommand is named like `xinfo|groups`.
    #[boxed(?Send)]
    pub async fn call(&mut self, command: &'static str, arguments: &[Bytes]) -> Result<Response, Failure> {
        if adds_data(command.as_bytes()) && self.client.node().is_full(&self.key.bucket) {
            return Err(bucket_full(&self.key.bucket));
        }
        let step = KeyStep::from_wire(WireStep::Command([&[command.into()], arguments].concat()))?;
        self.send(step, command.split('|'), arguments).await
    }

    #[boxed(?Send)]
    pub async fn eval(&mut self, source: &'static str, arguments: &[Bytes]) -> Result<Response, Failure> {
        let key = Some(self.key.name.clone());
        let script = Script { source: source.into(), key, arguments: arguments.to_vec(), is_read_only: false };
        let is_bucket_full = self.client.node().is_full(&self.key.bucket);
        let step =
            KeyStep::Script(Box::new(ScriptCall { script, protocol: Protocol::Resp2, seed: 0, is_bucket_full }), None);
        self.send(step, ["eval", source, "1"].into_iter(), arguments).await
    }

    /// Runs `FT.SEARCH` on the index that has the key's name.
    #[boxed(?Send)]
    pub async fn search(&mut self, query: Bytes, count: usize) -> Result<Response, Failure> {
        self.client.caller.may(Need::Listing(&self.key.bucket, b""))?;
        let mut words = vec!["ft.search".into(), self.key.name.clone(), query];
        words.extend(["DIALECT", "2", "LIMIT", "0"].map(Bytes::from));
        words.push(count.to_string().into());
        let search = run_in_all_shards(self.client.clone().into(), "ft.search", words, Protocol::Resp2);
        let reply = match contain_future("ft.search", search).await? {
            Err(CommandError::Store(failure)) => return Err(failure),
            result => result.unwrap_or_else(Reply::from),
        };
        self.client.workers().compute(reply.weight(), move || Response::of(&reply)).await
    }

    /// An ordinary bucket runs `step`, and a transactional one the words around the key.
    async fn send(
        &self,
        step: KeyStep,
        before: impl Iterator<Item = &'static str>,
        after: &[Bytes],
    ) -> Result<Response, Failure> {
        let KeyClient { client, key } = self;
        client.require(if step.is_read_only() { &[Right::Read] } else { &[Right::Write, Right::Read] }, key)?;
        // The leader could check the console's scripts only against key prefixes, and not against other patterns.
        let client = &Client { caller: client.caller.for_authorized_command(), ..client.clone() };
        let words = before.map(Bytes::from).chain([key.name.clone()]).chain(after.iter().cloned());
        let replies = client.channel.flushing(DataPath::of(client).run_alone(client, key, &step, words));
        let reply = replies.await?.pop().ok_or_else(unexpected_answer)?;
        client.workers().compute(reply.weight(), move || Response::of(&reply)).await
    }
}
