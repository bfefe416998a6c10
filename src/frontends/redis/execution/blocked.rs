//! What both data paths need to know about a blocking command.

use std::cell::Cell;
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use kv_core::collection::{Kind, WRONG_TYPE};
use kv_core::key::Key;
use kv_node::runtime::env::Moment;
use kv_resp::Reply;

use crate::error::CommandError;
use crate::table::{Call, Flag};

/// The error of a command that was cancelled.
pub const CLOSING: CommandError =
    CommandError::Coded(std::borrow::Cow::Borrowed("TRYAGAIN the connection is closing; nothing was popped"));
/// After an attempt that was deferred, or that failed without an effect, such as during a change of primary.
pub const RETRY_DELAY: Duration = Duration::from_millis(200);

pub struct BlockedCall<'a> {
    pub call: Call,
    pub keys: Vec<Key>,
    pub deadline: Option<Moment>,
    pub is_cancelled: &'a Cell<bool>,
}

/// Registers no waker: the connection polls again after it has set the flag.
pub fn cancelled(is_cancelled: &Cell<bool>) -> impl Future<Output = ()> {
    poll_fn(|_| if is_cancelled.get() { Poll::Ready(()) } else { Poll::Pending })
}

/// `XREAD` keeps waiting if its key gets another type. `XREADGROUP` replies the error.
pub fn awaits_new_stream(call: &Call, reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if text == WRONG_TYPE)
        && call.stream_read().is_some_and(|read| read.group.is_none())
}

pub fn kind(call: &Call) -> Kind {
    call.command.awaited_kind().unwrap_or(Kind::Stream)
}

/// The same command with only one of the `key_count` keys that it waits for.
pub fn narrow(call: &Call, key: &Bytes, key_count: usize) -> Call {
    let words = match &call.words[..] {
        words if let Some(read) = call.stream_read() => {
            let id = &read.ids[read.keys.iter().position(|other| other == key).unwrap_or(0)];
            [&words[..words.len() - 2 * key_count], &[key.clone(), id.clone()]].concat()
        }
        [name, timeout, _, rest @ ..] if call.command.has(Flag::KeyCountAt(2)) => {
            [&[name.clone(), timeout.clone(), "1".into(), key.clone()], &rest[key_count..]].concat()
        }
        words => [&[words[0].clone(), key.clone()], &words[1 + key_count..]].concat(),
    };
    Call { command: call.command, words }
}
