//! Transactional buckets outside the Redis API: `kv-cli`, the native and HTTP APIs, backups and membership changes.

use bytes::Bytes;
use kv::client::{AnyValue, Client, ClientError, Contents, Failure};
use kv_core::id::NodeId;
use kv_core::ring::change::Action;
use kv_test_support::cli::{assert_reports, cli, cli_json};
use kv_test_support::moving::{commit, ended, fill, is_known, join, leave};
use kv_test_support::nodes::Nodes;
use kv_test_support::programs::run;
use kv_test_support::wait::{until, until_ok, until_true};
use serde_json::{Value, json};
use tokio::task::JoinSet;

const JSON: &[&str] = &["Content-Type: application/json"];
const EXPIRES_MS: u64 = 4_000_000_000_000;
const KEYS: usize = 20;

fn is_transactional(nodes: &Nodes, bucket: &str) -> bool {
    let properties = &cli_json(nodes, &format!("bucket get {bucket}"))["properties"];
    assert_eq!([&properties["pr"], &properties["pw"]], [0, 0]);
    properties["transactions"] == true
}

/// Three nodes whose default bucket is transactional and has the returned keys on all replicas.
async fn filled() -> (Nodes, Client, Vec<String>) {
    let nodes = Nodes::start(3).await;
    cli(&nodes, "bucket set default transactions=true");
    let client = nodes.cluster.patient_client().await;
    let keys = fill(&client, "key", KEYS).await;
    until_healthy(&nodes).await;
    (nodes, client, keys)
}

async fn until_healthy(nodes: &Nodes) {
    until("three voters have all keys", async || {
        let status: Value = serde_json::from_str(&run(&mut nodes.cli(&["status", "--json"])).1).ok()?;
        let group = &status["transactional_buckets"][0];
        (group["voters"] == 3 && group["lag"] == 0 && group["keys"] == KEYS).then_some(())
    })
    .await;
}

async fn assert_readable(client: &Client, keys: &[String]) {
    for key in keys {
        assert!(until_ok("the bucket has a leader", async || client.get(key).await).await.value().is_some(), "{key}");
    }
}

#[tokio::test]
async fn every_interface_serves_a_transactional_bucket() {
    let (nodes, client, keys) = filled().await;
    check_reports(&nodes, &keys).await;
    check_native_requests(&client).await;
    check_http_requests(&nodes).await;
    check_mode_changes(&nodes).await;
    check_backup(&nodes, &client, &keys).await;
}

async fn check_reports(nodes: &Nodes, keys: &[String]) {
    assert!(is_transactional(nodes, "default") && !is_transactional(nodes, "other"));
    assert_eq!(cli_json(nodes, "ring")["buckets"]["default"]["pw"], 0);
    assert!(cli(nodes, "status").contains("3 of 3"));
    assert!(cli(nodes, &format!("locate {}", keys[0])).contains("The bucket is transactional"));
    assert_eq!(cli(nodes, "keys").lines().count(), KEYS);

    let (http, mut redis) = (nodes.http(1), nodes.connect(1).await);
    assert_eq!(http.get("/buckets?buckets=true").await.json()["buckets"], json!(["default"]));
    assert_eq!(http.get("/buckets/default/keys?keys=true").await.json()["keys"].as_array().unwrap().len(), KEYS);
    let info = redis.ask("INFO transactions").await;
    assert!(info.contains("db0:leader=") && info.contains(&format!("keys={KEYS}")), "{info}");
    redis.ask_all(&["SELECT 2", "MULTI", "SET a 1", "SET b 1", "EXEC"]).await.unwrap();
    let metrics = http.get("/metrics").await;
    for sample in [
        "kv_transactional_leader_known{bucket=\"default\"} 1",
        &format!("kv_transactional_keys{{bucket=\"default\"}} {KEYS}"),
        "kv_non_atomic_transactions_total{bucket=\"db2\"} 1",
    ] {
        assert!(metrics.text().contains(sample), "{sample}: {}", metrics.text());
    }
}

async fn check_native_requests(client: &Client) {
    let first = client.put("native", "1").w(3).await.unwrap().context;
    until("r=1 sees the write", async || client.get("native").r(1).await.unwrap().value().map(drop)).await;
    assert!(!client.put_if_absent("native", "2").await.unwrap());
    assert!(client.put_if_unchanged("native", "2", Some(&first)).await.unwrap());
    assert!(!client.put_if_unchanged("native", "3", Some(&first)).await.unwrap());
    let outdated = client.put("native", "3").context(&first).await;
    assert!(matches!(outdated, Err(ClientError::Failure(Failure::BadContext(_)))), "{outdated:?}");
    let read = client.get("native").r(3).strict().await.unwrap();
    assert_eq!(read.value().unwrap(), "2");

    client.delete("native").w(1).await.unwrap();
    assert!(!client.put_if_unchanged("native", "3", read.context.as_ref()).await.unwrap());
    assert!(client.put_if_absent("native", "4").await.unwrap());
    assert!(!client.put_if_unchanged("native", "5", Some(&first)).await.unwrap(), "a new key reuses no version");
}

