//! `INFO`, and the reset of its counters.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use kv_core::access::{Need, Right};
use kv_node::NodeHandle;
use kv_node::clients::lister::keyspace;
use kv_node::stats::Counter;
use kv_resp::Reply;
use kv_wire::group::GroupReport;
use kv_wire::list::KeyCount;
use kv_wire::peer::TopicKind;
use kv_wire::workload::Api;
use nix::sys::resource::{UsageWho, getrusage};

use super::server::{MODULE_VERSION, REDIS_VERSION, mode};
use super::task::{Scope, Task};
use super::{latency, memory, persistence, replication};
use crate::arguments::Arguments;
use crate::error::CommandResult;
use crate::session::Session;
use crate::store::{Client, bucket_of};

type Lines = fn(&Session) -> String;

/// The sections that need no wait.
const SECTIONS: [(&str, Lines); 9] = [
    ("Server", server_lines),
    ("Clients", client_lines),
    ("Stats", |session| stats_lines(&session.client)),
    ("Persistence", persistence::info_lines),
    ("Replication", |session| replication::info_lines(session.node())),
    ("CPU", |_| cpu_lines()),
    ("Modules", |_| module_lines()),
    ("Cluster", cluster_lines),
    ("KV", kv_lines),
];
/// Clients read these sections of `INFO` when they connect, so they need no permission.
const PUBLIC_SECTIONS: [&str; 5] = ["Server", "Modules", "Persistence", "Replication", "Cluster"];

