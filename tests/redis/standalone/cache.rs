//! `maxmemory` and the number of databases of `kv-server redis`.

use super::*;

const LIMIT: u64 = 200_000;

/// Writes keys of 2,000 bytes to the selected database. `options` are those of `SET`.
async fn fill(redis: &mut Redis, prefix: &str, count: usize, options: &str) {
    let value = "x".repeat(2000);
    let commands = Vec::from_iter((0..count).map(|index| format!("SET {prefix}:{index} {value}{options}")));
    redis.ask_all(&commands).await.unwrap();
}

async fn info_number(redis: &mut Redis, field: &str) -> u64 {
    info(redis).await[field].parse().unwrap()
}

async fn until_within_limit(redis: &mut Redis) {
    until_true("the databases fit", async || info_number(redis, "used_memory").await <= LIMIT).await;
}

fn assert_no_limit_warnings(server: &Server) {
    let log = server.log();
    let is_about_limit = |line: &str| ["maxmemory", "max_bytes", "eviction"].iter().any(|word| line.contains(word));
    assert!(!log.lines().any(|line| line.contains("WARN") && is_about_limit(line)), "{log}");
}

/// The databases that have a Raft group.
async fn groups(redis: &mut Redis) -> usize {
    redis.ask("INFO transactions").await.matches("leader=").count()
}

/// `maxmemory`, its policy and `notify-keyspace-events`.
async fn parameters(redis: &mut Redis) -> String {
    redis.last_reply("CONFIG GET maxmemory* notify*").await
}

fn described(limit: u64, policy: &str, events: &str) -> String {
    format!("[maxmemory, {limit}, maxmemory-policy, {policy}, notify-keyspace-events, {events}]")
}

#[tokio::test]
async fn a_restart_undoes_config_set() {
    const EXPERIMENT: &str = "CONFIG SET maxmemory 10kb maxmemory-policy allkeys-lru notify-keyspace-events gK";
    let directives = "--maxmemory 1000000 --maxmemory-policy volatile-lru --notify-keyspace-events Ex";
    for (options, expected) in
        [("", described(0, "noeviction", "")), (directives, described(1_000_000, "volatile-lru", "xE"))]
    {
        let mut server = Server::new();
        server.start(options).await.expect(&format!("SELECT 1; SET a 1; {EXPERIMENT}"), "OK").await;
        let mut redis = server.start(options).await;
        for database in 0..3 {
            redis.expect(&format!("SELECT {database}"), "OK").await;
            assert_eq!(parameters(&mut redis).await, expected);
        }
        fill(&mut redis, "kept", 50, "").await;
        redis.expect("DBSIZE", "50").await;
    }
}

#[tokio::test]
async fn a_changed_policy_never_applies_to_the_limit_of_config_set() {
    let mut server = Server::new();
    let mut redis = server.start("--maxmemory 1mb").await;
    fill(&mut redis, "kept", 50, "").await;
    redis.expect("CONFIG SET maxmemory 10kb", "OK").await;
    let mut redis = server.start("--maxmemory 1mb --maxmemory-policy allkeys-lru").await;
    assert_eq!(parameters(&mut redis).await, described(1 << 20, "allkeys-lru", ""));
    redis.expect("SET a 1; DBSIZE", "51").await;
}

#[tokio::test]
async fn in_a_cluster_one_restart_ends_evictions_and_all_undo_the_rest() {
    let (mut servers, restarts) = grow("--maxmemory 1000000").await;
    let experiment = "CONFIG SET maxmemory 2000000 maxmemory-policy allkeys-lru notify-keyspace-events Ex";
    Redis::connect(&servers[0].address).await.expect(experiment, "OK").await;
    let partly = described(2_000_000, "noeviction", "xE");
    for (index, expected) in [(1, &partly), (1, &partly), (2, &partly), (0, &described(1_000_000, "noeviction", ""))] {
        let mut redis = servers[index].start(&restarts[index]).await;
        let report =
            if *expected == partly { "keeps notify-keyspace-events" } else { "has set notify-keyspace-events" };
        until_true(report, async || servers[index].log().contains(report)).await;
        until_true(expected, async || parameters(&mut redis).await == *expected).await;
    }
}

