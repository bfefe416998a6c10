//! Blocking pops, and moves between keys.

use std::time::{Duration, Instant};

use kv_test_support::nodes::{GATEWAY, Nodes};
use kv_test_support::resp::{Redis, Reply, encode, leaves};
use kv_test_support::wait::until;
use tokio::task::JoinSet;

/// Half of the interval at which a waiter checks its keys without having been woken.
const PROMPTLY: Duration = Duration::from_millis(2500);

async fn expect_promptly(waiter: &mut Redis, expected: &str) {
    let start = Instant::now();
    waiter.expect_next(expected).await;
    assert!(start.elapsed() < PROMPTLY, "{expected} arrived after {:?}", start.elapsed());
}

#[tokio::test]
async fn a_write_through_another_node_wakes_a_waiter() {
    let nodes = Nodes::shared().await;
    let cases = [
        ("BLPOP other # 0", "RPUSH # a b", "[#, a]"),
        ("BRPOP # other 0", "RPUSH # a b", "[#, b]"),
        ("BLMOVE # #:to LEFT RIGHT 0", "RPUSH # a b", "a"),
        ("BRPOPLPUSH # #:to 0", "RPUSH # a b", "b"),
        ("BLMPOP 0 2 other # LEFT COUNT 2", "RPUSH # a b c", "[#, [a, b]]"),
        ("BZPOPMIN other # 0", "ZADD # 1 a 2 b", "[#, a, 1]"),
        ("BZPOPMAX # 0", "ZADD # 1 a 2 b", "[#, b, 2]"),
        ("BZMPOP 0 2 other # MIN", "ZINCRBY # 1 a", "[#, [[a, 1]]]"),
        ("BLPOP # 0", "MULTI; RPUSH # a; DEL #; RPUSH # b; EXEC", "[#, b]"),
        ("BLPOP # 0", "EVAL \"return redis.call('rpush', KEYS[1], 'a')\" 1 #", "[#, a]"),
        ("BLPOP # 0", "RPUSH #:from a; RENAME #:from #", "[#, a]"),
        ("BLPOP # 0", "RPUSH #:from a; COPY #:from #", "[#, a]"),
        ("BLPOP # 0", "RPUSH #:from a; LMOVE #:from # LEFT LEFT", "[#, a]"),
        ("BZPOPMIN # 0", "ZADD #:from 1 a; ZUNIONSTORE # 1 #:from", "[#, a, 1]"),
    ];
    for (index, (pop, push, expected)) in (0..).zip(cases) {
        let [pop, push, expected] = [pop, push, expected].map(|text| text.replace('#', &format!("key{index}")));
        let mut waiter = nodes.block(index % 3 + 1, &pop).await;
        nodes.connect((index + 1) % 3 + 1).await.last_reply(&push).await;
        expect_promptly(&mut waiter, &expected).await;
    }

    // One push serves as many waiters as it has elements, and the others keep waiting.
    let mut waiters = JoinSet::new();
    for id in [1, 1, 2, 3] {
        let mut waiter = nodes.block(id, "BLPOP shared 0").await;
        waiters.spawn(async move { leaves(&waiter.next().await).remove(1) });
    }
    let mut pusher = nodes.connect(2).await;
    for elements in [&["a", "b", "c"][..], &["d"]] {
        pusher.expect(&format!("RPUSH shared {}", elements.join(" ")), &elements.len().to_string()).await;
        let (start, mut served) = (Instant::now(), vec![]);
        for _ in elements {
            served.push(waiters.join_next().await.unwrap().unwrap());
        }
        served.sort();
        assert!(served == elements && start.elapsed() < PROMPTLY, "{served:?} after {:?}", start.elapsed());
    }
}

/// The reply to a push can arrive before the wake-up, so the pusher's own pop would find the element first.
#[tokio::test]
async fn a_later_client_does_not_overtake_a_blocked_one() {
    let nodes = Nodes::shared().await;
    let cases = [
        ("BLPOP # 0", "RPUSH # a; BLPOP # 0.01", "[#, a]", "nil"),
        ("BRPOP other # 0", "RPUSH # a; BLMOVE # #:to LEFT LEFT 0.01", "[#, a]", "nil"),
        ("BRPOPLPUSH # #:to 0", "RPUSH # a; BLMPOP 0.01 2 other # LEFT COUNT 9", "a", "nil"),
        ("BZPOPMIN other # 0", "ZADD # 1 a; BZMPOP 0.01 1 # MAX", "[#, a, 1]", "nil"),
        // The later client gets what remains, however short its timeout, and prefers its first key.
        ("BLPOP # 0", "RPUSH #:next c; RPUSH # a b; BLPOP # #:next 0.001", "[#, a]", "[#, b]"),
        ("BLPOP # 0", "RPUSH #:next c; RPUSH # a; BLPOP # #:next 0.001", "[#, a]", "[#:next, c]"),
        ("BZMPOP 0 1 # MIN COUNT 2", "ZADD # 1 a 2 b 3 c; BZPOPMIN # 0.001", "[#, [[a, 1], [b, 2]]]", "[#, c, 3]"),
    ];
    for (index, case) in (0..9 * cases.len() as u32).zip(cases.iter().cycle()) {
        let [first, later, first_reply, later_reply] =
            <[&str; 4]>::from(*case).map(|text| text.replace('#', &format!("key{index}")));
        let mut waiter = nodes.block(index % 3 + 1, &first).await;
        nodes.connect(index % 3 + 1).await.expect(&later, &later_reply).await;
        waiter.expect_next(&first_reply).await;
    }
}

