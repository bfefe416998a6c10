//! Redis collections outside the Redis API: `kv-cli`, HTTP, the Rust client, backups, exports and released programs.

use std::fs;

use bytes::Bytes;
use kv::client::{AnyValue, Client, Contents};
use kv_test_support::inspection::versions;
use kv_test_support::nodes::Nodes;
use kv_test_support::programs::{Release, run};
use kv_test_support::wait::until_true;
use serde_json::json;

const EXPIRES_MS: u64 = 4_000_000_000_000;

fn elements(count: usize) -> impl Iterator<Item = Bytes> {
    (0..count).map(|i| format!("{i:0100}").into())
}

/// Sorts the elements that have no order.
fn sorted(mut contents: Contents) -> Contents {
    match &mut contents {
        Contents::Hash(fields) => fields.sort(),
        Contents::Set(members) => members.sort(),
        Contents::SortedSet(_) | Contents::List(_) => {}
    }
    contents
}

async fn read(client: &Client, key: &str) -> (Contents, Option<u64>) {
    match client.get(key).any_type().await.unwrap().values.pop() {
        Some(AnyValue::Collection { contents: Some(contents), expires_ms, .. }) => (sorted(contents), expires_ms),
        other => panic!("{key}: {other:?}"),
    }
}

#[tokio::test]
async fn every_interface_shows_replaces_or_refuses_a_collection() {
    // One node is not a replica of each key.
    let nodes = Nodes::start(4).await;
    let (client, mut redis, http) = (nodes.cluster.patient_client().await, nodes.connect(1).await, nodes.http(2));
    let path = |key: &str| format!("/buckets/default/keys/{key}");
    for (command, key, shown) in [
        ("HSET h b 1 a 2", "h", r#"{"type":"hash","value":{"b":"1","a":"2"}}"#),
        ("SADD s x", "s", r#"{"type":"set","value":["x"]}"#),
        ("ZADD z inf a 0.1 b -inf c", "z", r#"{"type":"zset","value":[["c","-inf"],["b",0.1],["a","inf"]]}"#),
        ("RPUSH l b a b", "l", r#"{"type":"list","value":["b","a","b"]}"#),
    ] {
        assert!(!redis.ask(command).await.starts_with('-'));
        assert_eq!(nodes.prints(&["get", key]), format!("{shown}\n"));
        let response = http.get(&path(key)).await;
        assert_eq!((response.header("content-type"), response.text()), (Some("application/json"), shown));
    }
    let shown: serde_json::Value = serde_json::from_str(&nodes.prints(&["get", "s", "--json"])).unwrap();
    assert_eq!(shown["values"], json!([{"type": "set", "value": ["x"]}]));

    let large = Contents::List(elements(500).collect());
    let store = async |key: &str| assert!(client.put_collection(key, &large).await.unwrap());
    store("large").await;
    assert!(!client.put_collection("large", &Contents::Set(vec!["x".into()])).if_absent().await.unwrap());
    for id in 1..=4 {
        assert_eq!(nodes.http(id).get(&path("large")).await.json()["value"][499], format!("{:0100}", 499));
    }
    let located: serde_json::Value = serde_json::from_str(&nodes.prints(&["locate", "large", "--json"])).unwrap();
    let sizes = located["replicas"].as_array().unwrap().iter().map(|it| &it["holds"]["Ok"]["siblings"][0]["bytes"]);
    let sizes: Vec<u64> = sizes.filter_map(|size| size.as_u64()).collect();
    assert!(sizes.len() >= 2 && sizes.iter().all(|size| (50_000..70_000).contains(size)), "{located}");

    for key in ["h", "large"] {
        assert!(client.get(key).await.unwrap_err().is_wrong_type());
        assert!(client.add(key, 1).await.unwrap_err().is_wrong_type());
        assert!(client.update("default", key, |_| Some("x")).await.unwrap_err().is_wrong_type());
        assert!(!client.put_if_absent(key, "x").await.unwrap());
        let tag = http.get(&path(key)).await.header("etag").unwrap().to_string();
        assert_eq!(http.ask("GET", &path(key), &[&format!("If-None-Match: {tag}")], "").await.status, 304);
        for method in ["PUT", "DELETE"] {
            let headers = ["Content-Type: text/plain", &format!("If-Match: {tag}")];
            let response = http.ask(method, &path(key), &headers, "").await;
            assert!(response.status == 409 && response.text().starts_with("WRONGTYPE"), "{response:?}");
        }
    }
    let mut listing = client.entries("default");
    let listed = async {
        while listing.next_page().await?.is_some() {}
        Ok::<_, kv::client::ClientError>(())
    };
    assert!(listed.await.unwrap_err().is_wrong_type());

    assert!(client.put("large", "beside").sibling().await.unwrap_err().is_wrong_type());
    nodes.prints(&["set", "large", "one"]);
    assert_eq!(redis.ask("GET large").await, "\"one\"");

    for key in ["put", "http", "cli", "prefix"] {
        store(key).await;
    }
    assert_eq!(http.put(&path("put"), &[], "two").await.status, 204);
    assert_eq!(redis.ask("GET put").await, "\"two\"");
    assert_eq!(http.ask("DELETE", &path("http"), &[], "").await.status, 204);
    assert!(nodes.prints(&["delete", "cli"]).starts_with("deleted, "));
    assert_eq!(nodes.prints(&["delete", "--prefix", "pre", "--yes"]), "deleted 1 key\n");
    assert_eq!(redis.ask("EXISTS http cli prefix").await, "0");
}

#[tokio::test]
async fn backups_and_exports_preserve_collections() {
    // The queues are as small as the configuration allows, and the large sorted set is stored in nearly twice as much.
    const LIMITS: &str = "[limits]\nvalue_bytes_max = 65536\nobject_bytes_max = 262144\nlink_queue_bytes_max = 262144\n\
        disk_queue_bytes_max = 262144\n";
    let (source, target) = tokio::join!(Nodes::start_with(1, LIMITS), Nodes::start_with(3, LIMITS));
    let (from, to) = (source.cluster.patient_client().await, target.cluster.patient_client().await);
    let binary = || Bytes::from_static(b"\xff\x00\"");
    let scores = [f64::NEG_INFINITY, -5e-324, 0.1 + 0.2, 2.225_073_858_507_201e-308 * 1e308, f64::MAX, f64::INFINITY];
    let mut collections = vec![
        ("hash".into(), Contents::Hash(vec![("base64".into(), "eA==".into()), ("f".into(), binary())])),
        ("binary-hash".into(), Contents::Hash(vec![("".into(), "".into()), (binary(), "v".into())])),
        ("set".into(), Contents::Set(vec!["".into(), binary()])),
        ("zset".into(), Contents::SortedSet(elements(9).zip(scores).collect())),
        ("list".into(), Contents::List(vec![binary(), "null".into(), binary()])),
        ("large-hash".into(), Contents::Hash(elements(100).zip(elements(100)).collect())),
        ("large-zset".into(), Contents::SortedSet(elements(2100).zip((0..).map(f64::from)).collect())),
    ];
    collections.extend((0..20).map(|i| (format!("large-set-{i}"), Contents::Set(elements(60 + i).collect()))));
    let expiry = |key: &String| key.ends_with("set").then_some(EXPIRES_MS);
    for (key, contents) in &collections {
        assert!(from.put_collection(key, contents).expires_ms(expiry(key)).await.unwrap());
    }
    let too_large = from.put_collection("no", &Contents::Set(elements(3000).collect())).await.unwrap_err();
    assert!(too_large.to_string().contains("object_bytes_max"), "{too_large}");
    let check = async |how: &str| {
        for (key, contents) in &collections {
            assert!(read(&to, key).await == (sorted(contents.clone()), expiry(key)), "{key} differs after {how}");
        }
    };
    let file = |name: &str| source.cluster.path(name).display().to_string();

    source.prints(&["backup", "backup"]);
    to.put("large-hash", "concurrent").sibling().w(3).await.unwrap();
    target.prints(&["restore", &file("backup")]);
    // Only a node that has its pages can read a collection with siblings, and a full queue can refuse a restored key.
    until_true("all replicas have both siblings", async || {
        target.cluster.cli("repair").is_ok() && versions(&to, "large-hash").await.len() == 1
    })
    .await;
    check("a restore").await;
    let siblings = target.prints(&["get", "large-hash"]);
    assert!(siblings.starts_with("concurrent\n{\"type\":\"hash\""), "{siblings}");
    target.prints(&["export", "--prefix", "large-hash", "-o", "siblings.jsonl"]);
    let (code, _, stderr) = run(&mut target.cli(&["import", "siblings.jsonl"]));
    assert!(code == 2 && stderr.contains("keep one of"), "{stderr}");
    let mut redis = target.connect(2).await;
    assert_eq!(redis.ask("ZADD large-zset -1 first").await, "1");
    target.prints(&["restore", &file("backup")]);
    assert_eq!(redis.ask("ZCARD large-zset").await, "2101");

    source.prints(&["export", "-o", "live.jsonl"]);
    source.prints(&["export", "--backup", "backup", "-o", "backup.jsonl"]);
    assert!(fs::read(file("live.jsonl")).unwrap() == fs::read(file("backup.jsonl")).unwrap());
    assert!(target.prints(&["import", &file("live.jsonl"), "--skip-existing"]).contains(", 27 skipped;"));
    target.prints(&["delete", "--prefix", "large-set", "--yes"]);
    to.put("hash", "a string").await.unwrap();
    assert!(target.prints(&["import", &file("live.jsonl")]).starts_with("imported 27 keys with 27 values;"));
    check("an import").await;

    let invalid = [
        (r#""type":"graph","value":[1]"#, "unknown type"),
        (r#""type":"list","value":[]"#, "at least one element"),
        (r#""type":"set","value":"a""#, "must be an array"),
        (r#""type":"hash","value":[["a"]]"#, "array of pairs"),
        (r#""type":"zset","value":{"a":"nan"}"#, "a score must be"),
    ];
    let lines: Vec<_> = invalid.iter().map(|(rest, _)| format!(r#"{{"key":"list",{rest}}}"#)).collect();
    fs::write(file("invalid.jsonl"), lines.join("\n")).unwrap();
    let (code, _, stderr) = run(&mut target.cli(&["import", &file("invalid.jsonl")]));
    assert!(code == 2 && invalid.iter().all(|(_, reason)| stderr.contains(reason)), "{stderr}");
    assert_eq!(redis.ask("LLEN list").await, "3");
}

#[tokio::test]
async fn a_node_of_the_previous_release_shares_collections_and_shows_its_version() {
    let Some(released) = Release::PREVIOUS.require("kv-server") else { return };
    let nodes = Nodes::start_mixed(&[3], &released).await;
    for id in 1..=3 {
        let mut redis = nodes.connect(id).await;
        // Each node is the first primary of some of these keys.
        for key in 0..12 {
            assert_eq!(redis.ask(&format!("RPUSH list{key} element")).await, id.to_string());
        }
    }
    let status: serde_json::Value = serde_json::from_str(&nodes.prints(&["status", "--json"])).unwrap();
    let versions = [0, 2].map(|index| status["nodes"][index]["status"]["version"].as_str().unwrap());
    assert_eq!(versions, [env!("CARGO_PKG_VERSION"), "0.1.7"]);
}

#[tokio::test]
async fn a_riak_removal_of_one_name_fits_maps_and_sets() {
    let nodes = Nodes::start(1).await;
    let (http, json) = (nodes.http(1), &["Content-Type: application/json"]);
    for (name, fill, left) in [
        ("map", json!({ "update": { "a_flag": "enable", "b_counter": 1 } }), json!({ "b_counter": 1 })),
        ("set", json!({ "add_all": ["a_flag", "b"] }), json!(["b"])),
    ] {
        let props = json!({ "props": { "datatype": name } }).to_string();
        assert_eq!(http.ask("PUT", &format!("/types/{name}/props"), json, props).await.status, 204);
        for bucket in [format!("/types/{name}/buckets/b"), format!("/buckets/{name}s")] {
            let path = format!("{bucket}/datatypes/k?returnbody=true");
            let post = async |body: serde_json::Value| http.ask("POST", &path, json, body.to_string()).await;
            let context = post(fill.clone()).await.json()["context"].clone();
            let mut removal = json!({ "remove": "a_flag" });
            if bucket.starts_with("/types") {
                removal["context"] = context;
            }
            for body in [removal, json!({}), json!({ "add_all": [], "remove_all": [] }), json!({ "update": {} })] {
                let response = post(body).await;
                assert!(response.status == 200 && response.json()["value"] == left, "{path}: {response:?}");
            }
        }
        let absent = format!("/types/{name}/buckets/b/datatypes/absent?returnbody=true");
        assert_eq!(http.ask("POST", &absent, json, r#"{"remove":"a_flag"}"#).await.json()["type"], name);
    }
}
