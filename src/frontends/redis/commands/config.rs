//! `CONFIG GET` and `CONFIG SET`. Setting a parameter to its current value always succeeds, and a change that would
//! have no effect never does.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_core::bucket::PropertyChanges;
use kv_core::glob::Pattern;
use kv_core::key::DEFAULT_BUCKET;
use kv_core::request::{Failure, Kind, Options};
use kv_node::NodeHandle;
use kv_node::stats::workload::ENTRIES_MAX;
use kv_resp::{Protocol, Reply};
use kv_transactions::state::{EventFilter, Language, LeaderRequest};
use kv_transactions::{Submission, Transactions};
use kv_wire::tree::{TreeFailure, TreeRequest};

use super::parameter::{Change, Parameter, infallible, invalid, parse_between};
use super::task::{Scope, Task};
use super::{acl, latency, memory, persistence, replication};
use crate::arguments::{Arguments, check_pattern_length, weight};
use crate::error::{CommandError, CommandResult, QUOTE_BYTES_MAX, quote};
use crate::session::Session;
use crate::store::group::{StepKind, encode_words};
use crate::store::memory::databases_in_use;
use crate::store::{Client, bucket_of};

const EVENTS: &str = "notify-keyspace-events";
const SLOW_THRESHOLD: &str = "slowlog-log-slower-than";
const SLOW_ENTRIES: &str = "slowlog-max-len";

const PARAMETERS: &[Parameter] = &[
    Parameter::fixed("databases", |session| session.node().config.node.resp.databases.to_string()),
    Parameter::fixed("maxclients", |session| session.node().config.node.limits.connections_max.to_string()),
    Parameter::fixed("proto-max-bulk-len", |session| session.client.bucket_limits().value_bytes_max.to_string()),
    Parameter { name: SLOW_THRESHOLD, get: get_slow_threshold, set: Some(set_slow_threshold) },
    Parameter { name: SLOW_ENTRIES, get: get_slow_entries, set: Some(set_slow_entries) },
    // Valkey's names for them.
    Parameter { name: "commandlog-execution-slower-than", get: get_slow_threshold, set: Some(set_slow_threshold) },
    Parameter { name: "commandlog-slow-execution-max-len", get: get_slow_entries, set: Some(set_slow_entries) },
    Parameter::fixed("tcp-keepalive", |session| session.node().config.node.resp.tcp_keepalive_s.to_string()),
    Parameter::fixed("timeout", |session| session.node().config.node.resp.idle_timeout_s.to_string()),
];

fn parameters() -> impl Iterator<Item = &'static Parameter> {
    [
        PARAMETERS,
        acl::PARAMETERS,
        latency::PARAMETERS,
        memory::PARAMETERS,
        persistence::PARAMETERS,
        replication::PARAMETERS,
    ]
    .into_iter()
    .flatten()
}

/// Without `notify-keyspace-events`, which only the database's leader knows.
fn values(session: &Session, is_requested: impl Fn(&str) -> bool) -> BTreeMap<&'static str, String> {
    let standalone = session.client.channel.shared.standalone.iter().flat_map(|server| &server.parameters);
    let mut values = BTreeMap::from_iter(standalone.filter(|(name, _)| is_requested(name)).cloned());
    for parameter in parameters().filter(|parameter| is_requested(parameter.name)) {
        values.insert(parameter.name, (parameter.get)(session));
    }
    values
}

pub fn get(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    check_pattern_length(weight(arguments.rest()))?;
    let patterns: Vec<_> = arguments.rest().iter().map(|pattern| Pattern::new(&pattern.to_ascii_lowercase())).collect();
    let is_requested = |name: &str| patterns.iter().any(|pattern| pattern.matches(name.as_bytes()));
    let mut shown =
        Vec::from_iter(values(session, is_requested).into_iter().map(|(name, value)| (name, Reply::text(value))));
    let shows_events = is_requested(EVENTS);
    let client = session.client.clone();
    Ok(Task::new(Scope::AfterKeys, async move {
        if shows_events {
            shown.push((EVENTS, Reply::Bulk(event_filter(&client).await?)));
        }
        Ok(Reply::map(shown))
    }))
}

