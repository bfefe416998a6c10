//! Compares the keyspace notifications of each command in a transactional bucket.

use std::collections::BTreeSet;

use super::comparison::Comparison;
use super::connection::{Connection, Value};
use super::generator::Command;

/// KV's `SMOVE` adds before it removes, so that a refused addition loses nothing.
/// Its `MSETEX` publishes what one `SET` for each distinct key would.
pub fn agree(commands: &[Command], redis: &Value, kv: &Value) -> bool {
    let has =
        |name: &[u8]| commands.iter().flat_map(|command| &command.words).any(|word| word.eq_ignore_ascii_case(name));
    if has(b"MSETEX") {
        let [redis, kv] = [redis, kv].map(|events| BTreeSet::from_iter(events.leaves()));
        return kv.is_subset(&redis) && redis.difference(&kv).all(|event| event.to_string().contains("overwritten"));
    }
    if has(b"SMOVE") { Comparison::Unordered } else { Comparison::Exact }.agrees(redis, kv)
}

pub struct Subscriber {
    listener: Connection,
    publisher: Connection,
}

impl Subscriber {
    /// Both get all classes that the reference has.
    pub fn pair(reference: &str, kv: &str) -> [Subscriber; 2] {
        let start = |classes| Some([Subscriber::start(reference, classes)?, Subscriber::start(kv, classes).unwrap()]);
        start("KEAnoc").or_else(|| start("KEAn")).unwrap()
    }

    fn start(address: &str, classes: &str) -> Option<Subscriber> {
        let [mut listener, mut publisher] = [address; 2].map(Connection::open);
        let reply = publisher.ask(&Command::new(&["CONFIG", "SET", "notify-keyspace-events", classes]).words);
        listener.ask(&Command::new(&["PSUBSCRIBE", "__key*@0__:*"]).words);
        reply.error().is_none().then_some(Subscriber { listener, publisher })
    }

    /// The channels and messages since the last call.
    pub fn take(&mut self) -> Value {
        const END: &str = "__key@0__:end";
        // A script's message is ordered with the notifications.
        self.publisher.ask(&Command::new(&["EVAL", "redis.call('publish', ARGV[1], '')", "0", END]).words);
        let messages = std::iter::from_fn(|| {
            let message = self.listener.read().unwrap();
            let [channel, text] = [2, 3].map(|index| message.leaves()[index].bytes().escape_ascii().to_string());
            (channel != END).then(|| Value::Line('+', format!("{channel} {text}")))
        });
        Value::Aggregate('>', messages.collect())
    }
}
