//! A sequential model of one Redis key, and a seeded generator of operations on it.
//!
//! The model shares no code with the server; `tests/redis` validates it against `redis-server`. It has no clock: every
//! generated expiry is either in the past or weeks away.

mod collections;
mod streams;

use std::collections::BTreeSet;
use std::fmt;
use std::ops::RangeInclusive;

use rand::seq::IndexedRandom;
use rand::{Rng, RngExt};

use self::collections::Collection;
pub use self::collections::Kind;
use crate::reply::Reply;
use crate::reply::leaves;

/// Relative TTLs are small multiples of this, so a `TTL` reply identifies the write whatever the clocks say.
const TTL_STEP_S: i64 = 1_000_000;
/// Absolute expiries start at this Unix time, which is later than every relative one.
const DISTANT_TIME_S: i64 = 3_000_000_000;

const READ_SCRIPT: &str = "return redis.call('get', KEYS[1])";
const SWAP_SCRIPT: &str = "local old = redis.call('get', KEYS[1]) redis.call('set', KEYS[1], ARGV[1]) return old";
const ADD_TWO_SCRIPT: &str = "redis.call('incr', KEYS[1]) return redis.call('incr', KEYS[1])";
const UNLOCK_SCRIPT: &str =
    "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0";
/// Runs the collection command in its arguments.
const FORWARD_SCRIPT: &str = "return redis.call(unpack(ARGV))";

/// Stands for the key in replies, and in commands that do not have it once, as their first argument.
const KEY: &str = "$key";

/// Command templates without their key. [`expand`] fills in the placeholders.
const BASIC: &str = "GET, SET $value, DEL, EXPIRE $s, GETDEL, INCR, SETNX $value";
const REDIS_7: &str = "GET, MGET, EXISTS, TOUCH, TYPE, STRLEN, GETRANGE 1 3, SUBSTR 0 1, GETBIT 7, BITCOUNT, TTL, \
    PTTL, EXPIRETIME, PEXPIRETIME, MSET $value, MSETNX $value, UNLINK, SET $digit, SET $value NX, SET $value XX, \
    SET $value GET, SET $value KEEPTTL, SET $value EX $s, SET $value PXAT $at_ms, SET $value NX PX $ms, \
    SET $value XX GET EXAT $at_s, SETEX $s $value, PSETEX $ms $value, GETSET $value, GETEX, GETEX PERSIST, \
    GETEX EX $s, APPEND $digit, SETRANGE 1 $digit, SETBIT 7 0, SETBIT 7 1, DECR, INCRBY $digit, DECRBY $digit, \
    INCRBYFLOAT $digit, EXPIRE -1, EXPIRE $s NX, PEXPIRE $ms XX, EXPIREAT $at_s GT, PEXPIREAT $at_ms LT, PERSIST, \
    EVAL_RO $read, EVAL $swap $value, EVAL $add_two, EVAL $unlock $digit";
const REDIS_8: &str = "SET $value IFEQ $digit, SET $digit IFNE $digit, DELEX, DELEX IFEQ $digit, DELEX IFNE $digit";
const BITS: &str = "BITFIELD INCRBY u2 6 $digit, BITFIELD_RO GET u8 0, BITPOS 1, BITOP OR $key $key, \
    OBJECT ENCODING $key";
/// The other commands that a history of a collection uses.
const GENERIC: &str = "DEL, DEL, EXISTS, TYPE, TTL, EXPIRE $s, EXPIRE $s, PERSIST, GET, SET $value";

/// The set of commands that [`Operation::random`] draws from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mix {
    /// `GET`, `SET`, `DEL`, `EXPIRE`, `GETDEL`, `INCR` and `SETNX`.
    Basic,
    /// The single-key commands that Redis 7 also has, with transactions and scripts.
    Redis7,
    /// Also `DELEX` and the `IFEQ` and `IFNE` conditions.
    All,
    /// The basic commands, with bit fields, `BITOP`, `BITPOS` and `OBJECT`.
    Bits,
    /// The commands of one type of collection, on 24 distinct elements of the given size. `SPOP` is among those of a
    /// set, and the model cannot follow it if its outcome is unknown.
    Collection { kind: Kind, element_bytes: usize },
}

/// One atomic operation: a command, or a transaction if there are several. The commands omit their key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Operation(Vec<Vec<String>>);

impl Operation {
    /// A single command without its key, such as `SET 1 NX`.
    pub fn parse(command: &str) -> Operation {
        Operation(vec![command.split(' ').map(String::from).collect()])
    }

