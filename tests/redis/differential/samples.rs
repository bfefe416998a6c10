//! Checks the commands that choose random elements against the collection that they choose from.

use std::collections::BTreeSet;

use super::connection::{Connection, Value};
use super::generator::Command;

/// Runs the command on both servers and returns their replies. KV's reply is replaced by an error if it is not a sample
/// of the collection. After `SPOP`, Redis is made to hold the members that KV kept.
pub fn exchange(redis: &mut Connection, kv: &mut Connection, command: &Command) -> (Value, Value) {
    let words = &command.words;
    let key = words.get(1).cloned().unwrap_or_default();
    let (name, options, width): (_, &[&str], _) = match command.label.as_str() {
        "HRANDFIELD" => ("HGETALL", &[], 2),
        "ZRANDMEMBER" => ("ZRANGE", &["0", "-1", "WITHSCORES"], 2),
        _ => ("SMEMBERS", &[], 1),
    };
    let on_key = |name: &str, rest: Vec<Vec<u8>>| [vec![name.into(), key.clone()], rest].concat();
    let all = redis.ask(&on_key(name, options.iter().map(|word| word.as_bytes().into()).collect()));
    let (expected, reply) = (redis.ask(words), kv.ask(words));
    if expected == reply || !command.comparison.agrees(&expected, &reply) {
        return (expected, reply);
    }

    let (all, sample) = (all.leaves(), reply.leaves());
    let sample_width = if words.len() > 3 { 2 } else { 1 };
    let population = BTreeSet::from_iter(all.chunks(width).map(|entry| &entry[..sample_width]));
    let distinct = BTreeSet::from_iter(sample.chunks(sample_width));
    let may_repeat = words.get(2).is_some_and(|count| count.starts_with(b"-"));
    if !distinct.is_subset(&population) || (!may_repeat && distinct.len() * sample_width < sample.len()) {
        return (expected, Value::Line('-', format!("not a sample of the collection: {reply}")));
    }
    if command.label == "SPOP" && distinct.len() < population.len() {
        for (name, popped) in [("SADD", &expected), ("SREM", &reply)] {
            redis.ask(&on_key(name, popped.leaves().into_iter().map(|member| member.bytes().into()).collect()));
        }
    }
    (expected, reply)
}
