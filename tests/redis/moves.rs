//! `MOVE` and `COPY` between databases, which are separate Raft groups.

use futures_util::future::join_all;
use kv_test_support::files;
use kv_test_support::nodes::{GATEWAY, Nodes};
use kv_test_support::redis_server::RedisServer;
use kv_test_support::resp::{Redis, encode};
use kv_test_support::wait::until_true;

/// The commands that prepare the key `#`, and two that race. Each starts with the number of its database.
type Race = (&'static str, [&'static str; 2]);

const RACES: &[Race] = &[
    ("SET # 1", ["0 MOVE # 1", "0 MOVE # 2"]),
    ("SET # 1", ["0 MOVE # 1", "0 MOVE # 1"]),
    ("SET # 1", ["0 MOVE # 1", "0 MOVE # 3"]),
    ("SET # 1", ["0 MOVE # 1", "1 MOVE # 0"]),
    ("SET # 1", ["0 MOVE # 1", "1 MOVE # 2"]),
    ("SET # 1", ["0 MOVE # 1", "0 SET # 2"]),
    ("SET # 1", ["0 MOVE # 1", "0 INCR #"]),
    ("SET # 1", ["0 MOVE # 1", "0 DEL #"]),
    ("SET # 1", ["0 MOVE # 1", "0 RENAME # #:new"]),
    ("SET # 1", ["0 MOVE # 1", "0 EVAL return(redis.call('getdel',ARGV[1])) 0 #"]),
    ("SET # 1", ["0 MOVE # 1", "1 SET # 2 NX"]),
    ("RPUSH # a b", ["0 MOVE # 1", "0 LPOP #"]),
    ("RPUSH # a b", ["0 MOVE # 1", "1 RPUSH # c"]),
    ("SET # 1; SELECT 1; SET # 2", ["0 MOVE # 1", "1 MOVE # 0"]),
    ("SET # 1; SELECT 1; SET # 2", ["0 MOVE # 2", "1 MOVE # 2"]),
    ("SET # 1; SELECT 1; SET # 2", ["0 COPY # # DB 1 REPLACE", "1 COPY # # DB 0 REPLACE"]),
    ("SET # 1", ["0 COPY # # DB 1", "0 MOVE # 1"]),
    ("SELECT 3; SET # 1", ["3 MOVE # 1", "3 MOVE # 2"]),
];

async fn run_in(redis: &mut Redis, command: &str, key: &str) -> String {
    let (database, command) = command.split_once(' ').unwrap();
    redis.last_reply(&format!("SELECT {database}; {}", command.replace('#', key))).await
}

/// Runs the commands in this order, or at once. Returns their replies, and then the contents of the databases.
async fn outcome(clients: &mut [Redis; 2], (setup, commands): &Race, key: &str, first: Option<usize>) -> Vec<String> {
    run_in(&mut clients[0], &format!("0 {setup}"), key).await;
    let mut seen = vec![String::new(); 2];
    if let Some(first) = first {
        for index in [first, 1 - first] {
            seen[index] = run_in(&mut clients[index], commands[index], key).await;
        }
    } else {
        seen = join_all(clients.iter_mut().zip(commands).map(|(redis, command)| run_in(redis, command, key))).await;
    }
    let read = if setup.contains("RPUSH") { "LRANGE # 0 -1" } else { "MGET # #:new" };
    for database in 0..4 {
        seen.push(run_in(&mut clients[0], &format!("{database} {read}"), key).await);
    }
    seen
}

#[tokio::test]
async fn a_move_and_a_concurrent_command_take_effect_in_some_order() {
    const ROUNDS: usize = 8;
    let nodes = Nodes::start_transactional(&[0, 1, 2]).await;
    let mut clients = [nodes.connect(1).await, nodes.connect(GATEWAY).await];
    let reference = RedisServer::start_named("KV_REDIS_8").await;
    for (number, race) in RACES.iter().enumerate() {
        let mut allowed = vec![];
        for first in [0, 1] {
            let key = format!("serial:{number}:{first}");
            allowed.push(outcome(&mut clients, race, &key, Some(first)).await);
            if let Some(RedisServer { address, .. }) = &reference {
                let mut clients = [Redis::connect(address).await, Redis::connect(address).await];
                assert_eq!(allowed[first], outcome(&mut clients, race, &key, Some(first)).await, "{race:?}");
            }
        }
        for round in 0..ROUNDS {
            let seen = outcome(&mut clients, race, &format!("race:{number}:{round}"), None).await;
            assert!(allowed.contains(&seen), "{race:?}\n gave {seen:?}\n instead of one of {allowed:?}");
        }
    }
}