    pub fn random(rng: &mut impl Rng, mix: Mix) -> Operation {
        let length = if mix != Mix::Basic && rng.random_ratio(1, 8) { rng.random_range(2..=4) } else { 1 };
        let command = |_| {
            if let Mix::Collection { kind, element_bytes } = mix
                && !rng.random_ratio(1, 10)
            {
                let words = kind.random_command(rng, element_bytes);
                let is_scripted = !words[0].starts_with('B') && rng.random_ratio(1, 8);
                return if is_scripted { [vec!["EVAL".into(), FORWARD_SCRIPT.into()], words].concat() } else { words };
            }
            let templates = match (mix, rng.random_range(0..16)) {
                (Mix::Collection { .. }, _) => GENERIC,
                (Mix::Basic, _) | (_, 0..4) => BASIC,
                (Mix::Bits, _) => BITS,
                (Mix::All, 4) => REDIS_8,
                _ => REDIS_7,
            };
            let template = *Vec::from_iter(templates.split(", ")).choose(rng).unwrap();
            template.split(' ').map(|word| expand(word, rng)).collect()
        };
        Operation((0..length).map(command).collect())
    }

    /// An operation that gives an empty key a value for the commands of `mix`.
    pub fn fill(rng: &mut impl Rng, mix: Mix) -> Operation {
        let Mix::Collection { kind, element_bytes } = mix else { return Operation::parse("SET 100") };
        let mut templates = Vec::from_iter(kind.templates().take(1));
        if kind == Kind::Stream {
            templates = [templates.repeat(20), vec!["XGROUP CREATE $key g 0"]].concat();
        }
        Operation(templates.into_iter().map(|template| kind.expand(template, rng, element_bytes)).collect())
    }

    /// Reads of the whole value that the commands of `mix` leave, and of its expiry.
    pub fn read_all(mix: Mix) -> Vec<Operation> {
        let read = match mix {
            Mix::Collection { kind: Kind::Hash | Kind::ExpiringHash, .. } => "HGETALL",
            Mix::Collection { kind: Kind::Set, .. } => "SMEMBERS",
            Mix::Collection { kind: Kind::SortedSet, .. } => "ZRANGE 0 -1 WITHSCORES",
            Mix::Collection { kind: Kind::List, .. } => "LRANGE 0 -1",
            Mix::Collection { kind: Kind::Stream, .. } => "XRANGE - +",
            Mix::Collection { kind: Kind::Geo, .. } => "GEORADIUS 1 0 150 km",
            Mix::Collection { kind: Kind::HyperLogLog, .. } => "PFCOUNT",
            _ => "GET",
        };
        vec![Operation::parse(read), Operation::parse("TTL")]
    }

    /// The lines to send with `Redis::ask_all`. The reply to the last line is the result of the operation.
    pub fn commands(&self, key: &str) -> Vec<String> {
        let line = |words: &[String]| match words.iter().any(|word| word == KEY) {
            true => words.join(" ").replace(KEY, key),
            false => format!("{} {key} {}", words[0], words[1..].join(" ")),
        };
        let lines = self.0.iter().map(|words| match words[0].as_str() {
            "EVAL" if words[1] == FORWARD_SCRIPT => format!("EVAL \"{FORWARD_SCRIPT}\" 1 {key} {}", line(&words[2..])),
            name @ ("EVAL" | "EVAL_RO") => format!("{name} \"{}\" 1 {key} {}", words[1], words[2..].join(" ")),
            _ => line(words),
        });
        let lines = lines.map(|line| line.trim_end().to_string());
        match self.0.len() {
            1 => lines.collect(),
            _ => ["MULTI".into()].into_iter().chain(lines).chain(["EXEC".into()]).collect(),
        }
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(&self.commands("key").join("; "))
    }
}

fn expand(word: &str, rng: &mut impl Rng) -> String {
    let digit: i64 = rng.random_range(1..=3);
    match word {
        "$value" => rng.random_range(1000..100_000).to_string(),
        "$digit" => digit.to_string(),
        "$s" => (digit * TTL_STEP_S).to_string(),
        "$ms" => (digit * TTL_STEP_S * 1000).to_string(),
        "$at_s" => (DISTANT_TIME_S + digit).to_string(),
        "$at_ms" => ((DISTANT_TIME_S + digit) * 1000).to_string(),
        "$read" => READ_SCRIPT.into(),
        "$swap" => SWAP_SCRIPT.into(),
        "$add_two" => ADD_TWO_SCRIPT.into(),
        "$unlock" => UNLOCK_SCRIPT.into(),
        _ => word.into(),
    }
}

