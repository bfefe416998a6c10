//! The model of a collection or HyperLogLog. Field values and scores are integers.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use rand::seq::IndexedRandom;
use rand::{Rng, RngExt};

use super::streams::{self, Stream};
use super::{Expected, Expiry, KEY, Model, bulk, integer, leaves, number, status};
use crate::reply::Reply;

/// The number of distinct elements that the commands of a history use.
const ELEMENTS: usize = 24;

const HASH: &str = "HSET $fill, HSET $e $n, HSET $e $n $e $n, HMSET $e $n, HSETNX $e $n, HGET $e, HMGET $e $e, \
    HDEL $e $e, HLEN, HSTRLEN $e, HEXISTS $e, HKEYS, HVALS, HGETALL, HINCRBY $e $n, HINCRBYFLOAT $e $n, HRANDFIELD 2, \
    HSCAN 0 COUNT 1000";
const SET: &str = "SADD $fill, SADD $e, SADD $e $e, SREM $e $e, SCARD, SISMEMBER $e, SMISMEMBER $e $e, SMEMBERS, SPOP, \
    SPOP 2, SRANDMEMBER 2, SSCAN 0 COUNT 1000, SMOVE $key $key $e, SINTER $key $key, SUNION, SDIFF, \
    SINTERCARD 1 $key, SINTERSTORE $key $key, SUNIONSTORE $key $key, SDIFFSTORE $key $key";
const SORTED_SET: &str = "ZADD $fill, ZADD $n $e, ZADD $n $e $n $e, ZADD NX $n $e, ZADD XX $n $e, ZADD GT $n $e, \
    ZINCRBY $n $e, ZREM $e $e, ZCARD, ZSCORE $e, ZMSCORE $e $e, ZRANK $e, ZREVRANK $e, ZCOUNT $n $n, \
    ZRANGE 0 -1 WITHSCORES, ZREVRANGE 0 2, ZRANGEBYSCORE $n $n, ZREVRANGEBYSCORE $n $n, ZRANGEBYLEX - +, \
    ZREVRANGEBYLEX + -, ZLEXCOUNT - +, ZREMRANGEBYLEX - +, ZREMRANGEBYRANK 1 2, ZREMRANGEBYSCORE $n 3, ZPOPMIN, \
    ZPOPMAX 2, ZMPOP 1 $key MIN, BZPOPMIN 0.002, BZPOPMAX 0.002, BZMPOP 0.002 1 $key MAX, ZRANDMEMBER 2, \
    ZSCAN 0 COUNT 1000, ZUNION 1 $key, ZINTER 1 $key, ZDIFF 1 $key, ZINTERCARD 1 $key, ZRANGESTORE $key $key 1 -1, \
    ZUNIONSTORE $key 1 $key WEIGHTS 2, ZINTERSTORE $key 1 $key WEIGHTS 2, ZDIFFSTORE $key 1 $key";
const LIST: &str = "RPUSH $fill, LPUSH $e, RPUSH $e $e, LPUSHX $e, RPUSHX $e, LPOP, RPOP, LPOP 2, RPOP 2, LLEN, \
    LINDEX $n, LSET $n $e, LRANGE 0 -1, LTRIM 1 -2, LINSERT BEFORE $e $e, LREM 0 $e, LPOS $e, \
    LMOVE $key $key LEFT RIGHT, RPOPLPUSH $key $key, LMPOP 1 $key LEFT, BLPOP 0.002, BRPOP 0.002, \
    BLMOVE $key $key LEFT RIGHT 0.002, BRPOPLPUSH $key $key 0.002, BLMPOP 0.002 1 $key RIGHT, \
    SORT_RO ALPHA, SORT $key ALPHA STORE $key";
const EXPIRING_HASH: &str = "HSET $fill, HSET $e $n, HINCRBY $e $n, HDEL $e, HGETALL, HEXPIRE $s FIELDS 2 $e $e, \
    HPEXPIRE $ms NX FIELDS 1 $e, HEXPIREAT $at_s GT FIELDS 1 $e, HPEXPIREAT $at_ms LT FIELDS 2 $e $e, \
    HEXPIRE 0 FIELDS 1 $e, HPERSIST FIELDS 1 $e, HTTL FIELDS 2 $e $e, HPTTL FIELDS 1 $e, HEXPIRETIME FIELDS 1 $e, \
    HPEXPIRETIME FIELDS 1 $e";
