//! Backpressure, bounded memory, and commands with many arguments.

use std::collections::BTreeSet;

use kv_test_support::files;
use kv_test_support::nodes::Nodes;
use kv_test_support::resp::{Redis, Reply, encode};
use kv_test_support::wait::{SOON, until, until_ok, until_true, within};
use kv_wire::dial::{DialError, dial};
use kv_wire::handshake::{Hello, Refusal, Role};
use kv_wire::tls::Transport;
use tokio::task::JoinSet;

const SMALL_BYTE_LIMITS: &str = "[limits]
value_bytes_max = 262144
object_bytes_max = 1048576
link_queue_bytes_max = 2097152
message_bytes_max = 8388608
calls_bytes_max = 16777216";

#[tokio::test]
async fn busy_connections_are_slowed_down_instead_of_refused() {
    let limits = "[limits]\ncalls_in_flight_max = 64\nconnection_calls_max = 32\nturn_delay_ms_max = 1";
    let nodes = Nodes::start_with(3, limits).await;
    let templates = ["SET # 1", "INCR #", "GET #", "MSET #a 1 #b 2", "DEL #a #b", "INCR shared"];
    let mut clients = JoinSet::new();
    for client in 0..12 {
        let mut redis = nodes.connect(if client < 9 { 1 } else { 2 }).await;
        let command = |index| templates[client % templates.len()].replace('#', &format!("key:{client}:{index}"));
        let commands = Vec::from_iter((0..200).map(command));
        clients.spawn(async move { redis.pipeline(&commands).await });
    }
    let mut errors = clients.join_all().await.concat();
    errors.retain(|reply| matches!(reply, Reply::Error(_)));
    assert!(errors.is_empty(), "{} commands failed, the first with {}", errors.len(), errors[0]);
    nodes.connect(3).await.expect("GET shared", "400").await;
}

#[tokio::test]
async fn large_replies_take_bounded_memory() {
    let nodes = Nodes::start_with(1, SMALL_BYTE_LIMITS).await;
    let mut other = nodes.connect(1).await;
    other.expect("SETRANGE big 262143 x", "262144").await;
    let before = nodes.peak_memory_mib(1);
    // Each case asks for 250 MiB.
    let repeated = |command: &str| encode(command).repeat(1000);
    for (case, request) in [
        ("GET", repeated("GET big")),
        ("GETEX", repeated("GETEX big PERSIST")),
        ("KV.GET", repeated("KV.GET big")),
        ("EVAL", repeated("EVAL \"return redis.call('get', KEYS[1])\" 1 big")),
        ("MGET", encode(&format!("MGET{}", " big".repeat(1000)))),
        ("EXEC", [encode("MULTI"), repeated("GETRANGE big 1 -1"), encode("EXEC")].concat()),
    ] {
        let mut unread = nodes.connect(1).await;
        unread.send(&request).await;
        // Another client is served meanwhile. Its round trips also measure how long memory has been stable.
        let (mut peak, mut stable_rounds) = (0, 0);
        until_true("memory stops growing", async || {
            other.expect("STRLEN big", "262144").await;
            let previous = std::mem::replace(&mut peak, nodes.peak_memory_mib(1));
            stable_rounds = if peak == previous { stable_rounds + 1 } else { 0 };
            stable_rounds == 15
        })
        .await;
        assert!(peak - before < 128, "unread replies to {case} took {} MiB", peak - before);
    }
}

/// Some clients send a whole pipeline before they read the first reply.
#[tokio::test]
async fn a_pipeline_beyond_the_limits_does_not_hang() {
    let nodes = Nodes::start_with(1, SMALL_BYTE_LIMITS).await;
    let (key, value) = ("k".repeat(4000), "v".repeat(16_000));
    nodes.connect(1).await.expect(&format!("SET {key} {value}"), "OK").await;
    // 32 MB of requests exceed the limits and the socket buffers.
    let send = async |command: String| {
        let (mut redis, commands) = (nodes.connect(1).await, vec![&command; 32_000_000 / command.len()]);
        match within(SOON, "replies or a disconnect", redis.ask_all(&commands)).await {
            Some(replies) => {
                let expected = Reply::Bulk(value.clone().into());
                assert!(replies.iter().all(|reply| *reply == expected || matches!(reply, Reply::Error(_))));
            }
            None => until("the log names the limit", async || nodes.cluster.log(1).find("_bytes_max").map(drop)).await,
        }
    };
    tokio::join!(send(format!("GET \"{key}\"")), send(format!("ECHO \"{value}\"")));
    nodes.connect(1).await.expect(&format!("STRLEN {key}"), "16000").await;
}

