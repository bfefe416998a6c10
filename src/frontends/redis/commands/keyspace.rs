//! Commands that list or count all keys of a database in one call.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use kv_core::access::Need;
use kv_core::allowance::BYTES_PER_WORK_UNIT;
use kv_core::glob::Pattern;
use kv_core::id::Partition;
use kv_core::listing::{Cursor, PAGE_KEYS_MAX};
use kv_core::request::Failure;
use kv_core::shard::{SLOTS, hash_slot};
use kv_node::runtime::env::Purpose;
use kv_resp::Reply;
use rand::RngExt;
use rand::seq::IndexedRandom;

use super::task::{Scope, Task};
use crate::arguments::{Arguments, check_pattern_length};
use crate::error::{CommandError, CommandResult};
use crate::session::Session;
use crate::store::Client;
use crate::store::own_slots::SlotSet;

/// Used even for a smaller `COUNT`, so that most partitions take one page.
pub(super) const PAGE_KEYS_MIN: u32 = 100;

pub fn keys(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let (client, pattern) = (session.client.clone(), arguments.bytes()?.clone());
    authorize_listing(&client, &pattern)?;
    Ok(Task::new(
        Scope::AllKeys,
        async move { list_in(&client, client.listed_slots().await, &pattern, usize::MAX).await },
    ))
}

pub(super) async fn list_in(client: &Client, slots: SlotSet, pattern: &[u8], count_max: usize) -> CommandResult {
    let mut next = (!slots.is_empty()).then_some(Cursor::START);
    let mut matches = Matches::new(pattern, slots);
    while let Some(cursor) = next.filter(|_| matches.names.len() < count_max) {
        let names;
        (names, next) = client.list(&cursor, matches.pattern.prefix(), PAGE_KEYS_MAX, false).await?;
        matches.extend(client, names).await?;
    }
    matches.names.truncate(count_max);
    Ok(matches.into_reply())
}

pub(super) async fn count_in(client: &Client, slots: &SlotSet) -> CommandResult {
    Ok(Reply::count(count_by_slot(client, slots).await?.into_iter().sum()))
}

pub(super) async fn count_by_slot(client: &Client, slots: &SlotSet) -> CommandResult<Vec<usize>> {
    let mut next = (!slots.is_empty()).then_some(Cursor::START);
    let mut counts = vec![0; SLOTS.into()];
    while let Some(cursor) = next {
        let names;
        (names, next) = client.list(&cursor, &Bytes::new(), PAGE_KEYS_MAX, false).await?;
        for name in slots.filter(names) {
            counts[usize::from(hash_slot(&name))] += 1;
        }
    }
    Ok(counts)
}

pub(super) fn authorize_listing(client: &Client, pattern: &[u8]) -> CommandResult<()> {
    check_pattern_length(pattern.len())?;
    Ok(client.caller.may(Need::Listing(&client.bucket, Pattern::new(pattern).prefix()))?)
}

/// Collects the names that match a pattern, within the reply limit.
pub(super) struct Matches {
    pub pattern: Arc<Pattern>,
    slots: SlotSet,
    names: Vec<Bytes>,
    bytes: usize,
}

impl Matches {
    pub fn new(pattern: &[u8], slots: SlotSet) -> Matches {
        Matches { pattern: Pattern::new(pattern).into(), slots, names: vec![], bytes: 0 }
    }

    pub async fn extend(&mut self, client: &Client, page: Vec<Bytes>) -> CommandResult<()> {
        let page = self.slots.filter(page);
        let cost = page.iter().map(|name| self.pattern.cost(name)).sum::<usize>() / BYTES_PER_WORK_UNIT;
        let pattern = self.pattern.clone();
        let matching = move || Vec::from_iter(page.into_iter().filter(|name| pattern.matches(name)));
        for name in client.workers().compute(cost, matching).await {
            self.bytes += size_of::<Reply>() + name.len();
            // The name may be a slice of a whole page.
            self.names.push(Bytes::copy_from_slice(&name));
        }
        if self.bytes > client.reply_bytes_max() { Err(CommandError::ReplyTooLarge) } else { Ok(()) }
    }

    /// A listing has no types, so this reads each key.
    pub async fn retain_type(&mut self, client: &Client, wanted: &[u8]) -> Result<(), Failure> {
        let keys = stream::iter(std::mem::take(&mut self.names)).map(|name| client.key(name));
        let mut reads = keys.map(async |key| (client.get(&key).await, key.name)).buffered(client.concurrency());
        while let Some((snapshot, name)) = reads.next().await {
            if snapshot?.type_name().is_some_and(|found| wanted.eq_ignore_ascii_case(found.as_bytes())) {
                self.names.push(name);
            }
        }
        Ok(())
    }

    pub fn into_reply(self) -> Reply {
        Reply::Array(self.names.into_iter().map(Reply::Bulk).collect())
    }
}

pub fn randomkey(_: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let (client, id) = (session.client.clone(), session.id);
    authorize_listing(&client, b"*")?;
    Ok(Task::new(Scope::AllKeys, async move {
        let mut rng = client.node().env.rng((client.now_ms() << 16) ^ id, Purpose::Pick);
        let partition = Partition(rng.random_range(0..client.node().ring.load().ring.partitions()) as u16);
        // The second pass wraps around.
        for mut next in [Some(Cursor { partition, after: None }), Some(Cursor::START)] {
            while let Some(cursor) = next {
                let names;
                (names, next) = client.list(&cursor, &Bytes::new(), PAGE_KEYS_MIN, false).await?;
                if let Some(name) = client.counted_slots().filter(names).choose(&mut rng) {
                    return Ok(Reply::Bulk(name.clone()));
                }
            }
        }
        Ok(Reply::Null)
    }))
}

pub fn dbsize(_: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let client = session.client.clone();
    authorize_listing(&client, b"*")?;
    Ok(Task::new(Scope::AllKeys, async move {
        let slots = client.counted_slots();
        if !slots.is_all() {
            return count_in(&client, &slots).await;
        }
        let counted = client.node().count(&client.caller, client.bucket.clone(), client.deadline()).await?;
        let mut count = counted.keys as usize;
        // Partitions without a count have to be listed.
        for partition in counted.unknown {
            let mut next = Some(Cursor { partition, after: None });
            while let Some(cursor) = next.filter(|next| next.partition == partition) {
                let names;
                (names, next) = client.list(&cursor, &Bytes::new(), PAGE_KEYS_MAX, false).await?;
                count += names.len();
            }
        }
        Ok(Reply::count(count))
    }))
}
