//! Sends the same commands to a cluster and to `redis-server`, and compares the replies.
//!
//! Traffic comes in episodes that start from empty databases. An episode ends at the first difference after which the
//! two servers may hold different data, so one run reports every distinct difference without its consequences.
//! `KV_EPISODE` runs only the episode with that number, and prints all of it.

mod collections;
mod comparison;
pub mod connection;
mod generator;
mod grammar;
mod large;
mod newer;
mod notifications;
mod samples;
mod specialized;
mod subscriptions;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::ops::ControlFlow;
use std::time::Instant;

use kv_test_support::nodes::{GATEWAY, Nodes, TIMING};
use kv_test_support::numbers::number;
use kv_test_support::programs::Release;
use kv_test_support::redis_server::RedisServer;
use kv_test_support::resp::Reply;

use self::collections::Theme;
use self::comparison::{Allowance, Comparison};
use self::connection::{Connection, Value};
use self::generator::{Command, Generator, Pipeline};
use self::grammar::{Class, Definition};
use self::notifications::Subscriber;

const CONNECTIONS: usize = 3;
/// Earlier commands printed with a difference.
const CONTEXT_COMMANDS: usize = 14;

fn themed_commands() -> impl DoubleEndedIterator<Item = &'static Definition> {
    let themes =
        [specialized::REDIS_8_THEMES, specialized::FIELD_TTL_THEMES, specialized::THEMES, collections::THEMES].concat();
    themes.into_iter().flatten().flat_map(|family| family.commands)
}

#[tokio::test]
async fn every_command_is_generated_or_exempt() {
    let nodes = Nodes::start(1).await;
    let reply = nodes.connect(1).await.ask_all(&["COMMAND LIST"]).await.unwrap().remove(0);
    let Reply::Array(names) = reply else { panic!("{reply}") };
    let mut served = BTreeSet::from_iter(names.iter().map(|name| name.to_string().trim_matches('"').to_uppercase()));
    // No packaged server has the modules, so `modules.rs` and `search.rs` test their commands.
    served.retain(|name| !name.contains('|') && !["JSON.", "BF.", "FT."].iter().any(|module| name.starts_with(module)));
    served.insert("UNKNOWN".into());
    let newer = [newer::REDIS_THEMES, newer::VALKEY_THEMES].concat().into_iter().flatten();
    let defined = themed_commands().chain(grammar::COMMANDS).chain(newer.flat_map(|family| family.commands));
    let generated = defined.map(|command| command.0).chain(grammar::TRANSACTIONAL).chain(subscriptions::COMMANDS);
    let listed = generated.chain(grammar::EXEMPT.iter().map(|exempt| exempt.0)).map(String::from).collect();
    let mismatched = Vec::from_iter(served.symmetric_difference(&listed));
    assert!(mismatched.is_empty(), "the command table and differential/grammar.rs disagree on {mismatched:?}");
}

/// Equals the `proto-max-bulk-len` of the Redis server.
const VALUE_LIMIT: &str = "[limits]\nvalue_bytes_max = 1048576\n";

#[tokio::test]
async fn random_commands_match_redis() {
    let Some(redis) = RedisServer::start_newer().await else { return };
    let nodes = Nodes::start(3).await;
    Runner::new(&redis, &nodes.addresses).run_random(Generator::episode);
}

#[tokio::test]
async fn random_commands_on_collections_match_redis() {
    let Some(redis) = RedisServer::start_newer().await else { return };
    let nodes = Nodes::start(3).await;
    Runner::new(&redis, &nodes.addresses).run_random(Generator::collection_episode);
}

#[tokio::test]
async fn random_commands_on_mergeable_values_match_redis() {
    let Some(redis) = RedisServer::start_newer().await else { return };
    let nodes = Nodes::start(3).await;
    nodes.enable_merging("default").await;
    for episode in [Generator::collection_episode, Generator::episode] {
        Runner::new(&redis, &nodes.addresses).merging().run_random(episode);
    }
}

