//! The commands about dumps, and `SHUTDOWN`.

use std::sync::Arc;

use bytes::Bytes;
use kv_config::SyncPolicy;
use kv_core::sync::lock;
use kv_resp::Reply;
use tokio::sync::oneshot;

use super::parameter::{Change, Parameter, infallible, invalid};
use super::task::{Scope, Task};
use crate::arguments::Arguments;
use crate::error::{CommandError, CommandResult};
use crate::session::Session;
use crate::store::persistence::{Ending, History, Job, Responder, SavePoint, State};
use crate::store::standalone::Standalone;

const ONLY_STANDALONE: &str = "only `kv-server redis` writes dumps. Acknowledged writes are already stored; for a \
                               copy, use `kv-cli backup` or `kv-cli export --format rdb`";
const NO_REPLICAS: &str = "KV cannot be the primary of a Redis replica. Use `redis-cli --rdb` for a copy";

pub const PARAMETERS: &[Parameter] = &[
    Parameter::fixed("appendfsync", get_fsync),
    Parameter {
        name: "appendonly",
        get: |session| yes_or_no(read(session, |state| state.is_aof_enabled).unwrap_or(true)),
        set: Some(set_aof),
    },
    Parameter { name: "save", get: get_save_points, set: Some(set_save_points) },
    Parameter::fixed("stop-writes-on-bgsave-error", |_| "no".into()),
];

fn server(session: &Session) -> CommandResult<Arc<Standalone>> {
    session.client.channel.shared.standalone.clone().ok_or_else(|| CommandError::other(ONLY_STANDALONE))
}

fn saving_server(session: &Session) -> CommandResult<Arc<Standalone>> {
    let server = server(session)?;
    server.persistence.refusal.map_or(Ok(server), |refusal| Err(CommandError::other(refusal)))
}

fn read<T>(session: &Session, get: impl FnOnce(&State) -> T) -> Option<T> {
    server(session).ok().map(|server| get(&server.persistence.state()))
}

fn yes_or_no(is_set: bool) -> String {
    if is_set { "yes" } else { "no" }.into()
}

fn parse_flag(name: &str, value: &str) -> CommandResult<bool> {
    match &*value.to_ascii_lowercase() {
        "yes" => Ok(true),
        "no" => Ok(false),
        _ => Err(invalid(name, "argument must be 'yes' or 'no'")),
    }
}

fn get_fsync(session: &Session) -> String {
    match session.node().config.node.storage.sync {
        SyncPolicy::Always => "always",
        SyncPolicy::Interval => "everysec",
        SyncPolicy::Never => "no",
    }
    .into()
}

fn set_aof(session: &Session, value: &str) -> CommandResult<Change> {
    let is_enabled = parse_flag("appendonly", value)?;
    let server = if is_enabled { saving_server(session) } else { server(session) }?;
    Ok(infallible(move || {
        server.persistence.state().is_aof_enabled = is_enabled;
        if is_enabled {
            schedule(&server, true);
        }
    }))
}

fn get_save_points(session: &Session) -> String {
    let points = read(session, |state| state.save_points.clone()).unwrap_or_default();
    Vec::from_iter(points.iter().map(|point| format!("{} {}", point.seconds, point.changes))).join(" ")
}

fn set_save_points(session: &Session, value: &str) -> CommandResult<Change> {
    let points = SavePoint::parse(value).ok_or_else(|| invalid("save", "Invalid save parameters"))?;
    let server = saving_server(session)?;
    Ok(infallible(move || server.persistence.state().save_points = points))
}

