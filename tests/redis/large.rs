//! Commands on collections at the size limit, while other clients write.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use std::{fs, thread};

use kv_test_support::inspection::versions;
use kv_test_support::nodes::{Nodes, TIMING};
use kv_test_support::numbers::number;
use kv_test_support::resp::Reply;
use kv_test_support::wait::until_true;

/// The documented capacity under the default limits, for elements of 50 bytes.
const ELEMENTS_MAX: usize = 250_000;
const STALL_TARGET: Duration = Duration::from_millis(50);
/// The test fails above this. Stalls near the target vary with the cost of page faults.
const STALL_MAX: Duration = Duration::from_millis(250);

/// Commands, and the last reply: a number, the length of an array, or the start of any other reply.
///
/// `<…>` is repeated for each element, with `#` as the element and `%` as its index. `N` is the number of elements and
/// `H` half of it. `FIRST` and `LAST` are elements.
const HASHES: &[(&str, &str)] = &[
    ("HSET hash <# %>", "N"),
    ("HMSET hash <# v>", "OK"),
    ("HMGET hash <#>", "N"),
    ("HKEYS hash", "N"),
    ("HVALS hash", "N"),
    ("HGETALL hash", "2N"),
    ("HSCAN hash 0 COUNT N", "2"),
    ("HRANDFIELD hash N WITHVALUES", "2N"),
    ("HRANDFIELD hash -N", "N"),
    ("HINCRBY hash count 1", "1"),
    ("COPY hash copy", "1"),
    ("RENAME copy renamed", "OK"),
    ("RENAMENX renamed copy", "1"),
    ("EXPIRE copy 1000", "1"),
    ("SET copy string", "OK"),
    ("HDEL hash <#>", "N"),
];
const SETS: &[(&str, &str)] = &[
    ("SADD set <#>", "N"),
    ("SMISMEMBER set <#>", "N"),
    ("SMEMBERS set", "N"),
    ("SSCAN set 0 COUNT N", "2"),
    ("SRANDMEMBER set H", "H"),
    ("SRANDMEMBER set -N", "N"),
    ("SUNIONSTORE other set", "N"),
    ("SINTER set other", "N"),
    ("SUNION set other", "N"),
    ("SDIFF set other", "0"),
    ("SINTERCARD 2 set other", "N"),
    ("SINTERSTORE other set other", "N"),
    ("SDIFFSTORE rest set absent", "N"),
    ("SMOVE set moved FIRST", "1"),
    ("SREM rest <#>", "N"),
    ("SPOP other H", "H"),
    ("SPOP other N", "H"),
    ("DEL set", "1"),
    ("SADD oversized <#> <#a> <#b>", "-ERR"),
];
const SORTED_SETS: &[(&str, &str)] = &[
    ("ZADD zset <% #>", "N"),
    ("ZADD zset XX CH <1 #>", "N-1"),
    ("ZMSCORE zset <#>", "N"),
    ("ZRANGE zset 0 -1 WITHSCORES", "2N"),
    ("ZREVRANGE zset 0 -1", "N"),
    ("ZRANGEBYSCORE zset -inf +inf", "N"),
    ("ZREVRANGEBYSCORE zset +inf -inf LIMIT H N", "H"),
    ("ZRANGEBYLEX zset - +", "N"),
    ("ZREVRANGEBYLEX zset + -", "N"),
    ("ZCOUNT zset -inf +inf", "N"),
    ("ZLEXCOUNT zset - +", "N"),
    ("ZRANK zset LAST", "N-1"),
    ("ZSCAN zset 0 COUNT N", "2"),
    ("ZRANDMEMBER zset H", "H"),
    ("ZRANGESTORE ranked zset 0 -1", "N"),
    ("ZUNION 2 zset ranked", "N"),
    ("ZINTER 2 zset ranked WITHSCORES", "2N"),
    ("ZDIFF 2 zset ranked", "0"),
    ("ZINTERCARD 2 zset ranked", "N"),
    ("ZUNIONSTORE union 2 zset ranked", "N"),
    ("ZINTERSTORE ranked 2 zset ranked", "N"),
    ("ZDIFFSTORE difference 2 zset absent", "N"),
    ("ZREMRANGEBYRANK union 1 H", "H"),
    ("ZREMRANGEBYSCORE union -inf +inf", "H"),
    ("ZREMRANGEBYLEX difference (FIRST +", "N-1"),
    ("ZPOPMIN ranked H", "N"),
    ("ZMPOP 1 ranked MAX COUNT N", "2"),
    ("ZREM zset <#>", "N"),
    ("ZADD oversized <% #> <% #a>", "-ERR"),
];
const LISTS: &[(&str, &str)] = &[
    ("RPUSH list <#>", "N"),
    ("LRANGE list 0 -1", "N"),
    ("SORT list DESC", "N"),
    ("SORT list ALPHA GET # STORE sorted", "N"),
    ("LPOS list LAST", "N-1"),
    ("LREM list 0 LAST", "1"),
    ("LINSERT list AFTER FIRST LAST", "N"),
    ("LINSERT list BEFORE absent x", "-1"),
    ("LSET list H x", "OK"),
    ("LMOVE list list LEFT RIGHT", "\"FIRST"),
    ("LPOP list H", "H"),
    ("BLMPOP 1 1 list RIGHT COUNT N", "2"),
    ("LPUSH list <FIRST>", "N"),
    ("LPOS list FIRST COUNT 0", "N"),
    ("LTRIM list H -1", "OK"),
    ("LREM list 0 FIRST", "H"),
];
/// A pending entry takes about as much space as the entry itself.
const STREAMS: &[(&str, &str)] = &[
    ("MULTI; <XADD stream 1-% f #; >EXEC", "N"),
    ("XRANGE stream - +", "N"),
    ("XREAD STREAMS stream 0", "1"),
    ("XGROUP CREATE stream g 0; XREADGROUP GROUP g c STREAMS stream >", "1"),
    ("XPENDING stream g - + N", "N"),
    ("XCLAIM stream g d 0 <1-%>", "N"),
    ("XAUTOCLAIM stream g c 0 - COUNT H", "3"),
    ("XINFO STREAM stream FULL COUNT 0", "30"),
    ("XGROUP DELCONSUMER stream g c", "H"),
    ("XACK stream g <1-%>", "H"),
    ("XTRIM stream MAXLEN H", "H"),
    ("XDEL stream <1-%>", "H"),
];
const FIELD_TTLS: &[(&str, &str)] = &[
    ("HSET expiring <# v>; HEXPIRE expiring 1000 FIELDS N <#>", "N"),
    ("HTTL expiring FIELDS N <#>", "N"),
    ("HPERSIST expiring FIELDS N <#>", "N"),
    ("HSET expiring kept v; HPEXPIRE expiring 1 FIELDS N <#>", "N"),
    ("HLEN expiring", "1"),
];
const SPECIALIZED: &[(&str, &str)] = &[
    ("GEOADD places <1.% 2.% #>", "N"),
    ("GEOPOS places <#>", "N"),
    ("GEOSEARCH places FROMMEMBER FIRST BYRADIUS 500 km ASC WITHDIST", "N"),
    ("GEORADIUS places 1 2 500 km STOREDIST distances", "N"),
    ("PFADD visitors <#>", "1"),
    ("PFMERGE merged visitors", "OK"),
    ("BITFIELD fields <INCRBY u8 % 1>", "N"),
];
/// Here `N` is the size limit of a value.
const STRINGS: &[(&str, &str)] = &[
    ("SETRANGE text N-1 x", "N"),
    ("GETRANGE text -1 -1", "\"x"),
    ("BITCOUNT text", "4"),
    ("BITPOS text 1 0 H", "-1"),
    ("BITOP XOR combined text text text", "N"),
    ("RENAME text moved; STRLEN moved", "N"),
    ("APPEND moved x", "-ERR"),
    ("SETRANGE left 3999 x; SETRANGE right 3999 y; LCS left right LEN", "3999"),
];
/// The number of keys is limited only by the size of the command.
const MANY_KEYS: &[(&str, &str)] =
    &[("MSET <# %>", "OK"), ("MGET <#>", "N"), ("EXISTS <#>", "N"), ("KEYS 0*", "N"), ("DEL <#>", "N")];
