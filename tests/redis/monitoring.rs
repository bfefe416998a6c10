//! What operators learn about the workload: `kv-cli top`, `CLIENT LIST`, `SLOWLOG`, `MONITOR` and `INFO`.

use std::process::Command;
use std::time::Duration;

use kv_test_support::assertions::assert_contains;
use kv_test_support::nodes::{Nodes, TIMING};
use kv_test_support::programs::Release;
use kv_test_support::redis_server::RedisServer;
use kv_test_support::resp::{Redis, Reply, encode};
use kv_test_support::skip::skip;
use kv_test_support::wait::{SOON, until_true, within};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const SLOW_SCRIPT: &str = "EVAL \"for i = 1, 300000 do end\" 1 report";

async fn cli(nodes: &Nodes, arguments: &str) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_kv-cli"));
    command.env("KV_SERVERS", nodes.cluster.address(1)).args(arguments.split(' '));
    let output = tokio::task::spawn_blocking(move || command.output()).await.unwrap().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

async fn top(nodes: &Nodes) -> Value {
    serde_json::from_str(&cli(nodes, "top --json --rows 100").await).unwrap()
}

async fn named(nodes: &Nodes, node: u32, name: &str) -> Redis {
    let mut redis = nodes.connect(node).await;
    redis.expect(&format!("CLIENT SETNAME {name}"), "OK").await;
    redis
}

async fn lines(redis: &mut Redis, command: &str) -> Vec<String> {
    let Reply::Bulk(text) = redis.pipeline(&[command]).await.remove(0) else { panic!("{command} failed") };
    String::from_utf8(text).unwrap().lines().map(String::from).collect()
}

async fn expect_closed(redis: &mut Redis) {
    assert_eq!(within(SOON, "the connection closes", redis.reply()).await, None);
}

async fn expect_logged(nodes: &Nodes, parts: &[&str]) {
    let is_logged = || nodes.cluster.log(1).lines().any(|line| parts.iter().all(|part| line.contains(part)));
    until_true(&format!("the log has {parts:?}"), async || is_logged()).await;
}

/// Without the time and the address.
async fn monitored(monitor: &mut Redis) -> String {
    monitor.next().await.to_string().split_once("] ").unwrap().1.into()
}

#[track_caller]
fn assert_row(table: &Value, fields: Value) {
    let matches = |row: &Value| fields.as_object().unwrap().iter().all(|(name, value)| row[name] == *value);
    assert!(table.as_array().unwrap().iter().any(matches), "no row has {fields}: {table:#}");
}

#[tokio::test]
async fn problems_on_different_nodes_are_found_through_any_node() {
    let nodes = Nodes::start_transactional(&[1]).await;
    let (mut reader, mut reporter, mut leaked) = (nodes.connect(1).await, named(&nodes, 2, "reports").await, vec![]);
    for _ in 0..40 {
        leaked.push(named(&nodes, 3, "leaky").await);
    }
    reporter.expect(&format!("SELECT 1; {SLOW_SCRIPT}"), "nil").await;
    let native = nodes.cluster.patient_client().await;
    let load = async {
        for i in 0..u64::MAX {
            reader
                .expect(&format!("SELECT 1; GET warm; SELECT 0; GET cold{i}; GET hot; GET hot; GET hot"), "nil")
                .await;
            native.put("native", "v").await.unwrap();
            nodes.http(2).get("/buckets/web/keys/page").await;
        }
    };
    let views = async { tokio::join!(top(&nodes), cli(&nodes, "top --rows 100")) };
    let (view, text) = tokio::select! {
        views = within(Duration::from_secs(5), "kv-cli top", views) => views,
        () = load => unreachable!(),
    };
    assert_row(&json!([view["hot_keys"][0]]), json!({"bucket": "default", "key": "hot", "nodes": [1]}));
    assert_row(&json!([view["commands"][0]]), json!({"api": "redis", "command": "get"}));
    assert_row(&json!([view["clients"][0]]), json!({"name": "leaky", "connections": 40, "nodes": [3]}));
    assert_row(&view["slow_requests"], json!({"command": "eval", "bucket": "db1", "key": "report", "node": 2}));
    for (bucket, key) in [("db1", "warm"), ("default", "native"), ("web", "page")] {
        assert_row(&view["hot_keys"], json!({"bucket": bucket, "key": key}));
    }
    println!("{text}");
    assert!(["default/hot", "db1/report", "reports", "leaky"].iter().all(|name| text.contains(name)));

    let operator = &mut nodes.connect(1).await;
    leaked[0].expect("SUBSCRIBE news", "[subscribe, news, 1]").await;
    leaked[1].expect("SELECT 1", "OK").await;
    for blocked in &mut leaked[1..3] {
        blocked.send(&encode("BLPOP jobs 0")).await;
    }
    let is_blocked = |line: &&String| line.contains(" flags=b ") && line.contains(" cmd=blpop ");
    until_true("both clients block", async || {
        lines(operator, "CLIENT LIST").await.iter().filter(is_blocked).count() == 2
    })
    .await;
    for (filter, count) in [("NAME leaky", 40), ("TYPE pubsub", 1), ("NODE 2", 1), ("MAXAGE 9999", 0)] {
        assert_eq!(lines(operator, &format!("CLIENT LIST {filter}")).await.len(), count, "{filter}");
    }
    operator.expect(&format!("CLIENT KILL ID {}", reporter.last_reply("CLIENT ID").await), "1").await;
    operator.expect(&format!("CLIENT KILL LADDR {}", nodes.address(3)), "40").await;
    for killed in leaked.iter_mut().chain([&mut reporter]) {
        expect_closed(killed).await;
    }
    operator.expect("RPUSH jobs a; LLEN jobs", "1").await;
    operator.expect("SELECT 1; RPUSH jobs a; LLEN jobs", "1").await;
    operator.expect("CLIENT SETNAME me; CLIENT KILL NAME me", "0").await;
    operator.expect("CLIENT KILL NAME me SKIPME no", "1").await;
    expect_closed(operator).await;
}