pub fn info(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let is_named = |name: &str| arguments.rest().iter().any(|section| section.eq_ignore_ascii_case(name.as_bytes()));
    let wants_all = arguments.rest().is_empty() || ["all", "default", "everything"].into_iter().any(is_named);
    let is_shown = |name: &str| {
        let need = if PUBLIC_SECTIONS.contains(&name) { Need::Login } else { Need::All(Right::Watch) };
        let is_wanted = if wants_all { session.caller().could(need) } else { is_named(name) };
        if is_wanted { session.caller().may(need).map(|()| true) } else { Ok(false) }
    };
    let mut shown = vec![];
    for (name, lines) in SECTIONS {
        if is_shown(name)? {
            shown.push(format!("# {name}\r\n{}", lines(session)));
        }
    }
    // A client that names one of these sections expects it to include its earlier commands.
    let is_ordered = ["Keyspace", "Commandstats", "Errorstats", "Latencystats"].into_iter().any(is_named);
    let scope = if is_ordered { Scope::AfterKeys } else { Scope::Keys(vec![]) };
    let age_max = if is_named("Keyspace") { Duration::ZERO } else { keyspace::RECENT };
    let is_asked_for = |name| [name, "all", "everything"].into_iter().any(is_named);
    let shows_commands = is_asked_for("Commandstats") && is_shown("Commandstats")?;
    let shows_latencies = is_asked_for("Latencystats") && is_shown("Latencystats")?;
    let (shows_memory, shows_errors) = (is_shown("Memory")?, is_shown("Errorstats")?);
    let has_groups = !session.node().ring.load().buckets.groups().is_empty();
    // Monitoring agents take every field named dbN for a line of the section Keyspace.
    let is_like_redis = session.client.channel.shared.standalone.is_some();
    let shows_groups = is_shown("Transactions")? && has_groups && (is_named("Transactions") || !is_like_redis);
    let shows_keyspace = is_shown("Keyspace")?;
    let client = session.client.clone();
    Ok(Task::new(scope, async move {
        if shows_memory {
            shown.push(memory::info_section(&client).await);
        }
        let statistics = &client.channel.shared.statistics;
        shown.extend(shows_commands.then(|| format!("# Commandstats\r\n{}", statistics.command_lines())));
        shown.extend(shows_errors.then(|| format!("# Errorstats\r\n{}", statistics.error_lines())));
        shown.extend(shows_latencies.then(|| latency::info_section(statistics)));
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

fn totals(client: &Client) -> [(&'static str, u64); 9] {
    let stats = &client.node().stats;
    let traffic = &client.channel.shared.statistics.traffic;
    let (hits, misses) = stats.hits_and_misses();
    [
        ("total_connections_received", stats.counted(Counter::Connections)),
        ("total_net_input_bytes", traffic.received_bytes.load(Relaxed)),
        ("total_net_output_bytes", traffic.sent_bytes.load(Relaxed)),
        ("rejected_connections", stats.workload.connections.refused(Api::Redis)),
        ("expired_keys", stats.counted(Counter::ExpiredKeys)),
        ("evicted_keys", client.evicted_keys()),
        ("keyspace_hits", hits),
        ("keyspace_misses", misses),
        ("total_forks", 0),
    ]
}

async fn transactions_section(node: &NodeHandle) -> String {
    let reports = node.group_reports().await;
    let lines = (0..node.config.node.resp.databases).filter_map(|database| {
        let bucket = bucket_of(node, database);
        let GroupReport { leader, term, voters, lag, keys, .. } =
            reports.iter().find(|report| report.bucket == bucket)?;
        let leader = leader.unwrap_or_default();
        Some(format!("db{database}:leader={leader},term={term},voters={voters},lag={lag},keys={keys}\r\n"))
    });
    format!("# Transactions\r\n{}", String::from_iter(lines))
}

async fn keyspace_section(node: &NodeHandle, age_max: Duration) -> String {
    let databases = Vec::from_iter((0..node.config.node.resp.databases).map(|database| bucket_of(node, database)));
    let has_ordinary = databases.iter().any(|bucket| !node.ring.load().buckets.settings(bucket).transactions);
    let counted = if has_ordinary { node.keyspace(age_max).await } else { None };
    let buckets = match counted {
        Some(buckets) => buckets,
        // The leaders of transactional buckets may answer even if the ordinary ones cannot be counted.
        None => {
            let count = |GroupReport { bucket, keys, expiring, .. }| (bucket.into(), KeyCount { keys, expiring });
            Arc::new(node.group_reports().await.into_iter().map(count).collect())
        }
    };
    let lines = databases.iter().enumerate().filter_map(|(database, bucket)| {
        let count = buckets.get(bucket).filter(|count| count.keys > 0)?;
        // No node sums the TTLs, so their average is known only if there are none.
        let average = if count.expiring == 0 { ",avg_ttl=0" } else { "" };
        Some(format!("db{database}:keys={},expires={}{average}\r\n", count.keys, count.expiring))
    });
    format!("# Keyspace\r\n{}", String::from_iter(lines))
}

fn server_lines(session: &Session) -> String {
    let node = session.node();
    let uptime_s = node.env.uptime().as_secs();
    let port = node.config.node.resp.listen.as_deref().and_then(|listen| listen.rsplit(':').next()).unwrap_or_default();
    format!(
        "redis_version:{REDIS_VERSION}\r\nkv_version:{}\r\nredis_mode:{}\r\nos:{} {}\r\narch_bits:{}\r\n\
         process_id:{}\r\nrun_id:{:016x}{:016x}{:08x}\r\nserver_time_usec:{}\r\n\
         tcp_port:{port}\r\nuptime_in_seconds:{uptime_s}\r\nuptime_in_days:{}\r\n",
        env!("CARGO_PKG_VERSION"),
        mode(node.redis.discovery.is_cluster_mode()),
        std::env::consts::OS,
        std::env::consts::ARCH,
        usize::BITS,
        std::process::id(),
        node.start.nonce,
        node.start.number,
        node.config.node.id.0,
        node.env.wall_ms() * 1000,
        uptime_s / 86_400,
    )
}

fn client_lines(session: &Session) -> String {
    let node = session.node();
    format!(
        "connected_clients:{}\r\nblocked_clients:{}\r\nmaxclients:{}\r\n",
        session.client.channel.shared.connections.count(),
        node.redis.waiters.count(),
        node.config.node.limits.connections_max
    )
}

fn module_lines() -> String {
    kv_module_types::names().map(|name| format!("module:name={name},ver={MODULE_VERSION},api=1\r\n")).collect()
}

fn cluster_lines(session: &Session) -> String {
    format!("cluster_enabled:{}\r\n", u8::from(session.node().redis.discovery.is_cluster_mode()))
}

fn kv_lines(session: &Session) -> String {
    let node = session.node();
    let view = node.ring.load();
    format!(
        "node:{}\r\ncluster:{}\r\nring_epoch:{}\r\npartitions:{}\r\nreplication:{}\r\n",
        node.config.node.id,
        node.config.cluster.name,
        view.ring.epoch,
        view.ring.partitions(),
        view.ring.replication,
    )
}

fn stats_lines(client: &Client) -> String {
    let statistics = &client.channel.shared.statistics;
    let mut lines = statistics.total_lines(&totals(client));
    lines += &statistics.rate_lines(client.node().env.uptime());
    for (name, kind) in [
        ("pubsub_channels", TopicKind::Channel),
        ("pubsub_patterns", TopicKind::Pattern),
        ("pubsubshard_channels", TopicKind::Shard),
    ] {
        lines += &format!("{name}:{}\r\n", client.node().redis.broker.topic_count(kind));
    }
    lines
}

fn cpu_lines() -> String {
    let lines = |(who, suffix)| {
        let usage = getrusage(who).ok()?;
        let [user, system] =
            [usage.user_time(), usage.system_time()].map(|time| format!("{}.{:06}", time.tv_sec(), time.tv_usec()));
        Some(format!("used_cpu_user{suffix}:{user}\r\nused_cpu_sys{suffix}:{system}\r\n"))
    };
    [(UsageWho::RUSAGE_SELF, ""), (UsageWho::RUSAGE_CHILDREN, "_children")].into_iter().filter_map(lines).collect()
}
