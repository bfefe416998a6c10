//! Compares everything that a subscriber and a publisher on one node receive.

use kv_test_support::nodes::Nodes;
use kv_test_support::numbers::number;
use kv_test_support::redis_server::RedisServer;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::connection::{Connection, Value};
use super::generator::Command;

pub const COMMANDS: [&str; 8] =
    ["SUBSCRIBE", "UNSUBSCRIBE", "PSUBSCRIBE", "PUNSUBSCRIBE", "SSUBSCRIBE", "SUNSUBSCRIBE", "SPUBLISH", "PUBSUB"];

/// `#` stands for a channel and `%` for a pattern.
const SUBSCRIBER: &str = "SUBSCRIBE #; SUBSCRIBE # #; SUBSCRIBE; UNSUBSCRIBE #; UNSUBSCRIBE # #; UNSUBSCRIBE; \
    PSUBSCRIBE %; PSUBSCRIBE % %; PUNSUBSCRIBE %; PUNSUBSCRIBE; SSUBSCRIBE #; SSUBSCRIBE # #; SUNSUBSCRIBE #; \
    SUNSUBSCRIBE; PING; PING hello; GET key; UNKNOWN; RESET; HELLO 3";
const PUBLISHER: &str = "PUBLISH # hello; PUBLISH # #; SPUBLISH # hello; PUBLISH #; PUBSUB CHANNELS; \
    PUBSUB CHANNELS %; PUBSUB NUMSUB; PUBSUB NUMSUB # #; PUBSUB NUMPAT; PUBSUB SHARDCHANNELS; PUBSUB SHARDCHANNELS %; \
    PUBSUB SHARDNUMSUB # #; PUBSUB NUMPAT #; HELLO 2; HELLO 3";

#[tokio::test]
async fn subscriptions_match_redis() {
    let Some(redis) = RedisServer::start().await else { return };
    let nodes = Nodes::start(1).await;
    let mut clients = [(); 3].map(|()| (Connection::open(&redis.address), Connection::open(nodes.address(1))));
    let mut rng = SmallRng::seed_from_u64(crate::redis::seed());
    let mut transcript = vec![];
    for _ in 0..number("KV_COMMANDS").unwrap_or(4000) / 4 {
        let sender = rng.random_range(0..clients.len());
        let templates = Vec::from_iter(if sender == 0 { PUBLISHER } else { SUBSCRIBER }.split("; "));
        let words = Vec::from_iter(templates.choose(&mut rng).unwrap().split(' ').map(|word| match word {
            "#" => *["news", "news.a", "news.b", "other"].choose(&mut rng).unwrap(),
            "%" => *["*", "news.*", "news.[a]", "n?ws", "other"].choose(&mut rng).unwrap(),
            word => word,
        }));
        let command = Command::new(&words);
        transcript.push(format!("{sender}: {command}"));
        let context = transcript[transcript.len().saturating_sub(super::CONTEXT_COMMANDS)..].join("\n");
        clients[sender].0.send(&[&command.words]).unwrap();
        clients[sender].1.send(&[&command.words]).unwrap();
        for receiver in (0..clients.len()).map(|offset| (sender + offset) % 3) {
            let (redis, kv) = &mut clients[receiver];
            let expected = pending(redis);
            let mut read = |_| kv.read().unwrap_or_else(|error| panic!("{error}: no {expected:?} after\n{context}"));
            let received = Vec::from_iter(expected.iter().map(&mut read));
            let [expected, received] = [expected, received].map(|replies| normalize(&words, replies));
            assert_eq!(
                received,
                expected,
                "on connection {receiver} with KV_SEED={} after\n{context}",
                crate::redis::seed()
            );
        }
    }
    clients.iter_mut().for_each(|(_, kv)| assert_eq!(pending(kv), []));
}

/// Everything that the server sends before it answers a new command.
fn pending(connection: &mut Connection) -> Vec<Value> {
    connection.send(&[&Command::new(&["PING", "end"]).words]).unwrap();
    let replies = std::iter::repeat_with(|| connection.read().unwrap());
    replies.take_while(|reply| reply.leaves().last().is_none_or(|last| last.bytes() != b"end")).collect()
}

/// Removes the order that Redis takes from its hash tables, and the description of the server.
fn normalize(command: &[&str], mut replies: Vec<Value>) -> Vec<Value> {
    match (command, &mut replies[..]) {
        (["HELLO", ..], [Value::Aggregate(_, fields)]) => fields.clear(),
        (["PUBSUB", "CHANNELS" | "SHARDCHANNELS", ..], [Value::Aggregate(_, channels)]) => channels.sort(),
        (["PUBLISH", ..], messages) => messages.sort(),
        (["UNSUBSCRIBE" | "PUNSUBSCRIBE" | "SUNSUBSCRIBE"], confirmations) => {
            let mut channels = Vec::from_iter(confirmations.iter_mut().filter_map(|confirmation| match confirmation {
                Value::Aggregate(_, parts) => parts.get_mut(1),
                _ => None,
            }));
            let mut sorted = Vec::from_iter(channels.iter().map(|channel| (**channel).clone()));
            sorted.sort();
            channels.iter_mut().zip(sorted).for_each(|(channel, name)| **channel = name);
        }
        _ => {}
    }
    replies
}
