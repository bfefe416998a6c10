//! Streams, field TTLs and very large collections outside the Redis API.

use std::fs;

use kv::client::{AnyContents, AnyValue, Client, Contents, StreamContents, TypedValue};
use kv_test_support::cli::{assert_reports, cli, cli_json};
use kv_test_support::nodes::Nodes;
use kv_test_support::programs::{Release, run};
use kv_test_support::wait::{until_ok, until_true};
use serde_json::{Value, json};

const AT_MS: u64 = 4_000_000_000_000;
const TRANSACTIONAL: &str = "bucket set default transactions=true";

/// Fails on an error reply.
async fn ask(nodes: &Nodes, commands: &[impl AsRef<str>]) -> Vec<String> {
    let replies = nodes.connect(1).await.ask_all(commands).await.unwrap();
    replies.iter().for_each(|reply| assert!(!matches!(reply, kv_test_support::resp::Reply::Error(_)), "{reply}"));
    replies.iter().map(ToString::to_string).collect()
}

/// The keys whose names start with `paged` have pages besides their root.
async fn fill(nodes: &Nodes) {
    let mut commands = vec![];
    for (prefix, count) in [("", 4), ("paged-", 60)] {
        let fields = String::from_iter((1..=count).map(|i| format!(" f{i}")));
        for i in 1..=count {
            commands.push(format!("XADD {prefix}stream {i}-1 f {i:0100} f again"));
            commands.extend(["some", "all", "own"].map(|key| format!("HSET {prefix}{key} f{i} {i:0100}")));
        }
        commands.extend([
            format!("XGROUP CREATE {prefix}stream workers 0"),
            format!("XGROUP CREATE {prefix}stream late $"),
            format!("XGROUP CREATECONSUMER {prefix}stream late idle"),
            format!("XREADGROUP GROUP workers ann COUNT {} STREAMS {prefix}stream >", count - 1),
            format!("XCLAIM {prefix}stream workers bob 0 3-1"),
            format!("XDEL {prefix}stream 2-1 {count}-1"),
            format!("PEXPIREAT {prefix}stream {AT_MS}"),
            format!("HPEXPIREAT {prefix}some {AT_MS} FIELDS 1 f1"),
            format!("HPEXPIRE {prefix}some 1 FIELDS 1 f2"),
            format!("HPEXPIREAT {prefix}all {AT_MS} FIELDS {count}{fields}"),
            format!("HPEXPIREAT {prefix}own {AT_MS} FIELDS {count}{fields}"),
            format!("PEXPIREAT {prefix}own {}", AT_MS + 5),
        ]);
    }
    ask(nodes, &commands).await;
    ask(nodes, &["XGROUP CREATE empty g $ MKSTREAM", "PFADD visitors a b c", "GEOADD places 10.75 59.91 Oslo"]).await;
    until_true("the fields expire", async || ask(nodes, &["HEXISTS paged-some f2"]).await == ["0"]).await;
}

/// What Redis clients see of the keys of [`fill`].
async fn observe(nodes: &Nodes) -> Vec<String> {
    let mut commands = vec!["PFCOUNT visitors".to_string(), "GEOPOS places Oslo".into()];
    for key in ["stream", "paged-stream", "empty"] {
        commands.extend([format!("XINFO STREAM {key} FULL COUNT 0"), format!("PEXPIRETIME {key}")]);
    }
    for key in ["some", "all", "own", "paged-some", "paged-all", "paged-own"] {
        let times = format!("HPEXPIRETIME {key} FIELDS 3 f1 f2 f3");
        commands.extend([format!("HGETALL {key}"), times, format!("PEXPIRETIME {key}")]);
    }
    // A copy does not keep a consumer's `active-time`.
    let without_active_times = |reply: &String| {
        let mut parts = reply.split("\"active-time\", ");
        let first = parts.next();
        first.into_iter().chain(parts.map(|part| part.split_once(", ").unwrap().1)).collect()
    };
    ask(nodes, &commands).await.iter().map(without_active_times).collect()
}