/// The replies that the model allows for an operation.
#[derive(Debug)]
pub enum Expected {
    Any,
    /// Neither null nor an error.
    NotNull,
    Exactly(Reply),
    Between(RangeInclusive<i64>),
    ErrorContaining(&'static str),
    Array(Vec<Expected>),
    /// An array of these strings, ignoring the nesting that differs between RESP2 and RESP3.
    Flat(Vec<String>),
    /// An array of these strings, with groups of `width` in any order.
    Unordered {
        items: Vec<String>,
        width: usize,
    },
    /// An array of `count` distinct strings.
    Sample {
        population: Vec<String>,
        count: usize,
    },
}

impl Expected {
    pub fn matches(&self, reply: &Reply) -> bool {
        match (self, reply) {
            (Expected::Any, _) => true,
            (Expected::NotNull, reply) => !matches!(reply, Reply::Null | Reply::Error(_)),
            (Expected::Exactly(expected), reply) => expected == reply,
            (Expected::Between(range), Reply::Integer(number)) => range.contains(number),
            (Expected::ErrorContaining(text), Reply::Error(message)) => message.contains(text),
            (Expected::Array(all), Reply::Array(replies)) => {
                all.len() == replies.len() && all.iter().zip(replies).all(|(expected, reply)| expected.matches(reply))
            }
            (Expected::Flat(items), Reply::Array(_)) => {
                let found = leaves(reply);
                found.len() == items.len() && items.iter().zip(found).all(|(item, found)| item == KEY || *item == found)
            }
            (Expected::Unordered { items, width }, Reply::Array(_)) => {
                let found = leaves(reply);
                let [mut items, mut found] = [items, &found].map(|strings| Vec::from_iter(strings.chunks(*width)));
                items.sort();
                found.sort();
                items == found
            }
            (Expected::Sample { population, count }, Reply::Array(replies)) => {
                let found = BTreeSet::from_iter(leaves(reply));
                [replies.len(), found.len()] == [*count; 2] && found.iter().all(|item| population.contains(item))
            }
            _ => false,
        }
    }
}

/// When a key expires, ordered from earliest to latest.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Expiry {
    AfterSeconds(i64),
    AtSecond(i64),
    #[default]
    Never,
}

impl Expiry {
    fn parse(unit: &str, amount: &str) -> Option<Expiry> {
        match unit {
            "EX" | "EXPIRE" => Some(Expiry::AfterSeconds(number(amount))),
            "PX" | "PEXPIRE" => Some(Expiry::AfterSeconds(number(amount) / 1000)),
            "EXAT" | "EXPIREAT" => Some(Expiry::AtSecond(number(amount))),
            "PXAT" | "PEXPIREAT" => Some(Expiry::AtSecond(number(amount) / 1000)),
            _ => None,
        }
    }
}

/// The state of one key. The default is a key that does not exist.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Model {
    value: Option<Vec<u8>>,
    /// Never present together with `value`.
    collection: Option<Collection>,
    expiry: Expiry,
}

impl Model {
    pub fn apply(&mut self, operation: &Operation) -> Expected {
        self.apply_observed(operation, None)
    }

    /// Applies the operation with the random choices that `reply` shows, and tells whether the reply is possible.
    pub fn accepts(&mut self, operation: &Operation, reply: &Reply) -> bool {
        self.apply_observed(operation, Some(reply)).matches(reply)
    }

    fn apply_observed(&mut self, operation: &Operation, reply: Option<&Reply>) -> Expected {
        let mut run = |words: &Vec<String>, reply| self.run(&Vec::from_iter(words.iter().map(String::as_str)), reply);
        let part = |index| if let Some(Reply::Array(parts)) = reply { parts.get(index) } else { None };
        match &operation.0[..] {
            [command] => run(command, reply),
            commands => Expected::Array(commands.iter().zip(0..).map(|(words, i)| run(words, part(i))).collect()),
        }
    }