#[tokio::test]
async fn one_database_can_use_up_maxmemory_for_all() {
    let mut server = Server::new();
    let mut redis = server.start("--maxmemory 10kb").await;
    redis.expect("SET a 1; SELECT 1; SET a 1; SELECT 2; SETRANGE large 20000 x", "20001").await;
    for database in 0..4 {
        redis.expect(&format!("SELECT {database}; SET b 1"), "-OOM").await;
        assert!((20_000..21_000).contains(&info_number(&mut redis, "used_memory").await));
        assert_eq!(info_number(&mut redis, "maxmemory").await, 10_240);
    }
    redis.expect("SELECT 2; DEL large; SELECT 1; SET b 1", "OK").await;
    assert!(info_number(&mut redis, "used_memory").await < 1000);
    assert!(info_number(&mut redis, "used_memory_peak").await > 20_000);
    redis.expect("CONFIG SET maxmemory 1; SET c 1", "-OOM").await;
    redis.expect("CONFIG SET maxmemory 0; SET c 1", "OK").await;
    redis.expect("CONFIG SET maxmemory much", "-ERR").await;
    redis.expect("CONFIG SET maxmemory-policy newest", "-ERR").await;
}

#[tokio::test]
async fn the_oldest_keys_of_any_database_are_evicted() {
    let mut server = Server::new();
    let options = "--maxmemory-policy allkeys-lfu";
    let mut redis = server.start(options).await;
    redis.expect("CONFIG GET maxmemory-policy", "[maxmemory-policy, allkeys-lfu]").await;
    redis.expect(&format!("CONFIG SET maxmemory {LIMIT}; SELECT 1"), "OK").await;
    fill(&mut redis, "old", 80, "").await;
    redis.expect("DBSIZE", "80").await;
    let mut round = 0;
    until_true("the idle database has made room", async || {
        round += 1;
        redis.expect("SELECT 2", "OK").await;
        fill(&mut redis, &format!("new{round}"), 10, "").await;
        until_within_limit(&mut redis).await;
        redis.last_reply("SELECT 1; DBSIZE").await == "0"
    })
    .await;
    assert!(info_number(&mut redis, "used_memory").await > LIMIT / 2);

    assert_eq!(info_number(&mut server.start(options).await, "maxmemory").await, 0);
    for _ in 0..2 {
        assert_eq!(info_number(&mut server.start("--maxmemory 1mb").await, "maxmemory").await, 1 << 20);
        assert_no_limit_warnings(&server);
    }
}

#[tokio::test]
async fn a_burst_of_writes_waits_for_another_database_to_evict() {
    let mut server = Server::new();
    let mut redis = server.start(&format!("--maxmemory {LIMIT} --maxmemory-policy allkeys-lru")).await;
    for database in 1..4 {
        redis.expect(&format!("SELECT {database}"), "OK").await;
        fill(&mut redis, "page", 300, "").await;
    }
    let peak = info_number(&mut redis, "used_memory_peak").await;
    assert!((LIMIT / 2..LIMIT * 3 / 2).contains(&peak), "{peak}");
}

#[tokio::test]
async fn volatile_lru_evicts_the_unused_keys_that_have_a_ttl() {
    let mut server = Server::new();
    let mut redis = server.start(&format!("--maxmemory {LIMIT} --maxmemory-policy volatile-lru")).await;
    // With many permanent keys, the leader searches the expiry index instead of the records.
    for permanent in [10, 3000] {
        let create = format!("EVAL \"for i = 1, {permanent} do redis.call('set', i, 1) end\" 0");
        redis.expect(&format!("FLUSHALL; {create}; SET lock mine EX 600"), "OK").await;
        for round in 0..30 {
            fill(&mut redis, &format!("page{round}"), 8, " EX 86400").await;
            until_within_limit(&mut redis).await;
            redis.expect("GET lock", "mine").await;
        }
        redis.expect("EXISTS page0:0 page0:7", "0").await;
        let count = "EVAL \"return #redis.call('keys', '[0-9]*')\" 0";
        redis.expect(count, &permanent.to_string()).await;
    }
    redis.expect("SETRANGE large 300000 x", "300001").await;
    until_true("nothing is left to evict", async || redis.ask("SET a 1").await.contains("OOM")).await;
    redis.expect("EXISTS large 1 3000", "3").await;
}