#[tokio::test]
async fn random_transactions_on_transactional_buckets_match_redis() {
    let Some(redis) = RedisServer::start_newer().await else { return };
    let nodes = Nodes::prepare(kv_test_support::nodes::GATEWAY, VALUE_LIMIT).run_transactional(&[0, 1]).await;
    let leader = nodes.healthy_leader(0).await;
    let follower = leader % 3 + 1;
    let addresses = [leader, follower, GATEWAY].map(|id| nodes.address(id).to_owned());
    Runner::new(&redis, &addresses).run_random(Generator::transactional_episode);
}

/// A single server is the reference for the commands that Redis Cluster refuses.
#[tokio::test]
async fn random_commands_on_a_sharded_bucket_match_redis_cluster() {
    let nodes = Nodes::start_sharded(4, 5, &format!("{TIMING}{VALUE_LIMIT}")).await;
    for (redis, is_cluster) in [(RedisServer::start_cluster().await, true), (RedisServer::start_newer().await, false)] {
        let Some(redis) = redis else { return };
        let runner = Runner { is_cluster: Some(is_cluster), ..Runner::new(&redis, &nodes.addresses) };
        runner.run_themes([collections::THEMES, specialized::THEMES].concat().leak(), Generator::sharded_episode, 3000);
    }
}

#[tokio::test]
async fn specialized_commands_match_redis() {
    let Some(redis) = RedisServer::start_newer().await else { return };
    let nodes = Nodes::start(3).await;
    let runner = || Runner::new(&redis, &nodes.addresses);
    runner().run_themes(specialized::THEMES, Generator::collection_episode, 4000);
    nodes.enable_merging("default").await;
    runner().merging().run_themes(specialized::THEMES, Generator::collection_episode, 2000);
}

#[tokio::test]
async fn specialized_commands_on_transactional_buckets_match_redis() {
    let Some(redis) = RedisServer::start_newer().await else { return };
    let nodes = Nodes::prepare(kv_test_support::nodes::GATEWAY, VALUE_LIMIT).run_transactional(&[0, 1]).await;
    Runner::new(&redis, &nodes.addresses).run_themes(specialized::THEMES, Generator::transactional_episode, 6000);
}

#[tokio::test]
async fn notifications_match_redis() {
    let Some(redis) = RedisServer::start_newer().await else { return };
    let nodes = Nodes::start_single_transactional().await;
    let mut runner = Runner::new(&redis, &nodes.addresses);
    runner.subscribers = Some(Subscriber::pair(&redis.address, nodes.address(1)));
    runner.run_themes([collections::THEMES, specialized::THEMES].concat().leak(), Generator::stepwise_episode, 1000);
}

#[tokio::test]
async fn field_ttls_match_redis_8() {
    let Some(redis) = RedisServer::start_named("KV_REDIS_8").await else { return };
    compare_newer(redis, large::FIELD_TTL_CASES, specialized::FIELD_TTL_THEMES).await;
}

#[tokio::test]
async fn hash_commands_match_redis_8() {
    let Some(redis) = RedisServer::start_named("KV_REDIS_8").await else { return };
    compare_newer(redis, large::REDIS_8_CASES, specialized::REDIS_8_THEMES).await;
}

#[tokio::test]
async fn newer_commands_match_redis_8() {
    let Some(redis) = RedisServer::start_named("KV_REDIS_8").await else { return };
    compare_newer(redis, newer::CASES, newer::REDIS_THEMES).await;
}

#[tokio::test]
async fn newer_commands_match_valkey() {
    let Some(valkey) = RedisServer::start_named("KV_VALKEY").await else { return };
    let nodes = Nodes::start(1).await;
    let runner = Runner { compares_error_texts: false, ..Runner::new(&valkey, &nodes.addresses) };
    runner.run_themes(newer::VALKEY_THEMES, Generator::plain_episode, 1500);
}

async fn compare_newer(redis: RedisServer, cases: &[&str], themes: &'static [Theme]) {
    for is_transactional in [false, true] {
        let nodes = if is_transactional { Nodes::start_single_transactional().await } else { Nodes::start(3).await };
        let mut runner = Runner::new(&redis, &nodes.addresses);
        large::run_specialized(&mut runner, cases);
        runner.subscribers = is_transactional.then(|| Subscriber::pair(&redis.address, nodes.address(1)));
        runner.run_themes(themes, Generator::newer_episode, 1000 * themes.len() as u64);
    }
}

