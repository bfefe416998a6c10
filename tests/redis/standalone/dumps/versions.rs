//! Each release of Redis and Valkey hands its directory to KV, and gets it back. The releases that CI lacks have
//! written the files in `fixtures`.

use ::redis::{Client, Connection, Value, pipe};
use kv_test_support::programs::named_by;

use super::*;

/// Around each change in the encoding of a length, a compressed string, or a listpack's or ziplist's back length.
const LENGTHS: [usize; 26] = [
    0, 1, 20, 21, 62, 63, 64, 125, 126, 127, 128, 250, 251, 252, 253, 254, 255, 4095, 4096, 16_377, 16_378, 16_379,
    16_383, 16_384, 65_535, 65_536,
];
/// The next length whose back length servers encode differently.
const LONG: usize = 2_097_146;
const INTEGER_BITS: [u32; 8] = [0, 4, 7, 12, 15, 23, 31, 63];
const PACKED_LIMITS: [&str; 3] = ["hash-max-ziplist-value", "zset-max-ziplist-value", "set-max-listpack-value"];
const PREFIXES: [&str; 3] = ["packed", "plain", "from-kv"];

fn connect(server: &Server) -> Connection {
    Client::open(format!("redis://{}", server.address)).unwrap().get_connection().unwrap()
}

fn fill(redis: &mut Connection, prefix: &str) {
    let bounds = INTEGER_BITS.iter().flat_map(|bits| [1_i128 << bits, -1 << bits]);
    let integers = bounds.flat_map(|bound| [bound - 1, bound]).map(|integer| integer.to_string());
    let strings = LENGTHS.map(|length| "x".repeat(length));
    let key = |name: &str| format!("{prefix}:{name}");
    let mut commands = pipe();
    for (number, text) in (1..).zip(integers.chain(strings)) {
        commands.cmd("SET").arg(key(&number.to_string())).arg(&text);
        commands.cmd("RPUSH").arg(key("list")).arg(&text);
        commands.cmd("SADD").arg(key("set")).arg(&text);
        commands.cmd("ZADD").arg(key("zset")).arg(number).arg(&text);
        commands.cmd("HSET").arg(key("hash")).arg(&text).arg(&text);
        commands.cmd("XADD").arg(key("stream")).arg(number).arg(&[&text, &text, "last", "field"]);
    }
    commands.cmd("XADD").arg(key("stream")).arg(1000).arg("long").arg("x".repeat(LONG));
    commands.exec(redis).unwrap();
}

/// The digest reads streams forwards, which does not use the values of the back lengths.
fn contents(redis: &mut Connection) -> Vec<Value> {
    let mut commands = pipe();
    commands.cmd("DEBUG").arg("DIGEST");
    for prefix in PREFIXES {
        commands.cmd("XREVRANGE").arg(format!("{prefix}:stream")).arg(&["+", "-"]);
    }
    commands.query(redis).unwrap()
}

async fn hand_over_and_back(program: &str, redis_options: &str, has_aof: bool) {
    let options = format!("--save 3600 1 --appendonly {}", if has_aof { "yes" } else { "no" });
    let redis_options = format!("{options} --sanitize-dump-payload yes {redis_options}");
    let mut server = Server::new();
    let mut control = server.hand_to_redis(program, &redis_options).await;
    let redis = &mut connect(&server);
    for prefix in PREFIXES {
        fill(redis, prefix);
    }
    let expected = contents(redis);
    control.expect("FLUSHALL", "OK").await;

    // An old server lacks one of these settings.
    control.ask_all(&PACKED_LIMITS.map(|name| format!("CONFIG SET {name} 100000"))).await.unwrap();
    fill(redis, "packed");
    control.ask_all(&PACKED_LIMITS.map(|name| format!("CONFIG SET {name} 64"))).await.unwrap();
    if has_aof {
        control.expect("BGREWRITEAOF", "Background append only file rewriting started").await;
        until_info_has(&mut control, "aof_rewrite_in_progress:0").await;
    }
    fill(redis, "plain");
    assert!(server.shut_down("SHUTDOWN").await);

    let mut kv = server.start(&options).await;
    fill(&mut connect(&server), "from-kv");
    // The state of a feature that most of these servers lack must not keep them from loading the file.
    kv.expect("XADD idempotent IDMP producer message * a b; XLEN idempotent", "1").await;
    assert!(server.shut_down("SHUTDOWN").await);

    server.hand_to_redis(program, &redis_options).await.expect("DEL idempotent", "1").await;
    assert!(contents(&mut connect(&server)) == expected, "{program} has other contents with {options}");
}

async fn gets_its_directory_back(program: Option<String>, options: &str) {
    let Some(program) = program else { return };
    hand_over_and_back(&program, options, false).await;
    hand_over_and_back(&program, options, true).await;
}

const DEBUG: &str = "--enable-debug-command yes";

#[tokio::test]
async fn redis_6_gets_its_directory_back() {
    gets_its_directory_back(named_by("KV_OLDER_REDIS"), "").await;
}

