//! The Redis protocol against a whole cluster.

use std::collections::BTreeSet;
use std::process::Command;

use kv::client::BlindWrite;
use kv_config::SyncPolicy;
use kv_test_support::in_process;
use kv_test_support::inspection::counter;
use kv_test_support::nodes::Nodes;
use kv_test_support::resp::{Redis, Reply, encode};
use kv_test_support::skip::skip;
use kv_test_support::wait::until_true;
use kv_testing::{Cluster, free_addresses};
use kv_wire::tree::TreeRequest;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::task::JoinSet;

/// Starts three nodes and returns their Redis addresses.
async fn cluster(password: Option<&str>) -> (Cluster, Vec<String>) {
    cluster_of(16, password).await
}

async fn cluster_of(partitions: u32, password: Option<&str>) -> (Cluster, Vec<String>) {
    let password = password.map(String::from);
    let (cluster, addresses, _) = in_process::start(move |config| {
        config.node.arbiters = 2;
        config.cluster.partitions = partitions;
        config.node.resp.password.clone_from(&password);
    })
    .await;
    (cluster, addresses)
}

#[tokio::test]
async fn commands_answer_as_a_redis_does() {
    let (cluster, addresses) = cluster(None).await;
    let mut redis = Redis::connect(&addresses[0]).await;
    for (command, answer) in [
        ("PING", "PONG"),
        ("ping hi", "\"hi\""),
        ("ECHO hi", "\"hi\""),
        ("SELECT 0", "OK"),
        ("SELECT 16", "-ERR DB index is out of range: there are 16 (resp.databases)"),
        ("GET foo", "nil"),
        ("SET foo bar", "OK"),
        ("GET foo", "\"bar\""),
        ("STRLEN foo", "3"),
        ("APPEND foo !", "4"),
        ("TYPE foo", "string"),
        ("TYPE none", "none"),
        ("SET foo x NX", "nil"),
        ("SET foo x NX GET", "\"bar!\""),
        ("SET none x XX", "nil"),
        ("SET foo x XX", "OK"),
        ("SETNX foo y", "0"),
        ("SETNX new y", "1"),
        ("GETDEL new", "\"y\""),
        ("GETDEL new", "nil"),
        ("SET foo x EX 0", "-ERR invalid expire time in 'set' command"),
        ("SET foo x EX", "-ERR syntax error"),
        ("SET foo x EX 1 PX 1", "-ERR syntax error"),
        ("SET foo", "-ERR wrong number of arguments for 'set' command"),
        ("SET foo x EX 100", "OK"),
        ("TTL foo", "about 100"),
        ("SET foo z KEEPTTL", "OK"),
        ("TTL foo", "about 100"),
        ("PERSIST foo", "1"),
        ("PERSIST foo", "0"),
        ("TTL foo", "-1"),
        ("PTTL none", "-2"),
        ("EXPIRE foo 1000", "1"),
        ("TTL foo", "about 1000"),
        ("EXPIRE none 1000", "0"),
        ("EXPIRE foo 50 NX", "0"),
        ("EXPIRE foo 50 GT", "0"),
        ("EXPIRE foo 50 xx lt", "1"),
        ("TTL foo", "about 50"),
        ("PERSIST foo", "1"),
        ("PEXPIRE foo 70000 XX", "0"),
        ("PEXPIRE foo 70000 NX", "1"),
        ("TTL foo", "about 70"),
        ("EXPIRE none 1 NX", "0"),
        ("EXPIRE foo 1 NX XX", "-ERR NX and XX, GT or LT options at the same time are not compatible"),
        ("EXPIRE foo 1 soon", "-ERR Unsupported option soon"),
        ("SETEX foo 50 v", "OK"),
        ("TTL foo", "about 50"),
        ("PEXPIRE foo -1", "1"),
        ("EXISTS foo", "0"),
        ("INCR n", "1"),
        ("INCRBY n 10", "11"),
        ("DECR n", "10"),
        ("DECRBY n 20", "-10"),
        ("INCRBY n x", "-ERR value is not an integer or out of range"),
        ("DECRBY n -9223372036854775808", "-ERR decrement would overflow"),
        ("INCRBY n -9223372036854775808", "-ERR increment or decrement would overflow"),
        ("MSET a 1 b 2 a 3", "OK"),
        ("MSET a 1 b", "-ERR wrong number of arguments for 'mset' command"),
        ("MGET a b c", "[\"3\", \"2\", nil]"),
        ("INCR a", "4"),
        ("SET a text", "OK"),
        ("INCR a", "-ERR value is not an integer or out of range"),
        ("EXISTS a b c a", "3"),
        ("DEL a b c", "2"),
        ("DBSIZE", "1"),
        ("SET foo \"This is\"", "OK"),
        ("GETRANGE foo -2 -1", "\"is\""),
        ("SETRANGE foo 5 was", "8"),
        ("GETSET foo 5", "\"This was\""),
        ("INCRBYFLOAT foo 0.1", "\"5.1\""),
        ("INCRBYFLOAT foo x", "-ERR value is not a valid float"),
        ("SETRANGE foo 99999999 x", "-ERR string exceeds maximum allowed size (limits.value_bytes_max)"),
        ("GETEX foo EX 100", "\"5.1\""),
        ("TTL foo", "about 100"),
        ("SETRANGE foo 0 6", "3"),
        ("TTL foo", "about 100"),
        ("GETEX foo PERSIST", "\"6.1\""),
        ("TTL foo", "-1"),
        ("SET foo b IFEQ a", "nil"),
        ("SET foo b IFEQ 6.1", "OK"),
        ("SET foo c IFNE b GET", "\"b\""),
        ("DELEX foo IFEQ a", "0"),
        ("DELEX foo IFEQ b", "1"),
        ("SETBIT bits 9 1", "0"),
        ("BITCOUNT bits", "1"),
        ("GETBIT bits 9", "1"),
        ("DEL bits", "1"),
        ("MSETNX a 1 b 2", "1"),
        ("MSETNX b 3 c 4", "0"),
        ("RENAME a c", "OK"),
        ("RENAME a c", "-ERR no such key"),
        ("RENAMENX c b", "0"),
        ("COPY c d", "1"),
        ("COPY c d", "0"),
        ("COPY c d DB 1", "1"),
        ("MGET a b c d", "[nil, \"2\", \"1\", \"1\"]"),
        ("TOUCH b c e", "2"),
        ("SELECT 1", "OK"),
        ("KEYS *", "[\"d\"]"),
        ("RANDOMKEY", "\"d\""),
        ("FLUSHDB", "OK"),
        ("DBSIZE", "0"),
        ("RANDOMKEY", "nil"),
        ("SELECT 0", "OK"),
        ("KEYS ?", "[\"c\", \"b\", \"d\", \"n\"]"),
        ("DEL b c d", "3"),
        ("NONSENSE", "-ERR unknown command 'NONSENSE', with args beginning with:"),
        ("WAITAOF 0 -1 0", "-ERR value is out of range, must be positive"),
        ("CONFIG GET tcp-keepalive", "[\"tcp-keepalive\", \"300\"]"),
        ("CONFIG GET databases", "[\"databases\", \"16\"]"),
        ("CLIENT SETNAME me", "OK"),
        ("CLIENT GETNAME", "\"me\""),
        ("COMMAND INFO get", "[[\"get\", 2, [readonly], 1, 1, 1, [@read, @string, @fast]]]"),
        ("KV.GET nothing", "[nil, []]"),
        ("KV.QUORUM R 4", "OK"),
        ("KV.QUORUM W x", "-ERR 'x' is not a quorum size: use a number from 0 to 255, or one, quorum or all"),
        ("GET n", "-ERR r=4, but only n=3 replicas are used"),
        ("RESET", "RESET"),
        ("GET n", "\"-10\""),
        ("HELLO 4", "-NOPROTO unsupported protocol version"),
    ] {
        let answered = redis.ask(command).await;
        match answer.strip_prefix("about ").map(|most| most.parse::<u64>().unwrap()) {
            // Allow for a busy machine.
            Some(most) => {
                assert!((most / 2..=most).contains(&answered.parse::<u64>().unwrap()), "{command}: {answered}")
            }
            None => assert_eq!(answered, answer, "{command}"),
        }
    }
    let hello = redis.ask("HELLO 3").await;
    assert!(hello.starts_with("[\"server\", \"redis\", ") && hello.contains("\"proto\", 3"), "{hello}");
    assert_eq!(redis.ask("GET none").await, "nil");

    // Redis and native clients see the same value.
    let client = cluster.client().await.unwrap();
    assert_eq!(client.get("n").await.unwrap().value().unwrap(), "-10");
    client.put("n", "native").await.unwrap();
    assert_eq!(redis.ask("GET n").await, "\"native\"");
    assert_eq!(redis.ask("QUIT").await, "OK");
    assert_eq!(redis.reply().await, None);
}

