//! The clients of the last phase. Each runs until it is cancelled.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::pin::pin;
use std::time::Duration;

use kv::client::ClientError;
use kv_core::id::NodeId;
use kv_test_support::resp::{Redis, Reply, leaves};
use kv_wire::tree::TreeRequest;
use tokio::time::{Instant, sleep, timeout};

use super::{ORDINARY, POLL, Phase, QUIET_TIME, TRANSACTIONAL, bucket};
use crate::redis_clients::connect;

const PAUSE: Duration = Duration::from_millis(400);
/// A request that hangs must count as failed before the phase can end.
const PATIENCE: Duration = QUIET_TIME.saturating_sub(Duration::from_secs(2));
/// More than one packet.
const LARGE_BYTES: usize = 3000;

/// Sends a pipeline. The connection is opened if necessary, and closed after a failure.
pub async fn ask(redis: &mut Option<Redis>, node: NodeId, database: u32, lines: &str) -> Result<Vec<Reply>, String> {
    let mut open = match redis.take() {
        Some(open) => open,
        None => connect(node.0, &[&format!("SELECT {database}")]).await.ok_or("no connection")?,
    };
    let replies = open.ask_all(&Vec::from_iter(lines.split(';'))).await.ok_or("the connection was closed")?;
    if let Some(error) = replies.iter().flat_map(leaves).find(|leaf| leaf.starts_with('-')) {
        return Err(error);
    }
    *redis = Some(open);
    Ok(replies)
}

/// Pipelines on the key `#`, each with its last reply.
fn pipelines(database: u32, has_all_keys: bool) -> Vec<(String, String)> {
    let large = format!("SET # {};STRLEN #", "x".repeat(LARGE_BYTES));
    let length = LARGE_BYTES.to_string();
    let mut pipelines = vec![
        (large.as_str(), length.as_str()),
        ("INCR #;INCR #", "2"),
        ("HSET # field value;HGET # field", "\"value\""),
        ("SET # 1 NX;SET # 2 NX", "nil"),
        ("SADD # a b;SCARD #", "2"),
        ("RPUSH # a b;BLPOP # 1;LLEN #", "1"),
        ("ZADD # 1 a;EXPIRE # 100", "1"),
        ("XADD # * field value;XLEN #", "1"),
        ("MULTI;INCR #;INCR #;EXEC", "[1, 2]"),
        ("EVAL \"return redis.call('incr', KEYS[1])\" 1 #", "1"),
    ];
    if has_all_keys {
        pipelines.push(("DBSIZE;KEYS none*", "[]"));
    }
    if database == TRANSACTIONAL {
        pipelines.push(("SET # 1;WATCH #;MULTI;DEL #;EXEC", "[1]"));
    }
    pipelines.into_iter().map(|(lines, reply)| (lines.into(), reply.into())).collect()
}

