//! Order and atomicity: pipelines, transactions, and specific races between clients.

use crate::redis::Redis;
use crate::servers::Nodes;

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