/// The points lie on the equator at whole degrees, so a search finds those within one degree.
const GEO: &str = "GEOADD $fill, GEOADD $n 0 $e, GEOADD $n 0 $e $n 0 $e, GEOPOS $e, GEOHASH $e, GEODIST $e $e, \
    GEOSEARCH FROMLONLAT $n 0 BYRADIUS 150 km, GEORADIUS $n 0 150 km, GEORADIUS_RO $n 0 150 km, \
    GEORADIUSBYMEMBER $e 150 km, GEORADIUSBYMEMBER_RO $e 150 km, \
    GEOSEARCHSTORE $key $key FROMLONLAT $n 0 BYRADIUS 150 km";
/// The count of so few elements is exact.
const HYPERLOGLOG: &str = "PFADD $e $e $e, PFADD $e, PFCOUNT, PFMERGE $key $key";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Kind {
    Hash,
    Set,
    SortedSet,
    List,
    Stream,
    Geo,
    HyperLogLog,
    /// A hash with the commands of Redis 7.4.
    ExpiringHash,
}

impl Kind {
    pub const ALL: [Kind; 8] = [
        Kind::Hash,
        Kind::Set,
        Kind::SortedSet,
        Kind::List,
        Kind::Stream,
        Kind::Geo,
        Kind::HyperLogLog,
        Kind::ExpiringHash,
    ];

    /// The kind of key that a command works on, if that is a collection.
    pub fn of(command: &str) -> Option<Kind> {
        static KINDS: LazyLock<BTreeMap<&str, Kind>> = LazyLock::new(|| {
            let names = |kind: Kind| kind.templates().filter_map(move |line| Some((line.split(' ').next()?, kind)));
            Kind::ALL.into_iter().flat_map(names).collect()
        });
        KINDS.get(command).map(|kind| if *kind == Kind::ExpiringHash { Kind::Hash } else { *kind })
    }

    /// The reply of `TYPE`.
    pub fn name(self) -> &'static str {
        ["hash", "set", "zset", "list", "stream", "zset", "string", "hash"][self as usize]
    }

    /// The first template adds elements.
    pub fn templates(self) -> impl Iterator<Item = &'static str> {
        [HASH, SET, SORTED_SET, LIST, streams::TEMPLATES, GEO, HYPERLOGLOG, EXPIRING_HASH][self as usize].split(", ")
    }

    pub fn random_command(self, rng: &mut impl Rng, element_bytes: usize) -> Vec<String> {
        self.expand(Vec::from_iter(self.templates()).choose(rng).unwrap(), rng, element_bytes)
    }

    pub fn expand(self, template: &str, rng: &mut impl Rng, element_bytes: usize) -> Vec<String> {
        let element = |index: usize| format!("{index:02}{}", "_".repeat(element_bytes.saturating_sub(2)));
        let entry = |index: usize| match self {
            Kind::Hash | Kind::ExpiringHash => vec![element(index), index.to_string()],
            Kind::SortedSet => vec![(index % 10).to_string(), element(index)],
            Kind::Geo => vec![(index % 10).to_string(), "0".into(), element(index)],
            _ => vec![element(index)],
        };
        let expand = |word| match word {
            "$fill" => (0..ELEMENTS).flat_map(entry).collect(),
            // Half of the choices are among three elements, so that concurrent commands conflict.
            "$e" if rng.random() => vec![element(rng.random_range(0..3) * 11)],
            "$e" => vec![element(rng.random_range(0..ELEMENTS))],
            "$n" => vec![rng.random_range(0..10).to_string()],
            "$id" => vec![streams::format_id(rng.random_range(0..6))],
            word => vec![super::expand(word, rng)],
        };
        template.split(' ').flat_map(expand).collect()
    }
}

/// An element with its field value, score or longitude, which is 0 in sets and lists.
type Entry = (String, i64);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Collection {
    pub kind: Kind,
    /// In the order of a list or sorted set, and otherwise by name.
    entries: Vec<Entry>,
    field_expiries: BTreeMap<String, Expiry>,
    stream: Stream,
    /// `PFMERGE` creates the key even without elements.
    is_merged: bool,
}

