//! Sends each command of the table that takes many arguments with very many, on data that makes each one expensive. It
//! must end or be refused within its time limit. All times are the thread's CPU time, so other load does not matter.
//!
//! `KV_ARGUMENTS=2790000` tries the most that a connection accepts. `tests/redis/time_limits.rs` covers what the
//! client's node does for a command over different keys of an ordinary bucket.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kv_core::allowance::TimeLimit;
use kv_core::bucket::OnSiblings;
use kv_core::limits::Limits;
use kv_core::msgpack;
use kv_core::request::Setting;
use kv_resp::Protocol;
use kv_transactions::state::{WatchToken, strings};
use rustix::time::{ClockId, clock_gettime};

use super::buckets::{Bucket, Ordinary, Transactional};
use super::calls::lines;
use super::{FILLED_MS, MEASURED_MS};
use crate::execution::ordinary::interpreter::interpret;
use crate::execution::step::{Decomposed, KeyStep, decompose};
use crate::store::group::{StepKind, put_step, put_words};
use crate::store::program::{Program, ProgramMode};
use crate::table::{self, Call};

const ARGUMENTS: usize = 16 << 10;
const TIME_MAX: Duration = Duration::from_millis(40);
/// The longest work that cannot be interrupted, such as parsing one document in a debug build.
const OVERRUN_MAX: Duration = Duration::from_millis(200);
/// Decoding and checking the arguments cannot be interrupted either.
const TIME_PER_ARGUMENT: Duration = Duration::from_micros(6);
const ELEMENTS: usize = 1000;
const COMMANDS_PER_TRANSACTION: usize = 16;
/// Lua passes only so many to a function.
const SCRIPT_ARGUMENTS_MAX: usize = 7000;

/// Words in `<…>` are repeated, with `%` as the number of the repetition. `N` is their count. `LARGE` is a string of
/// nearly 1 MB, and `DOCUMENT` a JSON document with many values.
const FIXTURE: &str = "SET text LARGE; PFADD sketch <%>; HSET hash large LARGE <% 1>; SADD set LARGE <%>;
    ZADD zset 0 LARGE <% %>; GEOADD geo <1.% 2.% %>; RPUSH list <%>; JSON.SET doc $ DOCUMENT;
    BF.RESERVE filter 0.0001 1 EXPANSION 2; BF.MADD filter <%>; XADD stream 1 f LARGE";
const INDEX: &str = "FT.CREATE index PREFIX 1 row: SCHEMA t TAG n NUMERIC x TEXT \
                     v VECTOR FLAT 6 TYPE UINT8 DIM 1 DISTANCE_METRIC L2";

