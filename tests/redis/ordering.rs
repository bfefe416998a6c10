//! Order and atomicity: pipelines, transactions, and specific races between clients.

use std::cell::Cell;

use futures_util::future::join_all;
use kv_core::id::NodeId;
use kv_test_support::inspection::{locate, versions};
use kv_test_support::nodes::Nodes;
use kv_test_support::resp::Redis;
use kv_test_support::ring::candidate_keys;
use kv_test_support::wait::{until, until_true};
use kv_wire::report::Inspect;

/// Rounds per case. In the commands, `#` stands for a suffix that gives each round new keys, and so other primaries.
const ROUNDS: usize = 12;

#[tokio::test]
async fn commands_take_effect_once_and_in_order() {
    let nodes = Nodes::start(3).await;
    let (mut first, mut second) = (nodes.connect(1).await, nodes.connect(2).await);
    pipelines_keep_their_order(&mut first, &mut second).await;
    races_have_a_serial_outcome(&mut first, &mut second).await;
    aborted_transactions_have_no_effect(&mut first, &mut second).await;
    watched_increments_are_not_lost(&mut first, &mut second).await;
}

async fn pipelines_keep_their_order(writer: &mut Redis, reader: &mut Redis) {
    let cases = [
        ("GET a#; MSET a# 1 b# first; SET b# last", "[1, last]"),
        ("INCR a#; DEL a# b#; SET b# last", "[nil, last]"),
        ("GET a#; MSETNX a# 1 b# 1; INCR b#", "[1, 2]"),
        ("SET a# 1; RENAME a# b#; INCR b#; SETNX a# new", "[new, 2]"),
        ("INCR a#; COPY a# b#; INCR a#; APPEND b# x", "[2, 1x]"),
        ("INCR a#; MULTI; INCR a#; SET b# first; EXEC; SET b# last", "[2, last]"),
        ("SET a# 5 GET; WATCH a#; PTTL a#; SETBIT a# 6 0; MULTI; INCR a#; EXEC", "[6, nil]"),
        ("INCR a#; SELECT 1; MSET a# 7 b# 7; SELECT 0; INCR b#", "[1, 1]"),
    ];
    for (case, (pipeline, values)) in cases.into_iter().enumerate() {
        for round in 0..ROUNDS {
            let suffix = format!(":{case}:{round}");
            writer.last_reply(&pipeline.replace('#', &suffix)).await;
            reader.expect(&"MGET a# b#".replace('#', &suffix), values).await;
        }
    }
}

async fn races_have_a_serial_outcome(first: &mut Redis, second: &mut Redis) {
    let transaction = "MULTI; INCR #; EVAL \"return redis.call('incr', KEYS[1])\" 1 #; EXEC";
    // The key starts at 100. An outcome lists both replies and the final value.
    let cases = [
        ("DEL #", "EXPIRE # 900", ["1 0 nil", "1 1 nil"]),
        ("UNLINK #", "PERSIST #", ["1 0 nil", "1 1 nil"]),
        ("DEL #", "GETEX # EX 900", ["1 nil nil", "1 100 nil"]),
        ("DEL #", "DEL #", ["1 0 nil", "0 1 nil"]),
        ("SET # 0", "INCR #", ["OK 1 1", "OK 101 0"]),
        ("MSET # 0", "APPEND # x", ["OK 2 0x", "OK 4 0"]),
        (transaction, transaction, ["[101, 102] [103, 104] 104", "[103, 104] [101, 102] 104"]),
    ];
    for (case, (left, right, outcomes)) in cases.into_iter().enumerate() {
        for round in 0..ROUNDS {
            let key = format!("race:{case}:{round}");
            first.expect(&format!("SET {key} 100 EX 600"), "OK").await;
            let (left, right) = (left.replace('#', &key), right.replace('#', &key));
            let (a, b) = tokio::join!(first.last_reply(&left), second.last_reply(&right));
            let outcome = format!("{a} {b} {}", second.last_reply(&format!("GET {key}")).await);
            assert!(outcomes.contains(&outcome.as_str()), "{left} against {right}: {outcome}");
        }
    }
}