#[tokio::test]
async fn a_pipeline_happens_in_its_order() {
    const ROUNDS: i64 = 200;
    let nodes = Nodes::shared().await;
    let mut redis = nodes.connect(2).await;
    let (mut sent, mut expected) = (vec![], vec![]);
    for i in 0..ROUNDS {
        // One key that all rounds share, and one key per round.
        for (command, answer) in [
            (format!("SET one {i}"), "OK".into()),
            ("GET one".into(), format!("\"{i}\"")),
            ("INCR one".into(), (i + 1).to_string()),
            (format!("SET key-{i} v"), "OK".into()),
            (format!("DEL one key-{i} key-{i}"), "2".into()),
            ("GET one".into(), "nil".into()),
            ("INCR sum".into(), (i + 1).to_string()),
            ("PING".into(), "PONG".into()),
        ] {
            sent.extend(encode(&command));
            expected.push((command, answer));
        }
    }
    redis.send(&sent).await;
    for (command, answer) in expected {
        assert_eq!(redis.reply().await.unwrap().to_string(), answer, "{command}");
    }
}

#[tokio::test]
async fn batching_does_not_change_which_commands_need_a_majority() {
    let (mut cluster, addresses) = cluster(None).await;
    let properties = ["r", "w"].map(|name| (name.into(), "1".into())).into();
    cluster
        .client()
        .await
        .unwrap()
        .tree(TreeRequest::SetBucket { bucket: "default".into(), properties })
        .await
        .unwrap();
    for node in [2, 3] {
        cluster.stop(kv_core::id::NodeId(node)).await.unwrap();
    }
    let mut redis = Redis::connect(&addresses[0]).await;
    until_true("a write on one replica", async || redis.ask("SET a 0").await == "OK").await;
    let replies =
        answers(&mut redis, &["GET a", "SET a 1", "GET a", "DEL a", "SET b 1", "INCR b", "RENAME b c", "EXISTS a b c"])
            .await;
    let replies: Vec<_> = replies.iter().filter_map(|reply| reply.split(' ').next()).collect();
    assert_eq!(replies, ["\"0\"", "OK", "\"1\"", "1", "OK", "-NOREPLICAS", "OK", "1"]);
}

