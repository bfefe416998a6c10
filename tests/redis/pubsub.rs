//! Publishers and subscribers on different nodes. The differential test covers the replies on one node.

use std::time::{Duration, Instant};

use kv_test_support::nodes::{GATEWAY, Nodes};
use kv_test_support::resp::{Reply, encode, leaves};
use kv_test_support::wait::{SOON, until, until_true, within};

#[tokio::test]
async fn messages_reach_every_node_in_the_order_of_their_publisher() {
    const MESSAGES: usize = 200;
    let mut nodes = Nodes::start(3).await;
    let [mut plain, mut pattern, mut sharded] =
        [nodes.connect(1).await, nodes.connect(2).await, nodes.connect(3).await];
    plain.expect("SUBSCRIBE news.0; SUBSCRIBE news.1", "[subscribe, news.1, 2]").await;
    pattern.expect("HELLO 3; PSUBSCRIBE news.*", "[psubscribe, news.*, 1]").await;
    sharded.expect("SSUBSCRIBE news.0; SSUBSCRIBE news.1", "[ssubscribe, news.1, 2]").await;

    // Each publisher alternates between channels, which must not reorder its messages.
    let publish = async |id: u32| {
        let message = |index| ["PUBLISH", "SPUBLISH"].map(|name| format!("{name} news.{} {id}:{index}", index % 2));
        let replies = nodes.connect(id).await.pipeline(&Vec::from_iter((0..MESSAGES).flat_map(message))).await;
        assert!(replies.iter().all(|reply| matches!(reply, Reply::Integer(_))), "{replies:?}");
    };
    tokio::join!(publish(1), publish(2), publish(3));
    for (subscriber, kind) in [(&mut plain, "message"), (&mut pattern, "pmessage, news.*"), (&mut sharded, "smessage")]
    {
        let mut next = [0; 3];
        for _ in 0..3 * MESSAGES {
            let message = leaves(&subscriber.next().await);
            let id: usize = message.last().unwrap()[..1].parse().unwrap();
            let index = next[id - 1];
            assert_eq!(message.join(", "), format!("{kind}, news.{}, {id}:{index}", index % 2));
            next[id - 1] += 1;
        }
    }
    plain.expect("GET key", "-ERR Can't execute 'get'").await;
    pattern.expect("SET key 1; GET key", "1").await;

    let mut publisher = nodes.connect(3).await;
    plain.expect("UNSUBSCRIBE news.1", "[unsubscribe, news.1, 1]").await;
    publisher.last_reply("PUBLISH news.1 unsubscribed; MULTI; PUBLISH news.0 discarded; DISCARD").await;
    publisher.last_reply("SELECT 1; MULTI; SET key 2; PUBLISH news.0 transaction; EXEC").await;
    plain.expect_next("[message, news.0, transaction]").await;
    let script = "EVAL \"redis.call('incr', KEYS[1]) redis.call('publish', 'news.0', KEYS[1])\" 1";
    for key in ["a", "b", "c", "d"] {
        publisher.expect(&format!("{script} {key}"), "nil").await;
        plain.expect_next(&format!("[message, news.0, {key}]")).await;
    }

    assert!(nodes.cluster.stop(3).await.success());
    nodes.run_all().await;
    nodes.connect(3).await.last_reply("PUBLISH news.0 restarted").await;
    plain.expect_next("[message, news.0, restarted]").await;
}

#[tokio::test]
async fn a_broken_link_delays_messages_or_disconnects_the_subscriber() {
    let limits = "[limits]\nobject_bytes_max = 1048576\nlink_queue_bytes_max = 1048576";
    let mut nodes = Nodes::prepare_exactly(3, limits);
    nodes.run_all().await;
    let (mut publisher, mut subscriber) = (nodes.connect(1).await, nodes.connect(2).await);
    subscriber.expect("SUBSCRIBE news", "[subscribe, news, 1]").await;
    for (filler_bytes, expected) in [(1, Some("last")), (600_000, None)] {
        let logged = nodes.cluster.log(1).len();
        nodes.cluster.pause(2);
        until("the link breaks", async || nodes.cluster.log(1)[logged..].find("no connection to peer")).await;
        publisher.pipeline(&vec![format!("PUBLISH other {}", "x".repeat(filler_bytes)); 3]).await;
        publisher.expect("PUBLISH news last", "0").await;
        nodes.cluster.resume(2);
        let message = within(SOON, "a message or a disconnect", subscriber.reply()).await;
        assert_eq!(message.and_then(|message| leaves(&message).pop()).as_deref(), expected);
    }
}

