//! Runs every collection command on large collections. A reply that does not arrive in time fails the test.

use std::collections::BTreeSet;
use std::time::Instant;

use kv_test_support::nodes::Nodes;
use kv_test_support::numbers::number;
use kv_test_support::redis_server::RedisServer;

use super::generator::{Command, Pipeline};
use super::{CONNECTIONS, Runner, themed_commands};

const ELEMENTS_MIN: usize = 10_000;
const ELEMENTS_MAX: usize = 200_000;
/// A script of a release build can read this many well within its 150 ms of CPU time.
const SCRIPT_ELEMENTS_MAX: usize = 50_000;
/// Enough for a dense HyperLogLog.
const SPECIALIZED_ELEMENTS: usize = 3000;

/// The keys that the cases start from, and never change. The second key of a type shares half of the first's elements.
const FIXTURES: [(&str, &str); 9] = [
    ("hash", "HSET hash $first_fields"),
    ("set", "SADD set $first_names"),
    ("set2", "SADD set2 $names"),
    ("zset", "ZADD zset $first_scored"),
    ("zset2", "ZADD zset2 $scored"),
    ("lex", "ZADD lex $first_unscored"),
    ("list", "RPUSH list $first_repeating"),
    ("places", "GEOADD places $first_places"),
    ("stream", "XADD stream 1-* field $each"),
];

/// A case is a sequence of commands, after which the keys `a` and `b` are compared and deleted. See [`expand`] for the
/// variables. A script is one word, with `return_` for `return `.
const CASES: &[&str] = &[
    "HLEN hash; HGET hash $name; HSTRLEN hash $name; HEXISTS hash $name; HMGET hash $names",
    "HGETALL hash; HKEYS hash; HVALS hash",
    "HRANDFIELD hash; HRANDFIELD hash $half WITHVALUES; HRANDFIELD hash -$size",
    "HSCAN hash 0 COUNT 1000; HSCAN hash 0 MATCH *7 COUNT $size",
    "COPY hash a; HSETNX a $name x; HSETNX a new x; HINCRBY a $name 5; HINCRBYFLOAT a $name 0.5; HSET a $fields",
    "HMSET a $fields; HDEL a $first_names; RENAME a b",
    "SCARD set; SISMEMBER set $name; SMISMEMBER set $names; SMEMBERS set",
    "SRANDMEMBER set; SRANDMEMBER set $half; SRANDMEMBER set -$size",
    "SSCAN set 0 COUNT 1000; SSCAN set 0 MATCH *7 COUNT $size",
    "SINTER set set2; SINTER set set2 set; SINTERCARD 2 set set2; SINTERCARD 2 set set2 LIMIT 7",
    "SUNION set set2; SDIFF set set2; SDIFF set set",
    "SINTERSTORE a set set2; SDIFFSTORE b set set2; SUNIONSTORE a a b",
    "COPY set a; SREM a $names; SADD a $names; SMOVE a b $name; SPOP a; SPOP a $half",
    "COPY set a; COPY set2 b; RENAMENX a b; COPY a b REPLACE; RENAME a b; SPOP b $size",
    "ZCARD zset; ZSCORE zset $name; ZRANK zset $name; ZREVRANK zset $name; ZCOUNT zset 5 +inf; ZMSCORE zset $names",
    "ZRANGE zset 0 -1 WITHSCORES; ZREVRANGE zset 1 -2; ZRANGE zset +inf 5 BYSCORE REV LIMIT $half $half",
    "ZRANGEBYSCORE zset (5 +inf WITHSCORES; ZREVRANGEBYSCORE zset +inf -inf LIMIT 9 $half",
    "ZLEXCOUNT lex [$name +; ZRANGEBYLEX lex - +; ZREVRANGEBYLEX lex ($name -",
    "ZRANDMEMBER zset; ZRANDMEMBER zset $half WITHSCORES; ZRANDMEMBER zset -$size",
    "ZSCAN zset 0 COUNT 1000; ZSCAN zset 0 MATCH *7 COUNT $size",
    "ZINTER 2 zset zset2 WITHSCORES; ZINTER 2 zset set2 AGGREGATE MAX; ZINTERCARD 2 zset zset2",
    "ZUNION 2 zset zset2 WEIGHTS 2 3 WITHSCORES; ZDIFF 2 zset zset2 WITHSCORES",
    "ZINTERSTORE a 2 zset zset2; ZDIFFSTORE b 2 zset zset2; ZUNIONSTORE a 2 a b AGGREGATE MIN",
    "ZRANGESTORE a zset 1 -1; ZINCRBY a 2.5 $name; ZADD a GT CH $scored; ZREM a $first_names; RENAME a b",
    "COPY zset a; ZREMRANGEBYRANK a 9 $half; ZREMRANGEBYSCORE a 5 +inf; COPY lex b; ZREMRANGEBYLEX b - ($name",
    "COPY zset a; BZPOPMIN b a 1; BZPOPMAX a 1; ZPOPMIN a $half; ZPOPMAX a $size",
    "COPY zset a; ZMPOP 2 b a MAX COUNT $half; BZMPOP 1 2 b a MIN COUNT $size",
    "LLEN list; LINDEX list $half; LRANGE list 0 -1; LPOS list again COUNT 0; LPOS list $name RANK -1",
    "LPUSH a $names; RPUSHX a $first_names; RPUSH b $names; LPUSHX b $first_names",
    "COPY list a; LSET a $half x; LINSERT a BEFORE x y; LREM a -$half again; LTRIM a 9 -$half; RENAME a b",
    "COPY list a; COPY list b; LMOVE a b LEFT RIGHT; RPOPLPUSH a b; BLMOVE b a RIGHT LEFT 1; BRPOPLPUSH a a 1",
    "COPY list a; BLPOP b a 1; BRPOP a 1; LPOP a $half; RPOP a $size",
    "COPY list a; LMPOP 2 b a RIGHT COUNT $half; BLMPOP 1 2 b a LEFT COUNT $size",
    "COPY zset a; TYPE a; PEXPIREAT a 4000000000000; RENAME a b; PEXPIRETIME b; PERSIST b; UNLINK b",
    "MULTI; HSET a $fields; HDEL a $first_names; HGETALL a; SINTERSTORE b set set2; SMEMBERS b; EXEC",
    "WATCH a; MULTI; ZADD a $scored; ZREMRANGEBYRANK a 0 $half; ZRANGE a 0 -1 WITHSCORES; EXEC",
    "EVAL_RO return_redis.call('lrange',KEYS[1],0,-1) 1 list; EVAL return_#redis.call('smembers',KEYS[1]) 1 set",
    "COPY list a; EVAL return_redis.call('ltrim',KEYS[1],ARGV[1],-1) 1 a $half",
];