/// A transaction may have 100,000 commands for one key.
const TRANSACTIONS: &[(&str, &str)] = &[
    ("MULTI; <SADD queued #; >EXEC", "N"),
    ("MULTI; <INCR counter; >EXEC", "N"),
    ("EVAL \"return #redis.call('srandmember', KEYS[1], ARGV[1] / 10)\" 1 queued N", "N/10"),
    ("EVAL \"while true do end\" 1 queued", "-ERR"),
];
/// For a bucket that merges, whose elements carry more metadata.
const MERGEABLE: &[(&str, &str)] = &[
    ("SELECT 1; SADD tags <#>", "N"),
    ("SMEMBERS tags", "N"),
    ("SREM tags <#>", "N"),
    ("HSET profile <# v>", "N"),
    ("HGETALL profile", "2N"),
    ("DEL profile", "1"),
];

fn element(index: usize) -> String {
    format!("{index:050}")
}

fn expand(template: &str, count: usize) -> String {
    let word = |word: &str| match word {
        "N" => count.to_string(),
        "-N" => format!("-{count}"),
        "2N" => (2 * count).to_string(),
        "N-1" => (count - 1).to_string(),
        "N/10" => (count / 10).to_string(),
        "H" => (count / 2).to_string(),
        _ => word.replace("FIRST", &element(0)).replace("LAST", &element(count - 1)),
    };
    let words = |text: &str| Vec::from_iter(text.split(' ').map(word)).join(" ");
    let Some((before, rest)) = template.split_once('<') else { return words(template) };
    let (repeated, after) = rest.split_once('>').unwrap();
    let repeated = words(repeated);
    let copies = (0..count).map(|index| repeated.replace('#', &element(index)).replace('%', &index.to_string()) + " ");
    words(before) + &String::from_iter(copies) + &expand(after, count)
}

