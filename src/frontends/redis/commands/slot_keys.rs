//! The subcommands of `CLUSTER` that list or count the keys of hash slots.

use kv_core::shard::SLOTS;
use kv_resp::Reply;

use super::keyspace::{authorize_listing, count_by_slot, count_in, list_in};
use super::task::{Scope, Task};
use crate::arguments::Arguments;
use crate::error::{CommandError, CommandResult};
use crate::session::Session;

fn parse_slot(number: i64) -> Option<u16> {
    u16::try_from(number).ok().filter(|slot| *slot < SLOTS)
}

pub(super) fn slot_argument(arguments: &mut Arguments) -> CommandResult<u16> {
    arguments.integer().ok().and_then(parse_slot).ok_or(CommandError::other("Invalid or out of range slot"))
}

pub fn count_keys_in_slot(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let slot = parse_slot(arguments.integer()?).ok_or(CommandError::other("Invalid slot"))?;
    let client = session.client.clone();
    authorize_listing(&client, b"*")?;
    Ok(Task::new(Scope::AllKeys, async move { count_in(&client, &client.counted_slots().only(slot)).await }))
}

pub fn keys_in_slot(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let valid = parse_slot(arguments.integer()?).zip(usize::try_from(arguments.integer()?).ok());
    let (slot, count) = valid.ok_or(CommandError::other("Invalid slot or number of keys"))?;
    let client = session.client.clone();
    authorize_listing(&client, b"*")?;
    Ok(Task::new(Scope::AllKeys, async move { list_in(&client, client.counted_slots().only(slot), b"*", count).await }))
}

/// Has only the key counts, as in Redis without `cluster-slot-stats-enabled`.
pub fn slot_stats(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let mut range = 0..=SLOTS - 1;
    let mut limit = usize::MAX;
    // The slots are sorted by their count times this.
    let mut direction = 0;
    if arguments.skip_keyword("SLOTSRANGE") {
        range = slot_argument(arguments)?..=slot_argument(arguments)?;
        arguments.end()?;
    } else if arguments.skip_keyword("ORDERBY") && arguments.skip_keyword("KEY-COUNT") {
        limit = 16;
        direction = -1;
    } else {
        return Err(CommandError::other("Unrecognized sort metric for ORDERBY."));
    }
    while let Some(option) = arguments.keyword() {
        match &*option {
            "LIMIT" => limit = arguments.at_least(1, "Limit has to lie in between 1 and 16384")?,
            "ASC" => direction = 1,
            "DESC" => direction = -1,
            _ => return Err(CommandError::Syntax),
        }
    }
    let client = session.client.clone();
    authorize_listing(&client, b"*")?;
    Ok(Task::new(Scope::AllKeys, async move {
        let own = client.counted_slots();
        let counts = count_by_slot(&client, &own).await?;
        let mut slots = Vec::from_iter(range.filter(|slot| own.contains(*slot)).map(usize::from));
        slots.sort_by_key(|slot| direction * counts[*slot] as i64);
        let describe =
            |slot| Reply::Array(vec![Reply::count(slot), Reply::map([("key-count", Reply::count(counts[slot]))])]);
        Ok(Reply::Array(slots.into_iter().take(limit).map(describe).collect()))
    }))
}
