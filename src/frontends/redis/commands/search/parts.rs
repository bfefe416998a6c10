//! What the client's node and the shards exchange for an `FT.*` command.

use std::sync::Arc;

use bytes::Bytes;
use kv_core::access::{Need, Right};
use kv_core::msgpack;
use kv_core::request::Kind;
use kv_core::shard::Shard;
use kv_resp::{Protocol, Reply};
use kv_search::Found;
use kv_transactions::state::indexes::{Description, Index};
use kv_transactions::{Group, Transactions};
use kv_wire::index::IndexDefinition;
use serde::{Deserialize, Serialize};

use crate::commands::atomic::Database;
use crate::error::{CommandError, CommandResult, QUOTE_BYTES_MAX, quote};
use crate::store::group::{StepKind, decode_reply, encode_words};
use crate::store::{Client, unexpected_answer};

/// Takes the place of a query's command. The index, a [`kv_search::Phase`] and the command follow, and then the
/// command's other arguments.
pub const PHASE: &str = "ft.phase";

#[derive(Serialize, Deserialize)]
pub enum Part {
    Info(IndexDefinition, Description),
    /// With the position at which `FT.DROPINDEX DD` continues.
    Deleted(Option<Bytes>),
    /// The answer to [`PHASE`].
    Found(Box<Found>),
}

/// The fingerprint of the shard's definition, and its part or its error reply. `None` if it lacks the index.
pub type Response = Option<(u64, Result<Part, String>)>;

pub async fn ask(client: &Client, shard: Shard, kind: Kind, words: &[Bytes]) -> CommandResult<Response> {
    let step = encode_words(StepKind::Search, Protocol::Resp2, words);
    match decode_reply(&mut client.submit(shard, step, kind, None).await?.replies.next().unwrap_or_default()) {
        Some(Reply::Null) => Ok(None),
        Some(Reply::Error(message)) => Err(CommandError::Coded(message)),
        Some(Reply::Bulk(encoded)) => {
            let decoded = client.workers().compute(encoded.len(), move || msgpack::decode(&encoded).ok()).await;
            Ok(Some(decoded.ok_or_else(unexpected_answer)?))
        }
        _ => Err(unexpected_answer().into()),
    }
}

/// The shard that decides the definitions. `None` if the bucket cannot have indexes.
pub fn first_shard(client: &Client) -> Option<Shard> {
    if client.is_transactional() { client.shards().next() } else { None }
}

pub fn groups(client: &Client) -> CommandResult<Vec<Arc<Group>>> {
    Ok(Transactions::of(client.node())?.shards(&client.bucket)?)
}

pub fn coded(reply: String) -> CommandError {
    CommandError::Coded(reply.into())
}

/// Clients look for parts of these texts, which differ between versions of Redis and Valkey.
pub fn no_index(command: &str, name: &[u8]) -> CommandError {
    let name = quote(name, QUOTE_BYTES_MAX);
    coded(match command {
        "ft.info" | "ft.alter" | "ft.tagvals" => format!("Unknown index name. Index not found: {name}"),
        _ => format!("{name}: no such index"),
    })
}

pub fn find(name: &[u8], database: &mut Database) -> CommandResult<Option<Arc<Index>>> {
    database.access(|transaction| {
        transaction.prepare_search()?;
        Ok(transaction.catalog()?.find(name))
    })
}

pub fn may_read_some(index: &Index, database: &Database) -> bool {
    index.schema.prefixes.iter().any(|prefix| database.could(Need::Listing(&database.settings.bucket, prefix)))
}

/// The prefixes that the user may read, unless that is all of the index. Fails if it is none of it.
pub fn readable(index: &Index, database: &Database) -> CommandResult<Option<Vec<Bytes>>> {
    let bucket = &database.settings.bucket;
    let prefixes = &index.schema.prefixes;
    let reads_all = prefixes.iter().all(|prefix| database.could(Need::Key(Right::Read, bucket, prefix)));
    let Some(grants) = database.grants.as_ref().filter(|_| !reads_all) else { return Ok(None) };
    if !may_read_some(index, database) {
        let name = index.definition().name.escape_default();
        return Err(database.refuse(format!("NOPERM access denied: the user may read no key of the index '{name}'")));
    }
    Ok(Some(grants.readable(bucket, b"")))
}
