//! What clients ask of a server: `COMMAND CONFIG GET INFO TIME MEMORY USAGE PUBLISH`.

use std::sync::Arc;

use super::values::{found, read};
use super::{Command, FAMILIES, Kind, Run, all, find};
use crate::api::http::metrics::resident_bytes;
use crate::api::resp::arguments::Arguments;
use crate::api::resp::deed::Clock;
use crate::api::resp::glob;
use crate::api::resp::protocol::Reply;
use crate::api::resp::refusal::Refusal;
use crate::api::resp::session::Session;
use crate::api::resp::step::{Begun, Step};
use crate::config::SyncPolicy;
use crate::core::access::{Need, Right};
use crate::core::request;
use crate::node::stats::{Counter, Outcome};

/// The Redis whose commands these are: clients choose by it what to send.
const REDIS_VERSION: &str = "7.0.0";
/// Sections of `INFO` by which clients tell what they have connected to, and whether it is ready: they need no grant.
const PUBLIC: [&str; 3] = ["Server", "Persistence", "Replication"];

pub const COMMANDS: &[Command] = &[
    Command::own("command", -1, Kind::Admin, "[COUNT | LIST | INFO [name ...] | DOCS [name ...]]", command),
    Command::own("config", -2, Kind::Admin, "GET pattern [pattern ...]", config)
        .note("settings are changed in the node's file"),
    Command::own("info", -1, Kind::Admin, "[section ...]", info).note("of this node"),
    Command::own("memory", -2, Kind::Read, "USAGE key [SAMPLES count]", memory)
        .keys([2, 2, 1])
        .note("bytes of key and values"),
    Command::new("time", 1, Kind::Admin, "", Run::Free(time)),
    Command::new("publish", 3, Kind::Admin, "channel message", Run::Free(publish))
        .note("there are no subscriptions: reaches nobody, and answers 0"),
];

fn time(_: &mut Arguments, clock: Clock) -> Result<Reply, Refusal> {
    let now_ms = clock();
    let parts = [now_ms / 1000, now_ms % 1000 * 1000];
    Ok(Reply::Array(parts.map(|part| Reply::text(part.to_string())).into()))
}

/// Libraries publish beside what they write, whether anybody listens or not.
fn publish(_: &mut Arguments, _: Clock) -> Result<Reply, Refusal> {
    Ok(Reply::Integer(0))
}

fn memory(arguments: &mut Arguments, session: &mut Session) -> Begun {
    let subcommand = arguments.option().unwrap_or_default();
    if subcommand != "USAGE" {
        return Err(Refusal::UnknownSubcommand { command: "memory", subcommand });
    }
    let key = session.key(arguments.bytes()?);
    let length = key.name.len();
    Ok(Step::ask(read(key, session), move |came, _| {
        let values = found(came)?.values;
        let bytes: usize = values.iter().map(request::Value::weight).sum();
        Ok(if values.is_empty() { Reply::Null } else { Reply::count(length + bytes) }.into())
    }))
}

fn command(arguments: &mut Arguments, _: &mut Session) -> Begun {
    let subcommand = arguments.option().unwrap_or_default();
    let reply = match subcommand.as_str() {
        "COUNT" => Reply::count(all().count()),
        "LIST" => Reply::Array(all().map(|command| Reply::text(command.name)).collect()),
        "INFO" if !arguments.is_empty() => {
            Reply::Array(arguments.all().map(|name| find(&name).map_or(Reply::Null, Command::describe)).collect())
        }
        "" | "INFO" => Reply::Array(all().map(Command::describe).collect()),
        "DOCS" => {
            let names: Vec<_> = arguments.all().collect();
            let is_asked = |command: &&Command| {
                names.is_empty() || names.iter().any(|name| command.name.as_bytes().eq_ignore_ascii_case(name))
            };
            let docs =
                FAMILIES.iter().flat_map(|(family, commands)| commands.iter().map(move |command| (*family, command)));
            let asked = docs.filter(|(_, command)| is_asked(command));
            Reply::map(asked.map(|(family, command)| (command.name, command.document(family))))
        }
        _ => return Err(Refusal::UnknownSubcommand { command: "command", subcommand }),
    };
    Ok(reply.into())
}

impl Command {
    /// Name, words, flags, and which words are keys.
    fn describe(&self) -> Reply {
        let flags: &[&str] = match self.kind {
            Kind::Open => &["fast", "no_auth"],
            Kind::Admin => &["fast"],
            Kind::Read => &["readonly"],
            Kind::Write | Kind::Edit => &["write", "denyoom"],
        };
        let flags = flags.iter().map(|flag| Reply::status(flag)).collect();
        let head = [Reply::text(self.name), Reply::Integer(self.words), Reply::Array(flags)];
        Reply::Array(head.into_iter().chain(self.keys.map(Reply::Integer)).collect())
    }