#[tokio::test]
async fn siblings_are_shown_and_resolved() {
    let (cluster, addresses) = cluster(None).await;
    let client = cluster.client().await.unwrap();
    for value in ["apples", "pears"] {
        client.put("cart", value).blind(BlindWrite::Sibling).w(3).await.unwrap();
    }
    let mut redis = Redis::connect(&addresses[2]).await;
    for command in ["GET cart", "MGET other cart", "INCR cart", "APPEND cart x", "GETDEL cart"] {
        let refused = redis.ask(command).await;
        assert!(
            refused.starts_with("-SIBLINGS the key has 2 values") && refused.contains("KV.GET"),
            "{command}: {refused}"
        );
    }
    let seen = redis.ask("KV.GET cart R all").await;
    let context =
        seen.strip_prefix("[\"").and_then(|rest| rest.split_once("\", [\"pears\", \"apples\"]]")).expect(&seen).0;

    // A write with a context replaces the values that were read, but no later ones.
    let written = redis.ask(&format!("KV.SET cart both CONTEXT {context} W 3")).await;
    assert!(written.ends_with(", 1]"), "{written}");
    let beside = redis.ask(&format!("KV.SET cart late CONTEXT {context} W 3")).await;
    assert!(beside.ends_with(", 2]"), "{beside}");
    assert!(redis.ask("KV.SET cart x CONTEXT 0102").await.starts_with("-ERR bad context"));
    assert!(redis.ask("KV.RESOLVE cart").await.ends_with(", 1]"));
    assert_eq!(redis.ask("GET cart").await, "\"late\"");

    client.put("cart", "later").blind(BlindWrite::Sibling).w(3).await.unwrap();
    let properties = vec![("resp_siblings".into(), "newest".into())];
    client.tree(TreeRequest::SetBucket { bucket: "default".into(), properties }).await.unwrap();
    until_true("the bucket's new property", async || redis.ask("GET cart").await == "\"later\"").await;
    assert_eq!(redis.ask("APPEND cart !").await, "6");
    assert!(redis.ask("KV.DEL cart").await.ends_with(", 0]"));
    assert_eq!(redis.ask("GET cart").await, "nil");
}