#[tokio::test]
async fn the_first_load_never_evicts() {
    // Two keys of 60 bytes, in the databases 1 and 700.
    let entry = [&b"\x00\x01a\x3c"[..], &[b'x'; 60]].concat();
    let dump = [&b"REDIS0009\xfe\x01"[..], &entry, b"\xfe\x42\xbc", &entry, b"\xff\0\0\0\0\0\0\0\0"].concat();
    let mut server = Server::new();
    fs::write(server.path("dump.rdb"), dump).unwrap();
    let options = "--databases 1025 --maxmemory-policy allkeys-lru --maxmemory";
    for _ in 0..2 {
        let refusal = server.refusal(&format!("{options} 100")).await + &server.log();
        assert_contains(&refusal, &["All keys have been kept", "Raise maxmemory to at least 1mb"]);
    }
    let mut redis = server.start(&format!("{options} 1mb")).await;
    redis.expect("SELECT 1; STRLEN a", "60").await;
    redis.expect("SELECT 700; STRLEN a", "60").await;
}

#[tokio::test]
async fn a_database_has_no_group_until_its_first_write() {
    let mut server = Server::new();
    let options = "--databases 1025 --notify-keyspace-events E$";
    let mut redis = server.start(options).await;
    redis.expect("SELECT 1025", "-ERR").await;
    redis.expect("SELECT 1024; MGET a b", "[nil, nil]").await;
    redis.expect("DBSIZE", "0").await;
    redis.expect("SCAN 0", "[0, []]").await;
    redis.expect("CONFIG GET notify*", "[notify-keyspace-events, $E]").await;
    redis.expect("WATCH a; FLUSHALL", "OK").await;
    assert_eq!(groups(&mut redis).await, 1);

    let mut subscriber = Redis::connect(&server.address).await;
    subscriber.expect("SUBSCRIBE __keyevent@1024__:set", "[subscribe, __keyevent@1024__:set, 1]").await;
    let mut other = Redis::connect(&server.address).await;
    other.expect("SELECT 1024; SET a 1", "OK").await;
    assert_contains(&subscriber.next().await.to_string(), &["message"]);
    redis.expect("MULTI; SET a 2; EXEC; GET a", "1").await;

    redis.expect("COPY a a DB 20; MOVE a 21", "1").await;
    redis.expect("MULTI; SELECT 22; SET a 1; EXEC", "[OK, OK]").await;
    redis.expect("SELECT 23; EVAL \"return redis.call('mset', 'a', 1, 'b', 2)\" 0", "OK").await;
    other.expect("SELECT 24", "OK").await;
    let push = async { redis.expect("SELECT 24; RPUSH jobs first; SET a 1", "OK").await };
    tokio::join!(other.expect("BLPOP jobs 0", "[jobs, first]"), push);
    server.admin("write a 1 --bucket db25").unwrap();
    assert_eq!(groups(&mut redis).await, 8);

    let mut redis = server.start(options).await;
    for database in 20..=25 {
        redis.expect(&format!("SELECT {database}; EVAL \"return redis.call('get', 'a')\" 2 a b"), "1").await;
    }
    server.admin("backup saved").unwrap();
    let mut restored = Server::new();
    let mut redis = restored.start(options).await;
    restored.admin(&format!("restore {}", server.path("saved").display())).unwrap();
    redis.expect("SELECT 25; GET a", "1").await;
    assert_eq!(groups(&mut redis).await, 8);
}