async fn check_reads(nodes: &Nodes) {
    let client = nodes.cluster.patient_client().await;
    for line in cli(nodes, "export").lines() {
        let mut entry: Value = serde_json::from_str(line).unwrap();
        let (mut value, key) = (entry["values"][0].take(), entry["key"].as_str().unwrap());
        let [_, expires_ms] = ["written_ms", "expires_ms"].map(|name| value.as_object_mut().unwrap().remove(name));
        assert_eq!(ask(nodes, &[format!("PEXPIRETIME {key}")]).await, [expires_ms.unwrap_or(json!(-1)).to_string()]);
        if key != "visitors" {
            assert_eq!(nodes.http(1).get(&format!("/buckets/default/keys/{key}")).await.json(), value);
            assert_eq!(cli_json(nodes, &format!("read {key}"))["values"], json!([value]));
        }
    }
    for key in ["stream", "paged-stream", "empty"] {
        assert!(client.get(key).any_type().await.unwrap_err().is_wrong_type());
        assert!(client.get(key).without_elements().await.unwrap().values[0].lacks_elements());
    }
    assert_eq!(Vec::from_iter(client.map("some").entries().await.unwrap().into_keys()), ["f1", "f3", "f4"]);
    let all = client.get("paged-all").any_type().await.unwrap().values;
    assert!(matches!(all[..], [AnyValue::Collection { contents: Some(Contents::Hash(_)), expires_ms: None, .. }]));
}

#[tokio::test]
async fn streams_and_field_ttls_survive_every_copy() {
    let (ordinary, transactional, third) = tokio::join!(Nodes::start(1), Nodes::start(1), Nodes::start(1));
    cli(&transactional, TRANSACTIONAL);
    fill(&ordinary).await;
    let expected = observe(&ordinary).await;
    for (source, target) in [(&ordinary, &transactional), (&transactional, &third)] {
        let file = |name: &str| source.cluster.path(name).display().to_string();
        check_reads(source).await;
        assert_eq!(cli_json(source, "backup backup")["manifest"]["format"], 6);
        target.prints(&["restore", &file("backup"), "--data-only"]);
        assert_eq!(observe(target).await, expected);

        cli(source, "export -o live.jsonl");
        assert_eq!(cli(source, "export --backup backup"), fs::read_to_string(file("live.jsonl")).unwrap());
        ask(target, &["FLUSHDB"]).await;
        target.prints(&["import", &file("live.jsonl")]);
        assert_eq!(observe(target).await, expected);
    }
    check_hand_written_entries(&third).await;
}

