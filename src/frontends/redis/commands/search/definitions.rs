//! Creates, alters, lists and drops indexes and their aliases.

use bytes::Bytes;
use futures_util::future::join_all;
use kv_core::access::Need;
use kv_core::request::Kind;
use kv_core::shard::Shard;
use kv_resp::Reply;
use kv_search::Schema;
use kv_transactions::indexes;
use kv_transactions::state::indexes::{Index, UNKNOWN_INDEX};
use kv_wire::index::{IndexChange, IndexDefinition};

use super::parts::{self, Part, coded, no_index};
use crate::arguments::Arguments;
use crate::commands::atomic::Database;
use crate::commands::{Scope, Task};
use crate::error::{CommandError, CommandResult, needs_one_order};
use crate::session::Session;
use crate::store::group::{StepKind, decode_reply, encode_words};
use crate::store::{Client, denials, unexpected_answer};

/// Also returns the name of the index whose documents must be deleted first.
fn parse(arguments: &mut Arguments) -> CommandResult<(IndexChange, Option<Bytes>)> {
    let text = |word: &Bytes| {
        String::from_utf8(word.to_vec()).map_err(|_| CommandError::other("the name of an index or alias must be UTF-8"))
    };
    let first = arguments.bytes()?;
    let name = text(first)?;
    let change = match arguments.command() {
        "ft.create" => {
            IndexChange::Create(IndexDefinition { name, arguments: arguments.rest().into(), aliases: vec![] })
        }
        "ft.aliasdel" => IndexChange::DeleteAlias(name),
        "ft.dropindex" => {
            // redis-py 4 and 5 send an empty argument in place of `DD`.
            let has_deletes = !arguments.skip_keyword("") && arguments.skip_keyword("DD");
            return arguments.end().map(|()| (IndexChange::Drop(name), has_deletes.then(|| first.clone())));
        }
        other => {
            IndexChange::AddAlias { alias: name, index: text(arguments.bytes()?)?, may_exist: other != "ft.aliasadd" }
        }
    };
    Ok((change, None))
}

pub fn change(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let client = session.client.clone();
    let (change, emptied) = parse(arguments)?;
    client.caller.may(Need::Listing(&client.bucket, b""))?;
    match change {
        _ if parts::first_shard(&client).is_some() => {}
        // Clients drop an index before they create it, and expect only this error.
        IndexChange::Drop(_) => return Err(coded(UNKNOWN_INDEX.into())),
        _ => return Err(needs_one_order("an index", &client.bucket)),
    }
    Ok(Task::new(Scope::AllKeys, async move {
        let groups = parts::groups(&client)?;
        if let Some(name) = emptied {
            indexes::synchronize(&groups).await?;
            client.repeat_after_resharding(async || drop_with_documents(&client, &name).await).await?;
            indexes::complete_change(&groups).await?;
        } else {
            let result = indexes::change(&groups, change, client.caller.grants_in(&client.bucket)).await?;
            result.inspect_err(|reply| denials::audit(reply, &client.caller)).map_err(coded)?;
        }
        Ok(Reply::OK)
    }))
}

/// Every step checks the fingerprint, because another client may give the name or alias to another index meanwhile.
async fn drop_with_documents(client: &Client, name: &Bytes) -> CommandResult<()> {
    let first = client.shards().next().ok_or_else(unexpected_answer)?;
    let mut words = vec!["ft.dropindex".into(), name.clone()];
    let (fingerprint, _) = parts::ask(client, first, Kind::Write, &words).await?.ok_or(coded(UNKNOWN_INDEX.into()))?;
    client.caller.began(&format!("delete the documents of index {}", name.escape_ascii()));
    words.push(fingerprint.to_string().into());
    let next_position = |response| match response {
        Some((own, Ok(Part::Deleted(next)))) if own == fingerprint => Ok(next),
        _ => Err(CommandError::other("another client has changed the index")),
    };
    let delete_in = async |shard: Shard| {
        let mut next = Some(Bytes::new());
        while let Some(after) = next {
            next = next_position(parts::ask(client, shard, Kind::Write, &[&words[..], &[after]].concat()).await?)?;
        }
        Ok(())
    };
    let incomplete = |error: CommandError| match &error {
        CommandError::Store(failure) if client.is_resharded(first, failure) => error,
        _ => coded(format!("UNKNOWN some documents may be left, and the index was not dropped: {error}")),
    };
    join_all(client.shards().map(delete_in)).await.into_iter().collect::<CommandResult<()>>().map_err(incomplete)?;
    next_position(parts::ask(client, first, Kind::Write, &words).await?).map(drop).map_err(incomplete)
}