#[tokio::test]
async fn connection_commands_match_redis() {
    const EXACT: &str = "WAIT 0 0; WAIT x 0; WAIT 0 x; WAIT 0 -1; CLIENT REPLY ON; CLIENT REPLY x; CLIENT UNBLOCK 0; \
        CLIENT UNBLOCK x; CLIENT UNBLOCK 0 x; CLIENT GETREDIR; CLIENT TRACKINGINFO; CLIENT TRACKING OFF; \
        CLIENT TRACKING x; CLIENT CACHING YES; CONFIG GET notify-keyspace-events; OBJECT FREQ a; XINFO HELP x; \
        AUTH nobody secret; AUTH a b c";
    const WITH_KEYS: &str = "GET a b; PING a; UNKNOWN a; MSET a 1 b 2; EVAL x 2 a b c; ZUNIONSTORE a 2 b c; \
        BITOP OR a b; SORT a STORE b; GEORADIUS a 0 0 1 m STORE b; XREAD COUNT 1 STREAMS a b 0 0; \
        XINFO STREAM a; BLPOP a b 0";
    const CONTAINERS: &str = "ACL CLIENT COMMAND CONFIG MEMORY OBJECT PUBSUB SCRIPT XGROUP XINFO";
    let Some(redis) = RedisServer::start().await else { return };
    let nodes = Nodes::start(1).await;
    let mut runner = Runner::new(&redis, &nodes.addresses);
    let parse = |line: &str| Command::new(&Vec::from_iter(line.split(' ')));
    for protocol in ["2", "3"] {
        let mut commands = vec![Command::new(&["HELLO", protocol]).compared(Comparison::SameType)];
        commands.extend(EXACT.split("; ").map(parse));
        commands.extend(WITH_KEYS.split("; ").map(|line| parse(&format!("COMMAND GETKEYS {line}"))));
        commands.extend(CONTAINERS.split(' ').map(|name| Command::new(&[name, "HELP"]).compared(Comparison::SameType)));
        commands.into_iter().for_each(|command| runner.run(&[Pipeline { connection: 0, commands: vec![command] }]));
    }
    runner.finish();
}

#[tokio::test]
async fn a_cluster_with_a_node_of_the_previous_release_matches_a_single_server() {
    let Some(released) = Release::PREVIOUS.require("kv-server") else { return };
    let nodes = Nodes::start_mixed(&[3], &released).await;
    // The released node is a primary of every key, and has a client.
    let compare_with = |address: &str| Runner::with_reference(address, &nodes.addresses).run_random(Generator::episode);
    if std::env::var_os("KV_NEWER_REDIS").is_none() {
        // `make compat` must not need Redis. The other tests compare this build with it.
        compare_with(Nodes::start(1).await.address(1));
    } else if let Some(redis) = RedisServer::start_newer().await {
        compare_with(&redis.address);
    }
}

#[tokio::test]
async fn scripts_match_redis() {
    let Some(redis) = RedisServer::start_named("KV_REDIS_8").await else { return };
    let nodes = Nodes::start(3).await;
    let mut runner = Runner::new(&redis, &nodes.addresses);
    let corpus = fs::read_to_string("tests/redis/scripts.txt").unwrap();
    for (index, line) in corpus.lines().enumerate().filter(|(_, line)| !line.is_empty() && !line.starts_with("# ")) {
        for protocol in ["2", "3"] {
            let hello = Command::new(&["HELLO", protocol]).compared(Comparison::SameType);
            let key = format!("key:{index}:{protocol}");
            let mut eval = Command::new(&["EVAL", &line.replace("\\n", "\n"), "1", &key, "10", "b"]);
            eval.label = format!("scripts.txt:{}", index + 1);
            runner.run(&[Pipeline { connection: index % CONNECTIONS, commands: vec![hello, eval] }]);
        }
    }
    runner.finish();
}

