//! Decides which shards of a transactional bucket run a command.

use kv_core::shard::Shard;

use crate::error::CommandResult;
use crate::execution::slots::common_slot;
use crate::store::Client;
use crate::table::{Call, Gather, Handler};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Destination {
    One(Shard),
    /// The command names no key. If it uses one, the shard that it reaches sends it on.
    Any,
    /// The shards of its keys.
    Several,
    All,
}

/// For a command outside of a transaction.
#[inline]
pub fn destination(call: &Call, client: &Client) -> CommandResult<Destination> {
    if client.is_sharded() || call.command.gather == Some(Gather::Steps) {
        among_shards(call, client)
    } else {
        Ok(Destination::One(Shard::ONLY))
    }
}

fn among_shards(call: &Call, client: &Client) -> CommandResult<Destination> {
    if call.command.uses_all_keys() {
        return Ok(Destination::All);
    }
    if matches!(call.command.handler, Handler::PerKey(..)) {
        let first = client.shard_of_key(&call.words[1]);
        let is_one = call.keys().skip(1).all(|name| client.shard_of_key(name) == first);
        return Ok(if is_one { Destination::One(first) } else { Destination::Several });
    }
    let slot = common_slot(&mut call.declared_keys())?;
    Ok(slot.map_or(Destination::Any, |slot| Destination::One(client.shard_of_slot(slot))))
}