async fn check_http_requests(nodes: &Nodes) {
    const KEY: &str = "/buckets/default/keys/http";
    let http = nodes.http(1);
    let race = async |condition: String| {
        let mut writes = JoinSet::new();
        for id in 1..=3 {
            let (http, condition) = (nodes.http(id), condition.clone());
            writes.spawn(async move { http.put(KEY, &[&condition], &condition).await.status });
        }
        let mut statuses = writes.join_all().await;
        statuses.sort_unstable();
        assert_eq!(statuses, [204, 412, 412], "{condition}");
    };
    race("If-None-Match: *".into()).await;
    race(format!("If-Match: {}", http.get(KEY).await.header("etag").unwrap())).await;
    assert_eq!(http.put(&format!("{KEY}?w=3&pw=2"), &[], "last").await.status, 204);
    assert_eq!(http.get(&format!("{KEY}?r=2&pr=2")).await.text(), "last");
    assert_eq!(http.ask("DELETE", KEY, &[], "").await.status, 204);
    assert_eq!(http.get(KEY).await.status, 404);
}

async fn check_mode_changes(nodes: &Nodes) {
    let (http, props) = (nodes.http(1), "/buckets/jobs/props");
    assert_eq!(http.ask("PUT", props, JSON, r#"{"props":{"transactions":true}}"#).await.status, 204);
    assert_eq!(http.ask("DELETE", props, &[], "").await.status, 204);
    let shown = &http.get(props).await.json()["props"];
    assert!(shown["transactions"] == true && shown["pw"] == 0, "{shown}");
    cli(nodes, "bucket set jobs transactions=false");
    assert!(!is_transactional(nodes, "jobs"));

    cli(nodes, "write job 1 3 --bucket jobs");
    assert_reports(nodes, "bucket set jobs transactions=true", false, "cannot become transactional");
    cli(nodes, "export --bucket jobs --output jobs.jsonl");
    cli(nodes, "delete job --w all --bucket jobs");
    cli(nodes, "bucket set jobs transactions=true");
    cli(nodes, "import jobs.jsonl");
    assert_reports(nodes, "bucket set jobs transactions=false", false, "not empty");
    assert_eq!(cli(nodes, "read job --bucket jobs"), "1\n");
}

/// `client` has connected before the bucket `jobs` became transactional.
async fn check_backup(nodes: &Nodes, client: &Client, keys: &[String]) {
    let (mut backup, mut jobs) = (client.backup(&[]).await.unwrap(), 0);
    while let Some(page) = backup.next_page().await.unwrap() {
        jobs += page.objects.iter().filter(|(key, _)| key.bucket == "jobs").count();
    }
    assert_eq!(jobs, 1);

    let list = Contents::List((0..3_000).map(|i| Bytes::from(format!("{i:0100}"))).collect());
    client.put_collection("large", &list).expires_ms(Some(EXPIRES_MS)).await.unwrap();
    cli(nodes, "backup monday");
    let target = Nodes::start(1).await;
    std::fs::rename(nodes.cluster.path("monday"), target.cluster.path("monday")).unwrap();
    cli(&target, "write earlier 1 --bucket jobs");
    assert_reports(&target, "restore monday", true, "bucket jobs was transactional, but stays ordinary");
    assert!(is_transactional(&target, "default") && !is_transactional(&target, "jobs"));
    assert_eq!([cli(&target, "read job --bucket jobs"), cli(&target, "read a --bucket db2")], ["1\n"; 2]);
    let restored = target.cluster.patient_client().await;
    assert_readable(&restored, keys).await;
    let large = restored.get("large").any_type().await.unwrap().values.pop();
    let Some(AnyValue::Collection { contents, expires_ms, .. }) = large else { panic!("{large:?}") };
    assert_eq!(expires_ms, Some(EXPIRES_MS));
    assert!(contents == Some(list));
}

#[tokio::test]
async fn join_leave_and_replace_move_the_group() {
    let (mut nodes, client, keys) = filled().await;
    for id in [4, 5] {
        assert_eq!(nodes.cluster.add(3), id);
        nodes.cluster.restart(id).await;
        is_known(&nodes.cluster, id).await;
    }
    let replace = Action::Replace { node: NodeId(2), by: NodeId(5) };
    let (number, _) = commit(&client, &[join(4), leave(1), replace]).await;
    ended(&client, number).await;
    until_healthy(&nodes).await;

    nodes.cluster.kill(&[1, 2, 3]);
    let client = Client::connect([4, 5].map(|id| nodes.cluster.address(id))).await.unwrap();
    assert_readable(&client, &keys).await;
    until_ok("the new replicas accept a write", async || client.put("new", "1").await).await;
}

#[tokio::test]
async fn a_change_of_kind_or_shards_applies_the_other_properties_only_if_it_succeeds() {
    let nodes = Nodes::start(3).await;
    let http = nodes.http(1);
    let set = async |body: &str| http.ask("PUT", "/buckets/db1/props", JSON, body).await.status;
    let properties = || cli_json(&nodes, "bucket get db1")["properties"].take();
    cli(&nodes, "bucket set db1 transactions=true");
    let mut redis = nodes.connect(1).await;
    redis.expect("SELECT 1; SET key value", "OK").await;

    let before = properties();
    assert_reports(&nodes, "bucket set db1 transactions=false n=1 max_bytes=1", false, "not empty");
    assert_eq!(properties(), before);
    assert_eq!(set(r#"{"props":{"shards":2,"max_bytes":1}}"#).await, 400);
    assert_eq!(properties(), before);

    redis.expect("DEL key", "1").await;
    assert_eq!(set(r#"{"props":{"shards":2,"max_bytes":1000}}"#).await, 204);
    let sharded = properties();
    assert!(sharded["shards"] == 2 && sharded["max_bytes"] == 1000, "{sharded}");
    assert_reports(&nodes, "bucket set db1 transactions=false shards=2", false, "needs transactions=true");
    assert_eq!(properties(), sharded);
    cli(&nodes, "bucket set db1 transactions=false n=2");
    let ordinary = properties();
    assert!(ordinary["transactions"] == false && ordinary["n"] == 2, "{ordinary}");
}

#[tokio::test]
async fn recovery_from_a_lost_majority_keeps_the_data_of_the_survivor() {
    let (mut nodes, client, keys) = filled().await;
    client.put(&keys[0], "last").w(3).await.unwrap();
    nodes.cluster.kill(&[1, 2]);
    until_true("status reports the outage", async || cli(&nodes, "status").contains("default has no leader")).await;
    nodes.cluster.stop(3).await;
    let (code, output) = nodes.cluster.run_to_its_end(3, &["recover", "--yes"]).await;
    assert_eq!(code, Some(0), "{output}");
    nodes.cluster.run(3);
    let client = until_ok("the survivor serves", async || Client::connect([nodes.cluster.address(3)]).await).await;
    until("the survivor has a lease", async || {
        kv_test_support::inspection::cluster(&client, 3).await.filter(|report| report.lease.left_ms > 0)
    })
    .await;
    for id in [1, 2] {
        nodes.cluster.wipe(id);
        nodes.cluster.run_on_new_disk(id);
    }
    until_healthy(&nodes).await;
    assert_readable(&client, &keys).await;
    assert_eq!(client.get(&keys[0]).await.unwrap().value().unwrap(), "last");
}

#[tokio::test]
async fn a_replica_is_deleted_when_its_group_is_closed_but_not_when_the_ring_loses_it() {
    const REMOVED: &str = "removed the records of a former transactional bucket";
    let nodes = Nodes::start(1).await;
    let paths = ["/kv/buckets/default", "/kv/ring"];
    let read = |path: &str| serde_json::from_str::<Value>(&cli(&nodes, &format!("coord get {path}"))).unwrap();
    let ordinary = paths.map(read);
    cli(&nodes, "bucket set default transactions=true");
    let client = nodes.cluster.patient_client().await;
    client.put("key", "value").await.unwrap();

    // A recovery returns the records to an earlier state, in a later epoch.
    let mut epoch = read("/kv/ring")["epoch"].take();
    epoch["counter"] = (epoch["counter"].as_u64().unwrap() + 1).into();
    for (path, mut record) in paths.into_iter().zip(ordinary) {
        record["epoch"] = epoch.clone();
        nodes.prints(&["coord", "set", path, &record.to_string(), "--force"]);
    }
    let status = || run(&mut nodes.cli(&["cluster", "status"])).1;
    until_true("the bucket is held", async || status().contains("bucket shards default --adopt")).await;

    // Closing another group gives the node the time that a deletion takes.
    cli(&nodes, "bucket set jobs transactions=true");
    cli(&nodes, "bucket set jobs transactions=false");
    until_true("the closed group is removed", async || nodes.cluster.log(1).contains(REMOVED)).await;
    cli(&nodes, "bucket shards default --adopt --yes");
    until_true("the bucket serves", async || client.get("key").await.is_ok()).await;
    assert_readable(&client, &["key".into()]).await;
}

#[tokio::test]
async fn restores_and_imports_report_undone_deletes_and_evictions() {
    let nodes = Nodes::start(1).await;
    cli(&nodes, "bucket set default transactions=true max_bytes=8MiB eviction=lru");
    let (client, mut redis) = (nodes.cluster.patient_client().await, nodes.connect(1).await);
    // Only the last key exceeds the lower limit.
    for key in ["a", "b", "c"] {
        client.put(key, "x".repeat(400_000)).await.unwrap();
    }
    cli(&nodes, "backup backup");
    cli(&nodes, "export -o keys.jsonl");
    cli(&nodes, "import keys.jsonl");
    assert_reports(&nodes, "restore backup", true, "keys deleted since the backup return");

    cli(&nodes, "bucket set default max_bytes=1MiB");
    for command in ["restore backup", "import keys.jsonl"] {
        assert_eq!(redis.ask("FLUSHDB").await, "OK");
        assert_reports(&nodes, command, false, "bucket default evicted");
    }
}