struct Runner {
    /// Each connection to Redis, with its counterpart to a node.
    connections: Vec<(Connection, Connection)>,
    /// On Redis and on a node, if notifications are compared.
    subscribers: Option<[Subscriber; 2]>,
    is_merging: bool,
    /// KV words its errors as Redis does, and Valkey sometimes differently.
    compares_error_texts: bool,
    /// Set for a sharded bucket: whether Redis is in cluster mode.
    is_cluster: Option<bool>,
    episode: u64,
    compared: u64,
    allowed: BTreeMap<Allowance, usize>,
    /// The count and the shortest example of each kind of difference.
    differences: BTreeMap<String, (usize, String)>,
}

impl Runner {
    fn new(redis: &RedisServer, nodes: &[String]) -> Runner {
        Runner::with_reference(&redis.address, nodes)
    }

    fn with_reference(address: &str, nodes: &[String]) -> Runner {
        let pair = |node: &String| (Connection::open(address), Connection::open(node));
        let connections = nodes.iter().cycle().take(CONNECTIONS).map(pair).collect();
        let (allowed, differences) = Default::default();
        Runner {
            connections,
            subscribers: None,
            is_merging: false,
            compares_error_texts: true,
            is_cluster: None,
            episode: 0,
            compared: 0,
            allowed,
            differences,
        }
    }

    fn merging(self) -> Runner {
        Runner { is_merging: true, ..self }
    }

    fn run_random(self, episode: fn(&mut Generator) -> Vec<Pipeline>) {
        self.run_themes(collections::THEMES, episode, 4000);
    }

    fn run_themes(mut self, themes: &'static [Theme], episode: fn(&mut Generator) -> Vec<Pipeline>, commands: u64) {
        let mut generator = Generator::new(crate::redis::seed(), themes);
        let goal = number("KV_COMMANDS").unwrap_or(commands);
        let start = Instant::now();
        if let Some(only) = number("KV_EPISODE") {
            (0..only).for_each(|_| drop(episode(&mut generator)));
            self.episode = only;
            self.run(&episode(&mut generator));
            self.run(&generator::cleanup(generator.keys));
            return self.finish();
        }
        while self.compared < goal {
            let tenths = self.compared * 10 / goal;
            self.run(&episode(&mut generator));
            if self.compared * 10 / goal > tenths {
                println!("{} commands after {:.0?}", self.compared, start.elapsed());
            }
            let compared = self.compared;
            // The servers may hold different keys by now.
            let mut subscribers = self.subscribers.take();
            self.run(&generator::cleanup(generator.keys));
            subscribers.iter_mut().flatten().for_each(|subscriber| drop(subscriber.take()));
            self.subscribers = subscribers;
            (self.compared, self.episode) = (compared, self.episode + 1);
        }
        self.finish();
    }

    fn run(&mut self, episode: &[Pipeline]) {
        let mut transcript = vec![];
        for Pipeline { connection, commands } in episode {
            let (redis, kv) = &mut self.connections[*connection];
            let replies = match &commands[..] {
                [command] if command.class == Class::Sample => vec![samples::exchange(redis, kv, command)],
                _ => exchange(redis, commands).into_iter().zip(exchange(kv, commands)).collect(),
            };
            for (command, (redis, kv)) in commands.iter().zip(replies) {
                self.compared += 1;
                if self.compare(command, &redis, &kv, &transcript).is_break() {
                    return;
                }
                transcript.push((*connection, command, redis));
            }
            if let Some([redis, kv]) = self.subscribers.as_mut().map(|both| both.each_mut().map(Subscriber::take))
                && !notifications::agree(commands, &redis, &kv)
            {
                match Allowance::of_notifications(commands, &transcript) {
                    Some(allowance) => *self.allowed.entry(allowance).or_default() += 1,
                    None => self.record(&commands[0], &redis, &kv, &transcript),
                }
                return;
            }
        }
    }