#[tokio::test]
async fn commands_are_not_quadratic_in_their_arguments() {
    const KEYS: usize = 10_000;
    let nodes = Nodes::start(1).await;
    let mut redis = nodes.connect(1).await;
    let keys = Vec::from_iter((0..KEYS).map(|index| format!("key:{index:0100}")));
    redis.expect(&format!("MSET {} 1", keys.join(" 1 ")), "OK").await;
    for name in ["EXISTS", "TOUCH", "WATCH"] {
        let mut measure = async |keys_per_command: usize| {
            let start = nodes.cpu_ticks(1);
            for keys in keys.chunks(keys_per_command) {
                let expected = if name == "WATCH" { "OK".into() } else { keys.len().to_string() };
                redis.expect(&format!("UNWATCH; {name} {}", keys.join(" ")), &expected).await;
            }
            nodes.cpu_ticks(1) - start
        };
        let (split, whole) = (measure(KEYS / 50).await, measure(KEYS).await);
        assert!(whole < 2 * split + 10, "{name} took {whole} CPU ticks, but {split} in 50 parts");
    }
    redis.expect("SETRANGE a 500000 x; SETRANGE b 500000 y; LCS a b", "-ERR").await;
}

/// JavaScript clients keep the cursor in a double.
#[tokio::test]
async fn scan_cursors_fit_in_53_bits_and_work_on_every_node() {
    let nodes = Nodes::shared().await;
    let mut connections = [nodes.connect(1).await, nodes.connect(2).await, nodes.connect(3).await];
    // Enough keys that pages end inside partitions.
    let keys = Vec::from_iter((0..2000).map(|index| format!("user:session:{index}")));
    connections[0].expect(&format!("KV.QUORUM W 3; MSET {} v", keys.join(" v ")), "OK").await;
    for options in ["", "MATCH user:* COUNT 100"] {
        let (mut cursor, mut found) = (0_u64, BTreeSet::new());
        for page in 0.. {
            let reply = connections[page % 3].last_reply(&format!("SCAN {cursor} {options}")).await;
            let mut words = reply.split(['[', ']', ',', ' ']).filter(|word| !word.is_empty());
            cursor = words.next().unwrap().parse().unwrap_or_else(|_| panic!("{reply}"));
            assert!(cursor < 1 << 53 && page < 1000, "page {page} has cursor {cursor}");
            found.extend(words.map(String::from));
            if cursor == 0 {
                break;
            }
        }
        assert_eq!(found, keys.iter().cloned().collect(), "SCAN {options}");
    }
}