impl Collection {
    pub fn new(kind: Kind) -> Collection {
        Collection {
            kind,
            entries: vec![],
            field_expiries: BTreeMap::new(),
            stream: Stream::default(),
            is_merged: false,
        }
    }

    pub fn exists(&self) -> bool {
        !self.entries.is_empty() || self.stream.exists || self.is_merged
    }

    /// `observed` tells which members `SPOP` chose. Without it, the model removes the first ones.
    pub fn run(&mut self, command: &[&str], observed: Option<&Reply>) -> Expected {
        let expected = match self.kind {
            Kind::Hash | Kind::ExpiringHash => self.hash(command),
            Kind::Stream => self.stream.run(command),
            Kind::Geo => self.geo(command),
            Kind::HyperLogLog => self.hyperloglog(command),
            Kind::Set => self.set(command, observed),
            Kind::SortedSet => self.sorted_set(command),
            Kind::List => self.list(command),
        };
        match self.kind {
            Kind::SortedSet => self.entries.sort_by(|a, b| (a.1, &a.0).cmp(&(b.1, &b.0))),
            Kind::List => {}
            _ => self.entries.sort(),
        }
        self.field_expiries.retain(|field, _| self.entries.iter().any(|entry| entry.0 == *field));
        expected
    }

    fn hash(&mut self, command: &[&str]) -> Expected {
        match *command {
            [name @ ("HSET" | "HMSET"), ref pairs @ ..] => {
                self.field_expiries.retain(|field, _| !pairs.contains(&field.as_str()));
                let added = pairs.chunks(2).filter(|pair| self.put(pair[0], number(pair[1]))).count();
                if name == "HSET" { count(added) } else { status("OK") }
            }
            ["HSETNX", field, value] => integer(self.get(field).is_none() && self.put(field, number(value))),
            ["HGET", field] => self.value(field),
            ["HMGET", ref fields @ ..] => Expected::Array(fields.iter().map(|field| self.value(field)).collect()),
            ["HDEL", ref fields @ ..] => self.remove(|name, _| fields.contains(&name)),
            ["HLEN"] => count(self.entries.len()),
            ["HSTRLEN", field] => count(self.get(field).map_or(0, |value| value.to_string().len())),
            ["HEXISTS", field] => integer(self.get(field).is_some()),
            ["HKEYS"] => unordered(names(&self.entries), 1),
            ["HVALS"] => unordered(self.entries.iter().map(|entry| entry.1.to_string()).collect(), 1),
            ["HGETALL"] => unordered(pairs(&self.entries), 2),
            ["HINCRBY", field, amount] => integer(self.add(field, amount)),
            ["HINCRBYFLOAT", field, amount] => text(Some(self.add(field, amount))),
            ["HRANDFIELD", wanted] => self.sample(wanted),
            ["HSCAN", ..] => last_page(pairs(&self.entries), 2),
            _ => {
                let Some(at) = command.iter().position(|word| *word == "FIELDS") else { return unimplemented(command) };
                Expected::Array(command[at + 2..].iter().map(|field| self.field_ttl(&command[..at], field)).collect())
            }
        }
    }

    /// Treats the field like a key.
    fn field_ttl(&mut self, command: &[&str], field: &str) -> Expected {
        let expiry = self.field_expiries.get(field).copied().unwrap_or_default();
        match command {
            _ if self.get(field).is_none() => integer(-2),
            ["HPERSIST"] if expiry == Expiry::Never => integer(-1),
            ["HEXPIRE", "0"] => {
                self.remove(|name, _| name == field);
                integer(2)
            }
            _ => {
                let mut key = Model { value: Some(vec![]), collection: None, expiry };
                let expected = key.run_on_string(&[&[&command[0][1..]], &command[1..]].concat());
                self.field_expiries.insert(field.into(), key.expiry);
                expected
            }
        }
    }