/// Sends `commands`, one per line, `times` times on each of many concurrent connections to all nodes. Returns all
/// replies.
async fn all_at_once(nodes: &Nodes, connections: u32, commands: &'static str, times: usize) -> Vec<Reply> {
    let mut connected = vec![];
    for i in 0..connections {
        connected.push(nodes.connect(i % 3 + 1).await);
    }
    let mut clients = JoinSet::new();
    for mut redis in connected {
        clients.spawn(async move {
            let mut replies = vec![];
            let sent: Vec<_> = commands.lines().map(encode).collect();
            redis.send(&sent.concat().repeat(times)).await;
            for _ in 0..times * sent.len() {
                replies.push(redis.reply().await.unwrap());
            }
            replies
        });
    }
    clients.join_all().await.concat()
}

#[tokio::test]
async fn parallel_increments_lose_none_in_silence() {
    let nodes = Nodes::shared().await;
    let replies = all_at_once(&nodes, 10, "INCR visits", 10).await;
    let mut sums = BTreeSet::new();
    for reply in &replies {
        match reply {
            Reply::Integer(sum) => assert!(sums.insert(*sum), "{sum} was answered twice"),
            // A timeout is allowed on a busy machine. A conflict is not, because all nodes agree on the first primary.
            Reply::Error(message) if message.starts_with("UNKNOWN") && message.contains("timed out") => {}
            other => panic!("{other}"),
        }
    }
    println!("{} of {} increments are sure", sums.len(), replies.len());
    let visits = nodes.connect(1).await.ask("GET visits").await;
    let visits: usize = visits.trim_matches('"').parse().unwrap();
    assert!((sums.len()..=replies.len()).contains(&visits), "{visits}");

    let replies = all_at_once(&nodes, 9, "SET lock mine NX", 1).await;
    let count = |answer| replies.iter().filter(|reply| reply.to_string().starts_with(answer)).count();
    assert!(count("OK") == 1 || count("OK") == 0 && count("-UNKNOWN") > 0, "{replies:?}");
}

#[tokio::test]
async fn a_scan_gives_each_key_once() {
    const KEYS: usize = 2000;
    let (cluster, addresses) = cluster_of(256, None).await;
    let mut redis = Redis::connect(&addresses[0]).await;
    for start in (0..KEYS).step_by(500) {
        let pairs: Vec<String> = (start..start + 500).map(|i| format!("key:{i} v")).collect();
        assert_eq!(redis.ask(&format!("MSET {}", pairs.join(" "))).await, "OK");
    }
    cluster.client().await.unwrap().put("elsewhere", "v").bucket("other").await.unwrap();
    for (options, expected) in [("COUNT 100", KEYS), ("MATCH key:1? COUNT 1000", 10), ("MATCH nothing*", 0)] {
        let (mut cursor, mut names) = ("0".to_string(), BTreeSet::new());
        loop {
            redis.send(&encode(&format!("SCAN {cursor} {options}"))).await;
            let Some(Reply::Array(page)) = redis.reply().await else { panic!("no page") };
            let [Reply::Bulk(next), Reply::Array(keys)] = &page[..] else { panic!("{page:?}") };
            keys.iter().for_each(|key| assert!(names.insert(key.to_string()), "{key} came twice"));
            cursor = String::from_utf8(next.clone()).unwrap();
            if cursor == "0" {
                break;
            }
        }
        assert_eq!(names.len(), expected, "{options}");
    }
    let client = cluster.client().await.unwrap();
    until_true("the keys are counted without listing them", async || {
        let before = counter(&client, 1, "list_pages").await;
        assert_eq!(redis.ask("DBSIZE").await, KEYS.to_string());
        counter(&client, 1, "list_pages").await == before
    })
    .await;
    assert_eq!(
        answers(&mut redis, &["SET one-more 1", "DBSIZE", "DEL one-more", "DBSIZE"]).await[1],
        (KEYS + 1).to_string()
    );
    assert_eq!(redis.ask("DBSIZE").await, KEYS.to_string());
    assert!(redis.ask("SCAN 99999999").await.starts_with("-ERR invalid cursor"));
}

