//! Compares the keyspace notifications of each command in a transactional bucket.

use super::comparison::Comparison;
use super::connection::{Connection, Value};
use super::generator::Command;

/// KV's `SMOVE` adds before it removes, so that a refused addition loses nothing.
pub fn agree(commands: &[Command], redis: &Value, kv: &Value) -> bool {
    let moves = commands.iter().flat_map(|command| &command.words).any(|word| word.eq_ignore_ascii_case(b"SMOVE"));
    if moves { Comparison::Unordered } else { Comparison::Exact }.agrees(redis, kv)
}

pub struct Subscriber {
    listener: Connection,
    publisher: Connection,
}

impl Subscriber {
    pub fn start(address: &str) -> Subscriber {
        let [mut listener, mut publisher] = [address; 2].map(Connection::open);
        let reply = publisher.ask(&Command::new(&["CONFIG", "SET", "notify-keyspace-events", "KEAn"]).words);
        assert_eq!(reply.error(), None);
        listener.ask(&Command::new(&["PSUBSCRIBE", "__key*@0__:*"]).words);
        Subscriber { listener, publisher }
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
