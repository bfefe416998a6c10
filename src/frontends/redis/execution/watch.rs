//! `WATCH` records a key's version. `EXEC` sends it to the key's primary as the condition of its program,
//! or to the leader of a transactional bucket.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, TryStreamExt, stream};
use kv_core::key::Key;
use kv_core::msgpack;
use kv_core::request::{Condition, Failure, Kind};
use kv_resp::{Protocol, Reply};
use kv_transactions::state::WatchToken;

use super::ordinary::runner::run_program;
use super::slots::common_shard;
use crate::error::{CommandError, CommandResult};
use crate::store::group::{StepKind, put_words};
use crate::store::program::Mode;
use crate::store::{Client, Snapshot, unexpected_answer};

/// A watched key's share of the map and of the allocator's bookkeeping.
const KEY_OVERHEAD_BYTES: usize = 256;

#[derive(Default)]
pub struct WatchedKeys {
    conditions: BTreeMap<Key, Condition>,
    /// The keys of transactional buckets.
    tokens: BTreeMap<Key, WatchToken>,
    /// Expiry changes a key without giving it a new version.
    first_expiry_ms: Option<u64>,
    bytes: usize,
    /// A `WATCH` failed. A client that has already sent `EXEC` must not get an unguarded transaction.
    is_incomplete: bool,
}

impl WatchedKeys {
    pub async fn watch(&mut self, client: &Client, names: &[Bytes]) -> CommandResult {
        let client = &client.with_majority_reads();
        let result = if client.is_transactional() {
            self.read_tokens(client, names).await
        } else {
            self.read_versions(client, names).await
        };
        self.is_incomplete |= result.is_err();
        result.map(|()| Reply::OK)
    }

    async fn read_versions(&mut self, client: &Client, names: &[Bytes]) -> CommandResult<()> {
        let keys = stream::iter(names).map(|name| client.key(name.clone()));
        let mut reads = keys.map(async |key| (client.get(&key).await, key)).buffer_unordered(client.concurrency());
        let budget = client.channel.budget();
        while let Some((snapshot, key)) = reads.next().await {
            budget.check()?;
            let Snapshot { values, context, .. } = snapshot?;
            let Entry::Vacant(entry) = self.conditions.entry(key) else { continue };
            self.bytes += KEY_OVERHEAD_BYTES + entry.key().name.len() + context.as_ref().map_or(0, Bytes::len);
            check_size(self.bytes, client)?;
            entry.insert(Condition::Unchanged { since: context.as_deref().map(Bytes::copy_from_slice) });
            self.first_expiry_ms = values.iter().filter_map(|value| value.expires_ms).chain(self.first_expiry_ms).min();
        }
        Ok(())
    }

    async fn read_tokens(&mut self, client: &Client, names: &[Bytes]) -> CommandResult<()> {
        let (keys, mut step) = (names.iter().map(|name| client.key(name.clone())), BytesMut::new());
        keys.clone().try_for_each(|key| client.limits().object.check_key(&key))?;
        put_words(&mut step, StepKind::Watch, Protocol::Resp2, names);
        let shard = common_shard(names.iter(), client)?;
        let reply = client.submit(shard, step, Kind::Read, None).await?.replies.next().unwrap_or_default();
        let tokens: Vec<WatchToken> = msgpack::decode(&reply).map_err(|_| unexpected_answer())?;
        for (key, token) in keys.zip(tokens) {
            let Entry::Vacant(entry) = self.tokens.entry(key) else { continue };
            self.bytes += KEY_OVERHEAD_BYTES + entry.key().name.len();
            check_size(self.bytes, client)?;
            entry.insert(token);
        }
        Ok(())
    }

    pub fn transactional_bucket(&self) -> Option<&Bytes> {
        self.tokens.keys().next().map(|key| &key.bucket)
    }

    /// The names and their tokens, unless a key of another bucket is watched.
    pub fn tokens_in(&self, bucket: &Bytes) -> Option<Vec<(&Bytes, &WatchToken)>> {
        let tokens = self.tokens.iter().map(|(key, token)| (key.bucket == *bucket).then_some((&key.name, token)));
        self.conditions.is_empty().then(|| tokens.collect())?
    }

    /// Whether no key of an ordinary bucket is watched.
    pub fn is_empty(&self) -> bool {
        self.conditions.is_empty()
    }

    /// Whether the transaction must abort, as far as that is known without a request.
    pub fn is_invalidated(&self, now_ms: u64) -> bool {
        self.is_incomplete || self.first_expiry_ms.is_some_and(|at| at <= now_ms)
    }

    /// The condition for `key`, if it is the only watched key.
    pub fn sole_condition(&self, key: &Key) -> Option<&Condition> {
        self.conditions.get(key).filter(|_| self.conditions.len() == 1)
    }

    pub async fn are_unchanged(&self, client: &Client) -> Result<bool, Failure> {
        let checks =
            self.conditions.iter().map(|(key, condition)| run_program(client, key, &[], Mode::Atomic, condition));
        stream::iter(checks).buffer_unordered(client.concurrency()).try_all(async |replies| replies.is_some()).await
    }
}

fn check_size(bytes: usize, client: &Client) -> CommandResult<()> {
    let fits = bytes <= client.limits().message_bytes_max as usize;
    fits.then_some(()).ok_or(CommandError::other("too many watched keys (limits.message_bytes_max)"))
}