    /// Breaks if the servers may now be in different states.
    fn compare(&mut self, command: &Command, redis: &Value, kv: &Value, earlier: &[Exchange]) -> ControlFlow<()> {
        let both_failed = redis.error().is_some() && kv.error().is_some();
        if command.comparison.agrees(redis, kv) || both_failed && !self.compares_error_texts {
            return ControlFlow::Continue(());
        }
        if let (Value::Aggregate('*', redis), Value::Aggregate('*', kv)) = (redis, kv)
            && [redis.len(), kv.len()] == [command.queued.len(); 2]
        {
            let mut replies = command.queued.iter().zip(redis).zip(kv);
            let earlier = [earlier, &[(0, command, Value::Aggregate('*', redis.clone()))]].concat();
            return replies.try_for_each(|((command, redis), kv)| self.compare(command, redis, kv, &earlier));
        }
        let allowance = Allowance::find(command.comparison, redis, kv)
            .or(Allowance::of_specialized(command, redis, kv, earlier))
            .or(Allowance::of_scan(command, redis, kv))
            .or(Allowance::of_transaction(command, redis, kv, earlier))
            .or(Allowance::of_unchanged_key(command, redis, kv, earlier, self.is_merging))
            .or(Allowance::of_refusal(command, redis, kv, earlier))
            .or(self.is_cluster.and_then(|is_cluster| Allowance::of_shards(command, redis, kv, earlier, is_cluster)));
        match allowance {
            Some(allowance) => *self.allowed.entry(allowance).or_default() += 1,
            None => self.record(command, redis, kv, if both_failed { &[] } else { earlier }),
        }
        // A script may have failed at different commands.
        let is_same_state = match allowance {
            Some(Allowance::DamagedHyperLogLog | Allowance::OneSlot | Allowance::ClusterModeRefusal) => false,
            Some(Allowance::SplitCommand) => ["MGET", "EXISTS", "TOUCH"].contains(&&command.label[..]),
            _ => both_failed,
        };
        if is_same_state { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    }

    fn record(&mut self, command: &Command, redis: &Value, kv: &Value, earlier: &[Exchange]) {
        let mut example =
            format!("{:.400}\n  redis: {:.400}\n  kv:    {:.400}", brief(command), brief(redis), brief(kv));
        example += &format!("\n  again: KV_EPISODE={}", self.episode);
        let shown = if number("KV_EPISODE").is_some() { usize::MAX } else { CONTEXT_COMMANDS };
        for (connection, command, reply) in &earlier[earlier.len().saturating_sub(shown)..] {
            example += &format!("\n    earlier on {connection}: {:.200} -> {:.60}", brief(command), brief(reply));
        }
        let signature = format!("{} {} {}", command.label, kind(redis), kind(kv));
        let (count, shortest) = self.differences.entry(signature).or_default();
        *count += 1;
        if *count == 1 {
            println!("new difference at command {}: {example}", self.compared);
        }
        if shortest.is_empty() || example.len() < shortest.len() {
            *shortest = example;
        }
    }

    fn finish(self) {
        for (count, example) in self.differences.values() {
            println!("{count} x {example}");
        }
        let distinct = self.differences.len();
        println!("{} commands, {distinct} distinct differences, allowed: {:?}", self.compared, self.allowed);
        assert!(self.compared > 0 && distinct == 0, "KV differs from Redis with KV_SEED={}", crate::redis::seed());
    }
}

/// A connection, a command, and the reply of Redis.
type Exchange<'a> = (usize, &'a Command, Value);

fn exchange(connection: &mut Connection, commands: &[Command]) -> Vec<Value> {
    let replies = match commands {
        [command] if matches!(command.class, Class::Scan | Class::Cursor) => {
            connection.scan(&command.words).map(|keys| vec![keys])
        }
        _ => connection.pipeline(&Vec::from_iter(commands.iter().map(|command| &command.words[..]))),
    };
    let shown = || Vec::from_iter(commands.iter().map(|command| format!("{:.400}", command.to_string())));
    replies.unwrap_or_else(|error| panic!("no reply ({error}) to {:#?}", shown()))
}

/// Omits the padding of long elements.
fn brief(text: &impl ToString) -> String {
    text.to_string().replace("__", "").replace("llll", "")
}

/// The type of a reply, or the first words of an error.
fn kind(reply: &Value) -> String {
    match reply {
        Value::Line('-', message) => message.split(' ').take_while(|word| !word.contains('\'')).take(6).collect(),
        Value::Line(marker, _) | Value::Blob(marker, _) | Value::Aggregate(marker, _) => marker.to_string(),
    }
}
