//! The fast paths of one node must change no result and lose no write.

use kv_test_support::resp::{Reply, encode};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::*;

fn random_command(rng: &mut SmallRng) -> String {
    let long_name = "k".repeat(70_000);
    let long_value = "v".repeat(20_000);
    let mut pick = |choices: &[&str]| choices.choose(rng).unwrap().to_string();
    let key = pick(&["a", "a", "b", "b", "c", "c", "d", "\"\"", &long_name]);
    let other = pick(&["a", "b", "c", "d"]);
    let value = pick(&["1", "41", "-1", "007", "9223372036854775807", "\"\"", "text", &long_value]);
    pick(&[
        &format!("GET {key}"),
        &format!("get {key} {other}"),
        &format!("SET {key} {value}"),
        &format!("Set {key} {value}"),
        &format!("SET {key} {value} PXAT 99999999999999"),
        &format!("SET {key} {value} PXAT 1"),
        &format!("INCR {key}"),
        &format!("INCR {key}"),
        &format!("MSET {key} {value} {other} 5"),
        &format!("MSET {other} 5 {key} {value} {other} 6"),
        &format!("MSET {key} {value} {other}"),
        &format!("RPUSH {key} {value}"),
        &format!("DEL {key}"),
        &format!("PEXPIRETIME {key}"),
        &format!("TYPE {key}"),
    ])
}

/// The first error of a transaction, or the reply of its only command.
fn reply_in_transaction(replies: &[Reply]) -> &Reply {
    match replies {
        [_, error @ Reply::Error(_), _] | [_, _, error @ Reply::Error(_)] => error,
        [_, _, Reply::Array(replies)] => &replies[0],
        _ => panic!("{replies:?}"),
    }
}

/// A command within `MULTI` takes neither the connection's shortcut nor the leader's.
#[tokio::test]
async fn pipelined_string_commands_equal_those_in_transactions() {
    let mut server = Server::new();
    let mut direct = server.start("--databases 2").await;
    let mut general = Redis::connect(&server.address).await;
    general.expect("SELECT 1", "OK").await;
    let rng = &mut SmallRng::seed_from_u64(1);
    for _ in 0..150 {
        let commands = Vec::from_iter((0..rng.random_range(1..20)).map(|_| random_command(rng)));
        let transactions = Vec::from_iter(commands.iter().flat_map(|command| ["MULTI", command, "EXEC"]));
        let expected = general.pipeline(&transactions).await;
        let found = direct.pipeline(&commands).await;
        for ((command, found), expected) in commands.iter().zip(&found).zip(expected.chunks(3)) {
            let expected = reply_in_transaction(expected);
            assert!(
                found == expected,
                "{command:.80}: {:.200} instead of {:.200}",
                found.to_string(),
                expected.to_string()
            );
        }
    }
}

#[tokio::test]
async fn a_pipeline_keeps_its_order_however_it_is_cut_and_mixed() {
    let mut server = Server::new();
    let mut redis = server.start("").await;
    redis.expect("SET counter 0; CONFIG RESETSTAT", "OK").await;
    let rng = &mut SmallRng::seed_from_u64(1);
    let mut input = vec![];
    let mut expected = vec![];
    for count in 1..=3000 {
        input.extend(encode("INCR counter"));
        expected.push(count.to_string());
        match rng.random_range(0..100) {
            0 => input.extend(b"GET counter\r\n"),
            1 => input.extend(encode(&format!("ECHO {count}"))),
            2 => input.extend(encode("EVAL return(redis.call('get','counter')) 0")),
            3 => input.extend([encode("CLIENT REPLY SKIP"), encode("GET a"), encode("GET counter")].concat()),
            _ => continue,
        }
        expected.push(format!("\"{count}\""));
    }
    let mut rest = &input[..];
    while !rest.is_empty() {
        redis.send(rest.split_off(..rng.random_range(1..700).min(rest.len())).unwrap()).await;
        tokio::task::yield_now().await;
    }
    for expected in expected {
        assert_eq!(redis.next().await.to_string(), expected);
    }
    assert_contains(&redis.ask("INFO commandstats").await, &["cmdstat_incr:calls=3000,"]);
}

#[tokio::test]
async fn reads_count_as_hits_and_misses_in_a_pipeline_that_writes() {
    let mut server = Server::new();
    let mut redis = server.start("--databases 1").await;
    // `PING` keeps the second pipeline from taking the connection's shortcut.
    for (pipeline, count) in [("SET a 1; GET a; GET b", 1), ("SET a 1; GET a; GET b; PING", 2)] {
        redis.last_reply(pipeline).await;
        let counts = [format!(r"keyspace_hits:{count}\r"), format!(r"keyspace_misses:{count}\r")];
        assert_contains(&redis.ask("INFO stats").await, &counts.each_ref().map(String::as_str));
    }
}

#[tokio::test]
async fn a_kill_loses_no_acknowledged_write_without_fsync() {
    let mut server = Server::new();
    let mut acknowledged = 0;
    for policy in ["interval", "never", "interval"] {
        let mut redis = server.start(&format!("--kv-set storage.sync {policy}")).await;
        redis.expect("LLEN list", &acknowledged.to_string()).await;
        redis.expect("HLEN hash", &acknowledged.to_string()).await;
        for _ in 0..300 {
            acknowledged += 1;
            redis.expect(&format!("HSET hash {acknowledged} {}", "v".repeat(100)), "1").await;
            redis.expect(&format!("RPUSH list {}", "v".repeat(100)), &acknowledged.to_string()).await;
        }
    }
    server.start("").await.expect("LLEN list", &acknowledged.to_string()).await;
}

#[tokio::test]
async fn the_log_says_how_to_follow_a_relaxed_appendfsync() {
    let mut server = Server::new();
    for (value, policy) in [("everysec", "interval"), ("no", "never")] {
        let mut redis = server.start(&format!("--appendfsync {value}")).await;
        let advice = format!("kv-set storage.sync {policy}");
        until_true("the disk is measured", async || server.log().contains(&advice)).await;
        assert_contains(&server.log(), &["every write waits for an fsync", "ms on this disk"]);
        redis.expect("CONFIG GET appendfsync", "[appendfsync, always]").await;
        redis.expect(&format!("CONFIG SET appendfsync {value}"), "-ERR").await;
        redis.expect("CONFIG SET stop-writes-on-bgsave-error yes", "-ERR").await;

        let mut redis = server.start(&format!("--appendfsync {value} --{advice}")).await;
        redis.expect("CONFIG GET appendfsync", &format!("[appendfsync, {value}]")).await;
        redis.expect(&format!("CONFIG SET appendfsync {value}"), "OK").await;
        redis.expect("CONFIG SET appendfsync always", "-ERR").await;
        assert!(!server.log().contains("appendfsync"));
    }
}
