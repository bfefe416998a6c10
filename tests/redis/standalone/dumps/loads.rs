//! The first load, which writes the store past the log.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ::redis::{Client, Connection, cmd};

use super::*;

/// The keys are sorted in runs of 1 MiB.
const SMALL_CACHE: &str = "--databases 3 --kv-set storage.cache_bytes 2000000";
const FILL: &str = "
    for i = 1, 3000 do
        local text = string.rep(tostring(i), i % 400)
        redis.call('set', 'string' .. i, text)
        if i % 3 == 0 then redis.call('pexpireat', 'string' .. i, 4000000000000 + i) end
        redis.call('hset', 'hash' .. i % 500, i, text)
        redis.call('sadd', 'set' .. i % 7, i)
        redis.call('zadd', 'sorted' .. i % 90, i / 7, 'member' .. i)
        redis.call('rpush', 'list' .. i % 3, text)
        redis.call('xadd', 'stream' .. i % 2, i .. '-1', 'field', text)
    end
    redis.call('setrange', 'paged', 300000, 'end')
    for i = 1, 90 do redis.call('rpush', 'large', string.rep(i .. ',', 70000)) end";
const DIGEST: &str = "
    local names = redis.call('keys', '*')
    table.sort(names)
    local readers = {
        string = {'get'}, hash = {'hgetall'}, set = {'smembers'}, zset = {'zrange', 0, -1},
        list = {'lrange', 0, -1}, stream = {'xrange', '-', '+'},
    }
    local digest = ''
    for _, name in ipairs(names) do
        local kind = redis.call('type', name).ok
        local value = name == 'large' and {redis.call('llen', name), redis.call('lrange', name, -3, -1)}
            or redis.call(readers[kind][1], name, unpack(readers[kind], 2))
        if kind == 'hash' or kind == 'set' then table.sort(value) end
        digest = redis.sha1hex(digest .. cmsgpack.pack(name, value, redis.call('pexpiretime', name)))
    end
    return #names .. ' ' .. digest";

fn connect(server: &Server, database: u32) -> Connection {
    Client::open(format!("redis://{}/{database}", server.address)).unwrap().get_connection().unwrap()
}

fn digests(server: &Server) -> [String; 3] {
    [0, 1, 2].map(|database| cmd("EVAL").arg(DIGEST).arg(0).query(&mut connect(server, database)).unwrap())
}

/// A directory with a dump of Redis, and its digests.
async fn dump_of_redis() -> Option<(Server, [String; 3])> {
    has("redis-server", &["--version"]).then_some(())?;
    let mut server = Server::new();
    server.hand_to_redis("redis-server", "").await;
    for database in [0, 2] {
        cmd("EVAL").arg(FILL).arg(0).exec(&mut connect(&server, database)).unwrap();
    }
    let expected = digests(&server);
    assert!(server.shut_down("SHUTDOWN SAVE").await);
    Some((server, expected))
}

#[tokio::test]
async fn loaded_keys_survive_a_kill_and_return_to_redis() {
    let Some((mut server, expected)) = dump_of_redis().await else { return };
    server.start(SMALL_CACHE).await;
    assert_eq!(digests(&server), expected);
    // This start kills the first one.
    let mut redis = server.start(SMALL_CACHE).await;
    redis.expect("SET string1 changed; RPUSH large more; DEL hash1 list1; APPEND paged more", "300007").await;
    let changed = digests(&server);
    assert_eq!(changed[1..], expected[1..]);
    assert!(server.shut_down("SHUTDOWN SAVE").await);
    server.hand_to_redis("redis-server", "").await;
    assert_eq!(digests(&server), changed);
}

#[tokio::test]
async fn a_kill_at_any_point_of_the_load_loses_nothing() {
    let Some((mut server, expected)) = dump_of_redis().await else { return };
    let mut delay = Duration::from_millis(20);
    while !server.path("dump.kv/dumps.json").exists() || server.path("dump.kv/loading").exists() {
        server.process = Some(Process(server.command(SMALL_CACHE).spawn().unwrap()));
        // The kills move through the load, until one comes after its end.
        tokio::time::sleep(delay).await;
        server.process = None;
        delay = delay * 3 / 2;
    }
    server.start(SMALL_CACHE).await;
    assert_eq!(digests(&server), expected);
}

#[tokio::test]
async fn a_loaded_key_expires() {
    let mut server = Server::new();
    let soon = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64 + 3000;
    let dump = [b"REDIS0009\xfe\x00\xfc", &soon.to_le_bytes()[..], b"\x00\x01a\x011\x00\x01b\x012\xff\0\0\0\0\0\0\0\0"];
    fs::write(server.path("dump.rdb"), dump.concat()).unwrap();
    let mut redis = server.start(OPTIONS).await;
    until_true("the key is deleted", async || redis.ask("INFO keyspace").await.contains("keys=1,expires=0")).await;
}

#[tokio::test]
async fn a_key_that_is_there_twice_stops_the_start() {
    let server = Server::new();
    fs::write(server.path("dump.rdb"), b"REDIS0009\xfe\x00\x00\x01a\x011\x00\x01a\x012\xff\0\0\0\0\0\0\0\0").unwrap();
    assert_contains(&server.refusal(OPTIONS).await, &["database 0 has the same key twice"]);
}

#[tokio::test]
async fn a_full_cache_starts_from_its_own_dump() {
    let options = |size: &str| format!("{OPTIONS} --maxmemory {size} --maxmemory-policy volatile-lru");
    let mut server = Server::new();
    // The write that exceeds the limit succeeds, and leaves nothing to evict.
    server.start(&options("100kb")).await.expect("SETRANGE large 150000 x; SAVE", "OK").await;
    let mut cache = Server::new();
    fs::copy(server.path("dump.rdb"), cache.path("dump.rdb")).unwrap();
    let evicting = |size| options(size).replace("volatile", "allkeys");
    assert_contains(&cache.refusal(&evicting("99kb")).await, &["keys would be evicted at once"]);
    cache.start(&evicting("100kb")).await.expect("SET new 1", "OK").await;
}

#[tokio::test]
async fn new_nodes_get_the_loaded_keys() {
    let Some((first, expected)) = dump_of_redis().await else { return };
    let (servers, _) = grow_from(first, SMALL_CACHE).await;
    let [first, second, _third] = servers;
    drop(first);
    let mut redis = Redis::connect(&second.address).await;
    for database in [0, 2] {
        let has_leader = async || redis.last_reply(&format!("SELECT {database}; EXISTS paged")).await == "1";
        until_true("the others have elected a leader", has_leader).await;
    }
    assert_eq!(digests(&second), expected);
}
