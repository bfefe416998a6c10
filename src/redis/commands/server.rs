//! Commands about the node.

use std::time::Duration;

use bytes::Bytes;
use kv_core::access::{Need, Right};
use kv_core::request;
use kv_node::NodeHandle;
use kv_node::clients::lister::keyspace;
use kv_node::stats::storage::resident_bytes;
use kv_node::stats::{Counter, Outcome};
use kv_resp::Reply;
use kv_wire::group::GroupReport;
use kv_wire::workload::Api;

use super::task::{Scope, Task};
use crate::arguments::Arguments;
use crate::error::{CommandError, CommandResult};
use crate::session::Session;
use crate::store::{Client, bucket_of};

/// Clients choose their commands by this version.
pub const REDIS_VERSION: &str = "8.8.0";
const MODULE_VERSION: i64 = 80800;
/// Clients read these sections of `INFO` when they connect, so they need no permission.
const PUBLIC_SECTIONS: [&str; 5] = ["Server", "Modules", "Persistence", "Replication", "Cluster"];

pub fn time(_: &mut Arguments, now_ms: u64) -> CommandResult {
    let parts = [now_ms / 1000, now_ms % 1000 * 1000];
    Ok(Reply::Array(parts.map(|part| Reply::text(part.to_string())).into()))
}

/// The reply of `MODULE LIST`.
pub fn modules() -> Reply {
    let modules = kv_modules::names().map(|name| {
        Reply::map([
            ("name", Reply::text(name)),
            ("ver", Reply::Integer(MODULE_VERSION)),
            ("path", Reply::text("")),
            ("args", Reply::Array(vec![])),
        ])
    });
    Reply::Array(modules.collect())
}

/// The kind of server that `INFO` and `HELLO` report.
pub fn mode(is_cluster_mode: bool) -> &'static str {
    if is_cluster_mode { "cluster" } else { "standalone" }
}

pub fn info(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let is_named = |name: &str| arguments.rest().iter().any(|section| section.eq_ignore_ascii_case(name.as_bytes()));
    let wants_all = arguments.rest().is_empty() || ["all", "default", "everything"].into_iter().any(is_named);
    let is_shown = |name: &str| {
        let need = if PUBLIC_SECTIONS.contains(&name) { Need::Login } else { Need::All(Right::Watch) };
        let is_wanted = if wants_all { session.caller().could(need) } else { is_named(name) };
        if is_wanted { session.caller().may(need).map(|()| true) } else { Ok(false) }
    };
    let mut shown = vec![];
    for (name, lines) in info_sections(session) {
        if is_shown(name)? {
            shown.push(format!("# {name}\r\n{lines}"));
        }
    }
    // A client that names one of these sections expects it to include its earlier commands.
    let is_ordered = ["Keyspace", "Commandstats", "Errorstats"].into_iter().any(is_named);
    let scope = if is_ordered { Scope::AfterKeys } else { Scope::Keys(vec![]) };
    let age_max = if is_named("Keyspace") { Duration::ZERO } else { keyspace::RECENT };
    let shows_commands = ["Commandstats", "all", "everything"].into_iter().any(is_named) && is_shown("Commandstats")?;
    let (shows_memory, shows_errors) = (is_shown("Memory")?, is_shown("Errorstats")?);
    let has_groups = !session.node().ring.load().buckets.groups().is_empty();
    let (client, shows_groups, shows_keyspace) =
        (session.client.clone(), is_shown("Transactions")? && has_groups, is_shown("Keyspace")?);
    Ok(Task::new(scope, async move {
        if shows_memory {
            shown.push(memory_section(&client).await);
        }
        let statistics = &client.channel.shared.statistics;
        shown.extend(shows_commands.then(|| format!("# Commandstats\r\n{}", statistics.command_lines())));
        shown.extend(shows_errors.then(|| format!("# Errorstats\r\n{}", statistics.error_lines())));
        if shows_groups {
            shown.push(transactions_section(client.node()).await);
        }
        if shows_keyspace {
            shown.push(keyspace_section(client.node(), age_max).await);
        }
        Ok(Reply::Text(shown.join("\r\n")))
    }))
}

pub fn reset_statistics(_: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let client = session.client.clone();
    Ok(Task::new(Scope::AfterKeys, async move {
        client.caller.began("config resetstat");
        client.channel.shared.statistics.reset(&totals(&client));
        Ok(Reply::OK)
    }))
}

/// As in Redis, the connection closes without a reply.
pub fn shutdown(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    while let Some(option) = arguments.keyword() {
        match &*option {
            "NOSAVE" | "SAVE" | "NOW" | "FORCE" => {}
            "ABORT" => return Err(CommandError::other("No shutdown in progress.")),
            _ => return Err(CommandError::Syntax),
        }
    }
    let client = session.client.clone();
    let Some(standalone) = client.channel.shared.standalone.clone() else {
        return Err(CommandError::other("SHUTDOWN stops only `kv-server redis`; send this node SIGTERM"));
    };
    Ok(Task::new(Scope::AfterKeys, async move {
        client.caller.began("shutdown");
        client.channel.inbox.kill();
        standalone.is_stopping.send_replace(true);
        Ok(Reply::Encoded(Bytes::new()))
    }))
}