/// With a fingerprint and a position, this deletes some documents and returns the next position. With only the
/// fingerprint it drops the index, and without `words` it only checks the permissions.
pub(super) fn run_drop_step(index: &Index, words: &[Bytes], database: &mut Database) -> CommandResult<Option<Bytes>> {
    authorize(index, database)?;
    if words.first().is_none_or(|fingerprint| *fingerprint != index.fingerprint.to_string()) {
        return Ok(None);
    }
    let mut next = words.get(1).cloned();
    if next.is_none() {
        let change = IndexChange::Drop(index.definition().name.clone());
        change_indexes(change, database)?;
    }
    let turn_end = database.transaction.turn_end();
    while let Some(after) = next.take_if(|_| !database.transaction.has_used_turn(turn_end)) {
        next = database.access(|transaction| transaction.delete_documents(index, &after))?;
    }
    Ok(next)
}

pub fn change_in_shard(arguments: &mut Arguments, database: &mut Database) -> CommandResult {
    let (change, emptied) = parse(arguments)?;
    let emptied = emptied.map(|name| parts::find(&name, database)).transpose()?.flatten();
    change_indexes(change, database)?;
    let mut next = Some(Bytes::new());
    while let Some((index, after)) = emptied.as_ref().zip(next) {
        next = database.access(|transaction| transaction.delete_documents(index, &after))?;
    }
    Ok(Reply::OK)
}

/// The first shard reads and replaces the definition in one step, so that no concurrent change is lost.
pub fn alter(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let client = session.client.clone();
    client.caller.may(Need::Listing(&client.bucket, b""))?;
    let words = [&[arguments.command().into()], arguments.rest()].concat();
    parts::first_shard(&client).ok_or_else(|| no_index("ft.alter", &words[1]))?;
    let step = encode_words(StepKind::Command, session.protocol, &words);
    Ok(Task::new(Scope::AllKeys, async move {
        let mut reply = client.submit_to_first(step, Kind::Write).await?;
        if let Reply::Error(message) = decode_reply(&mut reply).ok_or_else(unexpected_answer)? {
            return Err(CommandError::Coded(message));
        }
        indexes::complete_change(&parts::groups(&client)?).await?;
        Ok(Reply::OK)
    }))
}

pub fn alter_in_shard(arguments: &mut Arguments, database: &mut Database) -> CommandResult {
    let name = arguments.bytes()?;
    let index = parts::find(name, database)?.ok_or_else(|| no_index("ft.alter", name))?;
    // The errors of the new definition would reveal the fields.
    authorize(&index, database)?;
    let mut definition = index.definition().clone();
    definition.arguments = Schema::alter(&definition.arguments, arguments.rest())?;
    change_indexes(IndexChange::Replace(definition), database)?;
    Ok(Reply::OK)
}

pub fn list(_: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let client = session.client.clone();
    let step = encode_words(StepKind::Command, session.protocol, &["ft._list".into()]);
    Ok(Task::new(Scope::AllKeys, async move {
        if parts::first_shard(&client).is_none() {
            return Ok(Reply::Set(vec![]));
        }
        client.submit_to_first(step, Kind::Read).await.map(Reply::Encoded)
    }))
}

pub fn list_in_shard(_: &mut Arguments, database: &mut Database) -> CommandResult {
    database.access(|transaction| transaction.prepare_search())?;
    let catalog = database.transaction.catalog()?;
    let visible = catalog.indexes.iter().filter(|index| parts::may_read_some(index, database));
    Ok(Reply::Set(visible.map(|index| Reply::text(&index.definition().name)).collect()))
}

fn authorize(index: &Index, database: &Database) -> CommandResult<()> {
    let result = database.transaction.authorize_index(&index.schema, database.grants.as_ref());
    result.map_err(|reply| database.refuse(reply))
}

fn change_indexes(change: IndexChange, database: &mut Database) -> CommandResult<()> {
    let grants = database.grants.clone();
    let result = database.access(|transaction| transaction.change_indexes(change, grants.as_ref()))?;
    result.map_err(|reply| database.refuse(reply))
}