const CALLS: &str = "MGET <text>; MSET <text %>; MSETNX <new% 1>; MSETEX N <text %>; EXISTS <text>; TOUCH <text>;
    DEL <set>; UNLINK <set>; BITFIELD text <INCRBY u8 %000 1>; BITFIELD_RO text <GET u8 %000>; BITOP XOR text <text>;
    PFADD sketch <%>; PFCOUNT <sketch>; PFMERGE sketch <sketch>; SORT_RO list <GET *>; SORT_RO list <GET #>;
    SORT list <GET none*> STORE list;

    HSET hash <large %>; HMSET hash <new% 1>; HDEL hash <%>; HMGET hash <large>; HEXPIRE hash 99 FIELDS N <large>;
    HPEXPIRE hash 99 FIELDS N <large>; HEXPIREAT hash 99 FIELDS N <large>; HPEXPIREAT hash 1 FIELDS N <%>;
    HTTL hash FIELDS N <large>; HPTTL hash FIELDS N <large>; HEXPIRETIME hash FIELDS N <large>;
    HPEXPIRETIME hash FIELDS N <large>; HPERSIST hash FIELDS N <large>; HGETDEL hash FIELDS N <large>;
    HGETEX hash EX 99 FIELDS N <large>; HSETEX hash PXAT 1 FIELDS N <new% 1>;

    SADD set <new%>; SREM set <%>; SMISMEMBER set <%>; SUNION <set>; SINTER <set>; SDIFF set <none%>;
    SINTERCARD N <set>; SUNIONSTORE set <set>; SINTERSTORE set <set>; SDIFFSTORE set <set>;
    ZADD zset <-% new>; ZREM zset <%>; ZMSCORE zset <%>; ZUNION N <zset>; ZINTER N <zset>; ZDIFF N <zset>;
    ZINTERCARD N <zset>; ZUNIONSTORE zset N <zset>; ZINTERSTORE zset N <zset>; ZDIFFSTORE zset N <zset>;
    ZMPOP N <none%> MIN; BZMPOP 1 N <none%> MIN; BZPOPMIN <none%> 1; BZPOPMAX <none%> 1;
    LPUSH list <%>; RPUSH list <%>; LPUSHX list <%>; RPUSHX list <%>; LMPOP N <none%> LEFT; BLMPOP 1 N <none%> LEFT;
    BLPOP <none%> 1; BRPOP <none%> 1;

    GEOADD geo <1.% 3 new>; GEOPOS geo <%>; GEOHASH geo <%>; GEOSEARCH geo BYPOLYGON N <1.% 2.%>;
    GEOSEARCHSTORE geo geo BYPOLYGON N <1.% 2.%>; GEORADIUS_RO geo 1 2 999 km <WITHDIST>;
    GEORADIUSBYMEMBER_RO geo 1 999 km <WITHDIST>; GEORADIUS geo 1 2 999 km <STORE geo>;
    GEORADIUSBYMEMBER geo 1 999 km <STORE geo>;

    XADD stream DELREF MAXLEN 0 * <f %>; XDEL stream <%>; XDELEX stream DELREF IDS N <%>;
    XDELEX stream ACKED IDS N <%>; XACKDEL stream 1 DELREF IDS N <%>; XACK stream 1 <%>; XREAD STREAMS <stream> <0>;
    XREADGROUP GROUP 1 c STREAMS <stream> <0>; XNACK stream 1 FAIL IDS N <1>; XCLAIM stream 1 d 0 <1> JUSTID;
    XCLAIM stream 1 d 0 <1>;

    JSON.GET doc <$..a%>; JSON.MGET <doc> $[0].a; JSON.MSET <doc $..a %>; JSON.ARRAPPEND doc $..b <%>;
    JSON.ARRINSERT doc $ 0 <%>; BF.MADD filter <new%>; BF.INSERT filter ITEMS <new%>; BF.MEXISTS filter <new%>;

    EVAL 'for_i=1,#ARGV_do_redis.call([[json.strlen]],KEYS[1],[[$..a]])_end' 1 doc <%>;
    EVAL_RO 'for_i=1,#ARGV_do_redis.call([[bitcount]],KEYS[1])_end' 1 text <%>";

/// They accept 4,096 arguments. A word in `'…'` has spaces for its `_`, and repeats what it has in `<…>` itself.
const SEARCHES: &str = "FT.SEARCH index '<*_>'; FT.SEARCH index '<-common_>' DIALECT 2;
    FT.SEARCH index '<~common|>common' DIALECT 2; FT.SEARCH index '<@n:[0_inf]_>'; FT.SEARCH index '@t:{<*%*|>a}';
    FT.SEARCH index '<@x:the_>common' INFIELDS N <x>; FT.SEARCH index '<*%*|>common';
    FT.SEARCH index * LIMIT 0 9999 RETURN N <x>; FT.SEARCH index * <FILTER n 0 inf>;
    FT.SEARCH index '<$p_>' PARAMS 2 p common; FT.AGGREGATE index * LOAD N <f%>;
    FT.AGGREGATE index * <APPLY @n+1 AS n>; FT.AGGREGATE index * <FILTER @n>; FT.AGGREGATE index * <SORTBY 1 @x>;
    FT.AGGREGATE index * GROUPBY 1 @t <REDUCE TOLIST 1 @x AS all>; FT.CREATE other PREFIX N <%> SCHEMA x TEXT;
    FT.SEARCH index '<common_>' SLOP 0; FT.SEARCH index '<common|>a' LIMIT 0 9999 HIGHLIGHT SUMMARIZE;
    FT.SEARCH index common INKEYS N <row:%>; FT.ALTER index SCHEMA ADD <f% TAG>;
    FT.HYBRID index SEARCH common VSIM @v a COMBINE RRF 2 WINDOW 9999 <APPLY @n+1 AS n>";
const SEARCH_ARGUMENTS: usize = 4080;