    /// What redis-cli shows of it (`HELP`, and while one types).
    fn document(&self, family: &'static str) -> Reply {
        let summary = if self.note.is_empty() { "As in Redis." } else { self.note };
        let usage = [("name", self.usage), ("type", "string"), ("display_text", self.usage)];
        let usage = Reply::map(usage.map(|(name, text)| (name, Reply::text(text))));
        let arguments = if self.usage.is_empty() { vec![] } else { vec![usage] };
        Reply::map([
            ("summary", Reply::text(summary)),
            ("since", Reply::text("1.0.0")),
            ("group", Reply::text(family)),
            ("arguments", Reply::Array(arguments)),
        ])
    }
}

/// What clients look at.
fn config(arguments: &mut Arguments, session: &mut Session) -> Begun {
    let subcommand = arguments.option().unwrap_or_default();
    if subcommand != "GET" {
        let reason =
            format!("CONFIG {subcommand} is not there: settings are in the node's configuration, limits and [resp]");
        return Err(Refusal::Other(reason));
    }
    session.caller.may(Need::All(Right::Watch))?;
    let node = &session.node.config.node;
    let is_durable = node.storage.sync == SyncPolicy::Always;
    let settings = [
        ("appendfsync", if is_durable { "always".into() } else { "everysec".into() }),
        ("appendonly", "yes".into()),
        ("databases", node.resp.databases.to_string()),
        ("maxclients", node.limits.connections_max.to_string()),
        ("maxmemory", "0".into()),
        ("maxmemory-policy", "noeviction".into()),
        ("proto-max-bulk-len", node.limits.object.value_bytes_max.to_string()),
        ("save", String::new()),
        ("timeout", "0".into()),
    ];
    let patterns: Vec<_> = arguments.all().map(|pattern| pattern.to_ascii_lowercase()).collect();
    let is_asked = |name: &str| patterns.iter().any(|pattern| glob::matches(pattern, name.as_bytes()));
    let asked = settings.into_iter().filter(|(name, _)| is_asked(name));
    Ok(Reply::map(asked.map(|(name, value)| (name, Reply::text(value)))).into())
}

fn info(arguments: &mut Arguments, session: &mut Session) -> Begun {
    let node = &session.node;
    // The listener has one too.
    let clients = Arc::strong_count(&session.shared) - 1;
    let memory = resident_bytes().unwrap_or_default();
    let kinds = [request::Kind::Read, request::Kind::Write];
    let requests: u64 =
        kinds.iter().flat_map(|kind| Outcome::ALL.iter().map(|outcome| node.stats.requests(*kind, *outcome))).sum();
    let view = node.ring.load();
    let port = node.config.node.resp.listen.as_deref().and_then(|listen| listen.rsplit(':').next()).unwrap_or_default();
    let sections = [
        (
            "Server",
            format!(
                "redis_version:{REDIS_VERSION}\r\nkv_version:{}\r\nredis_mode:standalone\r\nprocess_id:{}\r\ntcp_port:{port}\r\n",
                env!("CARGO_PKG_VERSION"),
                std::process::id(),
            ),
        ),
        ("Clients", format!("connected_clients:{clients}\r\nblocked_clients:0\r\n")),
        (
            "Memory",
            format!("used_memory:{memory}\r\nused_memory_human:{:.2}M\r\nmaxmemory:0\r\n", memory / f64::from(1 << 20)),
        ),
        (
            "Stats",
            format!(
                "total_connections_received:{}\r\ntotal_commands_processed:{requests}\r\n",
                node.stats.counted(Counter::Connections),
            ),
        ),
        // Every node takes writes: to a client it is a master without replicas of its own.
        ("Persistence", "loading:0\r\n".into()),
        ("Replication", "role:master\r\nconnected_slaves:0\r\n".into()),
        (
            "KV",
            format!(
                "node:{}\r\ncluster:{}\r\nring_epoch:{}\r\npartitions:{}\r\nreplication:{}\r\n",
                node.config.node.id,
                node.config.cluster.name,
                view.ring.epoch,
                view.ring.partitions(),
                view.ring.replication,
            ),
        ),
    ];
    let asked: Vec<String> = std::iter::from_fn(|| arguments.option()).collect();
    let is_all =
        asked.is_empty() || asked.iter().any(|section| ["ALL", "DEFAULT", "EVERYTHING"].contains(&&section[..]));
    let is_asked = |name: &str| is_all || asked.iter().any(|section| section.eq_ignore_ascii_case(name));
    if !is_all && sections.iter().any(|(name, _)| is_asked(name) && !PUBLIC.contains(name)) {
        session.caller.may(Need::All(Right::Watch))?;
    }
    let watches = session.caller.could(Need::All(Right::Watch));
    let shown = sections.into_iter().filter(|(name, _)| is_asked(name) && (watches || PUBLIC.contains(name)));
    Ok(Reply::Text(shown.map(|(name, lines)| format!("# {name}\r\n{lines}")).collect::<Vec<_>>().join("\r\n")).into())
}