    fn geo(&mut self, command: &[&str]) -> Expected {
        let near =
            |center: i64| Vec::from_iter(self.entries.iter().filter(|entry| (entry.1 - center).abs() <= 1).cloned());
        let present = |found: Option<i64>| found.map_or(bulk(None), |_| Expected::NotNull);
        match *command {
            ["GEOADD", ref places @ ..] => {
                count(places.chunks(3).filter(|place| self.put(place[2], number(place[0]))).count())
            }
            ["GEOPOS" | "GEOHASH", member] => Expected::Array(vec![present(self.get(member))]),
            ["GEODIST", from, to] => present(self.get(from).and(self.get(to))),
            ["GEOSEARCH", _, center, ..] | ["GEORADIUS" | "GEORADIUS_RO", center, ..] => {
                unordered(names(&near(number(center))), 1)
            }
            ["GEORADIUSBYMEMBER" | "GEORADIUSBYMEMBER_RO", member, ..] => match self.get(member) {
                None if self.exists() => Expected::ErrorContaining("could not decode"),
                center => unordered(names(&near(center.unwrap_or(0))), 1),
            },
            ["GEOSEARCHSTORE", KEY, KEY, _, center, ..] => {
                self.entries = near(number(center));
                count(self.entries.len())
            }
            _ => unimplemented(command),
        }
    }

    fn hyperloglog(&mut self, command: &[&str]) -> Expected {
        match *command {
            ["PFADD", ref elements @ ..] => integer(elements.iter().filter(|element| self.put(element, 0)).count() > 0),
            ["PFCOUNT"] => count(self.entries.len()),
            ["PFMERGE", KEY, KEY] => {
                self.is_merged = true;
                status("OK")
            }
            _ => unimplemented(command),
        }
    }

    fn set(&mut self, command: &[&str], observed: Option<&Reply>) -> Expected {
        match *command {
            ["SADD", ref members @ ..] => count(members.iter().filter(|member| self.put(member, 0)).count()),
            ["SREM", ref members @ ..] => self.remove(|name, _| members.contains(&name)),
            ["SCARD" | "SINTERCARD" | "SINTERSTORE" | "SUNIONSTORE" | "SDIFFSTORE", ..] => count(self.entries.len()),
            ["SISMEMBER" | "SMOVE", .., member] => integer(self.get(member).is_some()),
            ["SMISMEMBER", ref members @ ..] => {
                Expected::Array(members.iter().map(|member| integer(self.get(member).is_some())).collect())
            }
            ["SMEMBERS" | "SINTER" | "SUNION" | "SDIFF", ..] => unordered(names(&self.entries), 1),
            ["SRANDMEMBER", wanted] => self.sample(wanted),
            ["SSCAN", ..] => last_page(names(&self.entries), 1),
            ["SPOP", ref wanted @ ..] => {
                let chosen = observed.map(leaves).unwrap_or_default();
                self.entries.sort_by_key(|entry| !chosen.contains(&entry.0));
                let popped = names(&self.pop(true, wanted.first().unwrap_or(&"1")));
                if wanted.is_empty() { text(popped.first()) } else { unordered(popped, 1) }
            }
            _ => unimplemented(command),
        }
    }

