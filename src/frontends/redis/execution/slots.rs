//! Checks the hash slots of a command: that an atomic one has a single slot, and that they belong to this node.

use bytes::Bytes;
use kv_core::shard::{Shard, hash_slot};
use kv_node::redis::SlotMap;

use crate::error::{CommandError, CommandResult, QUOTE_BYTES_MAX, quote};
use crate::session::Session;
use crate::store::Client;
use crate::table::{Access, Call};

pub const ALL_SLOTS: &str = "CROSSSLOT a command on all keys cannot be part of a transaction or script in a bucket \
                             with several shards; nothing was written. Send it by itself";

pub fn cross_slot(one: &[u8], other: &[u8]) -> CommandError {
    let one = quote(one, QUOTE_BYTES_MAX);
    let other = quote(other, QUOTE_BYTES_MAX);
    let message = format!(
        "CROSSSLOT Keys in request don't hash to the same slot: '{one}' and '{other}'; nothing was written. Give them \
         the same hash tag in braces, as in {{user1}}:name and {{user1}}:cart"
    );
    CommandError::Coded(message.into())
}

/// The `MOVED` error, if all keys of the command belong to the same other node.
pub fn redirection(call: &Call, map: &SlotMap, session: &Session) -> Option<CommandError> {
    if session.database != 0 || session.reads_anywhere && call.command.access == Access::Read {
        return None;
    }
    let mut slots = call.declared_keys().map(|name| hash_slot(name));
    let slot = slots.next()?;
    let primary = map.redirection(slot)?;
    let has_all = slots.all(|other| map.primaries.redirection(other) == Some(primary.node));
    let port = primary.port_for(session.caller().is_encrypted());
    has_all.then(|| CommandError::Coded(format!("MOVED {slot} {}:{port}", primary.host).into()))
}

/// The shard of keys that are used atomically.
pub fn common_shard<'a>(mut names: impl Iterator<Item = &'a Bytes>, client: &Client) -> CommandResult<Shard> {
    if !client.is_sharded() {
        return Ok(Shard::ONLY);
    }
    match common_slot(&mut names)? {
        Some(slot) => Ok(client.shard_of_slot(slot)),
        None => Ok(client.any_shard()?),
    }
}

/// Checks a command that joins a transaction.
pub fn check_queued(call: &Call, client: &Client) -> CommandResult<()> {
    match client.is_sharded() {
        true if call.command.uses_all_keys() => Err(CommandError::Coded(ALL_SLOTS.into())),
        true => common_slot(&mut call.declared_keys()).map(drop),
        false => Ok(()),
    }
}

pub fn common_slot(mut names: &mut dyn Iterator<Item = &Bytes>) -> CommandResult<Option<u16>> {
    let Some(first) = names.next() else { return Ok(None) };
    let slot = hash_slot(first);
    match Iterator::find(&mut names, |name| hash_slot(name) != slot) {
        Some(other) => Err(cross_slot(first, other)),
        None => Ok(Some(slot)),
    }
}