async fn aborted_transactions_have_no_effect(client: &mut Redis, other: &mut Redis) {
    // The SHA-1 of `return 1`.
    let script_exists = "SCRIPT EXISTS e0e1f9fabfc9d4800c877a703b823ac0578ff8db";
    let effects = [
        "SET kept new",
        "EXPIRE kept 900",
        "MSET kept new added 1",
        "RENAME kept added",
        "FLUSHDB",
        "SELECT 1",
        "CLIENT SETNAME changed",
        "SCRIPT LOAD \"return 1\"",
        "EVAL \"return 1\" 1 kept",
    ];
    let aborts = [
        ("MULTI", "DISCARD"),
        ("MULTI", "GET; EXEC"),
        ("MULTI; NOSUCHCOMMAND", "EXEC"),
        ("WATCH kept; SET kept old; MULTI", "EXEC"),
    ];
    client.expect("SET kept old", "OK").await;
    for effect in effects {
        for (begin, end) in aborts {
            let transaction = format!("{begin}; {effect}; {end}");
            let reply = client.last_reply(&transaction).await;
            assert!(!reply.starts_with('['), "{transaction} was executed: {reply}");
            let state = client.pipeline(&["MGET kept added", "TTL kept", "CLIENT GETNAME", script_exists]).await;
            let state = Vec::from_iter(state.iter().map(ToString::to_string));
            assert_eq!(state, ["[\"old\", nil]", "-1", "nil", "[0]"], "after {transaction}");
        }
    }
    // A key that is back in its watched state has still been modified.
    for (key, changes) in [("kept", "SET kept new; SET kept old"), ("absent", "SET absent 1; DEL absent")] {
        client.expect(&format!("WATCH {key}"), "OK").await;
        other.last_reply(changes).await;
        client.expect(&format!("MULTI; SET {key} lost; EXEC"), "nil").await;
    }
    other.expect("MGET kept absent", "[old, nil]").await;
}

async fn watched_increments_are_not_lost(first: &mut Redis, second: &mut Redis) {
    let increment = async |client: &mut Redis| {
        let mut committed = 0;
        for _ in 0..4 * ROUNDS {
            let value: usize = client.last_reply("WATCH counter; GET counter").await.parse().unwrap();
            let reply = client.last_reply(&format!("MULTI; SET counter {}; EXEC", value + 1)).await;
            assert!(reply == "[OK]" || reply == "nil", "{reply}");
            committed += usize::from(reply == "[OK]");
        }
        committed
    };
    first.expect("SET counter 0", "OK").await;
    let (a, b) = tokio::join!(increment(first), increment(second));
    // Each commit aborts at most one transaction of the other client.
    assert!(a + b >= 4 * ROUNDS, "only {a} + {b} transactions committed");
    first.expect("GET counter", &(a + b).to_string()).await;
}

#[tokio::test]
async fn no_write_falls_between_the_steps_of_a_rename_or_an_accumulating_store() {
    let nodes = Nodes::shared().await;
    let (mut first, mut second) = (nodes.connect(1).await, nodes.connect(2).await);
    a_renamed_counter_is_collected_exactly_once(&mut first, &mut second).await;
    for round in 0..ROUNDS {
        let rename = |worker| format!("RENAME jobs{round} taken{round}:{worker}");
        let (left, right) = (rename(1), rename(2));
        first.expect(&format!("RPUSH jobs{round} job"), "1").await;
        let mut replies: [String; 2] = tokio::join!(first.last_reply(&left), second.last_reply(&right)).into();
        replies.sort();
        assert_eq!(replies, ["-ERR no such key", "OK"]);
        first.expect(&format!("EXISTS jobs{round} taken{round}:1 taken{round}:2"), "1").await;

        // Opposite renames wait for each other's keys.
        first.expect("MSET left 1 right 2", "OK").await;
        let replies = tokio::join!(first.last_reply("RENAME left right"), second.last_reply("RENAME right left"));
        assert_eq!(replies, ("OK".into(), "OK".into()));
        first.expect("EXISTS left right", "1").await;

        let (store, add) =
            (format!("SADD part a{round}; SUNIONSTORE total total part"), format!("SADD total b{round}"));
        tokio::join!(first.last_reply(&store), second.expect(&add, "1"));
        first.expect("SCARD total", &(2 * round + 2).to_string()).await;
    }
}

