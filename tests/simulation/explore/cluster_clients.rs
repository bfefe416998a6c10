//! Cluster clients of nodes with `resp.redirects`, whose database 0 has shards and evicts.
//!
//! During the faults, redirections must end, and a scan over all primaries must return every key or an error.
//! Afterwards, all nodes must redirect to the leaders, and eviction must take old keys of any shard first.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use kv::client::Client;
use kv_core::bucket::{BucketSettings, Eviction};
use kv_core::id::NodeId;
use kv_core::key::DEFAULT_BUCKET;
use kv_test_support::resp::leaves;
use kv_wire::group::ShardRoute;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::durability::KEY_PREFIX;
use super::lasting::ask;
use crate::redis_clients::{REPLY_TIMEOUT, RETRY_PAUSE};

const KEYS: usize = 24;
const REDIRECTIONS_MAX: usize = 4;
const BETWEEN_PRIMARIES: Duration = Duration::from_millis(700);
const SCAN_RETRY_TIME: Duration = Duration::from_secs(6);
/// A leader hands over only along a trusted link, and a link that has flapped is trusted after up to a minute.
const PATIENCE: Duration = Duration::from_secs(80);

pub fn bucket() -> BucketSettings {
    let limited = BucketSettings { max_bytes: Some(100_000), eviction: Eviction::Lru, ..BucketSettings::default() };
    BucketSettings { transactions: true, shards: 5, ..limited }
}

fn names() -> impl Iterator<Item = String> {
    (0..KEYS).map(|number| format!("{KEY_PREFIX}-slot{number}"))
}

async fn send(node: NodeId, line: &str) -> Result<Vec<String>, String> {
    let replies = timeout(REPLY_TIMEOUT, ask(&mut None, node, 0, line)).await.map_err(|_| "no reply")??;
    Ok(leaves(&replies[0]))
}

/// Of the first address, such as `n2:6380`, after a space.
fn node_in(text: &str) -> Option<NodeId> {
    text.split_once(" n")?.1.split_once(':')?.0.parse().ok().map(NodeId)
}

/// Returns the node that has run the command and its reply, or `None` after an error.
async fn follow(mut node: NodeId, line: &str) -> Result<Option<(NodeId, Vec<String>)>, String> {
    for _ in 0..REDIRECTIONS_MAX {
        match send(node, line).await {
            Err(error) if error.starts_with("-MOVED") => node = node_in(&error).ok_or(error)?,
            reply => return Ok(reply.ok().map(|reply| (node, reply))),
        }
    }
    Err(format!("{line} is redirected without end"))
}

async fn scan_primaries(seed: NodeId, is_reversed: bool) -> Option<BTreeSet<String>> {
    let nodes = send(seed, "CLUSTER NODES").await.ok()?.concat().replace("\\n", "\n");
    let deadline = Instant::now() + SCAN_RETRY_TIME;
    let mut found = BTreeSet::new();
    let mut primaries = Vec::from_iter(nodes.lines().filter(|line| line.contains("master")).filter_map(node_in));
    if is_reversed {
        primaries.reverse();
    }
    for primary in primaries {
        let mut cursor = "0".to_owned();
        loop {
            let Ok(mut page) = send(primary, &format!("SCAN {cursor}")).await else {
                timeout_at(deadline, sleep(RETRY_PAUSE)).await.ok()?;
                continue;
            };
            cursor = page.remove(0);
            found.extend(page);
            if cursor == "0" {
                break;
            }
        }
        sleep(BETWEEN_PRIMARIES).await;
    }
    Some(found)
}

pub async fn run(nodes: u32, duration: Duration) -> Result<(), String> {
    let end = Instant::now() + duration;
    let mut written = BTreeSet::new();
    for node in (1..=nodes).map(NodeId).cycle().take_while(|_| Instant::now() < end) {
        for name in names() {
            if follow(node, &format!("SETNX {name} 1")).await?.is_none() {
                break;
            }
            written.insert(name);
        }
        let scans = join_all([false, true].map(|is_reversed| scan_primaries(node, is_reversed))).await;
        if let Some(found) = scans.into_iter().flatten().find(|found| !found.is_superset(&written)) {
            return Err(format!("a scan over the primaries of node {node} lacks {:?}", &written - &found));
        }
        sleep(RETRY_PAUSE).await;
    }
    Ok(())
}

pub async fn finish(client: &Client, nodes: &[NodeId]) -> Result<(), String> {
    let deadline = Instant::now() + PATIENCE;
    while let Err(problem) = check_redirections(client, nodes).await {
        if Instant::now() > deadline {
            return Err(problem);
        }
        sleep(BETWEEN_PRIMARIES).await;
    }
    check_eviction(nodes[0]).await
}

async fn check_redirections(client: &Client, nodes: &[NodeId]) -> Result<(), String> {
    let routes = client.admin().shard_routes().await.remove(DEFAULT_BUCKET).unwrap_or_default();
    for (name, node) in names().zip(nodes.iter().cycle()) {
        let leader = ShardRoute::of_key(&routes, name.as_bytes()).map(|route| route.nodes[0]);
        let served = follow(*node, &format!("DEL {name}")).await?.map(|(served, _)| served);
        if served.is_none() || served != leader {
            return Err(format!("node {node} sends {name} to {served:?}, but its leader is {leader:?}"));
        }
    }
    Ok(())
}

/// A key of twice a shard's fair share must outlast older ones.
async fn check_eviction(node: NodeId) -> Result<(), String> {
    let run = async |line: String| follow(node, &line).await?.map(|(_, reply)| reply).ok_or(format!("{line} fails"));
    for name in names() {
        run(format!("SETRANGE {name} 3500 x")).await?;
    }
    sleep(Duration::from_secs(3)).await;
    run(format!("SETRANGE {KEY_PREFIX}-new 40000 x")).await?;
    sleep(Duration::from_secs(2)).await;
    let mut left = 0;
    for name in names() {
        left += usize::from(run(format!("EXISTS {name}")).await? == ["1"]);
    }
    let is_kept = run(format!("EXISTS {KEY_PREFIX}-new")).await? == ["1"];
    if is_kept && (8..=17).contains(&left) {
        return Ok(());
    }
    Err(format!("eviction has left {left} old keys where 16 fit; the newest is kept: {is_kept}"))
}