/// Clients of every event loop that write small keys, and measure how long a `PING` waits.
struct Bystanders {
    shared: Arc<Measurements>,
    threads: Vec<thread::JoinHandle<()>>,
}

#[derive(Default)]
struct Measurements {
    is_over: AtomicBool,
    ping_us: AtomicU64,
    /// The CPU time that an event loop used during one `PING`. This excludes the waits for a core of a busy machine.
    stall_us: AtomicU64,
}

impl Bystanders {
    fn start(nodes: &Nodes) -> Bystanders {
        let (shared, mut threads) = (Arc::new(Measurements::default()), vec![]);
        // A node assigns connections to its two event loops in turn.
        for (id, number) in nodes.cluster.ids().into_iter().flat_map(|id| [(id, 0), (id, 1)]) {
            let (shared, loops) = (shared.clone(), event_loops(nodes.cluster.pid(id).to_string()));
            let mut socket = TcpStream::connect(nodes.address(id)).unwrap();
            socket.set_read_timeout(Some(Duration::from_secs(120))).unwrap();
            let mut expect = move |command: &str, expected: &str| {
                let mut reply = [0; 512];
                socket.write_all(command.as_bytes()).unwrap();
                let length = socket.read(&mut reply).unwrap();
                let reply = String::from_utf8_lossy(&reply[..length]);
                assert!(reply.starts_with(expected), "{command} through node {id}: {reply}");
            };
            threads.push(thread::spawn(move || {
                for round in (0..).take_while(|_| !shared.is_over.load(Ordering::Relaxed)) {
                    let (before, sent) = (cpu_us(&loops), Instant::now());
                    expect("PING\r\n", "+PONG");
                    let waited = sent.elapsed().as_micros() as u64;
                    let used = cpu_us(&loops).into_iter().zip(before).map(|(after, before)| after - before).max();
                    shared.ping_us.fetch_max(waited, Ordering::Relaxed);
                    shared.stall_us.fetch_max(waited.min(used.unwrap()), Ordering::Relaxed);
                    thread::sleep(Duration::from_millis(2));
                    match round % 20 {
                        0 => expect(&format!("SET string:{number}:{} x\r\n", round % 997), "+OK"),
                        10 => expect(&format!("INCR count:{number}:{}\r\n", round % 997), ":"),
                        _ => {}
                    }
                }
            }));
        }
        Bystanders { shared, threads }
    }