#[tokio::test]
async fn top_includes_a_node_of_the_previous_release() {
    let Some(released) = Release::PREVIOUS.require("kv-server") else { return };
    let nodes = Nodes::start_mixed(&[1], &released).await;
    assert_eq!(top(&nodes).await["missing_nodes"], json!([]));
    assert_eq!(lines(&mut nodes.connect(2).await, "CLIENT LIST").await.len(), 1);
}

#[tokio::test]
async fn a_transaction_can_set_a_parameter_back() {
    let nodes = Nodes::start(1).await;
    let mut redis = nodes.connect(1).await;
    redis.expect("MULTI; CONFIG SET slowlog-max-len 5; CONFIG SET slowlog-max-len 128; EXEC", "[OK, OK]").await;
    redis.expect("CONFIG GET slowlog-max-len", "[slowlog-max-len, 128]").await;
}

/// What a server reports about the same commands, without times and addresses.
async fn observations(address: &str, database: u32) -> Vec<String> {
    const INVALID: &str = "SLOWLOG GET -2; SLOWLOG GET x; CLIENT KILL ID 0; CLIENT KILL 127.0.0.1:1; \
        CLIENT KILL TYPE x; CLIENT KILL SKIPME x; CLIENT KILL ID 1 ID; CLIENT LIST x; CLIENT LIST ID x; \
        CONFIG SET slowlog-max-len x; CONFIG SET slowlog-log-slower-than -2; GET; NONSENSE";
    let (mut redis, mut monitor, mut seen) = (Redis::connect(address).await, Redis::connect(address).await, vec![]);
    redis.expect(&format!("SELECT {database}; CLIENT SETNAME app"), "OK").await;
    monitor.expect("MONITOR", "OK").await;
    redis.expect("CONFIG SET slowlog-log-slower-than 0 slowlog-max-len 3; CONFIG RESETSTAT", "OK").await;
    let long = format!("SET a {}; SADD s{1}; DEL{1}", "x".repeat(200), " m".repeat(40));
    for command in long.split("; ").chain(["SET b é\n'\\\x07", "MGET a b", "INCR a", "LPOP a", "PING"]) {
        seen.extend([redis.ask(command).await, monitored(&mut monitor).await]);
        let Reply::Array(entries) = redis.pipeline(&["SLOWLOG GET 1"]).await.remove(0) else { panic!("no array") };
        let [Reply::Array(entry)] = &entries[..] else { panic!("{entries:?}") };
        seen.push(format!("{} {}", entry[3], entry[5]));
    }
    for command in INVALID.split("; ").chain(["SLOWLOG LEN", "SLOWLOG RESET", "CONFIG GET slowlog-max-len"]) {
        seen.push(redis.ask(command).await);
    }
    let mut counters = lines(&mut redis, "INFO commandstats errorstats").await;
    counters.sort();
    seen.extend(counters.iter().map(|line| line.split(',').filter(|field| !field.starts_with("usec")).collect()));
    seen
}