pub fn set(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let (pairs, []) = arguments.rest().as_chunks() else { return Err(CommandError::Syntax) };
    // The last value of a name counts. An unknown name ends the loop, so the map stays small.
    let mut requested = BTreeMap::new();
    let current = values(session, |_| true);
    for [name, value] in pairs {
        let name = quote(name, QUOTE_BYTES_MAX).to_ascii_lowercase();
        let known = current.get_key_value(&*name).map(|(known, _)| *known).or((name == EVENTS).then_some(EVENTS));
        requested.insert(known.ok_or_else(|| not_settable(&name))?, value);
    }
    let mut changes = vec![];
    let mut requested = Vec::from_iter(requested);
    // `maxmemory` precedes `maxmemory-policy` if it rises, and follows it otherwise. The other order would combine the
    // lower limit with the wrong policy for a moment, and could evict keys that fit both before and after.
    if !requested.iter().any(|(name, value)| memory::raises_limit(session, name, value)) {
        requested.reverse();
    }
    for (name, value) in requested {
        let value = str::from_utf8(value).map_err(|_| invalid(name, "the value is not UTF-8"))?;
        if name == EVENTS {
            changes.push(set_events(session, value)?);
        } else if current[name] != value {
            changes.push(plan_change(session, name, value, &current[name])?);
        } else {
            changes.push(keep_value(session.clone(), name, value.into()));
        }
    }
    Ok(Task::new(Scope::AfterKeys, async move {
        for change in changes {
            change.await?;
        }
        Ok(Reply::OK)
    }))
}

/// For a value that is current when its command is planned. An earlier command of the transaction may still replace it.
fn keep_value(session: Session, name: &'static str, value: String) -> Change {
    Box::pin(async move {
        let current = &values(&session, |other| other == name)[name];
        if *current == value { Ok(()) } else { plan_change(&session, name, &value, current)?.await }
    })
}

/// The change writes its result to the audit log. A fixed value may only differ in case.
fn plan_change(session: &Session, name: &str, value: &str, current: &str) -> CommandResult<Change> {
    let Some(set) = parameters().find(|parameter| parameter.name == name).and_then(|parameter| parameter.set) else {
        let is_same = ["yes", "no", "always", "everysec"].contains(&current) && current.eq_ignore_ascii_case(value);
        return if is_same { Ok(Box::pin(async { Ok(()) })) } else { Err(not_settable(name)) };
    };
    let shown = if name == "requirepass" { acl::HIDDEN.into() } else { quote(value.as_bytes(), QUOTE_BYTES_MAX) };
    let description = format!("{name}={shown}");
    let change = set(session, value)?;
    let client = session.client.clone();
    Ok(Box::pin(async move {
        let result = change.await;
        client.caller.changed(&description, &result);
        result
    }))
}

fn not_settable(name: &str) -> CommandError {
    match name {
        "appendfsync" => return invalid(name, "it follows the setting storage.sync, which is read at startup"),
        "stop-writes-on-bgsave-error" => return invalid(name, "KV stores every write, so a failed save stops none"),
        _ => {}
    }
    let settable =
        Vec::from_iter(parameters().filter(|parameter| parameter.set.is_some()).map(|parameter| parameter.name));
    CommandError::other(format!(
        "Unknown option or number of arguments for CONFIG SET - '{name}': only {EVENTS}, {} can be changed; other \
         settings are read only at startup",
        settable.join(", ")
    ))
}