    fn run(&mut self, command: &[&str], observed: Option<&Reply>) -> Expected {
        let command = command.strip_prefix(&["EVAL", FORWARD_SCRIPT]).unwrap_or(command);
        match (Kind::of(command[0]), self.collection.as_ref().map(|collection| collection.kind)) {
            (Some(kind), held) if self.value.is_none() && held.is_none_or(|held| held == kind) => {
                let mut collection = self.collection.take().unwrap_or(Collection::new(kind));
                let expected = collection.run(command, observed);
                self.collection = Some(collection).filter(Collection::exists);
                if self.collection.is_none() || command.iter().any(|word| word.ends_with("STORE")) {
                    self.expiry = Expiry::Never;
                }
                expected
            }
            (Some(_), _) => Expected::ErrorContaining("WRONGTYPE"),
            (None, Some(held)) => match command {
                ["TYPE"] => status(held.name()),
                ["GET"] if held == Kind::HyperLogLog => Expected::NotNull,
                ["GET"] => Expected::ErrorContaining("WRONGTYPE"),
                ["SET", _] => {
                    self.collection = None;
                    self.run_on_string(command)
                }
                ["DEL" | "EXISTS" | "TTL" | "EXPIRE" | "PERSIST", ..] => self.run_on_string(command),
                _ => panic!("the model does not implement {command:?} on a collection"),
            },
            (None, None) => self.run_on_string(command),
        }
    }

    /// Also runs the commands that ignore the key's type.
    fn run_on_string(&mut self, command: &[&str]) -> Expected {
        let exists = self.exists();
        let bytes = self.value.as_deref().unwrap_or_default();
        match *command {
            ["GET" | "GETEX"] | ["EVAL_RO", READ_SCRIPT] => bulk(self.value.clone()),
            ["MGET"] => Expected::Array(vec![bulk(self.value.clone())]),
            ["EXISTS" | "TOUCH"] => integer(exists),
            ["TYPE"] => status(if exists { "string" } else { "none" }),
            ["STRLEN"] => integer(bytes.len() as i64),
            ["GETRANGE" | "SUBSTR", start, end] => {
                bulk(Some(bytes.iter().take(number(end) as usize + 1).skip(number(start) as usize).copied().collect()))
            }
            ["GETBIT", "7"] => integer(bytes.first().map_or(0, |byte| byte & 1)),
            ["BITFIELD_RO", "GET", "u8", "0"] => Expected::Array(vec![integer(*bytes.first().unwrap_or(&0))]),
            ["BITPOS", "1"] => {
                integer((0..bytes.len() * 8).find(|at| bytes[at / 8] << (at % 8) >= 128).map_or(-1, |at| at as i64))
            }
            ["OBJECT", ..] => {
                if exists {
                    Expected::NotNull
                } else {
                    bulk(None)
                }
            }
            ["BITCOUNT"] => integer(bytes.iter().map(|byte| byte.count_ones()).sum::<u32>()),
            [name @ ("TTL" | "PTTL" | "EXPIRETIME" | "PEXPIRETIME")] => self.read_expiry(name),

            ["SET" | "MSET", value, ref options @ ..] => self.set(value, options),
            ["SETEX", seconds, value] => self.set(value, &["EX", seconds]),
            ["PSETEX", ms, value] => self.set(value, &["PX", ms]),
            ["GETSET", value] | ["EVAL", SWAP_SCRIPT, value] => self.set(value, &["GET"]),
            ["SETNX" | "MSETNX", value] => {
                self.set(value, &["NX"]);
                integer(!exists)
            }
            ["APPEND", suffix] => self.overwrite(bytes.len(), suffix.as_bytes()),
            ["SETRANGE", offset, part] => self.overwrite(number(offset) as usize, part.as_bytes()),
            ["BITOP", "OR", KEY, KEY] => {
                self.expiry = Expiry::Never;
                integer(bytes.len() as i64)
            }
            ["BITFIELD", "INCRBY", "u2", "6", amount] => {
                let old = bytes.first().copied().unwrap_or(0);
                let sum = (old + number(amount) as u8) & 3;
                self.overwrite(0, &[(old & !3) | sum]);
                Expected::Array(vec![integer(sum)])
            }
            ["SETBIT", "7", bit] => {
                let old = bytes.first().copied().unwrap_or(0);
                self.overwrite(0, &[(old & !1) | number(bit) as u8]);
                integer(old & 1)
            }

            ["DEL" | "UNLINK" | "DELEX"] | ["EXPIRE", "-1"] => self.delete_if(true),
            ["DELEX", "IFEQ", value] | ["EVAL", UNLOCK_SCRIPT, value] => self.delete_if(self.holds(value)),
            ["DELEX", "IFNE", value] => self.delete_if(!self.holds(value)),
            ["GETDEL"] => bulk(std::mem::take(self).value),

            ["INCR"] => self.add(1),
            ["DECR"] => self.add(-1),
            ["EVAL", ADD_TWO_SCRIPT] => self.add(2),
            ["INCRBY", amount] => self.add(number(amount)),
            ["DECRBY", amount] => self.add(-number(amount)),
            // Generated values have no fraction. Unlike integers, floats may have leading zeros.
            ["INCRBYFLOAT", amount] => {
                let Some(old) = self.as_number() else { return Expected::ErrorContaining("not a valid float") };
                self.value = Some((old + number(amount)).to_string().into());
                bulk(self.value.clone())
            }

            [name @ ("EXPIRE" | "PEXPIRE" | "EXPIREAT" | "PEXPIREAT"), amount, ref condition @ ..] => {
                self.expire(Expiry::parse(name, amount).unwrap(), condition)
            }
            ["PERSIST"] => self.expire(Expiry::Never, &["XX"]),
            ["GETEX", "PERSIST"] => {
                self.expiry = Expiry::Never;
                bulk(self.value.clone())
            }
            ["GETEX", unit, amount] => {
                self.expire(Expiry::parse(unit, amount).unwrap(), &[]);
                bulk(self.value.clone())
            }
            _ => panic!("the model does not implement {command:?}"),
        }
    }

