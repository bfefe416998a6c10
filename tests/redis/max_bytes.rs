//! Buckets that refuse data past `max_bytes`, and the ways to set that property.

use kv::client::ClientError;
use kv_core::id::NodeId;
use kv_test_support::files;
use kv_test_support::nodes::{GATEWAY, Nodes};
use kv_test_support::redis_server::RedisServer;
use kv_test_support::resp::{Redis, Reply};
use kv_test_support::wait::until;
use kv_wire::report::{Inspect, Inspection};
use serde_json::{Value, json};

const JSON: &[&str] = &["Content-Type: application/json"];
const FILL: &str = "MSET a 1 b 2 c 3 d 4 e 5; RPUSH list x y z; SADD set x y z; HSET hash f 1 g 2; DBSIZE";
const WHILE_FULL: &[&str] = &[
    "GET a",
    "DEL a",
    "LPOP list",
    "SMOVE set other x",
    "HDEL hash f",
    "EXPIRE b 1000",
    "RENAME b renamed",
    "EVAL \"return redis.pcall('set', KEYS[1], 1)\" 1 c",
    "EVAL \"redis.call('get', KEYS[1]) return redis.call('incr', KEYS[1])\" 1 c",
    "EVAL \"redis.call('del', KEYS[1]) return redis.call('incr', KEYS[1])\" 1 c",
    "EVAL \"#!lua\nreturn 1\" 0",
    "EVAL \"#!lua flags=no-writes\nreturn 1\" 0",
    "EVAL \"#!lua flags=allow-oom\nreturn redis.call('incr', KEYS[1])\" 1 c",
    "MGET a c renamed",
];

async fn until_full(redis: &mut Redis, is_full: bool) {
    let is_noticed = async || (redis.last_reply("LPUSHX absent x").await.starts_with("-OOM") == is_full).then_some(());
    until("the node has counted the bucket", is_noticed).await;
}

/// Every command that Redis marks `denyoom` and KV has, with the least number of arguments.
async fn commands_that_add(reference: &mut Redis, kv: &mut Redis) -> Vec<String> {
    let mut commands = vec![];
    // Without STORE, these three only read.
    for name in kv.sorted("COMMAND LIST").await.into_iter().filter(|n| n != "sort" && !n.starts_with("georadius")) {
        if let Reply::Array(found) = reference.pipeline(&[format!("COMMAND INFO {name}")]).await.remove(0)
            && let Reply::Array(fields) = &found[0]
            && let [_, Reply::Integer(arity), flags, ..] = &fields[..]
            && flags.to_string().contains("denyoom")
        {
            let arguments = arity.unsigned_abs() as usize - name.split('|').count();
            commands.push(name.replace('|', " ") + &" 1".repeat(arguments));
        }
    }
    assert!(commands.len() > 45, "{commands:?}");
    // Functions are not stored in a bucket.
    commands.retain(|command| !command.starts_with("function"));
    // KV rejects their arguments before it looks at the size.
    commands.retain(|command| !command.starts_with("copy") && !command.starts_with("blmove"));
    commands.extend(["COPY c copy", "BLMOVE list to LEFT LEFT 1", "SORT list ALPHA STORE to"].map(String::from));
    commands
}

#[tokio::test]
async fn a_full_bucket_refuses_what_redis_refuses() {
    let Some(server) = RedisServer::start().await else { return };
    let (nodes, reference) = (Nodes::start_transactional(&[1]).await, &mut Redis::connect(&server.address).await);
    let (client, kv) = (nodes.cluster.patient_client().await, &mut nodes.connect(GATEWAY).await);
    let adding = commands_that_add(reference, kv).await;
    nodes.enable_merging("db3").await;
    for database in 1..=3 {
        let bucket = format!("db{database}");
        reference.expect(&format!("CONFIG SET maxmemory 0; FLUSHALL; {FILL}; CONFIG SET maxmemory 1"), "OK").await;
        kv.last_reply(&format!("SELECT {database}; {FILL}")).await;
        nodes.set_bucket(&bucket, "max_bytes", "1").await;
        for id in nodes.cluster.ids() {
            let redis = &mut nodes.connect(id).await;
            redis.expect(&format!("SELECT {database}; CONFIG GET maxmemory"), "[maxmemory, 1]").await;
            until_full(redis, true).await;
        }
        for command in adding.iter().map(String::as_str).chain(WHILE_FULL.iter().copied()) {
            assert_eq!(kv.last_reply(command).await, reference.last_reply(command).await, "{bucket}: {command}");
        }
        kv.expect("MULTI; DEL d; SET d 1; EXEC", "-EXECABORT").await;
        kv.expect("MULTI; DEL d; EXEC", "[1]").await;
        kv.expect("KV.SET new 1", "-OOM").await;
        kv.expect(&format!("SELECT 0; SET moved 1; MOVE moved {database}"), "-OOM").await;
        kv.expect("GET moved", "1").await;

        let is_refused = |error| matches!(error, ClientError::Failure(failure) if failure.is_bucket_full());
        assert!(is_refused(client.put("new", "1").bucket(&bucket).await.unwrap_err()));
        assert!(is_refused(client.set("set").bucket(&bucket).add(["new"]).await.unwrap_err()));
        assert_eq!(client.set("set").bucket(&bucket).remove(["y"]).await.unwrap(), 1);
        let (http, path) = (nodes.http(2), format!("/buckets/{bucket}/keys/e"));
        assert_eq!(http.ask("PUT", &path, JSON, "12345").await.status, 507);
        assert_eq!(http.ask("DELETE", &path, &[], "").await.status, 204);
        let elements = format!("/ui/api/elements?bucket={bucket}&key=list&type=list");
        let page = http.get(&elements).await.json();
        let form = format!("name=0&digest={}", page["rows"][0]["digest"].as_str().unwrap());
        assert_eq!(http.ask("POST", &format!("{elements}&action=add"), &[], "value=z").await.status, 507);
        assert_eq!(http.ask("POST", &format!("{elements}&action=remove"), &[], &form).await.status, 204);

        nodes.set_bucket(&bucket, "max_bytes", "50kB").await;
        let elements = format!(" {}", "x".repeat(100)).repeat(1000);
        kv.expect(&format!("SELECT {database}; RPUSH long{elements}"), "1000").await;
        until_full(kv, true).await;
        kv.expect("LTRIM long 0 299", "OK").await;
        until_full(kv, false).await;
    }
    until("the statistics have the size", async || {
        let Ok(Inspection::Stats(stats)) = client.inspect(NodeId(GATEWAY), Inspect::Stats).await else { return None };
        stats.bucket_sizes.into_iter().find(|(name, size)| name == "db2" && (30_000..40_000).contains(&size.bytes))
    })
    .await;
}

