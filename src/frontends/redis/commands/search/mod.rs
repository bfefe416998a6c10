//! The `FT.*` commands. `kv_search` has their semantics, and the shards keep the indexes.
//!
//! Each command has two forms. The leader of a bucket's only shard runs it whole, also in a transaction or script.
//! Otherwise a task on the client's node asks each shard for its [part](run_part), and combines the parts.

pub mod cursors;
pub mod definitions;
mod parts;
pub mod queries;
mod replies;
mod shards;

use bytes::Bytes;
use kv_core::msgpack;
use kv_resp::Reply;

use self::parts::Part;
use super::atomic::Database;
use crate::error::{CommandError, CommandResult};

/// Runs a [`crate::store::group::StepKind::Search`].
pub fn run_part(words: &[Bytes], database: &mut Database) -> CommandResult {
    let [command, index, rest @ ..] = words else { return Err(CommandError::Syntax) };
    let Some(index) = parts::find(index, database)? else { return Ok(Reply::Null) };
    let part = match &command[..] {
        b"ft.dropindex" => Ok(Part::Deleted(definitions::run_drop_step(&index, rest, database)?)),
        command => queries::partial(&index, command, rest, database),
    };
    Ok(Reply::Bulk(msgpack::encode(&(index.fingerprint, part.map_err(|error| error.to_string()))).into()))
}
