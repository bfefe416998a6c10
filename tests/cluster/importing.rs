//! `kv-cli import` with realistic input files: duplicate keys, other encodings and mistakes.

use std::fmt::Write as _;
use std::fs;
use std::io::Write as _;
use std::process::Stdio;

use bytes::Bytes;
use kv::client::{Client, Get};
use kv_test_support::cli::Cli;
use kv_test_support::process::{Cluster, Setup};
use kv_test_support::wait::until;
use rustix::process::{Pid, Signal, kill_process};

/// One node is enough to test file handling.
async fn one_node() -> Cluster {
    Cluster::start_with(Setup { nodes: 1, sync: "never", ..Setup::default() }).await
}

async fn values(client: &Client, keys: &[String]) -> Vec<Vec<Bytes>> {
    let reads = client.multi_get(keys.iter().map(Get::new)).await;
    reads.into_iter().map(|read| read.unwrap().siblings().cloned().collect()).collect()
}

#[tokio::test]
async fn the_last_line_of_a_key_wins_alone() {
    const TIMES: usize = 4;
    let cluster = one_node().await;
    let (client, cli) = (cluster.client().await, Cli::of(&cluster));
    let keys: Vec<String> = (0..300).map(|i| format!("key-{i}")).collect();
    let mut text = String::new();
    // Each key appears on consecutive lines, and once more at the end.
    let lines =
        keys.iter().flat_map(|key| (1..TIMES).map(move |i| (key, i))).chain(keys.iter().map(|key| (key, TIMES)));
    lines.for_each(|(key, i)| writeln!(text, r#"{{"key":"{key}","value":{i}}}"#).unwrap());
    let file = cluster.path("twice.jsonl");
    fs::write(&file, text).unwrap();
    let file = file.to_str().unwrap();
    cli.prints(&["import", file]);
    assert_eq!(values(&client, &keys).await, vec![[TIMES.to_string()]; keys.len()]);

    // With `--skip-existing`, the first line for a new key wins.
    let text = fs::read_to_string(file).unwrap().replace("key-", "new-");
    fs::write(file, text).unwrap();
    cli.prints(&["import", file, "--skip-existing"]);
    let keys: Vec<String> = keys.iter().map(|key| key.replace("key-", "new-")).collect();
    assert_eq!(values(&client, &keys).await, vec![["1"]; keys.len()]);
}

#[tokio::test]
async fn what_people_write_and_save_is_imported_or_named_once() {
    let cluster = one_node().await;
    let cli = Cli::of(&cluster);
    let import = |name: &str, content: &[u8]| {
        let file = cluster.path(name);
        fs::write(&file, content).unwrap();
        cli.run(&["import", file.to_str().unwrap()])
    };
    // A pretty-printed JSON array as Windows saves it: UTF-16 with a byte order mark and CRLF.
    let list = "\u{feff}[\r\n  {\r\n    \"key\": \"ann\",\r\n    \"value\": \"2 pears\"\r\n  },\r\n  {\"key\": 5, \"value\": {\"a\": 1}}\r\n]\r\n";
    let (code, stdout, stderr) =
        import("list.json", &list.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>());
    assert!(code == 0 && stderr.is_empty() && stdout.starts_with("imported 2 keys with 2 values;"), "{stdout}{stderr}");
    assert_eq!((cli.prints(&["read", "ann"]), cli.prints(&["read", "5"])), ("2 pears\n".into(), "{\"a\":1}\n".into()));

    // A value read from a file is not normalized.
    let note = cluster.path("note.txt");
    fs::write(&note, "\u{feff}a\r\n\r\n").unwrap();
    cli.prints(&["write", "note", "--file", note.to_str().unwrap()]);
    assert_eq!(cli.prints(&["read", "note", "--raw"]), "\u{feff}a\r\n\r\n");

    let (code, stdout, stderr) = import("table.csv", "key,value\n".repeat(1000).as_bytes());
    assert!(code == 2 && stdout.starts_with("imported 0 keys"), "{stdout}{stderr}");
    assert!(stderr.starts_with("line 1: expected an object") && stderr.lines().count() <= 4, "{stderr}");

    let (code, stdout, stderr) = import("cut.json", b"[\n{\"key\": \"a\", \"value\": \"1\"},\n");
    assert!(code == 2 && stderr.starts_with("line 3: the input is truncated"), "{stdout}{stderr}");

    let (code, _, stderr) = import("empty.json", b"");
    assert!(code == 0 && stderr.starts_with("note: no entries were read"), "{stderr}");

    // A thousand lines with the same error, and one valid line.
    let (code, stdout, stderr) =
        import("people.jsonl", ("{\"name\":\"ann\"}\n".repeat(1000) + r#"{"key":"bob","value":""}"#).as_bytes());
    assert!(code == 2 && stdout.starts_with("imported 1 key with 1 value, 1000 failed;"), "{stdout}");
    assert!(stderr.starts_with("line 1: unknown field `name`") && stderr.lines().count() <= 4, "{stderr}");
    assert!(stderr.contains("same error as line 1: 2, 3, ") && stderr.contains("--from-line 1"), "{stderr}");
    assert_eq!(cli.prints(&["read", "bob"]), "\n");
}

#[tokio::test]
async fn an_interrupted_import_says_where_to_go_on() {
    let cluster = one_node().await;
    let client = cluster.client().await;
    let mut import = Cli::of(&cluster).command(&["import", "-", "--servers", &cluster.server_list()]);
    let mut import = import.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = import.stdin.take().unwrap();
    (1..=500).for_each(|i| writeln!(lines, r#"{{"key":"{i}","value":""}}"#).unwrap());
    until("the last line", async || client.get("500").await.unwrap().value().map(drop)).await;
    kill_process(Pid::from_child(&import), Signal::INT).unwrap();
    assert_eq!(until("its end", async || import.try_wait().unwrap()).await.code(), Some(130));
    drop(lines);
    let output = import.wait_with_output().unwrap();
    let (stdout, stderr) = (String::from_utf8(output.stdout).unwrap(), String::from_utf8(output.stderr).unwrap());
    assert!(stdout.starts_with("imported 500 keys with 500 values;"), "{stdout}");
    assert!(stderr.contains("kv-cli import - --from-line 500 --servers "), "{stderr}");
}
