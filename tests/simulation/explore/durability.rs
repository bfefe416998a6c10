//! The durability workload: unique values under unique keys, some of which are overwritten or deleted once. In a bucket
//! with `collections = merge`, each value is the only member of a set.

use std::collections::VecDeque;
use std::io::BufRead;
use std::iter;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use kv::client::{Client, Context, QuorumSize};
use kv_checkers::history::durability::Event;
use kv_checkers::history::{What, WriteId};
use kv_core::bucket::BucketKind;
use kv_core::id::NodeId;
use kv_core::key::Key;
use kv_test_support::resp::{Reply, leaves};
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep, timeout};

use super::Exploration;
use super::census::Census;
use crate::cluster::SimCluster;
use crate::plan::Plan;
use crate::recorder::Recorder;
use crate::redis_clients::connect;

pub const KEY_PREFIX: &str = "durable";
pub const MERGING_DATABASE: u32 = 3;

const VALUE_PREFIX: &str = "<value ";
const VALUE_DIGITS: usize = 6;
const PAUSE_MAX: Duration = Duration::from_millis(250);
/// Short, so that a client also writes to the nodes and buckets that a fault has spared.
const WRITE_TIMEOUT: Duration = Duration::from_millis(500);
const FORMING_TIMEOUT: Duration = Duration::from_secs(20);
/// Their slots are in different quarters of the range, so they reach every shard.
const PROBE_TAGS: [char; 4] = ['a', 'b', 'c', 'd'];

fn value(write: WriteId) -> String {
    format!("{VALUE_PREFIX}{:0VALUE_DIGITS$}", write.0)
}

fn parse(value: &[u8]) -> Option<WriteId> {
    str::from_utf8(value.strip_prefix(VALUE_PREFIX.as_bytes())?).ok()?.parse().ok().map(WriteId)
}

/// The values that a stored record or log entry contains.
pub fn values_in(mut bytes: &[u8]) -> impl Iterator<Item = WriteId> {
    let all = bytes;
    // Unlike a loop over the bytes, this search is fast without optimization.
    let starts = iter::from_fn(move || {
        bytes.skip_until(VALUE_PREFIX.as_bytes()[0]).ok().filter(|skipped| *skipped > 0)?;
        Some(all.len() - bytes.len() - 1)
    });
    starts.filter_map(|start| parse(all[start..].get(..VALUE_PREFIX.len() + VALUE_DIGITS)?))
}

pub struct Workload {
    plan: Rc<Plan>,
    settings: Exploration,
    census: Rc<Census>,
    recorder: Arc<Recorder>,
}

impl Workload {
    /// `None` if the plan has no such workload.
    pub fn new(cluster: &SimCluster) -> Option<Workload> {
        let SimCluster { plan, census, recorder, .. } = cluster;
        Some(Workload {
            settings: plan.exploration.clone()?,
            plan: plan.clone(),
            census: census.clone(),
            recorder: recorder.clone(),
        })
    }

    pub async fn run_host(&self, host: u32, client: &Client) {
        let mut rng = StdRng::seed_from_u64(self.plan.seed ^ ((u64::from(host) + 1) << 44));
        let mut acknowledged = VecDeque::new();
        let start = Instant::now();
        while self.plan.part.has(&format!("client{host}")) && start.elapsed() < self.plan.duration() {
            sleep(rng.random_range(Duration::ZERO..PAUSE_MAX)).await;
            if !self.plan.part.has(&format!("second{}", start.elapsed().as_secs())) {
                continue;
            }
            let write = self.recorder.next_write();
            if rng.random_ratio(1, 4)
                && let Some((key, context)) = acknowledged.pop_front()
            {
                if rng.random() {
                    self.put(client, &key, write, Some(context)).await;
                } else {
                    self.delete(client, key, context).await;
                }
                continue;
            }
            let (name, bucket) = self.settings.buckets.iter().choose(&mut rng).expect("the plan has a bucket");
            let key = Key::new(name.clone(), format!("{KEY_PREFIX}{}", write.0));
            if bucket.kind() == BucketKind::Merging {
                self.add_member(NodeId(rng.random_range(1..=self.plan.node_count())), &key, write).await;
            } else if let Some(context) = self.put(client, &key, write, None).await {
                acknowledged.push_back((key, context));
            }
        }
    }