/// The commands with many arguments that run like one of those above.
const SCRIPTS_BY_NAME: &str = "evalsha evalsha_ro fcall fcall_ro";
/// Those that only a node runs. `WATCH` is in `time_limits.rs`, and the others read no stored data.
const ON_THE_NODE: &str = "acl|setuser acl|deluser acl|dryrun \
    watch subscribe psubscribe ssubscribe unsubscribe punsubscribe sunsubscribe pubsub|numsub \
    pubsub|shardnumsub script|exists client|list client|kill client|tracking client|capa info command|info \
    command|docs command|getkeys config|get config|set latency|histogram";

fn cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap()
}

/// Replaces each part in `<…>` with `count` copies, each followed by `separator`.
fn repeat(text: &str, count: usize, separator: &str) -> String {
    let Some((before, rest)) = text.split_once('<') else { return text.into() };
    let (repeated, after) = rest.split_once('>').unwrap();
    let repeated = format!("{repeated}{separator}");
    let copies = String::from_iter((1..=count).map(|number| repeated.replace('%', &number.to_string())));
    format!("{before}{copies}{}", repeat(after, count, separator))
}

/// The call that a line stands for, with up to about this many repeated arguments.
fn call(line: &str, arguments: usize) -> Call {
    // A quoted word is set aside, because it may have spaces.
    let mut parts = line.split('\'');
    let before = parts.next().unwrap();
    let quoted = parts.next().map(|text| repeat(text, arguments.min(30_000), "").replace('_', " "));
    let line = parts.next().map_or(before.into(), |after| format!("{before}QUOTED{after}"));
    let arguments = if line.starts_with("FT.") { arguments.min(SEARCH_ARGUMENTS) } else { arguments };
    let words = |count| repeat(&line, count, " ").split_whitespace().count();
    let words_per_repetition = words(1) - words(0);
    let count = (arguments / words_per_repetition.max(1)).max(3);
    let word = |word: &str| match word {
        "N" => count.to_string().into(),
        "QUOTED" => quoted.clone().unwrap().into(),
        "LARGE" => vec![b'x'; 1_000_000].into(),
        "DOCUMENT" => format!("[{}0]", r#"{"a":"x","b":[]},"#.repeat(2 * ELEMENTS)).into(),
        _ => Bytes::from(word.to_owned()),
    };
    table::resolve(repeat(&line, count, " ").split_whitespace().map(word).collect()).expect(&line)
}

fn fill(bucket: &mut impl Bucket, has_index: bool) {
    let mut all = Vec::from_iter(lines(FIXTURE).map(String::from));
    all.extend((2..=ELEMENTS / 4).map(|id| format!("XADD stream {id} f v")));
    for group in 1..=ELEMENTS / 10 {
        all.push(format!("XGROUP CREATE stream {group} 0"));
        all.push(format!("XCLAIM stream {group} c 0 1 {group} FORCE JUSTID LASTID {ELEMENTS}"));
    }
    if has_index {
        all.insert(0, INDEX.into());
        all.extend((1..=ELEMENTS / 4).map(|row| format!("HSET row:{row} t {row} n {row} x common,{row}")));
    }
    for line in all {
        let (reply, _) = bucket.run(call(&line, 2 * ELEMENTS), FILLED_MS, true).unwrap();
        assert!(!reply.starts_with(b"-"), "{line}: {reply:?}");
    }
}

fn arguments() -> usize {
    std::env::var("KV_ARGUMENTS").map_or(ARGUMENTS, |count| count.parse::<usize>().unwrap() - 16)
}

/// Collects the calls that take too long, and counts those that were stopped.
#[derive(Default)]
struct Timings {
    failures: Vec<String>,
    stopped: usize,
}

impl Timings {
    /// `run` returns whether the time limit has stopped the call.
    fn measure(&mut self, case: &str, arguments: usize, run: impl FnOnce() -> bool) {
        let began = cpu_time();
        let is_stopped = run();
        let took = cpu_time() - began;
        self.stopped += usize::from(is_stopped);
        let report = format!("{case}: {took:?}, stopped: {is_stopped}");
        println!("{report}");
        if took > TIME_MAX + OVERRUN_MAX + TIME_PER_ARGUMENT * arguments as u32 {
            self.failures.push(report);
        }
    }

    fn check(self) {
        assert!(self.failures.is_empty(), "these calls exceed their time limit: {:#?}", self.failures);
        assert!(self.stopped > 0, "the data is too small to show a time limit");
    }
}

/// `encode` makes a step of a line with the given number of arguments.
fn check_transactional(calls: &str, encode: impl Fn(&str, usize, &mut BytesMut)) {
    let mut bucket = Transactional::new();
    fill(&mut bucket, true);
    bucket.script_time_max = TIME_MAX / 4;
    bucket.stopwatch = cpu_time;
    let mut timings = Timings::default();
    for line in lines(calls) {
        let mut step = BytesMut::new();
        encode(line, arguments(), &mut step);
        timings.measure(line, arguments(), || {
            let (reply, _) = bucket.run_step(step.freeze(), MEASURED_MS, false);
            assert!(reply.len() <= bucket.bytes_max, "{line}");
            let start = String::from_utf8_lossy(&reply[..reply.len().min(200)]);
            start.contains("was stopped") || start.contains("Timeout limit")
        });
    }
    timings.check();
}

fn all_calls() -> String {
    [CALLS, SEARCHES].join(";")
}

#[test]
fn every_command_with_many_arguments_has_a_valid_call() {
    let mut called = BTreeSet::from_iter(SCRIPTS_BY_NAME.split(' ').chain(ON_THE_NODE.split(' ')));
    let mut bucket = Transactional::new();
    fill(&mut bucket, true);
    for line in lines(&all_calls()) {
        let call = call(line, 3);
        called.insert(call.command.name);
        let (reply, _) = bucket.run(call, MEASURED_MS, false).unwrap();
        assert!(!reply.starts_with(b"-"), "{line}: {reply:?}");
    }
    let takes_many = |command: &&table::Command| command.usage.contains("...") || command.key_positions[1] < 0;
    let missing = table::indexed().filter(takes_many).map(|command| command.name).filter(|name| !called.contains(name));
    assert_eq!(Vec::from_iter(missing), [""; 0], "add a call of these to largest.rs");
}

#[test]
fn a_command_ends_within_its_limit_in_a_transactional_bucket() {
    check_transactional(&all_calls(), |line, arguments, step| {
        put_words(step, StepKind::Command, Protocol::Resp2, &call(line, arguments).words);
    });
}

#[test]
fn the_commands_of_a_transaction_share_one_limit() {
    check_transactional(&all_calls(), |line, arguments, step| {
        let words = call(line, arguments / COMMANDS_PER_TRANSACTION).words;
        put_step(step, StepKind::Exec, Protocol::Resp2, |out| {
            strings::put(out, &msgpack::encode(&Vec::<(Bytes, WatchToken)>::new()));
            for _ in 0..COMMANDS_PER_TRANSACTION {
                put_words(out, StepKind::Command, Protocol::Resp2, &words);
            }
        });
    });
}

#[test]
fn the_calls_of_a_script_share_one_limit() {
    check_transactional(&all_calls(), |line, arguments, step| {
        let script = ["EVAL", "while true do redis.pcall(unpack(ARGV)) end", "0"].map(Bytes::from);
        let words = [&script[..], &call(line, arguments.min(SCRIPT_ARGUMENTS_MAX)).words].concat();
        put_words(step, StepKind::Command, Protocol::Resp2, &words);
    });
}

#[test]
fn a_command_on_one_key_ends_within_its_limit_in_an_ordinary_bucket() {
    let mut bucket = Ordinary::new(false);
    fill(&mut bucket, false);
    let setting = Setting { limits: &Limits::default(), now_ms: MEASURED_MS, on_siblings: OnSiblings::Error };
    let mut timings = Timings::default();
    for line in lines(CALLS) {
        let Decomposed::One(key, call) = decompose(call(line, arguments())).unwrap() else { continue };
        let mut state = bucket.state(&key);
        let steps = vec![KeyStep::Command(call).to_wire()];
        let program = Program::Steps { key, mode: ProgramMode::Atomic, steps }.encode();
        timings.measure(line, arguments(), || {
            let end = cpu_time() + TIME_MAX;
            let limit = TimeLimit::start(move || cpu_time() > end);
            let result = interpret(&program, &mut state, &setting);
            if limit.is_exceeded() {
                assert!(result.unwrap_err().to_string().contains("time limit") && !state.is_changed(), "{line}");
            }
            limit.is_exceeded()
        });
    }
    timings.check();
}