#[tokio::test]
async fn waiters_with_overlapping_keys_are_served_in_order() {
    let nodes = Nodes::shared().await;
    let mut pusher = nodes.connect(2).await;
    for round in 0..10 {
        let [a, b] = ["a", "b"].map(|name| format!("{name}{round}"));
        let mut waiters = vec![];
        // The last one is the oldest waiter of `b`, so it is woken while the others are being served.
        for keys in [&a, &a, &a, &format!("{a} {b}")] {
            waiters.push(nodes.block(1, &format!("BLPOP {keys} 0")).await);
        }
        pusher.expect(&format!("RPUSH {a} 1 2 3; RPUSH {b} 4"), "1").await;
        for (waiter, (key, element)) in waiters.iter_mut().zip([(&a, 1), (&a, 2), (&a, 3), (&b, 4)]) {
            waiter.expect_next(&format!("[{key}, {element}]")).await;
        }
    }
}

#[tokio::test]
async fn a_waiter_that_timed_out_or_disconnected_consumes_nothing() {
    let nodes = Nodes::shared().await;
    let (mut waiter, mut pusher) = (nodes.connect(1).await, nodes.connect(2).await);
    for pop in ["BLPOP list 0.2", "BLMOVE list to LEFT LEFT 0.2", "BZMPOP 0.2 1 zset MIN"] {
        let start = Instant::now();
        waiter.expect(pop, "nil").await;
        assert!((Duration::from_millis(200)..PROMPTLY).contains(&start.elapsed()), "{pop}: {:?}", start.elapsed());
    }
    waiter.expect("MULTI; BLPOP list 0; EXEC", "[nil]").await;
    for pop in ["BLPOP list 0", "BLMOVE list to LEFT LEFT 0", "BZPOPMIN zset 0"] {
        drop(nodes.block(1, pop).await);
        nodes.wait_for_blocked_clients(1, 0).await;
    }

    // The commands behind a waiter run after it, and it would be served after any earlier waiter.
    let mut last = nodes.block(1, "BLPOP list 0").await;
    last.send(&encode("LRANGE list 0 -1")).await;
    pusher.expect("ZADD zset 1 a; RPUSH list a b", "2").await;
    last.expect_next("[list, a]").await;
    last.expect_next("[b]").await;
    pusher.expect("EXISTS list zset to", "2").await;
}

#[tokio::test]
async fn waiters_outlast_their_primary() {
    let mut nodes = Nodes::start(3).await;
    let mut pusher = nodes.connect(2).await;
    for round in ["stopped", "restarted", "killed"] {
        // Enough keys that node 3 is the first primary of some.
        let mut waiters = vec![];
        for key in (0..10).map(|index| format!("{round}{index}")) {
            waiters.push((nodes.block(1, &format!("BLPOP {key} 0")).await, key));
        }
        match round {
            "stopped" => assert!(nodes.cluster.stop(3).await.success()),
            "restarted" => nodes.run_all().await,
            _ => nodes.cluster.kill(&[3]),
        }
        nodes.cluster.wait_until_linked().await;
        for (mut waiter, key) in waiters {
            pusher.expect(&format!("RPUSH {key} a"), "1").await;
            expect_promptly(&mut waiter, &format!("[{key}, a]")).await;
        }
    }
}

/// The loss of node 4 makes the waiters check their keys while node 3 can no longer reply.
#[tokio::test]
async fn a_waiter_outlasts_a_primary_that_fails_during_a_check() {
    let mut nodes = Nodes::start(4).await;
    let mut waiters = vec![];
    for key in (0..20).map(|index| format!("key{index}")) {
        waiters.push((nodes.block(1, &format!("BLPOP {key} 0")).await, key));
    }
    nodes.cluster.pause(3);
    nodes.cluster.kill(&[4]);
    nodes.cluster.wait_until_linked().await;
    nodes.cluster.kill(&[3]);
    nodes.run_all().await;
    nodes.cluster.wait_until_linked().await;
    let mut pusher = nodes.connect(2).await;
    for (mut waiter, key) in waiters {
        pusher.expect(&format!("RPUSH {key} a"), "1").await;
        waiter.expect_next(&format!("[{key}, a]")).await;
    }
}