const SPECIALIZED_CASES: &[&str] = &[
    "XLEN stream; XRANGE stream - +; XREVRANGE stream 1-$half - COUNT 999; XREAD STREAMS a stream 0 1-$half",
    "COPY stream a; XTRIM a MAXLEN ~ 2050; XDEL a $ids; XSETID a 4000000000000; XADD a MINID 1-1200 * f v",
    "COPY stream a; XGROUP CREATE a g 0; XREADGROUP GROUP g c STREAMS a >; XCLAIM a g d 0 $ids JUSTID; XPENDING a g; \
     XTRIM a MINID 1-500; XAUTOCLAIM a g e 0 - COUNT 2000; XPENDING a g - + $size d; XINFO CONSUMERS a g; \
     XREADGROUP GROUP g e STREAMS a 0; XACK a g $ids; XGROUP DELCONSUMER a g c; RENAME a b",
    "COPY stream a; MOVE a 1; SET a x; MOVE a 1; DEL a; SELECT 1; MOVE a 0; EXISTS a; SELECT 0",
    "GEOPOS places $names; GEOHASH places $names; GEODIST places $name element000001; GEOADD a 1 2 x",
    "GEOSEARCH places FROMMEMBER $name BYBOX 3000 2000 km ASC WITHDIST; GEORADIUS_RO places 179 60 900 km DESC; \
     GEORADIUSBYMEMBER_RO places $name 2000 km COUNT 50; GEORADIUSBYMEMBER places $name 500 mi ASC WITHCOORD",
    "GEOSEARCHSTORE a places FROMLONLAT 1 2 BYRADIUS 30000 km; GEORADIUS places 1 2 3000 km STOREDIST b",
    "PFADD a $first_names; PFADD b $names; GET a; PFCOUNT a b; PFMERGE a b; GET a; PFCOUNT a; PFCOUNT b",
    "BITFIELD a SET i64 #$half -2; BITPOS a 1; BITOP NOT b a; BITPOS b 0; BITFIELD_RO b GET i64 #$half; GET b",
    "SORT_RO list ALPHA DESC; SORT list BY nosort LIMIT 9 $half; SORT list ALPHA STORE a; OBJECT ENCODING a",
];