/// The section `Persistence` of `INFO`.
pub fn info_lines(session: &Session) -> String {
    let Ok(server) = server(session) else {
        return "loading:0\r\nasync_loading:0\r\nrdb_bgsave_in_progress:0\r\naof_rewrite_in_progress:0\r\n".into();
    };
    let mut state = server.persistence.state();
    let changes = state.changes(session.node());
    let flag = |is_set: bool| u8::from(is_set).to_string();
    let status = |history: &History| if history.has_failed { "err" } else { "ok" }.to_owned();
    let seconds = |time: Option<std::time::Duration>| time.map_or("-1".into(), |time| time.as_secs().to_string());
    let running = state.running.map(|(began, _)| began.elapsed());
    let is_rewriting = state.running.is_some_and(|(_, writes_aof)| writes_aof);
    let awaits_rewrite = state.jobs.iter().any(|job| matches!(job, Job::Save { writes_aof: true, .. }));
    let mut fields = vec![
        ("loading", flag(false)),
        ("async_loading", flag(false)),
        ("rdb_changes_since_last_save", changes.to_string()),
        ("rdb_bgsave_in_progress", flag(state.is_saving())),
        ("rdb_last_save_time", state.last_save_s.to_string()),
        ("rdb_last_bgsave_status", status(&state.rdb)),
        ("rdb_last_bgsave_time_sec", seconds(state.rdb.duration)),
        ("rdb_current_bgsave_time_sec", seconds(running)),
        ("rdb_saves", state.rdb.count.to_string()),
        ("rdb_last_cow_size", 0.to_string()),
        ("rdb_last_load_keys_loaded", state.loaded_keys.to_string()),
        ("aof_enabled", flag(state.is_aof_enabled)),
        ("aof_rewrite_in_progress", flag(is_rewriting || awaits_rewrite)),
        ("aof_rewrite_scheduled", flag(awaits_rewrite && state.running.is_some())),
        ("aof_last_rewrite_time_sec", seconds(state.aof.duration)),
        ("aof_current_rewrite_time_sec", seconds(running.filter(|_| is_rewriting))),
        ("aof_last_bgrewrite_status", status(&state.aof)),
        ("aof_rewrites", state.aof.count.to_string()),
        ("aof_last_write_status", status(&state.aof)),
        ("aof_last_cow_size", 0.to_string()),
    ];
    if state.is_aof_enabled {
        fields.extend(["aof_current_size", "aof_base_size"].map(|name| (name, state.aof.bytes.to_string())));
    }
    fields.iter().flat_map(|(name, value)| [*name, ":", value, "\r\n"]).collect()
}

async fn run_job<T>(server: &Standalone, job: impl FnOnce(Responder<T>) -> Job) -> CommandResult<T> {
    let (responder, result) = oneshot::channel();
    server.persistence.request(job(responder));
    let result = result.await.unwrap_or_else(|_| Err("the server is stopping".into()));
    result.map_err(|reason| CommandError::other(format!("no dump was written: {}", reason.replace('\n', " "))))
}

async fn save_now(server: &Standalone) -> CommandResult<()> {
    run_job(server, |done| Job::Save { writes_aof: false, opening: None, done: Some(done) }).await
}

/// Unlike Redis, it waits for a running save and then saves again, because backup jobs rarely check the reply.
pub fn save(_: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let server = saving_server(session)?;
    let client = session.client.clone();
    Ok(Task::new(Scope::AfterKeys, async move {
        client.caller.began("save");
        save_now(&server).await.map(|()| Reply::OK)
    }))
}

pub fn background_save(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let may_wait = arguments.skip_keyword("SCHEDULE");
    arguments.end()?;
    let server = saving_server(session)?;
    let client = session.client.clone();
    Ok(Task::new(Scope::AfterKeys, async move {
        let is_saving = server.persistence.state().is_saving();
        if is_saving && !may_wait {
            return Err(CommandError::other("Background save already in progress"));
        }
        client.caller.began("bgsave");
        start_or_schedule(&server, false).await;
        Ok(Reply::status(if is_saving { "Background saving scheduled" } else { "Background saving started" }))
    }))
}

pub fn rewrite_aof(_: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let server = saving_server(session)?;
    let client = session.client.clone();
    Ok(Task::new(Scope::AfterKeys, async move {
        let is_saving = server.persistence.state().is_saving();
        client.caller.began("bgrewriteaof");
        start_or_schedule(&server, true).await;
        Ok(Reply::status(match is_saving {
            true => "Background append only file rewriting scheduled",
            false => "Background append only file rewriting started",
        }))
    }))
}