    fn sorted_set(&mut self, command: &[&str]) -> Expected {
        let reversed = |entries: &[Entry]| Vec::from_iter(entries.iter().rev().cloned());
        match *command {
            ["ZADD", condition @ ("NX" | "XX" | "GT"), score, member] => {
                let applies = match (condition, self.get(member)) {
                    (_, None) => condition != "XX",
                    ("GT", Some(old)) => number(score) > old,
                    (_, Some(_)) => condition == "XX",
                };
                integer(applies && self.put(member, number(score)))
            }
            ["ZADD", ref pairs @ ..] => {
                count(pairs.chunks(2).filter(|pair| self.put(pair[1], number(pair[0]))).count())
            }
            ["ZINCRBY", amount, member] => text(Some(self.add(member, amount))),
            ["ZREM", ref members @ ..] => self.remove(|name, _| members.contains(&name)),
            ["ZCARD" | "ZLEXCOUNT" | "ZINTERCARD" | "ZDIFFSTORE", ..] => count(self.entries.len()),
            ["ZSCORE", member] => self.value(member),
            ["ZMSCORE", ref members @ ..] => Expected::Array(members.iter().map(|member| self.value(member)).collect()),
            ["ZRANK", member] => self.position(member).map_or(bulk(None), count),
            ["ZREVRANK", member] => self.position(member).map_or(bulk(None), |at| count(self.entries.len() - 1 - at)),
            ["ZCOUNT", min, max] => count(self.between(min, max).len()),
            ["ZRANGE", start, stop, "WITHSCORES"] => Expected::Flat(pairs(slice(&self.entries, start, stop))),
            ["ZREVRANGE", start, stop] => Expected::Flat(names(slice(&reversed(&self.entries), start, stop))),
            ["ZRANGEBYSCORE", min, max] => Expected::Flat(names(&self.between(min, max))),
            ["ZREVRANGEBYSCORE", max, min] => Expected::Flat(names(&reversed(&self.between(min, max)))),
            ["ZRANGEBYLEX" | "ZUNION" | "ZINTER" | "ZDIFF", ..] => Expected::Flat(names(&self.entries)),
            ["ZREVRANGEBYLEX", "+", "-"] => Expected::Flat(names(&reversed(&self.entries))),
            ["ZREMRANGEBYLEX", "-", "+"] => self.remove(|_, _| true),
            ["ZREMRANGEBYRANK", start, stop] => {
                let members = names(slice(&self.entries, start, stop));
                self.remove(|name, _| members.iter().any(|member| member == name))
            }
            ["ZREMRANGEBYSCORE", min, max] => self.remove(|_, score| (number(min)..=number(max)).contains(&score)),
            [name @ ("ZPOPMIN" | "ZPOPMAX"), ref wanted @ ..] => {
                Expected::Flat(pairs(&self.pop(name == "ZPOPMIN", wanted.first().unwrap_or(&"1"))))
            }
            ["BZPOPMIN", _] | ["ZMPOP" | "BZMPOP", .., "MIN"] => with_key(pairs(&self.pop(true, "1"))),
            ["BZPOPMAX", _] | ["ZMPOP" | "BZMPOP", .., "MAX"] => with_key(pairs(&self.pop(false, "1"))),
            ["ZRANDMEMBER", wanted] => self.sample(wanted),
            ["ZSCAN", ..] => last_page(pairs(&self.entries), 2),
            ["ZRANGESTORE", KEY, KEY, start, stop] => {
                self.entries = slice(&self.entries, start, stop).to_vec();
                count(self.entries.len())
            }
            ["ZUNIONSTORE" | "ZINTERSTORE", .., "WEIGHTS", weight] => {
                self.entries.iter_mut().for_each(|entry| entry.1 *= number(weight));
                count(self.entries.len())
            }
            _ => unimplemented(command),
        }
    }

    fn list(&mut self, command: &[&str]) -> Expected {
        let is_empty = self.entries.is_empty();
        match *command {
            ["LPUSHX" | "RPUSHX" | "LINSERT", ..] if is_empty => count(0),
            [name @ ("LPUSH" | "RPUSH" | "LPUSHX" | "RPUSHX"), ref elements @ ..] => {
                elements.iter().for_each(|element| self.push(name.starts_with('L'), element));
                count(self.entries.len())
            }
            ["LPOP" | "RPOP", ..] if is_empty => bulk(None),
            [name @ ("LPOP" | "RPOP")] => text(names(&self.pop(name == "LPOP", "1")).first()),
            [name @ ("LPOP" | "RPOP"), wanted] => Expected::Flat(names(&self.pop(name == "LPOP", wanted))),
            ["BLPOP", _] | ["LMPOP" | "BLMPOP", .., "LEFT"] => with_key(names(&self.pop(true, "1"))),
            ["BRPOP", _] | ["LMPOP" | "BLMPOP", .., "RIGHT"] => with_key(names(&self.pop(false, "1"))),
            ["SORT_RO", "ALPHA"] => {
                let mut sorted = names(&self.entries);
                sorted.sort();
                Expected::Flat(sorted)
            }
            ["SORT", KEY, "ALPHA", "STORE", KEY] => {
                self.entries.sort();
                count(self.entries.len())
            }
            ["LLEN"] => count(self.entries.len()),
            ["LINDEX", index] => text(self.entries.get(number(index) as usize).map(|entry| &entry.0)),
            ["LSET", ..] if is_empty => Expected::ErrorContaining("no such key"),
            ["LSET", index, element] => match self.entries.get_mut(number(index) as usize) {
                Some(entry) => {
                    entry.0 = element.into();
                    status("OK")
                }
                None => Expected::ErrorContaining("out of range"),
            },
            ["LRANGE", start, stop] => Expected::Flat(names(slice(&self.entries, start, stop))),
            ["LTRIM", start, stop] => {
                self.entries = slice(&self.entries, start, stop).to_vec();
                status("OK")
            }
            ["LINSERT", "BEFORE", pivot, element] => {
                let Some(position) = self.position(pivot) else { return integer(-1) };
                self.entries.insert(position, (element.into(), 0));
                count(self.entries.len())
            }
            ["LREM", "0", element] => self.remove(|name, _| name == element),
            ["LPOS", element] => self.position(element).map_or(bulk(None), count),
            ["LMOVE" | "BLMOVE", KEY, KEY, from, to, ..] => self.rotate(from == "LEFT", to == "LEFT"),
            ["RPOPLPUSH" | "BRPOPLPUSH", KEY, KEY, ..] => self.rotate(false, true),
            _ => unimplemented(command),
        }
    }