async fn a_renamed_counter_is_collected_exactly_once(collector: &mut Redis, counter: &mut Redis) {
    let is_over = Cell::new(false);
    let count = async {
        let mut increments = 0;
        while !is_over.get() {
            counter.last_reply("INCR views").await.parse::<usize>().unwrap();
            increments += 1;
        }
        increments
    };
    let collect = async {
        let (mut collected, mut renames) = (0, 0);
        while renames < 2 * ROUNDS {
            match collector.last_reply("RENAME views taken").await.as_str() {
                "OK" => collected += collector.last_reply("GETDEL taken").await.parse::<usize>().unwrap(),
                "-ERR no such key" => continue,
                other => panic!("{other}"),
            }
            renames += 1;
        }
        is_over.set(true);
        collected
    };
    let (increments, collected) = tokio::join!(count, collect);
    assert_eq!(collected + collector.last_reply("GET views").await.parse().unwrap_or(0), increments);
}

/// The first command of each case waits in the socket of a paused primary until the second has been answered.
#[tokio::test]
async fn a_command_of_unknown_outcome_does_not_follow_the_next_one() {
    let cases = [
        ("SET # old", "SET # new", "OK", "GET #", "new"),
        ("DEL #", "SET # new", "OK", "GET #", "new"),
        ("BLPOP # 0.1", "RPUSH # job", "1", "LRANGE # 0 -1", "[job]"),
        ("INCR #", "GET #", "nil", "GET #", "nil"),
    ];
    let mut nodes = Nodes::prepare_exactly(3, "[timing]\npeer_timeout_ms = 3000\nrequest_timeout_ms = 20000");
    nodes.run_all().await;
    let (client, mut sessions) = (nodes.cluster.patient_client().await, vec![]);
    // The ring is random, so a given node may be the first primary of no partition.
    let mut paused = None;
    for key in candidate_keys("key") {
        let first = locate(&client, &key).await.replicas[0].node.0;
        if first != 1 && *paused.get_or_insert(first) == first {
            let mut redis = nodes.connect(1).await;
            redis.expect(&format!("KV.QUORUM STRICT; DEL {key}"), "0").await;
            sessions.push((redis, key));
        }
        if sessions.len() == cases.len() {
            break;
        }
    }
    assert_eq!(sessions.len(), cases.len());
    let paused = paused.unwrap();
    nodes.cluster.pause(paused);
    let send = async |((redis, key), (first, second, reply, ..)): (&mut (Redis, String), (&str, &str, &str, _, _))| {
        redis.expect(&first.replace('#', key), "-UNKNOWN").await;
        redis.expect(&second.replace('#', key), reply).await;
    };
    join_all(sessions.iter_mut().zip(cases).map(send)).await;
    nodes.cluster.resume(paused);
    let mut reader = nodes.connect(paused).await;
    // The node drops the writes that expired during the pause, and so short a pause may not trigger anti-entropy.
    until("a repair begins", async || {
        client.inspect(NodeId(paused), Inspect::Repair { bucket: None, all: true }).await.ok()
    })
    .await;
    for ((_, key), (.., read, expected)) in sessions.iter().zip(cases) {
        until_true("the replicas agree", async || versions(&client, key).await.len() == 1).await;
        reader.expect(&format!("KV.QUORUM STRICT; {}", read.replace('#', key)), expected).await;
    }
}