/// Each page comes from a different node, which has no state for the scan. The second pass deletes the keys as it goes.
#[tokio::test]
async fn a_cursor_is_good_on_every_node() {
    const KEYS: usize = 450;
    let (_cluster, addresses) = cluster_of(1, None).await;
    let mut nodes = vec![];
    for address in &addresses {
        nodes.push(Redis::connect(address).await);
    }
    for start in (0..KEYS).step_by(50) {
        let pairs: Vec<String> = (start..start + 50).map(|i| format!("key:{i} v")).collect();
        assert_eq!(nodes[0].ask(&format!("MSET {}", pairs.join(" "))).await, "OK");
    }
    for deletes in [false, true] {
        let (mut cursor, mut seen, mut pages) = ("0".to_string(), BTreeSet::new(), 0);
        loop {
            let redis = &mut nodes[pages % 3];
            redis.send(&encode(&format!("SCAN {cursor} COUNT 100"))).await;
            let Some(Reply::Array(page)) = redis.reply().await else { panic!("no page") };
            let [Reply::Bulk(next), Reply::Array(keys)] = &page[..] else { panic!("{page:?}") };
            let names: Vec<String> = keys.iter().map(|key| key.to_string().replace('"', "")).collect();
            names.iter().for_each(|name| assert!(seen.insert(name.clone()), "{name} came twice"));
            if deletes {
                assert_eq!(redis.ask(&format!("DEL {}", names.join(" "))).await, names.len().to_string());
            }
            cursor = String::from_utf8(next.clone()).unwrap();
            pages += 1;
            if cursor == "0" {
                break;
            }
        }
        assert!(seen.len() == KEYS && pages >= KEYS / 100, "{} keys on {pages} pages", seen.len());
    }
}

/// Sends the commands in one packet and returns the replies.
async fn answers(redis: &mut Redis, commands: &[&str]) -> Vec<String> {
    redis.ask_all(commands).await.unwrap().iter().map(Reply::to_string).collect()
}

#[tokio::test]
async fn a_transaction_is_done_at_its_end_or_not_at_all() {
    let (_cluster, addresses) = cluster(None).await;
    let mut redis = Redis::connect(&addresses[0]).await;
    let commands = [
        "MULTI",
        "SET a 1",
        "INCR a",
        "PING",
        "MSET b 5 c x",
        "INCR c",
        "DECR b",
        "SELECT 1",
        "GET b",
        "SELECT 0",
        "DEL a c",
        "KEYS ?",
        "EXEC",
        "MGET a b c",
    ];
    let told = answers(&mut redis, &commands).await;
    assert!(told[1..12].iter().all(|answer| answer == "QUEUED"), "{told:?}");
    let done = "[OK, 2, PONG, OK, -ERR value is not an integer or out of range, 4, OK, nil, OK, 2, [\"b\"]]";
    assert_eq!(told[12..], [done, "[nil, \"4\", nil]"]);
    for (command, answer) in [
        ("EXEC", "-ERR EXEC without MULTI"),
        ("MULTI", "OK"),
        ("MULTI", "-ERR MULTI calls can not be nested"),
        ("SET a 1", "QUEUED"),
        ("WATCH a", "-ERR WATCH inside MULTI is not allowed"),
        ("DISCARD", "OK"),
        ("DISCARD", "-ERR DISCARD without MULTI"),
        ("MULTI", "OK"),
        ("SET a 1", "QUEUED"),
        ("SET a", "-ERR wrong number of arguments for 'set' command"),
        ("EXEC", "-EXECABORT Transaction discarded because of previous errors."),
        ("GET a", "nil"),
        ("MULTI", "OK"),
        ("RESET", "RESET"),
        ("PING", "PONG"),
        ("MULTI", "OK"),
        ("EXEC", "[]"),
    ] {
        assert_eq!(redis.ask(command).await, answer, "{command}");
    }
}