fn set_events(session: &Session, value: &str) -> CommandResult<Change> {
    let error = || invalid(EVENTS, "Invalid event class character. Use 'Ag$lshzxeKEtmdn'.");
    let filter = EventFilter::parse(value.as_bytes()).ok_or_else(error)?;
    let client = session.client.clone();
    if !filter.is_empty() {
        client.require_transactional("keyspace notification")?;
    }
    Ok(Box::pin(async move {
        let result = set_all_notifications(client.node(), filter).await.map_err(CommandError::from);
        client.caller.changed(&format!("{EVENTS}={filter}"), &result);
        result
    }))
}

fn get_slow_threshold(session: &Session) -> String {
    session.node().stats.workload.slow.threshold_us().to_string()
}

fn get_slow_entries(session: &Session) -> String {
    session.node().stats.workload.slow.capacity().to_string()
}

fn set_slow_threshold(session: &Session, value: &str) -> CommandResult<Change> {
    let threshold_us = parse_between(SLOW_THRESHOLD, value.as_bytes(), -1, i64::MAX)?;
    let stats = session.node().stats.clone();
    Ok(infallible(move || stats.workload.slow.set_threshold_us(threshold_us)))
}

fn set_slow_entries(session: &Session, value: &str) -> CommandResult<Change> {
    let entries = parse_between(SLOW_ENTRIES, value.as_bytes(), 0, ENTRIES_MAX as i64)?;
    let stats = session.node().stats.clone();
    Ok(infallible(move || stats.workload.slow.set_capacity(entries as usize)))
}

/// Sets `notify-keyspace-events` of all transactional databases, whether they are in use or not.
pub async fn set_all_notifications(node: &NodeHandle, filter: EventFilter) -> Result<(), Failure> {
    // The initial value goes first, so that a database which is created meanwhile gets it too.
    let initial = if filter.is_empty() { "none".into() } else { filter.to_string() };
    let mut changes = PropertyChanges::default();
    changes.add("initial_keyspace_events", &initial).map_err(|error| Failure::Invalid(error.to_string()))?;
    Transactions::of(node)?.configure_databases(&changes).await?;
    for database in databases_in_use(node) {
        set_notifications(node, database, filter).await.map_err(|failure| {
            Failure::OutcomeUnknown(format!("only some databases may have the new {EVENTS}; set it again: {failure}"))
        })?;
    }
    Ok(())
}

/// Passes `initial_keyspace_events` on to the databases that are in use, if `request` has just set that property.
pub async fn follow_bucket_change(node: &NodeHandle, request: &TreeRequest) -> Result<(), TreeFailure> {
    let TreeRequest::SetBucket { bucket, properties } = request else { return Ok(()) };
    let events = properties.iter().rfind(|(name, _)| bucket == DEFAULT_BUCKET && name == "initial_keyspace_events");
    let Some((_, letters)) = events else { return Ok(()) };
    let letters = if letters == "none" { "" } else { letters };
    let Some(filter) = EventFilter::parse(letters.as_bytes()) else { return Ok(()) };
    let result = set_all_notifications(node, filter).await;
    result.map_err(|failure| TreeFailure::OutcomeUnknown { reason: failure.to_string() })
}

/// Sets `notify-keyspace-events` of a transactional database without a client.
async fn set_notifications(node: &NodeHandle, database: u32, filter: EventFilter) -> Result<(), Failure> {
    let step = encode_words(StepKind::EventFilter, Protocol::Resp2, &[filter.to_string().into()]);
    for group in Transactions::of(node)?.shards(&bucket_of(node, database))? {
        let request = LeaderRequest::new(Language::Redis, Bytes::new(), step.clone());
        let options = &Options::default();
        group
            .slot()
            .submit(Submission { request, kind: Kind::Write, options, deadline: None, interrupt: None })
            .await?;
    }
    Ok(())
}

async fn event_filter(client: &Client) -> CommandResult<Bytes> {
    if !client.is_transactional() {
        return Ok(Bytes::new());
    }
    client.submit_to_first(encode_words(StepKind::EventFilter, Protocol::Resp2, &[]), Kind::Read).await
}