#[tokio::test]
async fn a_crash_leaves_each_moving_key_in_one_database() {
    const MOVERS: usize = 24;
    const KEYS_PER_MOVER: usize = 100;
    let mut nodes = Nodes::start_transactional(&[0, 1]).await;
    // The gateway has no replica, so first the leaders outlive the origin. Then they fail with it.
    for victims in [&[GATEWAY][..], &[1, 2, 3, GATEWAY]] {
        let mut keys = Vec::from_iter((0..MOVERS * KEYS_PER_MOVER).map(|number| format!("job{number}")));
        let mut redis = nodes.connect(1).await;
        redis.expect(&format!("FLUSHALL; MSET {} x; SELECT 1", keys.join(" x ")), "OK").await;
        let mut movers = vec![];
        for own in keys.chunks(KEYS_PER_MOVER) {
            let moves = Vec::from_iter(own.iter().flat_map(|key| encode(&format!("MOVE {key} 1"))));
            movers.push_mut(nodes.connect(GATEWAY).await).send(&moves).await;
        }
        until_true("keys are moving", async || redis.ask("DBSIZE").await != "0").await;
        nodes.cluster.kill(victims);
        nodes.run_all().await;
        for database in [0, 1] {
            nodes.healthy_leader(database).await;
        }

        // A read waits for a locked key, so the listings see no move in progress.
        let mut source = nodes.connect(2).await;
        source.last_reply(&format!("EXISTS {}", keys.join(" "))).await;
        let mut found = source.sorted("KEYS *").await;
        assert!(!found.is_empty(), "the moves had ended before the crash");
        found.extend(nodes.connect_to(3, 1).await.sorted("KEYS *").await);
        assert_eq!(found.len(), keys.len(), "after killing {victims:?}");
        found.sort();
        keys.sort();
        assert!(found == keys, "after killing {victims:?}");
    }
}

#[tokio::test]
async fn the_leaders_end_the_moves_of_a_stalled_node_which_still_replies_the_truth() {
    const MOVERS: usize = 24;
    const KEYS_PER_MOVER: usize = 20;
    let nodes = Nodes::prepare(GATEWAY, "");
    let sharded = "transactions = true\nshards = 3\n";
    files::append(&nodes.cluster.path("cluster.toml"), &format!("[buckets.db1]\n{sharded}[buckets.db2]\n{sharded}"));
    let mut nodes = nodes.run_transactional(&[0]).await;
    let keys = Vec::from_iter((0..MOVERS * KEYS_PER_MOVER).map(|number| format!("job{number}")));
    let mut redis = nodes.connect_to(1, 1).await;
    redis.expect(&format!("MSET {} x; SELECT 2; DBSIZE", keys.join(" x ")), "0").await;
    let mut movers = vec![];
    for own in keys.chunks(KEYS_PER_MOVER) {
        let moves = Vec::from_iter(own.iter().flat_map(|key| encode(&format!("MOVE {key} 2"))));
        movers.push_mut(nodes.connect_to(GATEWAY, 1).await).send(&moves).await;
    }
    until_true("keys are moving", async || redis.ask("DBSIZE").await != "0").await;

    nodes.cluster.pause(GATEWAY);
    let count = format!("EXISTS {}", keys.join(" "));
    let mut existing = async |database: u32| -> usize {
        redis.last_reply(&format!("SELECT {database}; {count}")).await.parse().unwrap()
    };
    // The first count may overtake a request that the node had sent before it stalled.
    existing(1).await;
    assert_eq!(existing(1).await + existing(2).await, keys.len());
    nodes.cluster.resume(GATEWAY);

    for mover in &mut movers {
        for _ in 0..KEYS_PER_MOVER {
            mover.expect_next("1").await;
        }
    }
    assert_eq!([existing(1).await, existing(2).await], [0, keys.len()]);
}

#[tokio::test]
async fn values_ttls_and_notifications_are_those_of_redis() {
    let Some(reference) = RedisServer::start_named("KV_REDIS_8").await else { return };
    let nodes = Nodes::start_transactional(&[0, 1]).await;
    let large = "x".repeat(200_000);
    let commands = format!(
        "SET s {large} PXAT 4000000000000; HSET h a 1 b 2; HPEXPIREAT h 4000000000000 FIELDS 1 a; ZADD z 1 a; \
         XADD x 1-1 a b; XGROUP CREATE x g 0; COPY s c DB 1; COPY z c DB 1; COPY z c DB 1 REPLACE; MOVE s 1; \
         MOVE h 1; MOVE z 1; MOVE x 1; MOVE none 1; SET s 2; MOVE s 1; GET s; DBSIZE; SELECT 1; STRLEN s; \
         PEXPIRETIME s; HPEXPIRETIME h FIELDS 2 a b; ZRANGE c 0 -1; XINFO GROUPS x; SET end 1"
    );
    let mut transcripts = vec![];
    for address in [&reference.address, nodes.address(GATEWAY)] {
        let mut redis = Redis::connect(address).await;
        let mut listeners = vec![];
        for database in [1, 0] {
            redis.expect(&format!("SELECT {database}; CONFIG SET notify-keyspace-events EAn"), "OK").await;
            let listener = listeners.push_mut(Redis::connect(address).await);
            listener.last_reply(&format!("PSUBSCRIBE __keyevent@{database}__:*")).await;
        }
        let replies = redis.pipeline(&Vec::from_iter(commands.split("; "))).await;
        let mut transcript = Vec::from_iter(replies.iter().map(ToString::to_string));
        redis.expect("SELECT 0; SET end 1", "OK").await;
        for listener in &mut listeners {
            while !transcript.push_mut(listener.next().await.to_string()).contains("\"end\"") {}
        }
        transcripts.push(transcript);
    }
    assert_eq!(transcripts[1], transcripts[0]);
}
