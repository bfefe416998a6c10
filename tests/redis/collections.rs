//! The size limit of collections, and their pages under failures and rebalancing.

use std::cell::Cell;
use std::ops::Range;
use std::time::Duration;

use kv_test_support::inspection::versions;
use kv_test_support::moving::{commit, ended, is_known, join};
use kv_test_support::nodes::{Nodes, TIMING};
use kv_test_support::resp::{Redis, Reply, leaves};
use kv_test_support::wait::until_true;

/// Two keys of each type, so that they have different primaries.
const KEYS: [&str; 8] = ["hash1", "hash2", "set1", "set2", "zset1", "zset2", "list1", "list2"];

fn element(index: usize) -> String {
    format!("{index:0100}")
}

/// Changes the elements of every key from one range of indices to a later one.
async fn advance(redis: &mut Redis, held: &mut Range<usize>, added: usize, removed: usize) {
    let words = |indices: Range<usize>, template: &str| {
        String::from_iter(indices.map(|index| template.replace('#', &element(index)).replace('%', &index.to_string())))
    };
    let (new, old) =
        (|template| words(held.end..held.end + added, template), words(held.start..held.start + removed, " #"));
    let commands = KEYS.iter().flat_map(|key| match &key[..key.len() - 1] {
        "hash" => [format!("HSET {key}{}", new(" # %")), format!("HDEL {key} absent{old}")],
        "set" => [format!("SADD {key}{}", new(" #")), format!("SREM {key} absent{old}")],
        "zset" => [format!("ZADD {key}{}", new(" % #")), format!("ZREM {key} absent{old}")],
        _ => [format!("RPUSH {key}{}", new(" #")), format!("LTRIM {key} {removed} -1")],
    });
    let replies = redis.pipeline(&Vec::from_iter(commands)).await;
    assert!(!replies.iter().any(|reply| matches!(reply, Reply::Error(_))), "{replies:?}");
    *held = held.start + removed..held.end + added;
}

async fn verify(nodes: &Nodes, id: u32, held: &Range<usize>) {
    let (mut redis, expected) = (nodes.connect(id).await, Vec::from_iter(held.clone().map(element)));
    for key in KEYS {
        let found = match &key[..key.len() - 1] {
            "hash" => redis.sorted(&format!("HKEYS {key}")).await,
            "set" => redis.sorted(&format!("SMEMBERS {key}")).await,
            "zset" => leaves(&redis.pipeline(&[format!("ZRANGE {key} 0 -1")]).await[0]),
            _ => leaves(&redis.pipeline(&[format!("LRANGE {key} 0 -1")]).await[0]),
        };
        assert!(
            found == expected,
            "{key} on node {id} has {} elements, not {held:?}: {:?}",
            found.len(),
            found.first()
        );
    }
}

#[tokio::test]
async fn a_full_collection_refuses_growth_and_allows_removal() {
    let nodes = Nodes::start_with(1, "[limits]\nvalue_bytes_max = 4096\nobject_bytes_max = 65536").await;
    let mut redis = nodes.connect(1).await;
    let padded = |index: usize| format!("{index:01000}");
    for (add, length, remove) in [
        ("HSET hash # 1", "HLEN hash", "HDEL hash #"),
        ("SADD set #", "SCARD set", "SREM set #"),
        ("ZADD zset 1 #", "ZCARD zset", "ZREM zset #"),
        ("RPUSH list #", "LLEN list", "LREM list 1 #"),
    ] {
        let replies = redis.pipeline(&Vec::from_iter((0..100).map(|index| add.replace('#', &padded(index))))).await;
        let accepted = replies.iter().take_while(|reply| matches!(reply, Reply::Integer(_))).count();
        assert!((25..=65).contains(&accepted), "{add} was accepted {accepted} times: {}", replies[accepted.min(99)]);
        for refusal in &replies[accepted..] {
            assert!(refusal.to_string().contains("limits.object_bytes_max"), "{add}: {refusal}");
        }
        redis.expect(length, &accepted.to_string()).await;
        for index in 0..10 {
            redis.expect(&remove.replace('#', &padded(index)), "1").await;
        }
        let refusal = redis.last_reply(&add.replace('#', &"x".repeat(4097))).await;
        assert!(refusal.contains("limits.value_bytes_max"), "{add}: {refusal}");
        redis.expect(&format!("{}; {length}", add.replace('#', &padded(0))), &(accepted - 9).to_string()).await;
    }

    // A move into a full list leaves its element in the source.
    redis.pipeline(&vec![format!("RPUSH list {}", padded(0)); 20]).await;
    let refusal = redis.last_reply(&format!("RPUSH source {}; LMOVE source list LEFT LEFT", padded(1))).await;
    assert!(refusal.contains("limits.object_bytes_max"), "{refusal}");
    redis.expect("LPOP source", &padded(1)).await;
}