#[tokio::test]
async fn an_unused_database_replies_like_an_empty_one() {
    let commands = [
        "FT.CREATE index SCHEMA title TEXT",
        "FT._LIST",
        "FT.SEARCH index word",
        "FT.ALIASADD alias index",
        "FT.DROPINDEX index",
        "JSON.SET a $ [1]",
        "BF.RESERVE a 0.01 100",
        "SETRANGE a 100000 x",
        "XGROUP CREATE a group $ MKSTREAM",
        "HSETEX a EX 100 FIELDS 1 field value",
        "PFADD a",
        "SUNIONSTORE a b c",
        "MULTI; FT.CREATE index SCHEMA title TEXT; EXEC",
    ];
    let mut server = Server::new();
    let mut redis = server.start("--databases 100").await;
    for (index, command) in commands.into_iter().enumerate() {
        let mut results = vec![];
        for (database, preparation) in [(2 * index + 1, "PING"), (2 * index + 2, "SET a 1; DEL a")] {
            let reply = redis.last_reply(&format!("SELECT {database}; {preparation}; {command}")).await;
            results.push([reply, redis.ask("TYPE a").await, redis.ask("FT._LIST").await]);
        }
        assert_eq!(results[0], results[1], "{command}");
    }
}

#[tokio::test]
async fn config_set_enables_notifications_in_all_databases() {
    let mut server = Server::new();
    let mut redis = server.start("").await;
    redis.expect("SELECT 1; SET a 1; SELECT 2; CONFIG SET notify-keyspace-events E$", "OK").await;
    let mut subscriber = Redis::connect(&server.address).await;
    subscriber.expect("PSUBSCRIBE __keyevent@*", "[psubscribe, __keyevent@*, 1]").await;
    for database in 0..4 {
        redis.expect(&format!("SELECT {database}; SET a 1"), "OK").await;
        assert_contains(&subscriber.next().await.to_string(), &[&format!("__keyevent@{database}__:set")]);
    }
    redis.expect("CONFIG SET notify-keyspace-events \"\"", "OK").await;
    for database in 0..5 {
        redis.expect(&format!("SELECT {database}; CONFIG GET notify*"), "[notify-keyspace-events, ]").await;
    }
}

#[tokio::test]
async fn tracking_covers_a_database_that_is_created_later() {
    let mut server = Server::new();
    let mut redis = server.start("--databases 1025").await;
    redis.ask("HELLO 3").await;
    redis.expect("CLIENT TRACKING ON BCAST", "OK").await;
    let mut writer = Redis::connect(&server.address).await;
    assert_eq!(groups(&mut writer).await, 1);
    writer.expect("SELECT 900; SET a 1", "OK").await;
    assert_contains(&redis.next().await.to_string(), &["invalidate"]);
}

#[tokio::test]
async fn three_nodes_share_the_limit_and_create_databases_while_one_is_down() {
    let (mut servers, _) = grow(&format!("--maxmemory {LIMIT} --maxmemory-policy allkeys-lru")).await;
    for (database, server) in (1..).zip(&servers) {
        let mut redis = Redis::connect(&server.address).await;
        redis.expect(&format!("SELECT {database}; GET page:0"), "nil").await;
        fill(&mut redis, "page", 80, "").await;
        until_within_limit(&mut redis).await;
    }
    let mut redis = Redis::connect(&servers[0].address).await;
    assert!(info_number(&mut redis, "used_memory").await > LIMIT / 2);
    redis.expect("CONFIG SET maxmemory 0", "OK").await;

    servers[2].process = None;
    until_true("the database is created", async || redis.last_reply("SELECT 9; SET a 1").await == "OK").await;
    Redis::connect(&servers[1].address).await.expect("SELECT 9; GET a", "1").await;
}

#[tokio::test]
async fn a_higher_limit_with_an_evicting_policy_evicts_no_key_that_fits() {
    let mut server = Server::new();
    let mut redis = server.start("--databases 1").await;
    let value = "x".repeat(1000);
    redis.pipeline(&Vec::from_iter((0..200).map(|key| format!("SET {key} {value}")))).await;
    for _ in 0..20 {
        redis.expect("CONFIG SET maxmemory 50kb maxmemory-policy noeviction", "OK").await;
        redis.expect("CONFIG SET maxmemory 100mb maxmemory-policy allkeys-lru; DBSIZE", "200").await;
    }
}
