//! `CONFIG`. The only setting that it can change belongs to the selected database.

use bytes::{Bytes, BytesMut};
use kv_config::SyncPolicy;
use kv_core::request::Kind;
use kv_resp::{Protocol, Reply};
use kv_transactions::state::EventFilter;

use super::task::{Scope, Task};
use crate::arguments::{Arguments, weight};
use crate::error::{CommandError, CommandResult, QUOTE_BYTES_MAX, needs_one_order, quote};
use crate::semantics::glob::{self, Pattern};
use crate::session::Session;
use crate::store::Client;
use crate::store::group::{StepKind, put_words};

const EVENTS: &str = "notify-keyspace-events";

pub fn get(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let (client, node) = (session.client.clone(), &session.node().config.node);
    let is_durable = node.storage.sync == SyncPolicy::Always;
    let (maxmemory, maxmemory_policy) = client.memory_limit();
    let settings = [
        ("appendfsync", if is_durable { "always".into() } else { "everysec".into() }),
        ("appendonly", "yes".into()),
        ("databases", node.resp.databases.to_string()),
        ("maxclients", node.limits.connections_max.to_string()),
        ("maxmemory", maxmemory.to_string()),
        ("maxmemory-policy", maxmemory_policy.into()),
        ("proto-max-bulk-len", node.limits.object.value_bytes_max.to_string()),
        ("save", String::new()),
        ("timeout", "0".into()),
    ];
    glob::check_length(weight(arguments.rest()))?;
    let patterns: Vec<_> = arguments.rest().iter().map(|pattern| Pattern::new(&pattern.to_ascii_lowercase())).collect();
    let is_requested = |name: &str| patterns.iter().any(|pattern| pattern.matches(name.as_bytes()));
    let requested = settings.into_iter().filter(|(name, _)| is_requested(name));
    let (mut shown, shows_events) =
        (Vec::from_iter(requested.map(|(name, value)| (name, Reply::text(value)))), is_requested(EVENTS));
    Ok(Task::new(Scope::AfterKeys, async move {
        if shows_events {
            shown.push((EVENTS, Reply::Bulk(event_filter(&client, None).await?)));
        }
        Ok(Reply::map(shown))
    }))
}

pub fn set(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let (pairs @ [.., [_, value]], []) = arguments.rest().as_chunks() else { return Err(CommandError::Syntax) };
    if let Some([name, _]) = pairs.iter().find(|[name, _]| !name.eq_ignore_ascii_case(EVENTS.as_bytes())) {
        return Err(CommandError::other(format!(
            "Unknown option or number of arguments for CONFIG SET - '{}': only {EVENTS} can be set; other settings \
             are read only at startup, and `kv-cli bucket set` sets max_bytes and eviction",
            quote(name, QUOTE_BYTES_MAX)
        )));
    }
    let filter = EventFilter::parse(value).ok_or_else(|| {
        CommandError::other(format!(
            "CONFIG SET failed (possibly related to argument '{EVENTS}') - Invalid event class character. Use \
             'Ag$lshzxeKEtmdn'."
        ))
    })?;
    let (client, database) = (session.client.clone(), session.database);
    if !filter.is_empty() && !client.is_transactional() {
        return Err(needs_one_order("keyspace notification", &client.bucket));
    }
    Ok(Task::new(Scope::AfterKeys, async move {
        let result = event_filter(&client, Some(filter.to_string().into())).await;
        client.caller.changed(&format!("{EVENTS}={filter} in database {database}"), &result);
        result.map(|_| Reply::OK)
    }))
}

async fn event_filter(client: &Client, new: Option<Bytes>) -> CommandResult<Bytes> {
    if !client.is_transactional() {
        return Ok(Bytes::new());
    }
    let (mut step, kind) = (BytesMut::new(), if new.is_some() { Kind::Write } else { Kind::Read });
    put_words(&mut step, StepKind::EventFilter, Protocol::Resp2, new.as_slice());
    Ok(client.submit(step, kind, None).await?.replies.next().unwrap_or_default())
}