/// Unless another save comes first, it returns once the moment of the dump is fixed, as after the fork of Redis.
async fn start_or_schedule(server: &Standalone, writes_aof: bool) {
    if server.persistence.state().is_saving() {
        return schedule(server, writes_aof);
    }
    let (opening, is_open) = oneshot::channel();
    server.persistence.request(Job::Save { writes_aof, opening: Some(opening), done: None });
    let Err(_) = is_open.await;
}

/// A waiting save serves every earlier request, which bounds the queue.
fn schedule(server: &Standalone, with_aof: bool) {
    let is_enough = |job: &Job| matches!(job, Job::Save { writes_aof, .. } if *writes_aof || !with_aof);
    let is_scheduled = server.persistence.state().jobs.iter().any(is_enough);
    if !is_scheduled {
        server.persistence.request(Job::Save { writes_aof: with_aof, opening: None, done: None });
    }
}

pub fn last_save(_: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let server = server(session)?;
    Ok(Task::new(Scope::Keys(vec![]), async move {
        Ok(Reply::Integer(server.persistence.state().last_save_s.cast_signed()))
    }))
}

/// Accepts what `redis-cli --rdb` sends before `SYNC`.
pub fn configure_replica(arguments: &mut Arguments, _: &mut Session) -> CommandResult {
    while let Some(option) = arguments.keyword() {
        let value = arguments.optional().ok_or(CommandError::Syntax)?;
        match &*option {
            "CAPA" | "RDB-ONLY" => {}
            "RDB-FILTER-ONLY" if value.is_empty() => {}
            "RDB-FILTER-ONLY" => return Err(CommandError::other("KV sends only whole dumps; use FUNCTION DUMP")),
            _ => return Err(CommandError::other(NO_REPLICAS)),
        }
    }
    Ok(Reply::OK)
}

/// The connection closes after the dump. No commands follow it, as they would for a replica.
pub fn sync(_: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let server = server(session)?;
    let client = session.client.clone();
    Ok(Task::new(Scope::AfterKeys, async move {
        client.caller.began("sync");
        let (file, length) = run_job(&server, Job::Export).await?;
        *lock(&client.channel.ending) = Some(Ending::SendFile(file, length));
        Ok(Reply::Encoded(format!("${length}\r\n").into()))
    }))
}

/// Closes the connection, because a replica would go on with `SYNC` and replace its data over and over.
pub fn refuse_replica(_: &mut Arguments, session: &Session) -> CommandResult<Task> {
    // Other nodes refuse `SYNC` too.
    server(session).map_err(|_| CommandError::other(NO_REPLICAS))?;
    let client = session.client.clone();
    Ok(Task::new(Scope::AfterKeys, async move {
        *lock(&client.channel.ending) = Some(Ending::Close);
        Err(CommandError::other(NO_REPLICAS))
    }))
}

/// As in Redis, the connection closes without a reply.
pub fn shutdown(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let mut saves = None;
    let mut is_forced = false;
    while let Some(option) = arguments.keyword() {
        match &*option {
            "SAVE" if saves != Some(false) => saves = Some(true),
            "NOSAVE" if saves != Some(true) => saves = Some(false),
            "FORCE" => is_forced = true,
            "NOW" => {}
            "ABORT" => return Err(CommandError::other("No shutdown in progress.")),
            _ => return Err(CommandError::Syntax),
        }
    }
    let client = session.client.clone();
    let Ok(server) = server(session) else {
        return Err(CommandError::other("SHUTDOWN stops only `kv-server redis`; send this node SIGTERM"));
    };
    Ok(Task::new(Scope::AfterKeys, async move {
        client.caller.began("shutdown");
        // The client can learn of a failure only before the stop. The stop saves again if the data changes meanwhile.
        if saves == Some(true) && !is_forced {
            if let Some(refusal) = server.persistence.refusal {
                return Err(CommandError::other(format!("Errors trying to SHUTDOWN: {refusal}")));
            }
            save_now(&server).await.map_err(|_| CommandError::other("Errors trying to SHUTDOWN. Check logs."))?;
        }
        server.persistence.state().saves_at_stop = saves;
        client.channel.inbox.kill();
        server.is_stopping.send_replace(true);
        Ok(Reply::Encoded(Bytes::new()))
    }))
}