#[tokio::test]
async fn competing_consumers_move_each_element_once() {
    const ELEMENTS: usize = 60;
    let nodes = Nodes::shared().await;
    let mut redis = nodes.connect(1).await;
    // Long enough that the sources have pages.
    let elements = Vec::from_iter((0..ELEMENTS).map(|index| format!("{index:0100}")));
    redis.expect(&format!("RPUSH list {0}; SADD set {0}", elements.join(" ")), &ELEMENTS.to_string()).await;
    let moves =
        ["LMOVE list # LEFT RIGHT", "RPOPLPUSH list #", "BLMOVE list # RIGHT LEFT 0.05", "BRPOPLPUSH list # 0.05"];
    let mut consumers = JoinSet::new();
    for (index, template) in (0..).zip(moves) {
        let (mut redis, elements) = (nodes.connect(index % 3 + 1).await, elements.clone());
        consumers.spawn(async move {
            let (command, mut from_list, mut from_set) =
                (template.replace('#', &format!("list{index}")), vec![], vec![]);
            loop {
                match redis.pipeline(&[&command]).await.remove(0) {
                    Reply::Null => break,
                    reply @ Reply::Bulk(_) => from_list.extend(leaves(&reply)),
                    reply => panic!("{command}: {reply}"),
                }
            }
            for element in elements {
                match &*redis.last_reply(&format!("SMOVE set set{index} {element}")).await {
                    "1" => from_set.push(element),
                    reply => assert_eq!(reply, "0"),
                }
            }
            from_list.sort();
            assert_eq!(redis.sorted(&format!("LRANGE list{index} 0 -1")).await, from_list);
            assert_eq!(redis.sorted(&format!("SMEMBERS set{index}")).await, from_set);
            (from_list, from_set)
        });
    }
    let (from_list, from_set): (Vec<_>, Vec<_>) = consumers.join_all().await.into_iter().unzip();
    for mut moved in [from_list.concat(), from_set.concat()] {
        moved.sort();
        assert_eq!(moved, elements);
    }
    redis.expect("EXISTS list set", "0").await;

    redis.expect("RPUSH list a b; SADD set a; SET string x; LMOVE list string LEFT LEFT", "-WRONGTYPE").await;
    redis.expect("SMOVE set string a", "-WRONGTYPE").await;
    redis.expect("MULTI; LRANGE list 0 -1; SMEMBERS set; EXEC", "[[a, b], [a]]").await;
}

#[tokio::test]
async fn an_invalid_blocking_command_does_not_abort_a_watched_transaction() {
    let nodes = Nodes::start(1).await;
    let reply = nodes.connect(1).await.last_reply("WATCH a; MULTI; RPUSH a 1; BLPOP a b never; EXEC").await;
    assert!(reply.starts_with("[1") && reply.contains("timeout is not a float"), "{reply}");
}

#[tokio::test]
async fn a_killed_or_unblocked_client_takes_no_later_element() {
    let nodes = Nodes::start_transactional(&[0]).await;
    let leader = nodes.healthy_leader(0).await;
    for round in 0..18 {
        let (command, node) = [("KILL ID", leader), ("KILL ID", GATEWAY), ("UNBLOCK", GATEWAY)][round % 3];
        let (mut waiter, mut admin) = (nodes.connect(GATEWAY).await, nodes.connect(node).await);
        let select = format!("SELECT {}", round % 2);
        let id = waiter.last_reply(&format!("{select}; CLIENT ID")).await;
        // The empty keys keep the first attempt running while the client is interrupted.
        let empty = String::from_iter((0..20).map(|index| format!("empty{index} ")));
        waiter.send(&encode(&format!("BLPOP {empty}jobs 0"))).await;
        let list = format!("{select}; CLIENT LIST ID {id}");
        until("the client is blocked", async || admin.last_reply(&list).await.find("flags=b")).await;
        let replies = admin.pipeline(&[&format!("CLIENT {command} {id}"), "RPUSH jobs job"]).await;
        assert_eq!(replies, [Reply::Integer(1), Reply::Integer(1)]);
        assert!(matches!(waiter.reply().await, None | Some(Reply::Null)), "round {round}");
        admin.expect("LPOP jobs", "job").await;
    }
}

#[tokio::test]
async fn a_pop_prefers_its_first_key_when_a_transaction_fills_several() {
    let nodes = Nodes::start_single_transactional().await;
    let mut producer = nodes.connect(1).await;
    for (pop, pushes, expected) in [
        ("BLPOP a b 0", "RPUSH b 1; RPUSH a 2", "[a, 2]"),
        ("BLMPOP 0 2 a b LEFT", "RPUSH b 1; RPUSH a 2", "[a, [2]]"),
        ("BZPOPMIN a b 0", "ZADD b 1 x; ZADD a 2 y", "[a, y, 2]"),
    ] {
        let mut waiter = nodes.block(1, pop).await;
        producer.expect(&format!("MULTI; {pushes}; EXEC"), "[1, 1]").await;
        waiter.expect_next(expected).await;
        producer.expect("DEL a b", "1").await;
    }
}