/// Commands that follow in the same packet are not part of the transaction.
#[tokio::test]
async fn a_transaction_keeps_its_database_and_its_watch() {
    let (_cluster, addresses) = cluster(None).await;
    let mut redis = Redis::connect(&addresses[0]).await;
    let told =
        answers(&mut redis, &["MULTI", "KEYS none", "SET s 1", "EXEC", "SELECT 1", "GET s", "SELECT 0", "GET s"]).await;
    assert_eq!(told[3..], ["[[], OK]", "OK", "nil", "OK", "\"1\""]);
    let told = answers(&mut redis, &["WATCH s", "MULTI", "DISCARD", "MULTI", "INCR other", "EXEC"]).await;
    assert_eq!(told[5], "[1]", "nothing is watched after a DISCARD");
}

#[tokio::test]
async fn a_watched_key_is_changed_only_as_it_was_seen() {
    let nodes = Nodes::shared().await;
    let (mut one, mut other) = (nodes.connect(1).await, nodes.connect(2).await);
    let told = answers(&mut one, &["SET a 1", "WATCH a", "MULTI", "INCR a", "GET a", "EXEC"]).await;
    assert_eq!(told[5], "[2, \"2\"]");
    for write in ["SET a 2", "DEL a", "SET a 5"] {
        assert_eq!(one.ask("WATCH a").await, "OK");
        other.ask(write).await;
        assert_eq!(answers(&mut one, &["MULTI", "SET a lost", "EXEC"]).await[2], "nil", "{write}");
    }
    // A transaction that writes nothing may watch any number of keys.
    assert_eq!(answers(&mut one, &["WATCH a x y", "MULTI", "PING", "EXEC"]).await[3], "[PONG]");
    assert_eq!(one.ask("WATCH x a y").await, "OK");
    other.ask("APPEND a 0").await;
    assert_eq!(answers(&mut one, &["MULTI", "PING", "EXEC"]).await[2], "nil");
    other.ask("SET a 5").await;
    assert_eq!(answers(&mut one, &["WATCH a", "UNWATCH", "MULTI", "INCR b", "EXEC"]).await[4], "[1]");
    let refused = answers(&mut one, &["WATCH a", "MULTI", "INCR b", "EXEC", "GET b"]).await;
    assert!(
        refused[3].starts_with("-EXECABORT") && refused[3].contains("watch the one that is changed"),
        "{refused:?}"
    );
    assert_eq!((&refused[4][..], &one.ask("GET a").await[..]), ("\"1\"", "\"5\""));
}

#[tokio::test]
async fn scripts_change_one_key_wherever_they_are_sent() {
    let nodes = Nodes::shared().await;
    let mut redis = nodes.connect(1).await;
    for (command, answer) in [
        ("EVAL \"return redis.call('incrby', KEYS[1], ARGV[1])\" 1 n 5", "5"),
        (
            "EVAL \"redis.call('incr', KEYS[1]) return redis.call('append', KEYS[1], 'x') + redis.call('incr', KEYS[1])\" 1 n",
            "-ERR value is not an integer or out of range",
        ),
        ("GET n", "\"5\""),
        (
            "EVAL \"return redis.call('get', 'n')\" 0",
            "-ERR a script may access only KEYS[1], because keys live on different nodes",
        ),
        ("EVAL \"return 1\" 2 a b", "-ERR a script may have at most one key, because keys live on different nodes"),
        ("EVAL \"return {ARGV[1], 2}\" 0 a", "[\"a\", 2]"),
        ("EVAL_RO \"return redis.call('get', KEYS[1])\" 1 n", "\"5\""),
        (
            "EVAL_RO \"return redis.call('incr', KEYS[1])\" 1 n",
            "-ERR Write commands are not allowed from read-only scripts.",
        ),
        ("EVALSHA 0000 1 n", "-NOSCRIPT No matching script. Please use EVAL."),
        ("SCRIPT LOAD \"return 1\"", "\"e0e1f9fabfc9d4800c877a703b823ac0578ff8db\""),
        ("EVALSHA E0E1F9FABFC9D4800C877A703B823AC0578FF8DB 0", "1"),
        ("SCRIPT EXISTS e0e1f9fabfc9d4800c877a703b823ac0578ff8db 00", "[1, 0]"),
    ] {
        let reply = redis.ask(command).await;
        let message = reply.split("; a transactional bucket").next().unwrap();
        assert_eq!(message.split(" script: ").next(), Some(answer), "{command}");
    }
    // A rate limiter with five tokens: each reply of 1 means that one token was taken.
    const TAKE: &str = "EVAL \"local n = tonumber(redis.call('get', KEYS[1]) or 5) if n == 0 then return 0 end redis.call('set', KEYS[1], n - 1, 'EX', 100) return 1\" 1 left";
    let replies = all_at_once(&nodes, 12, TAKE, 5).await;
    let taken = replies.iter().filter(|reply| **reply == Reply::Integer(1)).count();
    let is_unsure = replies.iter().any(|reply| matches!(reply, Reply::Error(_)));
    assert!(taken == 5 || taken < 5 && is_unsure, "{taken} were taken: {replies:?}");
}