fn totals(client: &Client) -> [(&'static str, u64); 8] {
    let stats = &client.node().stats;
    let (kinds, (hits, misses)) = ([request::Kind::Read, request::Kind::Write], stats.hits_and_misses());
    let requests = kinds.iter().flat_map(|kind| Outcome::ALL.iter().map(|outcome| stats.requests(*kind, *outcome)));
    [
        ("total_connections_received", stats.counted(Counter::Connections)),
        ("total_commands_processed", requests.sum()),
        ("rejected_connections", stats.workload.connections.refused(Api::Redis)),
        ("expired_keys", stats.expired_keys()),
        ("evicted_keys", client.evicted_keys()),
        ("keyspace_hits", hits),
        ("keyspace_misses", misses),
        ("total_forks", 0),
    ]
}

/// Alerts divide `used_memory` by `maxmemory`, so if the database has a limit, both describe the database.
async fn memory_section(client: &Client) -> String {
    let ((maxmemory, policy), resident) = (client.memory_limit(), resident_bytes().unwrap_or_default() as f64);
    let used = if maxmemory > 0 { client.node().limited_bytes(&client.bucket).await as f64 } else { resident };
    format!(
        "# Memory\r\nused_memory:{used}\r\nused_memory_human:{:.2}M\r\nused_memory_rss:{resident}\r\n\
         maxmemory:{maxmemory}\r\nmaxmemory_policy:{policy}\r\n",
        used / f64::from(1 << 20)
    )
}

async fn transactions_section(node: &NodeHandle) -> String {
    let reports = node.group_reports().await;
    let lines = (0..node.config.node.resp.databases).filter_map(|database| {
        let bucket = bucket_of(database);
        let GroupReport { leader, term, voters, lag, keys, .. } =
            reports.iter().find(|report| report.bucket == bucket)?;
        let leader = leader.unwrap_or_default();
        Some(format!("db{database}:leader={leader},term={term},voters={voters},lag={lag},keys={keys}\r\n"))
    });
    format!("# Transactions\r\n{}", String::from_iter(lines))
}

async fn keyspace_section(node: &NodeHandle, age_max: Duration) -> String {
    let buckets = node.keyspace(age_max).await.unwrap_or_default();
    let lines = (0..node.config.node.resp.databases).filter_map(|database| {
        let count = buckets.get(&bucket_of(database))?;
        Some(format!("db{database}:keys={},expires={},avg_ttl=0\r\n", count.keys, count.expiring))
    });
    format!("# Keyspace\r\n{}", String::from_iter(lines))
}

fn info_sections(session: &Session) -> [(&'static str, String); 8] {
    let node = session.node();
    let shared = &session.client.channel.shared;
    let (clients, uptime_s) = (shared.connections.count(), node.env.uptime().as_secs());
    let view = node.ring.load();
    let port = node.config.node.resp.listen.as_deref().and_then(|listen| listen.rsplit(':').next()).unwrap_or_default();
    [
        (
            "Server",
            format!(
                "redis_version:{REDIS_VERSION}\r\nkv_version:{}\r\nredis_mode:{}\r\narch_bits:{}\r\n\
                 process_id:{}\r\nrun_id:{:016x}{:016x}{:08x}\r\nserver_time_usec:{}\r\n\
                 tcp_port:{port}\r\nuptime_in_seconds:{uptime_s}\r\nuptime_in_days:{}\r\n",
                env!("CARGO_PKG_VERSION"),
                mode(node.redis.discovery.is_cluster_mode()),
                usize::BITS,
                std::process::id(),
                node.start.nonce,
                node.start.number,
                node.config.node.id.0,
                node.env.wall_ms() * 1000,
                uptime_s / 86_400,
            ),
        ),
        (
            "Clients",
            format!(
                "connected_clients:{clients}\r\nblocked_clients:{}\r\nmaxclients:{}\r\n",
                node.redis.waiters.count(),
                node.config.node.limits.connections_max
            ),
        ),
        ("Stats", shared.statistics.total_lines(&totals(&session.client))),
        // Every node takes writes: to a client it is a master without replicas of its own.
        (
            "Persistence",
            "loading:0\r\nasync_loading:0\r\nrdb_bgsave_in_progress:0\r\naof_rewrite_in_progress:0\r\n".into(),
        ),
        ("Replication", "role:master\r\nconnected_slaves:0\r\n".into()),
        (
            "Modules",
            kv_modules::names().map(|name| format!("module:name={name},ver={MODULE_VERSION},api=1\r\n")).collect(),
        ),
        ("Cluster", format!("cluster_enabled:{}\r\n", u8::from(node.redis.discovery.is_cluster_mode()))),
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
    ]
}