#[tokio::test]
async fn a_rename_succeeds_while_only_the_source_changes() {
    let nodes = Nodes::shared().await;
    let (mut renamer, mut producer) = (nodes.connect(1).await, nodes.connect(2).await);
    let types = [("HSET", " # v", "HLEN"), ("SADD", " #", "SCARD"), ("ZADD", " 1 #", "ZCARD"), ("RPUSH", " #", "LLEN")];
    for ((add, template, count), len) in types.into_iter().flat_map(|commands| [(commands, 5), (commands, 600)]) {
        let write = |indices: Range<usize>| {
            format!("{add} from{}", String::from_iter(indices.map(|index| template.replace('#', &index.to_string()))))
        };
        producer.expect(&format!("DEL from to; {}; EXPIRE from 1000", write(0..len)), "1").await;
        let change_source = async {
            for index in len..len + 5 {
                producer.last_reply(&write(index..index + 1)).await.parse::<usize>().unwrap();
            }
        };
        tokio::join!(renamer.expect("RENAME from to", "OK"), change_source);
        let mut stored = 0;
        for key in ["from", "to"] {
            stored += renamer.last_reply(&format!("{count} {key}")).await.parse::<usize>().unwrap();
        }
        assert_eq!(stored, len + 5, "{add}");
    }
}

#[tokio::test]
async fn a_rename_keeps_later_writes_to_both_keys() {
    let nodes = Nodes::shared().await;
    let (mut renamer, mut producer) = (nodes.connect(1).await, nodes.connect(2).await);
    let mut writer = nodes.connect(3).await;
    for (round, command) in ["RENAME", "RENAMENX"].repeat(5).into_iter().enumerate() {
        let (from, to, is_written) = (format!("from{round}"), format!("to{round}"), Cell::new(false));
        let (push, pushed) = (format!("RPUSH {from} element"), Cell::new(1));
        producer.expect(&push, "1").await;
        let rename = async { renamer.last_reply(&format!("{command} {from} {to}")).await };
        let change_source = async {
            while !is_written.get() {
                producer.last_reply(&push).await.parse::<usize>().unwrap();
                pushed.set(pushed.get() + 1);
            }
        };
        let change_destination = async {
            while writer.last_reply(&format!("LPUSHX {to} marker")).await == "0" {}
            is_written.set(true);
        };
        let (reply, ..) = tokio::join!(rename, change_source, change_destination);
        assert!(reply == "1" || reply == "OK" || reply.starts_with("-UNKNOWN"), "{reply}");
        writer.expect(&format!("LINDEX {to} 0"), "marker").await;
        let mut stored = 0;
        for key in [from, to] {
            stored += writer.last_reply(&format!("LLEN {key}")).await.parse::<usize>().unwrap();
        }
        assert!(stored > pushed.get(), "{stored} elements are left of {} and the marker", pushed.get());
    }
}