pub const FIELD_TTL_CASES: &[&str] = &["HSET a $first_fields; HEXPIREAT a 4000000000 FIELDS $size $names; \
    HPEXPIRE a 9000000 NX FIELDS $size $first_names; HEXPIRE a 5000 FIELDS 1 $name; HTTL a FIELDS 1 $name; COPY a b; \
    HPEXPIRETIME b FIELDS $size $first_names; HPERSIST a FIELDS $size $names; HPTTL a FIELDS 1 $name; \
    HPEXPIREAT b 1 FIELDS $size $names; HEXPIRETIME b FIELDS 1 $name; TTL b"];

pub const REDIS_8_CASES: &[&str] = &["HSETEX a EXAT 4000000000 FIELDS $size $first_fields; COPY a b; \
    HGETEX a PERSIST FIELDS $size $names; HEXPIRETIME a FIELDS $size $first_names; HGETDEL b FIELDS $size $names"];

/// The cases that run at [`ELEMENTS_MAX`] by default.
const LARGEST_CASES: &[&str] = &[
    "SINTER set set2; SSCAN set 0 COUNT 10000; SDIFFSTORE a set set2; RENAME a b",
    "ZADD a $scored; ZREMRANGEBYRANK a 9 $half",
    "MULTI; RPUSH a $names; LPOP a $half; EXEC; EVAL return_#redis.call('lrange',KEYS[1],0,-1) 1 a",
];

#[test]
fn every_collection_command_has_a_case() {
    let names = [CASES, SPECIALIZED_CASES, FIELD_TTL_CASES, REDIS_8_CASES]
        .into_iter()
        .flatten()
        .flat_map(|case| case.split("; "))
        .filter_map(|command| command.split(' ').next());
    let covered = BTreeSet::from_iter(names);
    for (name, ..) in themed_commands() {
        assert!(covered.contains(name), "no case runs {name} on a large collection");
    }
}

#[tokio::test]
async fn commands_on_large_collections_match_redis() {
    let Some(redis) = RedisServer::start_newer().await else { return };
    let nodes = Nodes::start(3).await;
    let mut runner = Runner::new(&redis, &nodes.addresses);
    run_cases(&mut runner, CASES, ELEMENTS_MIN);
    match number("KV_COMPARED_ELEMENTS") {
        Some(size) => {
            let (scripts, others): (Vec<_>, Vec<_>) = CASES.iter().partition(|case| case.starts_with("EVAL"));
            run_cases(&mut runner, &others, size as usize);
            run_cases(&mut runner, &scripts, SCRIPT_ELEMENTS_MAX.min(size as usize));
        }
        None => run_cases(&mut runner, LARGEST_CASES, ELEMENTS_MAX),
    }
    runner.finish();
}

#[tokio::test]
async fn specialized_commands_on_large_values_match_redis() {
    for is_transactional in [false, true] {
        let Some(redis) = RedisServer::start_newer().await else { return };
        let nodes = if is_transactional { Nodes::start_single_transactional().await } else { Nodes::start(3).await };
        let mut runner = Runner::new(&redis, &nodes.addresses);
        run_specialized(&mut runner, SPECIALIZED_CASES);
        runner.finish();
    }
}

pub fn run_specialized(runner: &mut Runner, cases: &[&str]) {
    run_cases(runner, cases, requested_size());
}