async fn check_hand_written_entries(nodes: &Nodes) {
    let entries = [
        (r#""stream","value":{"entries":[["5-0",[{"hex":"ff"},1]]]}"#, ""),
        (r#""hash","value":{"f":1},"field_expires_ms":{"f":1}"#, ""),
        (r#""stream","value":{"entries":[["5",["f","v"]]]}"#, "an ID must"),
        (r#""stream","value":{"entries":[["5-0",["f"]]]}"#, "a value for each"),
        (r#""stream","value":{"entries":[["5-0",["f","v"]]],"last_id":"4-0"}"#, "the last ID"),
        (r#""hash","value":{"f":1},"field_expires_ms":{"g":1}"#, "no field g"),
        (r#""hash","value":{"f":1},"field_expires_ms":{"f":-1}"#, "a Unix time"),
        (r#""set","value":["f"],"field_expires_ms":{"f":1}"#, "only a hash"),
    ];
    let lines = entries.map(|(rest, _)| format!(r#"{{"key":"written","type":{rest}}}"#));
    fs::write(nodes.cluster.path("written.jsonl"), lines.join("\n")).unwrap();
    let (code, _, stderr) = run(&mut nodes.cli(&["import", "written.jsonl"]));
    assert!(code == 2 && entries.iter().all(|(_, reason)| stderr.contains(reason)), "{stderr}");
    assert_eq!(ask(nodes, &["XRANGE written - +"]).await, [r#"[["5-0", ["\xff", "1"]]]"#]);
}

#[tokio::test]
async fn a_cluster_with_a_node_of_the_previous_release_accepts_restored_streams() {
    let Some(released) = Release::PREVIOUS.require("kv-server") else { return };
    let source = Nodes::start(1).await;
    let mixed = Nodes::start_mixed(&[3], &released).await;
    let (from, to) = (source.cluster.patient_client().await, mixed.cluster.patient_client().await);
    let stream = AnyContents::Stream(StreamContents::default());
    for key in (0..12).map(|i| i.to_string()) {
        assert!(from.put_typed(&key, &stream).await.unwrap());
        let read = from.get(&key).typed().await.unwrap().values;
        assert!(matches!(&read[..], [TypedValue::Collection { contents: Some(read), .. }] if *read == stream));
    }
    for (key, object) in backed_up(&from).await {
        to.merge(key, object, None).await.unwrap();
    }
    assert_eq!(cli(&mixed, "export"), cli(&source, "export"));
}

async fn backed_up(client: &Client) -> Vec<(kv_core::key::Key, bytes::Bytes)> {
    let (mut backup, mut objects) = (client.backup(&[]).await.unwrap(), vec![]);
    while let Some(page) = backup.next_page().await.unwrap() {
        objects.extend(page.objects);
    }
    objects
}

#[tokio::test]
async fn a_collection_of_many_messages_is_restored_atomically() {
    const MESSAGE_BYTES: usize = 512 << 10;
    const ENTRIES: usize = 1500;
    let limits = format!(
        "[limits]\nvalue_bytes_max = 8192\nobject_bytes_max = 65536\nframe_bytes_max = 65536\n\
         message_bytes_max = {MESSAGE_BYTES}\n"
    );
    let (source, mut target) = tokio::join!(Nodes::start_with(1, &limits), Nodes::start_with(3, &limits));
    cli(&source, TRANSACTIONAL);
    for batch in Vec::from_iter((1..=ENTRIES).map(|i| format!("XADD large {i}-0 f {i:02000}"))).chunks(20) {
        ask(&source, batch).await;
    }
    ask(&source, &["XGROUP CREATE large g 0", "XREADGROUP GROUP g ann COUNT 30 STREAMS large >"]).await;
    ask(&source, &Vec::from_iter((0..40).map(|i| format!("SET small{i} v")))).await;
    let observe = async |nodes: &Nodes| {
        let mut replies = ask(nodes, &["XINFO STREAM large FULL", "DBSIZE"]).await;
        for start in (1..=ENTRIES).step_by(30) {
            replies.extend(ask(nodes, &[format!("XRANGE large {start} + COUNT 30")]).await);
        }
        replies
    };
    let file = |name: &str| source.cluster.path(name).display().to_string();
    assert_eq!(cli_json(&source, "backup backup")["manifest"]["keys"], 41);
    cli(&source, "export --backup backup --prefix large -o large.jsonl");
    let exported: Value = serde_json::from_slice(&fs::read(file("large.jsonl")).unwrap()).unwrap();
    assert_eq!(exported["values"][0]["value"]["entries"].as_array().unwrap().len(), ENTRIES);
    let is_clear = |text: &str| text.contains("default/large") && text.contains("limits.message_bytes_max");
    assert!(cli(&source, "export").contains(&fs::read_to_string(file("large.jsonl")).unwrap()));
    for arguments in [&["read", "large"], &["import", "large.jsonl"]] {
        let (code, _, stderr) = run(&mut source.cli(arguments));
        assert!(code != 0 && is_clear(&stderr), "{arguments:?}: {stderr}");
    }
    let response = source.http(1).get("/buckets/default/keys/large").await;
    assert!(response.status == 400 && is_clear(response.text()), "{response:?}");

    let (from, to) = (source.cluster.patient_client().await, target.cluster.patient_client().await);
    let mut segments = backed_up(&from).await;
    segments.retain(|(key, _)| key.name == "large");
    assert!(segments.iter().all(|(_, segment)| segment.len() < MESSAGE_BYTES / 4));
    let merge = async |index: usize| to.merge(segments[index].0.clone(), segments[index].1.clone(), None).await;
    let restore = format!("restore {} --data-only", file("backup"));
    assert_reports(&target, &restore, false, "ordinary bucket (limits.object_bytes_max): default/large");
    assert!(merge(0).await.unwrap_err().to_string().contains("too large for an ordinary bucket"));
    cli(&target, TRANSACTIONAL);
    assert!(merge(1).await.unwrap_err().to_string().contains("an earlier segment is missing"));

    // A damaged segment loses its key, and no other.
    let intact = fs::read(file("backup/objects")).unwrap();
    let mut damaged = intact.clone();
    let middle = intact.len() / 2;
    damaged[middle + intact[middle..].windows(8).position(|bytes| bytes == b"00000000").unwrap()] ^= 1;
    fs::write(file("backup/objects"), damaged).unwrap();
    assert_reports(&target, &restore, false, "1 of 41 keys are missing");
    assert_eq!(ask(&target, &["EXISTS large", "DBSIZE"]).await, ["0", "40"]);
    fs::write(file("backup/objects"), intact).unwrap();

    // The segments that have arrived survive a crash.
    target.cluster.kill(&[1, 2, 3]);
    target.run_all().await;
    until_ok("the bucket has a leader", async || to.get("small0").await).await;
    merge(segments.len() / 4).await.unwrap();
    cli(&target, &restore);
    assert!(observe(&target).await == observe(&source).await);
    ask(&target, &["XADD large * f later"]).await;
    assert_reports(&target, &restore, false, "default/large");
    cli(&target, &format!("{restore} --skip-existing"));
    assert_eq!(ask(&target, &["XLEN large"]).await, [(ENTRIES + 1).to_string()]);

    // Another version of the key replaces an unfinished one.
    cli(&target, "backup later");
    cli(&target, "delete large");
    merge(0).await.unwrap();
    cli(&target, "restore later");
    assert_eq!(ask(&target, &["XLEN large"]).await, [(ENTRIES + 1).to_string()]);
}
