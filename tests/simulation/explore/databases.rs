//! Clients of databases that are created on demand and share `maxmemory`, as those of `kv-server redis` do. In
//! every other run they have the layout of a new cluster, where database 0 is `db0` and `default` is ordinary.
//!
//! During the faults, no node may take a database for unused after a write to it was acknowledged, or have its keys
//! after a drop was. Afterwards, a write to one database must evict the oldest keys of the others.

use std::time::Duration;

use futures_util::future::{join_all, try_join, try_join_all};
use kv::client::Client;
use kv_core::bucket::{BucketSettings, MemoryPolicy};
use kv_core::id::NodeId;
use kv_test_support::resp::{Redis, leaves};
use kv_wire::client::ClientRequest;
use tokio::time::{Instant, sleep, timeout};

use super::durability::KEY_PREFIX;
use super::lasting::ask;
use crate::redis_clients::{FINAL_READ_ATTEMPTS, REPLY_TIMEOUT, RETRY_PAUSE};

/// The other workloads use lower numbers.
const FIRST: u32 = 16;
const COUNT: u32 = 8;
/// Those of [`moves`](super::moves). `FIRST + COUNT` is for the write that causes the eviction.
pub const FOR_MOVES: [u32; 3] = [0, FIRST + COUNT + 1, FIRST + COUNT + 2];
/// The first of `COUNT` that are dropped.
const DROPPED: u32 = FIRST + COUNT + 3;
pub const ALL: u32 = DROPPED + COUNT;
/// The old keys that fit beside that write.
const FITTING_KEYS: u32 = 54;

/// The settings of the bucket `default`.
pub fn bucket(seed: u64) -> BucketSettings {
    let layout = match seed % 80 {
        32 => BucketSettings::default().with_transactions(true),
        _ => BucketSettings::of_new_cluster(),
    };
    BucketSettings {
        databases_on_demand: ALL,
        maxmemory: Some(100_000),
        maxmemory_policy: MemoryPolicy::AllkeysLru,
        ..layout
    }
}

/// Returns the last reply of a pipeline, or `None` after an error. `#` stands for the prefix of the keys.
pub async fn send(node: NodeId, database: u32, lines: &str) -> Option<String> {
    send_on(None, node, database, lines).await
}

/// Like [`send`], which connects only if `redis` is `None`.
pub async fn send_on(mut redis: Option<Redis>, node: NodeId, database: u32, lines: &str) -> Option<String> {
    let lines = lines.replace('#', KEY_PREFIX);
    let replies = timeout(REPLY_TIMEOUT, ask(&mut redis, node, database, &lines)).await.ok()?.ok()?;
    leaves(replies.last()?).pop()
}

/// For a healthy cluster.
pub async fn send_until_answered(nodes: &[NodeId], database: u32, lines: &str) -> Result<String, String> {
    for _ in 0..FINAL_READ_ATTEMPTS {
        if let Some(reply) = send(nodes[database as usize % nodes.len()], database, lines).await {
            return Ok(reply);
        }
        sleep(RETRY_PAUSE).await;
    }
    Err(format!("{lines} fails in database {database}"))
}

pub async fn run(client: Client, nodes: u32, duration: Duration) -> Result<(), String> {
    let end = Instant::now() + duration;
    let use_database = async |index: u32| {
        sleep(duration * index / COUNT).await;
        create_and_read(nodes, FIRST + index, end).await
    };
    let drop_database = async |index: u32| {
        sleep(duration * index / COUNT).await;
        drop_and_read(&client, nodes, DROPPED + index, end).await
    };
    try_join(try_join_all((0..COUNT).map(use_database)), try_join_all((0..COUNT).map(drop_database))).await.map(drop)
}

async fn create_and_read(nodes: u32, database: u32, end: Instant) -> Result<(), String> {
    let mut writer = database;
    while send(NodeId(writer % nodes + 1), database, "SET #0 1").await.is_none() {
        if Instant::now() > end {
            return Ok(());
        }
        writer += 1;
        sleep(RETRY_PAUSE).await;
    }
    let read = async |node| (node, send(NodeId(node), database, "EXISTS #0").await);
    for (node, reply) in join_all((1..=nodes).map(read)).await {
        if reply.is_some_and(|reply| reply != "1") {
            return Err(format!("node {node} lacks the acknowledged first write of database {database}"));
        }
    }
    Ok(())
}

async fn drop_and_read(client: &Client, nodes: u32, database: u32, end: Instant) -> Result<(), String> {
    // A write with an unknown outcome could take effect after the drop.
    if send(NodeId(database % nodes + 1), database, "SET #0 1").await.is_none() {
        return Ok(());
    }
    let request = ClientRequest::DropBucket { bucket: format!("db{database}"), only_checks: false };
    while client.admin().request(None, request.clone()).await.is_err() {
        if Instant::now() > end {
            return Ok(());
        }
        sleep(RETRY_PAUSE).await;
    }
    let read = async |node| (node, send(NodeId(node), database, "EXISTS #0").await);
    for (node, reply) in join_all((1..=nodes).map(read)).await {
        if reply.is_some_and(|reply| reply != "0") {
            return Err(format!("node {node} has a key of database {database} after its acknowledged drop"));
        }
    }
    Ok(())
}

pub async fn finish(nodes: &[NodeId]) -> Result<(), String> {
    let run = async |database: u32, lines: &str| send_until_answered(nodes, database, lines).await;
    let old = FIRST..FIRST + COUNT;
    let fill = Vec::from_iter((0..10).map(|key| format!("SETRANGE #{key} 1100 x"))).join(";");
    for database in old.clone() {
        run(database, &fill).await?;
    }
    sleep(Duration::from_secs(3)).await;
    run(old.end, "SETRANGE #0 40000 x").await?;
    sleep(Duration::from_secs(2)).await;
    let mut left = 0;
    for database in old.clone() {
        left += run(database, "DBSIZE").await?.parse::<u32>().map_err(|error| error.to_string())?;
    }
    let is_kept = run(old.end, "EXISTS #0").await? == "1";
    // Each database may evict one key more than its part.
    if is_kept && (FITTING_KEYS - COUNT..=FITTING_KEYS).contains(&left) {
        return Ok(());
    }
    Err(format!("maxmemory has left {left} old keys where {FITTING_KEYS} fit; the newest is kept: {is_kept}"))
}