    /// The longest `PING` and the longest stall since the last call.
    fn take_maxima(&self) -> [Duration; 2] {
        [&self.shared.ping_us, &self.shared.stall_us].map(|us| Duration::from_micros(us.swap(0, Ordering::Relaxed)))
    }

    fn stop(self) {
        self.shared.is_over.store(true, Ordering::Relaxed);
        self.threads.into_iter().for_each(|thread| thread.join().expect("the other clients see no error"));
    }
}

/// The scheduler statistics of the main thread and of the other arbiter.
fn event_loops(pid: String) -> Vec<PathBuf> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).unwrap().map(|entry| entry.unwrap().path());
    let is_arbiter = |path: &PathBuf| fs::read_to_string(path.join("comm")).is_ok_and(|name| name.starts_with("actix"));
    threads.filter(|path| path.ends_with(&pid) || is_arbiter(path)).map(|path| path.join("schedstat")).collect()
}

fn cpu_us(loops: &[PathBuf]) -> Vec<u64> {
    let read = |path| fs::read_to_string(path).unwrap().split(' ').next().unwrap().parse::<u64>().unwrap() / 1000;
    loops.iter().map(read).collect()
}

/// With `KV_ELEMENTS=250000` the nodes have the default limits and timeouts, which needs an optimized `kv-server`.
/// Otherwise the size limit is lowered in proportion.
#[tokio::test]
async fn commands_at_the_size_limit_do_not_disturb_other_clients() {
    let count = number("KV_ELEMENTS").map_or(10_000, |count| count as usize);
    let object_bytes = (16 << 20) * count / ELEMENTS_MAX;
    let value_bytes = object_bytes / 16;
    let limits = format!("[limits]\nobject_bytes_max = {object_bytes}\nvalue_bytes_max = {value_bytes}\n");
    let mut nodes = Nodes::prepare_exactly(3, &if count == ELEMENTS_MAX { limits } else { limits + TIMING });
    nodes.run_all().await;
    nodes.enable_merging("db1").await;
    let (mut redis, client) = (nodes.connect(1).await, nodes.cluster.patient_client().await);
    let (bystanders, mut longest) = (Bystanders::start(&nodes), [Duration::ZERO; 2]);
    let cases = [
        (HASHES, count),
        (SETS, count),
        (SORTED_SETS, count),
        (LISTS, count),
        (STREAMS, count / 5),
        (FIELD_TTLS, count / 5),
        (SPECIALIZED, count),
        (STRINGS, value_bytes),
        (MANY_KEYS, count / 10),
        (TRANSACTIONS, count * 2 / 5),
        (MERGEABLE, count * 4 / 5),
    ];
    for ((template, expected), count) in cases.iter().flat_map(|(cases, count)| cases.iter().map(|case| (case, *count)))
    {
        let (commands, began) = (expand(template, count), Instant::now());
        let reply = match redis.pipeline(&Vec::from_iter(commands.split("; "))).await.pop().unwrap() {
            Reply::Array(elements) => elements.len().to_string(),
            other => other.to_string(),
        };
        let expected = expand(expected, count);
        let matches = if reply.parse::<i64>().is_ok() { reply == expected } else { reply.starts_with(&expected) };
        assert!(matches, "{template}: expected {expected}, received {reply:.300}");
        let (took, [ping, stall]) = (began.elapsed(), bystanders.take_maxima());
        println!("{template:50} took {took:>8.0?}, longest PING {ping:>6.0?}, longest stall {stall:>6.0?}");
        longest = [longest[0].max(ping), longest[1].max(stall)];
    }
    until_true("the replicas agree", async || versions(&client, "set").await.len() == 1).await;
    bystanders.stop();
    let [ping, stall] = longest;
    println!("{count} elements: longest PING {ping:.0?}, longest stall {stall:.0?}, target {STALL_TARGET:?}");
    assert!(count < ELEMENTS_MAX || stall < STALL_MAX, "an event loop stalled for {stall:?}");
}