    fn position(&self, name: &str) -> Option<usize> {
        self.entries.iter().position(|entry| entry.0 == name)
    }

    fn get(&self, name: &str) -> Option<i64> {
        self.position(name).map(|position| self.entries[position].1)
    }

    fn value(&self, name: &str) -> Expected {
        text(self.get(name))
    }

    /// Returns whether the element is new.
    fn put(&mut self, name: &str, value: i64) -> bool {
        let old = self.position(name).map(|position| self.entries.remove(position));
        self.entries.push((name.into(), value));
        old.is_none()
    }

    fn add(&mut self, name: &str, amount: &str) -> i64 {
        let sum = self.get(name).unwrap_or(0) + number(amount);
        self.put(name, sum);
        sum
    }

    fn remove(&mut self, is_removed: impl Fn(&str, i64) -> bool) -> Expected {
        let before = self.entries.len();
        self.entries.retain(|entry| !is_removed(&entry.0, entry.1));
        count(before - self.entries.len())
    }

    fn push(&mut self, at_front: bool, element: &str) {
        self.entries.insert(if at_front { 0 } else { self.entries.len() }, (element.into(), 0));
    }

    fn pop(&mut self, at_front: bool, wanted: &str) -> Vec<Entry> {
        let popped = self.entries.len().min(number(wanted) as usize);
        (0..popped).map(|_| self.entries.remove(if at_front { 0 } else { self.entries.len() - 1 })).collect()
    }

    fn rotate(&mut self, from_front: bool, to_front: bool) -> Expected {
        let element = names(&self.pop(from_front, "1")).pop();
        text(element.inspect(|element| self.push(to_front, element)))
    }

    fn between(&self, min: &str, max: &str) -> Vec<Entry> {
        self.entries.iter().filter(|entry| (number(min)..=number(max)).contains(&entry.1)).cloned().collect()
    }

    fn sample(&self, wanted: &str) -> Expected {
        Expected::Sample { population: names(&self.entries), count: self.entries.len().min(number(wanted) as usize) }
    }
}

fn slice<'a>(entries: &'a [Entry], start: &str, stop: &str) -> &'a [Entry] {
    let length = entries.len() as i64;
    let [start, stop] = [start, stop].map(number).map(|index| if index < 0 { index + length } else { index });
    entries.get(start.max(0) as usize..(stop + 1).clamp(0, length) as usize).unwrap_or_default()
}

fn names(entries: &[Entry]) -> Vec<String> {
    entries.iter().map(|entry| entry.0.clone()).collect()
}

fn pairs(entries: &[Entry]) -> Vec<String> {
    entries.iter().flat_map(|entry| [entry.0.clone(), entry.1.to_string()]).collect()
}

fn count(number: usize) -> Expected {
    integer(number as i64)
}

fn text(value: Option<impl ToString>) -> Expected {
    bulk(value.map(|value| value.to_string().into()))
}

fn unordered(items: Vec<String>, width: usize) -> Expected {
    Expected::Unordered { items, width }
}

fn last_page(items: Vec<String>, width: usize) -> Expected {
    Expected::Array(vec![text(Some(0)), unordered(items, width)])
}

/// The reply of a pop that may name several keys.
fn with_key(popped: Vec<String>) -> Expected {
    if popped.is_empty() { bulk(None) } else { Expected::Flat([vec![KEY.into()], popped].concat()) }
}

fn unimplemented(command: &[&str]) -> Expected {
    panic!("the model does not implement {command:?}")
}
