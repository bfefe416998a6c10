//! Commands on one stream.

pub mod claims;
pub mod entries;
pub mod groups;
pub mod idempotency;
mod ids;
pub mod info;
mod progress;
pub mod removal;

use kv_core::collection::Collection;
use kv_core::collection::stream::{Consumer, Group, StreamEntry};
use kv_resp::Reply;

use crate::error::{CommandError, CommandResult, QUOTE_BYTES_MAX, quote};

fn syntax_error(reason: &str) -> CommandError {
    CommandError::other(format!("syntax error, {reason}"))
}

fn entry_reply((id, words): StreamEntry) -> Reply {
    Reply::Array(vec![ids::reply(id), Reply::Array(words.into_iter().map(Reply::Bulk).collect())])
}

fn entries_reply(entries: Vec<StreamEntry>) -> Reply {
    Reply::Array(entries.into_iter().map(entry_reply).collect())
}

fn visible_consumers(stream: &Collection, group: &Group) -> CommandResult<Vec<Consumer>> {
    Ok(stream.consumers(group)?.into_iter().filter(|consumer| !consumer.is_placeholder()).collect())
}

/// Redis words the error for a missing group differently in each family of commands.
#[derive(Clone, Copy)]
enum Family {
    Administration,
    Pending,
    Read,
}

fn find_group(stream: &Collection, key: &[u8], name: &[u8], family: Family) -> CommandResult<Group> {
    stream.group(name)?.ok_or_else(|| {
        let [key, name] = [key, name].map(|text| quote(text, QUOTE_BYTES_MAX));
        let message = match family {
            Family::Administration => format!("consumer group '{name}' for key name '{key}'"),
            Family::Pending => format!("key '{key}' or consumer group '{name}'"),
            Family::Read => format!("key '{key}' or consumer group '{name}' in XREADGROUP with GROUP option"),
        };
        CommandError::Coded(format!("NOGROUP No such {message}").into())
    })
}

fn or_unlimited(count: usize) -> usize {
    if count == 0 { usize::MAX } else { count }
}