#[tokio::test]
async fn redis_7_gets_its_directory_back() {
    gets_its_directory_back(has("redis-server", &["--version"]).then(|| "redis-server".into()), DEBUG).await;
}

#[tokio::test]
async fn redis_7_4_gets_its_directory_back() {
    gets_its_directory_back(named_by("KV_NEWER_REDIS"), DEBUG).await;
}

#[tokio::test]
async fn redis_8_gets_its_directory_back() {
    gets_its_directory_back(named_by("KV_REDIS_8"), DEBUG).await;
}

#[tokio::test]
async fn valkey_9_gets_its_directory_back() {
    gets_its_directory_back(named_by("KV_VALKEY"), DEBUG).await;
}

fn with_fixture(fixture: &str, name: &str) -> Server {
    let server = Server::new();
    fs::copy(format!("tests/redis/fixtures/{fixture}"), server.path(name)).unwrap();
    server
}

/// The dump has the result of the AOF's commands, with hash templates and Roaring bitmaps.
#[tokio::test]
async fn the_files_of_redis_8_12_are_loaded() {
    for (fixture, name, options) in
        [("redis-8.12.rdb", "dump.rdb", ""), ("redis-8.12.aof", "appendonly.aof", "--appendonly yes")]
    {
        let mut server = with_fixture(fixture, name);
        let mut redis = server.start(options).await;
        for (read, expected) in [
            ("HMGET packed a b", "[1, two]"),
            ("HSTRLEN array b", "70"),
            ("HGET long b", "5"),
            ("BITPOS runs 1 -1", "300000"),
            ("BITPOS sparse 1 1", "70000"),
            ("BITCOUNT runs", "300006"),
            ("BITPOS runs 0 1", "70000"),
            ("BITCOUNT dense", "4501"),
            ("BITFIELD_RO dense GET u32 0", "[1633771873]"),
            ("SORT set", "[1, 2]"),
            ("LRANGE from 0 -1", "[e, f]"),
            ("LRANGE to 0 -1", "[h, d, c, a, b, i, j, g]"),
            ("ZRANGE scores 0 -1", "[b, e]"),
            ("ZRANGE moved 0 -1 WITHSCORES", "[a, 0.1, c, 3, d, 4, f, 6, g, 7, e, 9, h, inf]"),
        ] {
            redis.expect(read, expected).await;
        }
        assert_contains(&server.log(), &["BLESS"]);
    }
}

#[tokio::test]
async fn a_compressed_file_of_valkey_9_2_is_loaded() {
    for (name, options) in [("dump.rdb", ""), ("appendonly.aof", "--appendonly yes")] {
        let mut server = with_fixture("valkey-9.2-lz4.rdb", name);
        let whole = fs::read(server.path(name)).unwrap();
        for damaged in [[&whole[..], b"more data"].concat(), [&whole[..whole.len() - 4], b"sums"].concat()] {
            fs::write(server.path(name), damaged).unwrap();
            assert_contains(&server.refusal(options).await, &["invalid RDB file"]);
        }
        fs::write(server.path(name), whole).unwrap();
        let mut redis = server.start(options).await;
        redis.expect("STRLEN long", "200001").await;
        redis.expect("SAVE; HPEXPIRETIME hash FIELDS 2 a b", "[4000000000000, -1]").await;
        assert!(fs::read(server.path("dump.rdb")).unwrap().starts_with(b"VALKEY080"));
    }
}

#[tokio::test]
async fn what_kv_lacks_stops_the_start_by_name() {
    let end = b"\xff\0\0\0\0\0\0\0\0";
    let server = Server::new();
    for (start, expected) in [
        (&b"REDIS0017\x23\x01k\x01\0\0\0\0\0\0\0\x01\x01\x01m"[..], "TTLs on the members of a set"),
        (b"REDIS0017\x07\x01k\x81\x4d\x20\xc1\xf9\x36\x0f\x10\x08\0", "TSDB-TYPE (a time series)"),
        (b"VALKEY081\x17\x01k\x01\x01p\x01\x01f\x01v", "pathhash"),
        (b"VCS\x01\x02\0\x01", "zstd -d"),
    ] {
        fs::write(server.path("dump.rdb"), [start, end].concat()).unwrap();
        let output = server.refusal("").await;
        assert_contains(&(output + &server.log()), &[expected]);
    }
    fs::write(server.path("appendonly.aof"), encode("SADDEX k PXAT 4000000000000 MEMBERS 1 m")).unwrap();
    assert_contains(&server.refusal("--appendonly yes").await, &["'saddex'", "BGREWRITEAOF"]);
}

#[tokio::test]
async fn every_node_of_a_grown_cluster_writes_for_the_original_server() {
    let (servers, _) = grow_from(with_fixture("valkey-9.2-lz4.rdb", "dump.rdb"), "").await;
    for server in &servers {
        Redis::connect(&server.address).await.expect("SAVE", "OK").await;
        assert!(fs::read(server.path("dump.rdb")).unwrap().starts_with(b"VALKEY080"));
    }
}