impl Phase<'_> {
    async fn expect<T>(&self, what: &str, request: impl Future<Output = Result<T, impl Display>>) {
        let began = Instant::now();
        match timeout(PATIENCE, request).await {
            Ok(Ok(_)) => {}
            Ok(Err(error)) => self.fail(began, format!("{what}: {error}")),
            Err(_) => self.fail(began, format!("{what}: no reply")),
        }
    }

    /// Each pipeline has a new key, and follows an increment of a key that all nodes' clients use.
    pub(super) async fn send(&self, node: NodeId, database: u32) {
        let (shared, has_all_keys) = self.available_keys(database, "shared");
        let (keys, _) = self.available_keys(database, &format!("n{node}"));
        let pipelines = pipelines(database, has_all_keys);
        let rounds = keys.iter().zip(shared.iter().take(3).cycle()).zip(pipelines.iter().cycle().skip(node.0 as usize));
        let mut redis = None;
        for ((key, shared), (lines, expected)) in rounds {
            let lines = format!("INCR {shared};{}", lines.replace('#', key));
            let request = async {
                let reply = ask(&mut redis, node, database, &lines).await?.pop().expect("each command has a reply");
                let is_allowed = reply.to_string() == *expected || self.may_read_stale(node, database, key);
                if is_allowed {
                    Ok(())
                } else {
                    Err(format!("the last reply is {reply}; {}", self.describe_placement(database, key)))
                }
            };
            if self.majority.contains(&node) {
                self.expect(&format!("{lines:.70} in database {database} on n{node}"), request).await;
            } else {
                _ = timeout(PATIENCE, request).await;
            }
            sleep(PAUSE).await;
        }
    }

    /// This client reaches all nodes, and must choose among them.
    pub(super) async fn use_native_api(&self) {
        let keys = [ORDINARY, TRANSACTIONAL].map(|database| (bucket(database), self.available_keys(database, "any").0));
        for round in 0..usize::MAX {
            for (bucket, key) in keys.iter().filter_map(|(bucket, keys)| Some((bucket, keys.get(round)?))) {
                let request = async {
                    self.client.put(key, vec![b'x'; LARGE_BYTES]).bucket(bucket).await?;
                    self.client.get(key).bucket(bucket).await
                };
                self.expect(&format!("a native write and read of {bucket}/{key}"), request).await;
            }
            sleep(PAUSE).await;
        }
    }

    pub(super) async fn back_up(&self) {
        let has_shards = self.routes.values().flatten().all(|shard| self.is_majority_of(&shard.nodes));
        if !has_shards || !self.available_keys(ORDINARY, "any").1 {
            return;
        }
        loop {
            sleep(QUIET_TIME / 3).await;
            let backup = async {
                let mut backup = self.client.backup(&[]).await?;
                while backup.next_page().await?.is_some() {}
                Ok::<(), ClientError>(())
            };
            self.expect("a backup", backup).await;
        }
    }

    pub(super) async fn change_metadata(&self, node: NodeId) {
        loop {
            sleep(QUIET_TIME / 4).await;
            let data = vec![b'x'; LARGE_BYTES].into();
            let create = TreeRequest::Create { path: "/lasting-".into(), data, sequential: true, held: false };
            self.expect(&format!("a metadata change on n{node}"), self.client.tree_through(node, create)).await;
        }
    }

    /// A subscriber gets the messages of every healthy node. On another node, it may be disconnected instead.
    pub(super) async fn subscribe(&self, node: NodeId) {
        if !self.majority.contains(&node) {
            self.receive(node).await;
            return;
        }
        let publish = async {
            let mut redis = None;
            for number in 0..u32::MAX {
                let line = format!("PUBLISH lasting {node}:{number}");
                self.expect(&line, ask(&mut redis, node, ORDINARY, &line)).await;
                sleep(2 * PAUSE).await;
            }
        };
        let receive = async {
            loop {
                self.receive(node).await;
                self.fail(Instant::now(), format!("the subscriber on n{node} was disconnected"));
                sleep(POLL).await;
            }
        };
        tokio::join!(publish, receive);
    }

    /// Returns when the subscriber has been disconnected.
    async fn receive(&self, node: NodeId) -> Option<()> {
        let mut redis = connect(node.0, &[]).await?;
        redis.ask_all(&["SUBSCRIBE lasting"]).await?;
        let mut heard = BTreeMap::from_iter(self.majority.iter().map(|node| (node.to_string(), Instant::now())));
        let mut numbers = BTreeMap::new();
        loop {
            let mut next = pin!(redis.reply());
            let message = loop {
                if self.vanished.borrow().contains(&node) {
                    return None;
                }
                if let Some((from, _)) = heard.iter().find(|(_, at)| at.elapsed() > PATIENCE) {
                    self.fail(Instant::now(), format!("the subscriber on n{node} gets nothing from n{from}"));
                }
                if let Ok(message) = timeout(4 * POLL, &mut next).await {
                    break leaves(&message?);
                }
            };
            let (from, number) = message.get(2)?.split_once(':').expect("only this phase uses the channel");
            let number: u64 = number.parse().expect("only this phase uses the channel");
            heard.insert(from.into(), Instant::now());
            if let Some(last) = numbers.insert(from.to_owned(), number).filter(|last| last + 1 != number) {
                self.violate(format!("the subscriber on n{node} got message {number} of n{from} after {last}"));
            }
        }
    }
}