/// Celery subscribes to a job's result and enqueues the job without waiting for the confirmation. Its health check may
/// come between two subscriptions.
#[tokio::test]
async fn a_subscription_receives_transactional_messages_while_a_dead_node_delays_its_confirmation() {
    let mut nodes = Nodes::start_transactional(&[0]).await;
    let follower = nodes.healthy_leader(0).await % 3 + 1;
    let mut subscriber = nodes.connect(GATEWAY).await;
    subscriber.expect("SUBSCRIBE earlier", "[subscribe, earlier, 1]").await;
    // A node that publishes takes a lease on the subscriptions of the others.
    nodes.connect(follower).await.expect("PUBLISH earlier message", "1").await;
    subscriber.expect_next("[message, earlier, message]").await;
    subscriber.expect("UNSUBSCRIBE", "[unsubscribe, earlier, 0]").await;
    nodes.cluster.kill(&[follower]);

    let mut publisher = nodes.connect(GATEWAY).await;
    subscriber.send(b"SUBSCRIBE result1\r\nPING\r\nSUBSCRIBE result2\r\n").await;
    until_true("the node has read the first command", async || {
        let clients = publisher.ask("CLIENT LIST").await;
        clients.contains(" sub=1 ") || clients.contains(" sub=2 ")
    })
    .await;
    // Without a limit, this would also pass if the node read on only after the confirmation.
    let limit = Instant::now() + Duration::from_millis(300);
    while !publisher.ask("CLIENT LIST").await.contains(" sub=2 ") && Instant::now() < limit {}
    publisher.last_reply("MULTI; SET result 1; PUBLISH result1 done; PUBLISH result2 done; EXEC").await;
    subscriber.expect_next("[subscribe, result1, 1]").await;
    subscriber.expect_next("[pong, ]").await;
    subscriber.expect_next("[subscribe, result2, 2]").await;
    subscriber.expect_next("[message, result1, done]").await;
    subscriber.expect_next("[message, result2, done]").await;
}

const KEYED_SCRIPT: &str = "EVAL \"redis.call('incr', KEYS[1]) redis.call('publish', 'news', ARGV[1])\" 1 key# #";

/// Pipelines the templates in turn, with `#` replaced by a number that each publishes.
async fn assert_published_in_order(nodes: &Nodes, templates: &[&str], in_transaction: bool) {
    const MESSAGES: usize = 100;
    let mut subscriber = nodes.connect(2).await;
    subscriber.expect("SUBSCRIBE news; SSUBSCRIBE news", "[ssubscribe, news, 1]").await;
    let numbers = Vec::from_iter((0..MESSAGES).map(|number| number.to_string()));
    let commands = templates.iter().cycle().zip(&numbers).map(|(template, number)| template.replace('#', number));
    let commands = Vec::from_iter(commands).join("; ");
    nodes
        .connect(1)
        .await
        .last_reply(&if in_transaction { format!("MULTI; {commands}; EXEC") } else { commands })
        .await;
    let mut received = vec![];
    for _ in 0..MESSAGES {
        received.extend(leaves(&subscriber.next().await).pop());
    }
    assert_eq!(received, numbers, "{templates:?}");
}

#[tokio::test]
async fn the_messages_of_pipelined_scripts_keep_their_order() {
    let nodes = Nodes::shared().await;
    let same_key = KEYED_SCRIPT.replace("key#", "same");
    let read_only = "EVAL_RO \"redis.call('spublish', 'news', ARGV[1])\" 1 key# #";
    assert_published_in_order(&nodes, &[KEYED_SCRIPT], false).await;
    assert_published_in_order(&nodes, &[&same_key, KEYED_SCRIPT, &same_key, read_only, "PUBLISH news #"], false).await;
}

#[tokio::test]
async fn the_messages_of_transactions_and_of_scripts_without_a_key_keep_their_order() {
    let nodes = Nodes::shared().await;
    let same_key = KEYED_SCRIPT.replace("key#", "same");
    let keyless = "EVAL \"redis.call('publish', 'news', ARGV[1])\" 0 #";
    let templates = ["SPUBLISH news #", KEYED_SCRIPT, &same_key, keyless, "PUBLISH news #", &same_key];
    for in_transaction in [false, true] {
        assert_published_in_order(&nodes, &templates, in_transaction).await;
    }
}

#[tokio::test]
async fn a_slow_subscriber_is_disconnected_and_delays_nobody() {
    const MESSAGES: usize = 400;
    let nodes = Nodes::start_with(2, "[limits]\nobject_bytes_max = 1048576\nlink_queue_bytes_max = 1048576").await;
    let [mut slow, mut fast, mut publisher] = [nodes.connect(1).await, nodes.connect(1).await, nodes.connect(2).await];
    for subscriber in [&mut slow, &mut fast] {
        subscriber.expect("SUBSCRIBE news", "[subscribe, news, 1]").await;
    }
    // 26 MB exceed the limit and the socket buffers.
    let payload = "x".repeat(1 << 16);
    let publish = encode(&format!("PUBLISH news \"{payload}\""));
    for _ in 0..MESSAGES {
        publisher.send(&publish).await;
        assert!(matches!(publisher.next().await, Reply::Integer(_)));
        assert!(leaves(&fast.next().await) == ["message", "news", &payload]);
    }
    until("the log names the limit", async || nodes.cluster.log(1).find("link_queue_bytes_max").map(drop)).await;
    let mut received = 0;
    while within(SOON, "the slow subscriber is disconnected", slow.reply()).await.is_some() {
        received += 1;
    }
    assert!(received < MESSAGES);
    fast.expect("PING", "[pong, ]").await;
}