#[tokio::test]
async fn the_slow_log_monitor_and_counters_match_redis() {
    let Some(redis) = RedisServer::start().await else { return };
    let nodes = Nodes::start_single_transactional().await;
    for database in [0, 1] {
        assert_eq!(observations(nodes.address(1), database).await, observations(&redis.address, database).await);
    }
}

#[tokio::test]
async fn slow_requests_of_every_api_are_recorded() {
    let nodes = Nodes::start_single_transactional().await;
    let mut redis = nodes.connect(1).await;
    redis.expect("SET k v; CONFIG SET slowlog-log-slower-than 0", "OK").await;
    nodes.cluster.patient_client().await.put("native", "v").await.unwrap();
    nodes.http(1).put("/buckets/web/keys/page", &[], "v").await;
    nodes.http(1).get("/buckets/web/keys/page").await;
    let log = redis.last_reply("SLOWLOG GET -1").await;
    assert_contains(&log, &["[write, default, native]", "[write, web, page]", "[read, web, page]"]);
    redis.expect("CONFIG SET slowlog-log-slower-than 50000; BLPOP empty 0.06", "nil").await;
    assert!(!redis.last_reply("SLOWLOG GET").await.contains("BLPOP"));
}

#[tokio::test]
async fn users_see_and_close_only_what_their_grants_allow() {
    let nodes = Nodes::start(1).await;
    let secret = cli(&nodes, "user add ops --timeout 30s").await.trim().to_owned();
    cli(&nodes, "user grant ops read --bucket default --prefix open: --timeout 30s").await;
    let (mut admin, mut user, mut monitor) = (nodes.connect(1).await, nodes.connect(1).await, nodes.connect(1).await);
    admin.expect("CONFIG SET slowlog-log-slower-than 0", "OK").await;
    user.expect(&format!("AUTH ops {secret}; CLIENT KILL TYPE normal"), "0").await;
    user.expect("CLIENT KILL USER default", "-NOPERM").await;
    assert_eq!(lines(&mut user, "CLIENT LIST").await.len(), 1);

    cli(&nodes, "user grant ops watch --timeout 30s").await;
    assert!(!lines(&mut user, "CLIENT LIST USER default").await.is_empty());
    monitor.expect(&format!("HELLO 2 AUTH ops {secret}; MONITOR"), "OK").await;
    admin.expect("SET open:1 shown; SET private 1; MSET open:2 1 b private; PUBLISH c private", "0").await;
    admin.expect("MULTI; SELECT 1; SET open:1 private; EXEC", "[OK, OK]").await;
    assert_eq!(monitored(&mut monitor).await, r#""SET" "open:1" "shown""#);
    for command in ["set", "mset", "publish", "multi", "select", "set", "exec"] {
        assert_eq!(monitored(&mut monitor).await.replace(r#" "(redacted)""#, ""), format!("{command:?}"));
    }
    let (partial, whole) = (user.last_reply("SLOWLOG GET -1").await, admin.last_reply("SLOWLOG GET -1").await);
    assert!(partial.contains("shown") && !partial.contains("private"), "{partial}");
    assert!(whole.contains("private") && !whole.contains(&secret), "{whole}");

    admin.expect(SLOW_SCRIPT, "nil").await;
    monitor.next().await;
    let basic = base64::Engine::encode(&base64::prelude::BASE64_STANDARD, format!("ops:{secret}"));
    let view = nodes.http(1).ask("GET", "/ui/api/workload", &[&format!("Authorization: Basic {basic}")], "").await;
    assert_row(&view.json()["slow_requests"], json!({"command": "eval", "bucket": null, "key": null}));

    cli(&nodes, "user revoke ops watch --timeout 30s").await;
    admin.expect("PING", "PONG").await;
    expect_closed(&mut monitor).await;
}

#[tokio::test]
async fn slow_requests_are_logged_without_their_keys() {
    let mut nodes = Nodes::prepare_exactly(1, &format!("{TIMING}slow_request_ms = 1\n"));
    nodes.run_all().await;
    let mut redis = nodes.connect(1).await;
    let write = format!("SET sess:secret {}", "secret".repeat(150_000));
    until_true("the port and the coordinator log a slow write", async || {
        redis.expect(&write, "OK").await;
        let log = nodes.cluster.log(1);
        log.contains("slow redis request: SET") && log.contains("slow write")
    })
    .await;
    let log = nodes.cluster.log(1);
    assert!(log.contains("slow write in bucket default, partition ") && !log.contains("sess:secret"), "{log}");
    assert!(redis.ask("SLOWLOG GET 100").await.contains("sess:secret"));
}

#[tokio::test]
async fn limits_are_enforced_and_logged() {
    let limits = "connections_max = 20\nobject_bytes_max = 1048576\nlink_queue_bytes_max = 4194304";
    let mut nodes = Nodes::prepare_exactly(1, &format!("{TIMING}slow_request_ms = 1\n[limits]\n{limits}"));
    nodes.run_all().await;
    let (mut redis, mut monitor) = (named(&nodes, 1, "reports").await, named(&nodes, 1, "stalled").await);
    redis.expect(SLOW_SCRIPT, "nil").await;
    expect_logged(&nodes, &["slow redis request: EVAL in bucket default took", "from=127.", "name=\"reports\""]).await;

    let (mut open, mut refused) = (vec![], 0);
    while refused < 5 {
        let reply = open.push_mut(nodes.connect(1).await).ask("PING").await;
        refused += usize::from(reply == "-ERR max number of clients reached");
        assert!(open.len() <= 18 + refused);
    }
    assert!(lines(&mut redis, "INFO stats").await.contains(&"rejected_connections:5".into()));
    expect_logged(&nodes, &["refused a connection", "limits.connections_max"]).await;
    assert!(nodes.cluster.log(1).matches("refused a connection").count() < refused);

    let (http, mut kept_alive) = (nodes.http(1), vec![]);
    for expected in [["HTTP/1.1 404"; 20].as_slice(), &["HTTP/1.1 503"]].concat() {
        let (stream, mut status) = (kept_alive.push_mut(TcpStream::connect(&http.0).await.unwrap()), [0; 12]);
        stream.write_all(b"GET /buckets/b/keys/k HTTP/1.1\r\nHost: localhost\r\n\r\n").await.unwrap();
        within(SOON, "a response", stream.read_exact(&mut status)).await.unwrap();
        assert_eq!(str::from_utf8(&status), Ok(expected));
    }
    assert_eq!(http.get("/health/live").await.status, 200);
    drop(kept_alive);
    let is_counted =
        |line: &str| line.starts_with("kv_refused_connections_total{api=\"http\"}") && !line.ends_with(" 0");
    until_true("the port has room", async || http.get("/metrics").await.text().lines().any(is_counted)).await;

    monitor.expect("MONITOR", "OK").await;
    let command = format!("COMMAND INFO{}", format!(" {}", "\x01".repeat(1000)).repeat(100));
    until_true("the monitor is disconnected", async || {
        redis.pipeline(&[&command]).await;
        lines(&mut redis, "CLIENT LIST NAME stalled").await.is_empty()
    })
    .await;
    expect_logged(&nodes, &["unread MONITOR output exceeds limits.link_queue_bytes_max"]).await;
}

#[tokio::test]
async fn ten_thousand_idle_connections_take_under_200_mib() {
    const CONNECTIONS: usize = 10_000;
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    if maximum.is_some_and(|files| files < 12_000) {
        return skip("the open file limit is below 12,000");
    }
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).unwrap();
    let nodes = Nodes::start(1).await;
    let (before, mut open) = (nodes.peak_memory_mib(1), vec![]);
    while open.len() < CONNECTIONS {
        let first = open.len();
        for _ in 0..100 {
            open.push_mut(nodes.connect(1).await).send(&encode("GET k")).await;
        }
        for redis in &mut open[first..] {
            redis.expect_next("nil").await;
        }
    }
    let added = nodes.peak_memory_mib(1) - before;
    println!("{CONNECTIONS} connections added {added} MiB to {before} MiB");
    assert!(added < 200);
    nodes.connect(1).await.expect("PING", "-ERR max number of clients reached").await;
    assert_eq!(lines(&mut open[0], "CLIENT LIST").await.len(), CONNECTIONS);
    open[0].expect("CLIENT KILL TYPE normal", "9999").await;
}
