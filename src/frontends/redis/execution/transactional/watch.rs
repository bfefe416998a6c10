//! `WATCH` gets a token for each key from the leader, which compares them when it runs `EXEC`.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use bytes::Bytes;
use kv_core::key::Key;
use kv_core::msgpack;
use kv_core::request::Kind;
use kv_resp::Protocol;
use kv_transactions::state::WatchToken;

use crate::error::CommandResult;
use crate::execution::slots::common_shard;
use crate::execution::watch_size::WatchSize;
use crate::store::group::{StepKind, encode_words};
use crate::store::{Client, unexpected_answer};

#[derive(Default)]
pub struct WatchedTokens(BTreeMap<Key, WatchToken>);

impl WatchedTokens {
    pub async fn read(&mut self, client: &Client, names: &[Bytes], size: &mut WatchSize) -> CommandResult<()> {
        let keys = names.iter().map(|name| client.key(name.clone()));
        keys.clone().try_for_each(|key| client.limits().object.check_key(&key))?;
        let step = encode_words(StepKind::Watch, Protocol::Resp2, names);
        let submit =
            async || Ok(client.submit(common_shard(names.iter(), client)?, step.clone(), Kind::Read, None).await?);
        let reply = client.repeat_after_resharding(submit).await?.replies.next().unwrap_or_default();
        let tokens: Vec<WatchToken> = msgpack::decode(&reply).map_err(|_| unexpected_answer())?;
        for (key, token) in keys.zip(tokens) {
            let Entry::Vacant(entry) = self.0.entry(key) else { continue };
            size.add_key(entry.key().name.len(), client)?;
            entry.insert(token);
        }
        Ok(())
    }

    /// That of the first key, if there is one.
    pub fn bucket(&self) -> Option<&Bytes> {
        self.0.keys().next().map(|key| &key.bucket)
    }

    /// The names and their tokens, unless a key of another bucket is watched.
    pub fn all_in(&self, bucket: &Bytes) -> Option<Vec<(&Bytes, &WatchToken)>> {
        self.0.iter().map(|(key, token)| (key.bucket == *bucket).then_some((&key.name, token))).collect()
    }
}