    async fn put(&self, client: &Client, key: &Key, write: WriteId, context: Option<Context>) -> Option<Context> {
        self.census.register(write, key);
        let put = client.put(&key.name, value(write)).bucket(&key.bucket).context(&context);
        let written = timeout(WRITE_TIMEOUT, put).await.ok().and_then(Result::ok);
        self.record_put(key, write, written.is_some());
        Some(written?.context)
    }

    async fn add_member(&self, node: NodeId, key: &Key, write: WriteId) {
        self.census.register(write, key);
        let command = format!("SADD {} \"{}\"", key.name.escape_ascii(), value(write));
        let reply = send_to_merging_bucket(node, "R 1", command).await;
        self.record_put(key, write, matches!(reply, Some(Reply::Integer(_))));
    }

    fn record_put(&self, key: &Key, write: WriteId, is_acknowledged: bool) {
        if is_acknowledged {
            self.recorder.count("writes: acknowledged");
        }
        let neighborhood = self.census.neighborhood(key);
        self.recorder.record(What::Durability(Event::Put { key: key.clone(), write, is_acknowledged, neighborhood }));
    }

    async fn delete(&self, client: &Client, key: Key, context: Context) {
        let delete = client.delete(&key.name).bucket(&key.bucket).context(&context);
        let is_acknowledged = matches!(timeout(WRITE_TIMEOUT, delete).await, Ok(Ok(_)));
        let bucket = self.census.bucket(&key);
        let mut quorum = usize::from(bucket.w.of(bucket.n.unwrap_or(self.settings.replication)));
        // After a forced removal, a majority of the remaining voters commits.
        if bucket.transactions {
            let remaining = self.recorder.ring().members().iter().filter(|member| member.weight > 0).count();
            quorum = quorum.min(remaining / 2 + 1);
        }
        let position = self.census.position(&key);
        self.recorder.record(What::Durability(Event::Deleted { key, position, quorum, is_acknowledged }));
    }

    pub async fn wait_until_writable(&self, client: &Client) -> Result<(), String> {
        let deadline = Instant::now() + FORMING_TIMEOUT;
        loop {
            match self.probe(client).await {
                Err(_) if Instant::now() < deadline => sleep(PAUSE_MAX).await,
                result => return result,
            }
        }
    }

    /// Writes to every bucket and shard.
    async fn probe(&self, client: &Client) -> Result<(), String> {
        let put = async |bucket: &str, tag| {
            let result = client.put(format!("{KEY_PREFIX}{{{tag}}}"), "probe").bucket(bucket).await;
            result.map_err(|error| format!("bucket {bucket} is not writable: {error}"))
        };
        let puts = self.settings.buckets.keys().flat_map(|bucket| PROBE_TAGS.map(|tag| put(bucket, tag)));
        try_join_all(puts).await.map(drop)
    }

    /// Reads every key from all its replicas. Records nothing unless all requests succeed.
    pub async fn read_all(&self, client: &Client, node: NodeId) -> Result<(), String> {
        self.probe(client).await?;
        let mut reads = vec![];
        for keys in Vec::from_iter(self.census.keys()).chunks(32) {
            reads.extend(try_join_all(keys.iter().map(|key| self.read(client, node, key))).await?);
        }
        for read in reads {
            self.recorder.record(What::Durability(read));
        }
        Ok(())
    }

    async fn read(&self, client: &Client, node: NodeId, key: &Key) -> Result<Event, String> {
        let identify = |value: &[u8]| parse(value).unwrap_or(WriteId::GARBAGE);
        let values = if self.census.bucket(key).kind() == BucketKind::Merging {
            match send_to_merging_bucket(node, "R all", format!("SMEMBERS {}", key.name.escape_ascii())).await {
                Some(members @ Reply::Array(_)) => {
                    leaves(&members).iter().map(|member| identify(member.as_bytes())).collect()
                }
                other => return Err(format!("{key} is not readable: {other:?}")),
            }
        } else {
            let read = client.get(&key.name).bucket(&key.bucket).r(QuorumSize::All).pr(QuorumSize::All).await;
            let read = read.map_err(|error| format!("{key} is not readable: {error}"))?;
            read.values.iter().map(|value| identify(&value.bytes)).collect()
        };
        Ok(Event::Read { key: key.clone(), values })
    }
}

async fn send_to_merging_bucket(node: NodeId, quorums: &str, command: String) -> Option<Reply> {
    let mut redis = connect(node.0, &[&format!("SELECT {MERGING_DATABASE}"), &format!("KV.QUORUM {quorums}")]).await?;
    timeout(WRITE_TIMEOUT, redis.ask_all(&[command])).await.ok()??.pop()
}