#[tokio::test]
async fn a_pipeline_does_not_wait_for_the_disk_at_each_turn() {
    const PAIRS: usize = 300;
    let address = free_addresses(1).unwrap().remove(0);
    let listen = address.clone();
    let builder =
        Cluster::builder().set("transactional_databases", "false").nodes(1).sync(SyncPolicy::Always).configure(
            move |config| {
                config.cluster.partitions = 16;
                config.node.resp.listen = Some(listen.clone());
            },
        );
    let cluster = builder.start().await.unwrap();
    let mut redis = Redis::connect(&address).await;
    let client = cluster.client().await.unwrap();
    let syncs = async || counter(&client, 1, "syncs").await;
    for keys in [1, PAIRS] {
        let before = syncs().await;
        let mut sent = vec![];
        for i in 0..PAIRS {
            sent.extend(encode(&format!("SET k{} {i}", i % keys)));
            sent.extend(encode(&format!("GET k{}", i % keys)));
        }
        redis.send(&sent).await;
        for i in 0..PAIRS {
            assert_eq!(redis.reply().await.unwrap().to_string(), "OK");
            assert_eq!(redis.reply().await.unwrap().to_string(), format!("\"{i}\""));
        }
        let synced = syncs().await - before;
        assert!(synced < PAIRS as u64 / 4, "{synced} syncs for {PAIRS} pairs of {keys} keys");
    }
}

/// A rate limiter pattern: only the first client to increment sets the TTL.
#[tokio::test]
async fn of_parallel_expires_with_a_condition_one_is_done() {
    let nodes = Nodes::shared().await;
    let replies = all_at_once(&nodes, 12, "INCR throttle\nEXPIRE throttle 1000 NX", 5).await;
    let expired: Vec<String> = replies.iter().skip(1).step_by(2).map(Reply::to_string).collect();
    assert_eq!(expired.iter().filter(|reply| *reply == "1").count(), 1, "{expired:?}");
    assert_eq!(expired.iter().filter(|reply| *reply == "0").count(), expired.len() - 1, "{expired:?}");
}

#[tokio::test]
async fn a_password_is_asked_for() {
    let (_cluster, addresses) = cluster(Some("secret")).await;
    let mut redis = Redis::connect(&addresses[0]).await;
    for (command, answer) in [
        ("GET foo", "-NOAUTH Authentication required."),
        ("HELLO 3", "-NOAUTH Authentication required."),
        ("AUTH wrong", "-WRONGPASS invalid username-password pair or user is disabled."),
        ("AUTH secrets", "-WRONGPASS invalid username-password pair or user is disabled."),
        ("AUTH other secret", "-WRONGPASS invalid username-password pair or user is disabled."),
        ("AUTH secret", "OK"),
        ("GET foo", "nil"),
        ("RESET", "RESET"),
        ("GET foo", "-NOAUTH Authentication required."),
    ] {
        assert_eq!(redis.ask(command).await, answer, "{command}");
    }
    assert!(redis.ask("HELLO 2 AUTH default secret SETNAME me").await.starts_with("[\"server\""));
    // An unauthenticated client cannot make the node buffer a large request.
    let mut stranger = Redis::connect(&addresses[0]).await;
    stranger.send(b"*2\r\n$3\r\nGET\r\n$100000\r\n").await;
    let error = stranger.reply().await.unwrap().to_string();
    assert!(
        error.starts_with("-ERR Protocol error: invalid bulk length: until the client has authenticated"),
        "{error}"
    );
    assert_eq!(stranger.reply().await, None);
}