#[tokio::test]
async fn commands_that_only_remove_data_work_on_a_nearly_full_disk() {
    let mut nodes = Nodes::start(3).await;
    let members = String::from_iter((0..1000).map(|index| format!(" member{index}")));
    let fill = format!(
        "RPUSH jobs a b c d e f g; HSET user a 1 b 2; SADD tags{members}; ZADD board 1 a 2 b 3 c 4 d; MSET one 1 two 2"
    );
    nodes.connect(1).await.expect(&fill, "OK").await;
    for id in nodes.cluster.ids() {
        assert!(nodes.cluster.stop(id).await.success());
        let reserve = format!("[storage]\ndisk_free_bytes_min = {}\n", 1u64 << 50);
        files::replace(&nodes.cluster.config(id), "[storage]\n", &reserve);
    }
    nodes.cluster.ids().into_iter().for_each(|id| nodes.cluster.run(id));
    for id in nodes.cluster.ids() {
        let mut redis = until_ok("the node listens", async || Redis::dial(nodes.address(id)).await).await;
        let is_full = |reply: String| if reply.contains("full") { Ok(()) } else { Err(reply) };
        until_ok("writes are refused", async || is_full(redis.last_reply("KV.QUORUM W 3; SET probe 1").await)).await;
        until_true("all nodes have leases", async || redis.last_reply("KV.QUORUM R 3 PR 3; LLEN jobs").await == "7")
            .await;
    }
    let mut redis = nodes.connect(1).await;
    for (command, reply) in [
        ("LPOP jobs", "a"),
        ("BRPOP jobs 1", "[jobs, g]"),
        ("LREM jobs 0 c", "1"),
        ("LTRIM jobs 0 1; LRANGE jobs 0 -1", "[b, d]"),
        ("HEXPIRE user 600 FIELDS 2 a b", "[1, 1]"),
        ("HGETEX user EX 900 FIELDS 1 b", "[2]"),
        ("HDEL user a", "1"),
        ("SREM tags member1", "1"),
        ("SPOP tags 500; SCARD tags", "499"),
        ("ZPOPMIN board", "[a, 1]"),
        ("ZREMRANGEBYSCORE board 0 2", "1"),
        ("MULTI; ZREM board c; ZCARD board; EXEC", "[1, 1]"),
        ("EXPIRE one 600", "1"),
        ("GETDEL one", "1"),
        ("DEL two tags", "2"),
        // A refused write does not make the removal behind it fail.
        ("RPUSH jobs x; LPOP jobs", "b"),
    ] {
        redis.expect(command, reply).await;
    }
    for command in ["RPUSH jobs x", "HSET user c 3", "SET three 3"] {
        let reply = redis.last_reply(command).await;
        assert!(reply.starts_with('-') && reply.contains("full"), "{command}: {reply}");
    }
}

#[tokio::test]
async fn a_queued_transaction_takes_no_more_memory_than_its_limit() {
    let nodes = Nodes::start_with(1, &SMALL_BYTE_LIMITS.replace("8388608", "16777216")).await;
    let (mut redis, command) = (nodes.connect(1).await, format!("RPUSH list{}", " a".repeat(1023)));
    redis.expect("MULTI", "OK").await;
    let before = nodes.peak_memory_mib(1);
    while !redis.last_reply(&command).await.contains("limits.message_bytes_max") {
        let grown = nodes.peak_memory_mib(1) - before;
        assert!(grown < 32, "a transaction of at most 16 MiB took {grown} MiB");
    }
}

#[tokio::test]
async fn only_their_memory_limits_the_number_of_arguments() {
    let nodes = Nodes::start_with(1, "[limits]\nmessage_bytes_max = 104857600").await;
    let mut redis = nodes.connect(1).await;
    let request = |count| format!("*{}\r\n$4\r\nPING\r\n{}", count + 1, "$1\r\na\r\n".repeat(count));
    let before = nodes.peak_memory_mib(1);
    redis.send(request(1_090_000).as_bytes()).await;
    assert!(redis.next().await.to_string().starts_with("-ERR wrong number of arguments"));
    let grown = nodes.peak_memory_mib(1) - before;
    assert!(grown < 200, "a command of at most 100 MiB took {grown} MiB");
    redis.send(b"*1100000\r\n").await;
    assert!(redis.next().await.to_string().contains("limits.message_bytes_max"));
}

#[tokio::test]
async fn clients_and_peers_do_not_take_each_others_connections() {
    let mut nodes = Nodes::start_with(3, "[limits]\nconnections_max = 4").await;
    let hello = Hello::new(None, Role::Client { name: "test".into() });
    let (address, transport) = (nodes.cluster.address(1).to_owned(), Transport::default());
    let (connect, mut clients) = (async || dial(&address, &hello, SOON, &transport).await, vec![]);
    for _ in 0..4 {
        clients.push(until_ok("a client is admitted", &connect).await);
    }
    assert!(matches!(connect().await, Err(DialError::Refused(Refusal::TooManyConnections { .. }))));
    nodes.cluster.kill(&[3]);
    nodes.cluster.run(3);
    let mut redis = until_ok("the node listens", async || Redis::dial(nodes.address(3)).await).await;
    let is_answer = |reply: &String| reply == "nil";
    until("it reads from node 1", async || Some(redis.last_reply("KV.QUORUM R 3; GET key").await).filter(is_answer))
        .await;
}