fn requested_size() -> usize {
    number("KV_COMPARED_ELEMENTS").map_or(SPECIALIZED_ELEMENTS, |size| size as usize)
}

fn run_cases(runner: &mut Runner, cases: &[&str], size: usize) {
    let is_used = |key: &str| cases.iter().any(|case| case.split([' ', ';']).any(|word| word == key));
    for (key, fill) in FIXTURES.into_iter().filter(|(key, _)| is_used(key)) {
        runner.run(&episode(&format!("DEL {key}; {fill}"), size, 0));
    }
    for (index, case) in cases.iter().enumerate() {
        let start = Instant::now();
        runner.run(&episode(case, size, index));
        for key in ["a", "b"] {
            // The reads for other types must fail alike.
            let dump = "HGETALL #; SMEMBERS #; ZRANGE # 0 -1 WITHSCORES; LRANGE # 0 -1; XINFO STREAM # FULL COUNT 0"
                .replace('#', key);
            runner.run(&episode(&dump, size, index + 1));
        }
        runner.run(&episode("DEL a b", size, index));
        println!("{:>8.1?} for {size} elements: {case}", start.elapsed());
    }
}

/// Sends each command alone, so that it has its own timeout. One with `$each` is repeated for every index.
fn episode(case: &str, size: usize, connection: usize) -> Vec<Pipeline> {
    let (mut pipelines, mut queued) = (vec![], None::<Vec<Command>>);
    for template in case.split("; ") {
        if template.contains("$each") {
            for start in (0..size).step_by(1000) {
                let each = |index: usize| command(&template.replace("$each", &index.to_string()), size);
                pipelines
                    .push(Pipeline { connection: 0, commands: (start..size.min(start + 1000)).map(each).collect() });
            }
            continue;
        }
        let mut command = command(template, size);
        match template {
            "MULTI" => queued = Some(vec![]),
            "EXEC" => command.queued = queued.take().unwrap(),
            _ => queued.iter_mut().for_each(|queued| queued.push(command.clone())),
        }
        pipelines.push(Pipeline { connection: connection % CONNECTIONS, commands: vec![command] });
    }
    pipelines
}

fn command(template: &str, size: usize) -> Command {
    let words = Vec::from_iter(template.split(' ').flat_map(|word| expand(word, size)));
    let command = Command::new(&Vec::from_iter(words.iter().map(String::as_str)));
    // A command's last definition is the one that follows a cursor or checks a sample.
    match themed_commands().rfind(|definition| definition.0 == words[0]) {
        Some(&(_, class, comparison, _)) => Command { class, comparison, ..command },
        None => command,
    }
}

/// A list variable has `size` elements. They start at 0 with the prefix `first_`, and otherwise at half of `size`.
fn expand(word: &str, size: usize) -> Vec<String> {
    let name = |index: usize| format!("element{index:06}");
    let variable = word.strip_prefix('$').unwrap_or_default();
    let (list, start) = variable.strip_prefix("first_").map_or((variable, size / 2), |list| (list, 0));
    // Scores are in another order than names, and repeat.
    let score = |index: usize| (((index * 7919 + start) % (size / 3)) as f64 / 4.0).to_string();
    let degrees = |index: usize, limit: f64| (((index * index) as f64).sin() * limit).to_string();
    let indexes = start..start + size;
    match list {
        "names" => indexes.map(name).collect(),
        "fields" => indexes.flat_map(|index| [name(index), (index + start).to_string()]).collect(),
        "scored" => indexes.flat_map(|index| [score(index), name(index)]).collect(),
        "ids" => indexes.map(|index| format!("1-{index}")).collect(),
        "places" => {
            indexes.flat_map(|index| [degrees(index, 179.0), degrees(index + size, 80.0), name(index)]).collect()
        }
        "unscored" => indexes.flat_map(|index| ["0".into(), name(index)]).collect(),
        "repeating" => indexes.map(|index| if index % 3 == 0 { "again".into() } else { name(index) }).collect(),
        _ => {
            let word = word.replace("$name", &name(size / 2)).replace("$half", &(size / 2).to_string());
            vec![word.replace("$size", &size.to_string()).replace("return_", "return ")]
        }
    }
}