#[tokio::test]
async fn a_replica_that_missed_writes_gets_all_pages() {
    let mut nodes = Nodes::start(3).await;
    let mut held = 0..0;
    advance(&mut nodes.connect(1).await, &mut held, 150, 0).await;
    // Each node misses writes, and is then needed for a majority at once.
    for (down, through) in [(3, 1), (1, 3), (2, 1)] {
        assert!(nodes.cluster.stop(down).await.success());
        verify(&nodes, through, &held).await;
        advance(&mut nodes.connect(through).await, &mut held, 40, 30).await;
        advance(&mut nodes.connect(through).await, &mut held, 1, 1).await;
        nodes.run_all().await;
    }
    advance(&mut nodes.connect(2).await, &mut held, 1, 1).await;
    let client = nodes.cluster.patient_client().await;
    for key in KEYS {
        until_true("the replicas agree", async || versions(&client, key).await.len() == 1).await;
    }
    nodes.cluster.kill(&[1, 2, 3]);
    nodes.run_all().await;
    for id in 1..=3 {
        verify(&nodes, id, &held).await;
    }
}

#[tokio::test]
async fn nodes_without_a_replica_serve_paged_collections() {
    let mut nodes = Nodes::start(5).await;
    let mut held = 0..0;
    advance(&mut nodes.connect(1).await, &mut held, 100, 0).await;
    for id in 1..=5 {
        let mut redis = nodes.connect(id).await;
        advance(&mut redis, &mut held, 3, 2).await;
        verify(&nodes, id % 5 + 1, &held).await;
        let (length, first) = (held.len().to_string(), element(held.start));
        redis.expect("SINTERSTORE both set1 set2", &length).await;
        redis.expect("DEL copy; COPY zset1 copy; RENAME copy renamed; ZINTERCARD 2 renamed both", &length).await;
        redis.expect("EVAL_RO \"return redis.call('lindex', KEYS[1], 0)\" 1 list1", &first).await;
        redis.expect(&format!("WATCH hash1; MULTI; HGET hash1 {first}; EXEC"), &format!("[{}]", held.start)).await;
    }
    assert!(nodes.cluster.stop(5).await.success());
    advance(&mut nodes.connect(1).await, &mut held, 30, 30).await;
    verify(&nodes, 2, &held).await;
    nodes.run_all().await;
    assert!(nodes.cluster.stop(4).await.success());
    let client = nodes.cluster.patient_client().await;
    for key in KEYS {
        assert_eq!(client.get(key).sloppy(true).any_type().await.unwrap().values.len(), 1, "{key}");
    }
    verify(&nodes, 5, &held).await;
}

#[tokio::test]
async fn collections_and_waiters_survive_a_rebalance() {
    let mut nodes = Nodes::start(3).await;
    let (mut redis, mut held, mut waiters) = (nodes.connect(2).await, 0..0, vec![]);
    advance(&mut redis, &mut held, 100, 0).await;
    for key in (0..8).map(|index| format!("queue{index}")) {
        waiters.push((nodes.block(1, &format!("BLPOP {key} 0")).await, key));
    }
    let new = nodes.cluster.add_with(1, &format!("[storage]\nsync = \"never\"\n{TIMING}"));
    nodes.cluster.run(new);
    is_known(&nodes.cluster, new).await;
    let client = nodes.cluster.patient_client().await;
    let (number, _) = commit(&client, &[join(new)]).await;
    let is_done = Cell::new(false);
    let write = async {
        while !is_done.get() {
            advance(&mut redis, &mut held, 1, 1).await;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::join!(write, async {
        ended(&client, number).await;
        is_done.set(true);
    });

    // Most keys now need the new node for a majority.
    assert!(nodes.cluster.stop(2).await.success());
    let mut redis = nodes.connect(1).await;
    verify(&nodes, 1, &held).await;
    advance(&mut redis, &mut held, 20, 20).await;
    verify(&nodes, 1, &held).await;
    for (mut waiter, key) in waiters {
        redis.expect(&format!("RPUSH {key} a"), "1").await;
        waiter.expect_next(&format!("[{key}, a]")).await;
    }
}