const LIMITS_OF_32_MIB: &str = "[limits]
object_bytes_max = 1048576
link_queue_bytes_max = 33554432
message_bytes_max = 33554432";

#[tokio::test]
async fn subscriptions_take_no_more_memory_than_their_limit() {
    for (command, suffix) in
        [("PSUBSCRIBE", "[ab]".repeat(1000)), ("PSUBSCRIBE", "a".repeat(4000)), ("SUBSCRIBE", String::new())]
    {
        let nodes = Nodes::start_with(1, LIMITS_OF_32_MIB).await;
        let (mut subscriber, before) = (nodes.connect(1).await, nodes.peak_memory_mib(1));
        for batch in 0.. {
            let commands = Vec::from_iter((0..100).map(|index| format!("{command} {batch}:{index}{suffix}")));
            let last = subscriber.pipeline(&commands).await.remove(99).to_string();
            let grown = nodes.peak_memory_mib(1) - before;
            assert!(grown < 48, "{batch}00 times {command} {suffix:.8} took {grown} MiB");
            if last.contains("limits.message_bytes_max") {
                break;
            }
        }
        let mut other = nodes.connect(1).await;
        subscriber.expect("RESET", "RESET").await;
        other.expect("PUBSUB NUMPAT", "0").await;
        other.expect("PUBSUB CHANNELS", "[]").await;
    }
}

#[tokio::test]
async fn stalled_subscribers_take_no_more_memory_than_their_limit() {
    const SUBSCRIBERS: u64 = 4;
    let nodes = Nodes::start_with(1, LIMITS_OF_32_MIB).await;
    let (mut publisher, mut stalled) = (nodes.connect(1).await, vec![]);
    for _ in 0..SUBSCRIBERS {
        let mut subscriber = nodes.connect(1).await;
        subscriber.expect("SUBSCRIBE news", "[subscribe, news, 1]").await;
        stalled.push(subscriber);
    }
    let (before, publish) = (nodes.peak_memory_mib(1), format!("PUBLISH news {}", "x".repeat(50_000)));
    for count in 0.. {
        assert!(count < 2000, "the subscribers are still connected");
        if publisher.pipeline(&[&publish]).await == [Reply::Integer(0)] {
            break;
        }
    }
    let each = (nodes.peak_memory_mib(1) - before) / SUBSCRIBERS;
    assert!(each < 44, "each subscriber took {each} MiB");
}

#[tokio::test]
async fn writes_do_not_wait_until_their_notifications_are_matched() {
    let nodes = Nodes::start_single_transactional().await;
    let mut redis = nodes.connect(1).await;
    redis.expect("CONFIG SET notify-keyspace-events KA", "OK").await;
    let mut subscriber = nodes.connect(1).await;
    // Matching the script's notifications takes hours.
    let slow = (0..500).map(|index| format!("PSUBSCRIBE *{}b{index}*", "a?".repeat(500)));
    subscriber.pipeline(&Vec::from_iter(slow)).await;
    redis.expect("EVAL \"for i = 1, 2000 do redis.call('incr', string.rep('a', 4000)) end return 1\" 0", "1").await;
    for _ in 0..100 {
        redis.expect("SET other 1", "OK").await;
    }
}

#[tokio::test]
async fn matching_slow_patterns_delays_no_command_and_reorders_no_message() {
    let nodes = Nodes::start(2).await;
    let mut subscriber = nodes.connect(1).await;
    // The channel is served first and the pattern `?*` last. Each pattern in between takes 250,000 comparisons.
    let channel = "a".repeat(1000);
    let slow = (0..500).map(|index| format!("PSUBSCRIBE *{}{index}", &channel[..500]));
    subscriber.pipeline(&Vec::from_iter(slow.chain(["PSUBSCRIBE ?*".into(), format!("SUBSCRIBE {channel}")]))).await;
    for id in [1, 2] {
        let mut publisher = nodes.connect(id).await;
        publisher.send(&[encode(&format!("PUBLISH {channel} slow")), encode("PUBLISH b quick")].concat()).await;
        subscriber.expect_next(&format!("[message, {channel}, slow]")).await;
        subscriber.expect("PING", "[pong, ]").await;
        subscriber.expect_next(&format!("[pmessage, ?*, {channel}, slow]")).await;
        subscriber.expect_next("[pmessage, ?*, b, quick]").await;
        // Node 2 stops waiting for the count after a second.
        let count = publisher.next().await;
        assert!(id == 2 || count == Reply::Integer(2), "{count}");
    }
}