#[tokio::test]
async fn a_limit_holds_among_more_buckets_than_a_partition_counts() {
    let mut nodes = Nodes::prepare(1, "");
    files::replace(&nodes.cluster.path("cluster.toml"), "partitions = 16", "partitions = 1");
    nodes.run_all().await;
    let (client, redis) = (nodes.cluster.patient_client().await, &mut nodes.connect(1).await);
    for number in 0..1030 {
        client.put("k", "v").bucket(format!("a{number}")).await.unwrap();
    }
    redis.expect("SET k v", "OK").await;
    nodes.set_bucket("default", "max_bytes", "1").await;
    until_full(redis, true).await;
    redis.expect("DEL k", "1").await;
    until_full(redis, false).await;
}

#[tokio::test]
async fn policies_are_configured_set_inherited_and_restored() {
    let (mut nodes, target) = (Nodes::prepare(1, ""), Nodes::start(1).await);
    let path = nodes.cluster.path("cluster.toml");
    let tables = "zone = 'East'\n[buckets.default]\nlocality = 'zone'\nmax_bytes = '1GiB'\n[buckets.listed]\n";
    files::append(&path, tables);
    nodes.run_all().await;
    let policy = |all: &Value| json!(["locality", "leader_zone", "max_bytes", "eviction"].map(|name| &all[name]));
    let shown = |nodes: &Nodes, arguments: &str| {
        policy(&nodes.cluster.cli(&format!("bucket {arguments}")).unwrap()["properties"])
    };
    let inherited = json!(["zone", null, null, "none"]);
    for arguments in ["get listed", "get other", "set new r=1"] {
        assert_eq!(shown(&nodes, arguments), inherited, "{arguments}");
    }
    let set = shown(&nodes, "set cache transactions=true leader_zone=East max_bytes=2MB eviction=LRU");
    assert_eq!(set, json!(["cluster", "East", 2_000_000, "lru"]));
    for (arguments, reason) in [
        ("cache locality=zone", "needs locality=cluster"),
        ("cache leader_zone=east", "no node is in that zone"),
        ("new leader_zone=East", "needs transactions=true"),
    ] {
        let error = nodes.cluster.cli(&format!("bucket set {arguments}")).unwrap_err();
        assert!(error.contains(reason), "{error}");
    }

    let (http, props) = (nodes.http(1), "/buckets/db1/props");
    assert_eq!(
        http.ask("PUT", props, JSON, r#"{"props":{"max_bytes":"1KiB","locality":"cluster"}}"#).await.status,
        204
    );
    assert_eq!(http.ask("PUT", props, JSON, http.get(props).await.body).await.status, 204);
    assert_eq!(policy(&http.get(props).await.json()["props"]), json!(["cluster", null, 1024, "none"]));
    nodes.connect(1).await.expect("SELECT 1; SETRANGE k 1999 x", "2000").await;

    let backup = nodes.cluster.path("backup");
    nodes.cluster.cli(&format!("backup {}", backup.display())).unwrap();
    target.cluster.cli(&format!("restore {}", backup.display())).unwrap();
    let mut expected = nodes.cluster.cli("bucket list").unwrap()["buckets"].take();
    assert_eq!(expected["default"]["max_bytes"], 1 << 30);
    expected["cache"]["leader_zone"] = Value::Null;
    assert_eq!(target.cluster.cli("bucket list").unwrap()["buckets"], expected);
    target.connect(1).await.expect("SELECT 1; STRLEN k", "2000").await;

    assert_eq!(http.ask("DELETE", props, &[], "").await.status, 204);
    assert_eq!(shown(&nodes, "get db1"), inherited);
    assert_eq!(shown(&nodes, "set cache transactions=false"), json!(["cluster", null, 2_000_000, "none"]));
}

#[tokio::test]
async fn used_memory_is_the_size_that_maxmemory_limits() {
    let nodes = Nodes::start_single_transactional().await;
    let mut redis = nodes.connect(1).await;
    for (database, bucket) in ["default", "db1"].into_iter().enumerate() {
        nodes.set_bucket(bucket, "max_bytes", "1000000").await;
        redis.expect(&format!("SELECT {database}; SETRANGE key 99999 x"), "100000").await;
        until("INFO has the size of the bucket", async || {
            let Reply::Bulk(info) = redis.pipeline(&["INFO memory"]).await.remove(0) else { return None };
            let used = str::from_utf8(&info).ok()?.lines().find_map(|line| line.strip_prefix("used_memory:"))?;
            used.parse().ok().filter(|bytes: &u64| (100_000..101_000).contains(bytes))
        })
        .await;
    }
}
