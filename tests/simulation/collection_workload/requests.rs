//! Translates between the model's commands and Redis commands and replies.

use std::time::Duration;

use kv_checkers::history::collections::{Command, Element, Outcome};
use kv_checkers::linearizability;
use kv_core::collection::ContentsKind::{self as Kind, Hash, List, Set, SortedSet};
use kv_core::key::Key;
use kv_test_support::resp::Reply;

/// Long enough for a few elements to fill a leaf. The common prefix also makes the separators of a sorted set long, so
/// that its tree has several levels.
const PREFIX_BYTES: usize = 300;
/// A key that is never written. Blocking pops name it too, in order to wait for several keys.
pub const ABSENT_KEY: &str = "absent";
const TTL_MS: u32 = 500;

pub struct Request {
    pub key: Key,
    pub kind: Kind,
    pub command: Command,
    /// How long the server may wait for an element. Zero selects the command that does not block.
    pub wait: Duration,
}

pub fn text(Element(number): Element) -> String {
    format!("{}{number}{}", "x".repeat(PREFIX_BYTES), "y".repeat(number as usize % 200))
}

/// `None` unless the reply is exactly the text of an element.
pub fn parse(reply: &Reply) -> Option<Element> {
    let Reply::Bulk(bytes) = reply else { return None };
    let digits = bytes.get(PREFIX_BYTES..)?.split(|byte| *byte == b'y').next()?;
    let element = Element(str::from_utf8(digits).ok()?.parse().ok()?);
    (text(element).as_bytes() == bytes).then_some(element)
}

fn score(Element(number): Element) -> u32 {
    number % 2
}

impl Request {
    pub fn new(key: Key, kind: Kind, command: Command) -> Request {
        Request { key, kind, command, wait: Duration::ZERO }
    }

    pub fn line(&self) -> String {
        let name = |key: &Key| String::from_utf8_lossy(&key.name).into_owned();
        let (key, wait) = (name(&self.key), self.wait.as_secs_f64());
        let by_kind = |[hash, set, sorted_set, list]: [String; 4]| match self.kind {
            Hash => hash,
            Set => set,
            SortedSet => sorted_set,
            List => list,
        };
        match &self.command {
            Command::Add(elements) => {
                let arguments = elements.iter().map(|&element| match self.kind {
                    Hash => format!(" {} {}", element.0, text(element)),
                    SortedSet => format!(" {} {}", score(element), text(element)),
                    Set | List => format!(" {}", text(element)),
                });
                let name = by_kind(["HSET", "SADD", "ZADD", "RPUSH"].map(String::from));
                format!("{name} {key}{}", arguments.collect::<String>())
            }
            Command::Remove(element) => by_kind([
                format!("HDEL {key} {}", element.0),
                format!("SREM {key} {}", text(*element)),
                format!("ZREM {key} {}", text(*element)),
                format!("LREM {key} 1 {}", text(*element)),
            ]),
            Command::Pop(count) if self.kind == Set => format!("SPOP {key} {count}"),
            Command::Pop(count) if self.kind == List => format!("LPOP {key} {count}"),
            Command::Pop(count) => format!("ZPOPMIN {key} {count}"),
            Command::BlockingPop if self.kind == List => format!("BLPOP {ABSENT_KEY} {key} {wait}"),
            Command::BlockingPop => format!("BZPOPMIN {key} {wait}"),
            Command::Move { to, element: Some(element) } => format!("SMOVE {key} {} {}", name(to), text(*element)),
            Command::Move { to, .. } if self.wait.is_zero() => format!("LMOVE {key} {} LEFT RIGHT", name(to)),
            Command::Move { to, .. } => format!("BLMOVE {key} {} LEFT RIGHT {wait}", name(to)),
            Command::Delete => format!("DEL {key}"),
            Command::Expire => format!("PEXPIRE {key} {TTL_MS}"),
            Command::Read { .. } => by_kind([
                format!("HGETALL {key}"),
                format!("SMEMBERS {key}"),
                format!("ZRANGE {key} 0 -1 WITHSCORES"),
                format!("LRANGE {key} 0 -1"),
            ]),
            Command::Publish(message) => format!("PUBLISH {key} {}", text(*message)),
        }
    }

    /// `None` is a timeout or a lost connection.
    pub fn outcome(&self, reply: Option<Reply>) -> Outcome {
        match linearizability::Outcome::of(reply) {
            linearizability::Outcome::Refused(error) => Outcome::Refused(error),
            linearizability::Outcome::Unknown(error) => Outcome::Unknown(error),
            linearizability::Outcome::Answered(reply) => {
                self.elements(&reply).map_or_else(|| Outcome::Invalid(reply.to_string()), Outcome::Done)
            }
        }
    }

    /// `None` if the reply is invalid.
    fn elements(&self, reply: &Reply) -> Option<Vec<Element>> {
        match (&self.command, reply) {
            (Command::Add(elements), &Reply::Integer(count)) => {
                // A list replies with its length, and the other types with the number of new elements.
                let added = elements.len() as i64;
                (count == added || self.kind == List && count > added).then(|| elements.clone())
            }
            (
                Command::Remove(element) | Command::Move { element: Some(element), .. },
                &Reply::Integer(count @ 0..=1),
            ) => Some(vec![*element; count as usize]),
            (Command::Pop(_) | Command::BlockingPop | Command::Move { element: None, .. }, Reply::Null) => Some(vec![]),
            (Command::Move { element: None, .. }, reply) => Some(vec![parse(reply)?]),
            (Command::Pop(count), Reply::Array(items)) => self.parse_all(items).filter(|popped| popped.len() <= *count),
            (Command::BlockingPop, Reply::Array(items)) => {
                let items = items.strip_prefix(&[Reply::Bulk(self.key.name.to_vec())])?;
                self.parse_all(items).filter(|popped| popped.len() == 1)
            }
            (Command::Delete | Command::Expire, Reply::Integer(0..=1)) => Some(vec![]),
            (Command::Read { .. }, Reply::Array(items)) => self.parse_all(items),
            (Command::Publish(message), Reply::Integer(_)) => Some(vec![*message]),
            _ => None,
        }
    }

    /// Checks the fields of a hash and the scores of a sorted set too.
    fn parse_all(&self, items: &[Reply]) -> Option<Vec<Element>> {
        let bulk = |number: u32| Reply::Bulk(number.to_string().into_bytes());
        let entry = |entry: &[Reply]| match (self.kind, entry) {
            (Hash, [field, value]) => parse(value).filter(|element| *field == bulk(element.0)),
            (SortedSet, [member, found]) => parse(member).filter(|element| *found == bulk(score(*element))),
            (Set | List, [item]) => parse(item),
            _ => None,
        };
        items.chunks(if matches!(self.kind, Hash | SortedSet) { 2 } else { 1 }).map(entry).collect()
    }
}
