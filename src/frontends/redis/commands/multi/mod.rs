//! Commands that take several keys, written in terms of single-key commands on a [`Keyspace`].
//!
//! If all keys of a call are the same, the keyspace is that key's entry and the call is one atomic step. Otherwise it
//! is the cluster, and only each single-key command is atomic.

pub mod algebra;
mod combination;
mod keyspace;
mod members;
pub mod moves;
pub mod per_key;
pub mod pops;
pub mod sort;
mod sources;
pub mod streams;
pub mod strings;
mod timeout;

use std::time::Duration;

use bytes::Bytes;
pub use keyspace::{Keyspace, MultiFunction};
pub use timeout::parse_timeout_ms;

use crate::arguments::Arguments;
use crate::error::CommandResult;

/// Validates a blocking command. Returns the keys that it waits on and its timeout, which is `None` for forever.
pub fn blocking(mut arguments: Arguments) -> CommandResult<(Vec<Bytes>, Option<Duration>)> {
    if matches!(arguments.command(), "blmove" | "brpoplpush") {
        moves::ListMove::parse(&mut arguments).map(|call| (vec![call.source.clone()], call.timeout))
    } else if arguments.command().starts_with("xread") {
        streams::StreamRead::parse(arguments).map(|call| (call.keys.to_vec(), call.timeout))
    } else {
        pops::Pop::parse(&mut arguments).map(|call| (call.keys.to_vec(), call.timeout))
    }
}