    fn exists(&self) -> bool {
        self.value.is_some() || self.collection.is_some()
    }

    fn holds(&self, value: &str) -> bool {
        self.value.as_deref() == Some(value.as_bytes())
    }

    fn as_number(&self) -> Option<i64> {
        self.value.as_ref().map_or(Some(0), |bytes| str::from_utf8(bytes).ok()?.parse().ok())
    }

    fn set(&mut self, value: &str, options: &[&str]) -> Expected {
        let old = self.value.clone();
        let applies = match *options {
            ["NX", ..] => old.is_none(),
            ["XX", ..] => old.is_some(),
            ["IFEQ", other, ..] => self.holds(other),
            ["IFNE", other, ..] => !self.holds(other),
            _ => true,
        };
        if applies {
            self.value = Some(value.into());
            self.expiry = match *options {
                [.., "KEEPTTL"] => self.expiry,
                [.., unit, amount] => Expiry::parse(unit, amount).unwrap_or_default(),
                _ => Expiry::Never,
            };
        }
        match (options.contains(&"GET"), applies) {
            (true, _) => bulk(old),
            (false, true) => status("OK"),
            (false, false) => bulk(None),
        }
    }

    fn overwrite(&mut self, offset: usize, part: &[u8]) -> Expected {
        let value = self.value.get_or_insert_default();
        value.resize(value.len().max(offset + part.len()), 0);
        value[offset..offset + part.len()].copy_from_slice(part);
        integer(value.len() as i64)
    }

    fn delete_if(&mut self, condition: bool) -> Expected {
        integer(condition && std::mem::take(self).exists())
    }

    fn add(&mut self, amount: i64) -> Expected {
        let canonical = self.as_number().filter(|old| self.value.is_none() || self.holds(&old.to_string()));
        let Some(old) = canonical else { return Expected::ErrorContaining("not an integer") };
        self.value = Some((old + amount).to_string().into());
        integer(old + amount)
    }

    fn expire(&mut self, expiry: Expiry, condition: &[&str]) -> Expected {
        let applies = match condition {
            _ if !self.exists() => false,
            ["NX"] => self.expiry == Expiry::Never,
            ["XX"] => self.expiry != Expiry::Never,
            ["GT"] => expiry > self.expiry,
            ["LT"] => expiry < self.expiry,
            _ => true,
        };
        if applies {
            self.expiry = expiry;
        }
        integer(applies)
    }

    fn read_expiry(&self, command: &str) -> Expected {
        let unit = if command.starts_with('P') { 1000 } else { 1 };
        let between = |low: i64, high: i64| Expected::Between(low * unit..=high * unit);
        match (self.expiry, command.ends_with("TTL")) {
            (Expiry::Never, _) => integer(if self.exists() { -1 } else { -2 }),
            (Expiry::AfterSeconds(ttl), true) => between(ttl - TTL_STEP_S / 3, ttl + TTL_STEP_S / 3),
            (Expiry::AfterSeconds(_), false) => between(1, DISTANT_TIME_S),
            (Expiry::AtSecond(time), true) => between(10 * TTL_STEP_S, time),
            (Expiry::AtSecond(time), false) => integer(time * unit),
        }
    }
}

fn number(text: &str) -> i64 {
    text.parse().unwrap()
}

fn integer(number: impl Into<i64>) -> Expected {
    Expected::Exactly(Reply::Integer(number.into()))
}

fn bulk(value: Option<Vec<u8>>) -> Expected {
    Expected::Exactly(value.map_or(Reply::Null, Reply::Bulk))
}

fn status(text: &str) -> Expected {
    Expected::Exactly(Reply::Status(text.into()))
}