#[tokio::test]
async fn nonsense_is_answered_and_closed() {
    let (_cluster, addresses) = cluster(None).await;
    let address = &addresses[0];
    let huge = format!("*3\r\n$3\r\nSET\r\n$1\r\na\r\n${}\r\n", 1u64 << 40);
    for (sent, answer) in [
        (&b"*1\r\nPING\r\n"[..], "-ERR Protocol error: expected '$', got 'P'"),
        (
            b"*99999999\r\n",
            "-ERR Protocol error: invalid multibulk length: the command exceeds limits.message_bytes_max",
        ),
        (huge.as_bytes(), "-ERR Protocol error: invalid bulk length: the command exceeds limits.message_bytes_max"),
        (b"get 'open\r\n", "-ERR Protocol error: unbalanced quotes in request"),
    ] {
        let mut redis = Redis::connect(address).await;
        redis.send(sent).await;
        let error = redis.reply().await.unwrap().to_string();
        assert!(error.starts_with(answer), "{error}");
        assert_eq!(redis.reply().await, None, "{answer}");
    }
    let mut rng = SmallRng::seed_from_u64(1);
    for _ in 0..50 {
        let (mut redis, mut noise) = (Redis::connect(address).await, vec![0; 4096]);
        rng.fill_bytes(&mut noise);
        // The node must survive, whether or not it replies.
        redis.send(&noise).await;
    }
    let mut redis = Redis::connect(address).await;
    redis.send(b"set typed 'by hand'\r\nget typed\r\n").await;
    assert_eq!(redis.reply().await.unwrap().to_string(), "OK");
    assert_eq!(redis.reply().await.unwrap().to_string(), "\"by hand\"");
    let too_large = format!("SET a {}", "x".repeat((1 << 20) + 1));
    assert_eq!(redis.ask(&too_large).await, "-ERR value has 1048577 bytes, the limit is 1048576");
    assert_eq!(redis.ask("GET a").await, "nil");
}

#[tokio::test]
async fn a_stopping_node_answers_what_it_has_read() {
    let (mut cluster, addresses) = cluster(None).await;
    let mut redis = Redis::connect(&addresses[2]).await;
    redis.send(&encode("INCR n").repeat(50)).await;
    assert_eq!(redis.reply().await, Some(Reply::Integer(1)));
    cluster.stop(kv_core::id::NodeId(3)).await.unwrap();
    let mut last = 1;
    while let Some(reply) = redis.reply().await {
        last += 1;
        assert_eq!(reply, Reply::Integer(last));
    }
    assert_eq!(Redis::connect(&addresses[0]).await.ask("GET n").await, format!("\"{last}\""));
}

/// Runs a Redis tool, or returns `None` if it is not installed.
fn run(program: &str, address: &str, arguments: &[&str]) -> Option<String> {
    let port = address.rsplit(':').next().unwrap();
    let ran = Command::new(program).args(["-p", port]).args(arguments).output();
    let ran =
        ran.inspect_err(|error| skip(&format!("{program} (package redis-tools) does not start: {error}"))).ok()?;
    let said = String::from_utf8_lossy(&ran.stdout).into_owned() + &String::from_utf8_lossy(&ran.stderr);
    assert!(ran.status.success(), "{program} {arguments:?}: {said}");
    Some(said)
}

#[tokio::test]
async fn the_programs_of_redis_connect_unmodified() {
    let (_cluster, addresses) = cluster(None).await;
    let Some(said) = run("redis-cli", &addresses[0], &["SET", "foo", "bar"]) else { return };
    assert_eq!(said, "OK\n");
    assert_eq!(run("redis-cli", &addresses[1], &["-3", "GET", "foo"]).unwrap(), "bar\n");
    assert_eq!(run("redis-cli", &addresses[2], &["--scan"]).unwrap(), "foo\n");
    for pipeline in ["1", "16"] {
        let load = ["-t", "ping,set,get,incr,mset", "-n", "500", "-c", "10", "-q", "-P", pipeline];
        let said = run("redis-benchmark", &addresses[0], &load).unwrap();
        assert!(!said.contains("rror") && said.matches("requests per second").count() >= 6, "{said}");
    }
}
