//! `kv-cli` and names that hold anything: what it prints can be typed, and nothing that it prints is obeyed.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;
use std::process::{Command, Output};

use kv::client::Client;
use kv_core::bucket::BucketSettings;
use serde_json::json;

use crate::client::fake_node::FakeCluster;
use crate::client::kv_cli::{cli, cli_with_input, code, command, document, run, stderr, stdout};

const BUCKET: &[u8] = b"b\xffin";

/// Text, bytes, and what could be taken for something else.
const NAMES: [&[u8]; 14] = [
    b"user 1",
    "ключ/é".as_bytes(),
    b"\xff\xfe",
    b"gr\xfcn",
    b"user 1\nstay",
    b"\x1b[31m",
    b"\0",
    b"-",
    b"-5",
    br#"{"base64":"//4="}"#,
    br#""user 1\nstay""#,
    br#""user 1""#,
    br#"C:\new"#,
    b"it's $HOME",
];

/// Runs it with any bytes as arguments.
async fn in_bytes(cluster: &FakeCluster, arguments: &[&[u8]]) -> Output {
    let mut command = command(&arguments.iter().map(|argument| OsStr::from_bytes(argument)).collect::<Vec<_>>());
    command.env("KV_SERVERS", cluster.addresses().join(","));
    run(command, b"").await
}

/// A cluster where each of the names is a key, and its value.
async fn filled() -> (FakeCluster, Client) {
    let cluster = FakeCluster::start(1, 1).await;
    let client = Client::connect(cluster.addresses()).await.unwrap();
    for name in NAMES {
        client.put(name, name).bucket(BUCKET).await.unwrap();
    }
    (cluster, client)
}

#[tokio::test]
async fn what_is_listed_can_be_typed() {
    let (cluster, _client) = filled().await;
    let listed = in_bytes(&cluster, &[b"keys", b"--bucket", BUCKET]).await.stdout;
    let lines: Vec<&[u8]> = listed.trim_ascii_end().split(|byte| *byte == b'\n').collect();
    assert!(lines.contains(&&b"user 1"[..]) && lines.contains(&&br#""user 1\nstay""#[..]), "{}", listed.escape_ascii());
    let mut read = BTreeSet::new();
    for line in &lines {
        read.insert(in_bytes(&cluster, &[b"read", b"--raw", b"--bucket", BUCKET, b"--", line]).await.stdout);
    }
    assert_eq!(read, NAMES.iter().map(|name| name.to_vec()).collect());

    // As it is listed for programs, too, where it is no text.
    for spelled in [&br#"{"base64":"//4="}"#[..], b"\xff\xfe"] {
        let value = in_bytes(&cluster, &[b"read", b"--raw", b"--bucket", br#"{"base64":"Yv9pbg=="}"#, spelled]).await;
        assert_eq!(value.stdout, b"\xff\xfe");
    }
    let exported = in_bytes(&cluster, &[b"export", b"--bucket", BUCKET, b"--prefix", b"\xff"]).await;
    assert!(
        stdout(&exported).starts_with(r#"{"bucket":{"base64":"Yv9pbg=="},"key":{"base64":"//4="},"#),
        "{exported:?}"
    );

    for (left, line) in (0..lines.len()).rev().zip(&lines) {
        let deleted = in_bytes(&cluster, &[b"delete", b"--bucket", BUCKET, b"--", line]).await;
        assert_eq!(stdout(&deleted), "deleted, held by node 1\n", "{}", line.escape_ascii());
        let count = in_bytes(&cluster, &[b"keys", b"--count", b"--bucket", BUCKET]).await;
        assert_eq!(stdout(&count), format!("{left}\n"), "{}", line.escape_ascii());
    }
}

#[tokio::test]
async fn what_was_never_there_is_not_deleted() {
    let cluster = FakeCluster::start(1, 1).await;
    let deleted = cli(&cluster, &["delete", "user:71"]).await;
    assert_eq!((code(&deleted), stdout(&deleted)), (0, "not found, nothing was deleted\n"));
    assert_eq!(document(&cli(&cluster, &["delete", "user:71", "--json"]).await)["deleted"], json!(false));
    assert!(cluster.nodes[0].requests().iter().all(|request| !request.operation.is_write()), "no tombstone either");
    cli(&cluster, &["write", "user:17", "x"]).await;
    assert_eq!(document(&cli(&cluster, &["delete", "user:17", "--json"]).await)["deleted"], json!(true));
}

#[tokio::test]
async fn many_are_deleted_by_prefix_or_by_list() {
    let cluster = FakeCluster::start(1, 1).await;
    let client = Client::connect(cluster.addresses()).await.unwrap();
    let fill = async || {
        let keys = (0..40).map(|i| format!("user {i}")).chain(["user 1\nstay".into(), "stay".into()]);
        client.multi_put(keys.map(|key| (key, "x"))).await.into_iter().for_each(|written| drop(written.unwrap()));
    };
    fill().await;
    let by_prefix = ["delete", "--prefix", "user "];
    for (answer, told) in [(&b""[..], "add --yes"), (b"n\n", "nothing was deleted")] {
        let refused = cli_with_input(&cluster, &by_prefix, answer).await;
        assert!(code(&refused) == 2 && stderr(&refused).contains(told), "{refused:?}");
        assert!(stderr(&refused).contains("Delete 41 keys with prefix 'user ' from bucket default?"), "{refused:?}");
    }
    assert_eq!(stdout(&cli(&cluster, &["keys", "--count"]).await), "42\n");
    let deleted = cli_with_input(&cluster, &by_prefix, b"y\n").await;
    assert_eq!((code(&deleted), stdout(&deleted)), (0, "deleted 41 keys\n"));
    assert_eq!(stdout(&cli(&cluster, &["keys"]).await), "stay\n");
    let deleted = cli(&cluster, &["delete", "--prefix", "user ", "--yes"]).await;
    assert_eq!((code(&deleted), stdout(&deleted)), (0, "not found, nothing was deleted\n"));

    fill().await;
    let delete_listed = ["delete", "-", "--bucket", "default"];
    // A list in another form could name other keys.
    let plain = cli_with_input(&cluster, &delete_listed, b"user 1\nstay\n").await;
    assert!(code(&plain) == 2 && stderr(&plain).contains("kv-cli keys --json"), "{plain:?}");
    let listed = cli(&cluster, &["keys", "--json", "--prefix", "user "]).await.stdout;
    let deleted = cli_with_input(&cluster, &delete_listed, listed.leak()).await;
    assert_eq!((code(&deleted), stdout(&deleted)), (0, "deleted 41 keys\n"));
    let deleted = cli_with_input(&cluster, &delete_listed, b"\"stay\"\n\"gone\"\n").await;
    assert_eq!(stdout(&deleted), "deleted 1 key; 1 not found\n");

    // A variable that is not set is no wish to delete everything.
    let everything = cli(&cluster, &["delete", "--prefix", "", "--yes"]).await;
    assert!(
        code(&everything) == 2 && stderr(&everything).contains("kv-cli keys --json --bucket default"),
        "{everything:?}"
    );
}

#[tokio::test]
async fn a_list_is_deleted_only_from_a_bucket_that_is_named() {
    let cluster = FakeCluster::start(1, 1).await;
    let client = Client::connect(cluster.addresses()).await.unwrap();
    for bucket in ["default", "db2"] {
        client.put("user", "x").bucket(bucket).await.unwrap();
    }
    let count = async |bucket| stdout(&cli(&cluster, &["keys", "--count", "--bucket", bucket]).await).to_owned();
    let listed: &[u8] = cli(&cluster, &["keys", "--json", "--bucket", "db2"]).await.stdout.leak();

    let unnamed = cli_with_input(&cluster, &["delete", "-"], listed).await;
    assert!(code(&unnamed) == 2 && stderr(&unnamed).contains("Add --bucket NAME"), "{unnamed:?}");
    let exported = b"{\"bucket\":\"db2\",\"key\":\"user\",\"values\":[{\"value\":\"x\"}]}\n";
    for command in ["delete", "import"] {
        let conflicting = cli_with_input(&cluster, &[command, "-", "--bucket", "default"], exported).await;
        assert_eq!(code(&conflicting), 2, "{conflicting:?}");
    }
    assert_eq!([count("default").await, count("db2").await], ["1\n", "1\n"]);

    let named = cli_with_input(&cluster, &["delete", "-", "--bucket", "db2"], listed).await;
    assert_eq!((code(&named), stdout(&named)), (0, "deleted 1 key\n"));
    assert_eq!([count("default").await, count("db2").await], ["1\n", "0\n"]);
}

/// Has a shell run a command as it was printed.
async fn typed(line: &str) -> Output {
    let program = Path::new(env!("CARGO_BIN_EXE_kv-cli"));
    let path = [program.parent().unwrap().as_os_str(), &std::env::var_os("PATH").unwrap()].join(OsStr::new(":"));
    let mut shell = Command::new("sh");
    shell.args(["-c", line]).env("PATH", path).env_remove("KV_SERVERS");
    run(shell, b"").await
}

#[tokio::test]
async fn advice_can_be_typed_as_it_stands() {
    let cluster = FakeCluster::start(1, 1).await;
    let servers = format!("1|{},", cluster.nodes[0].address);
    // Those that are typed as they are.
    let names = NAMES.into_iter().filter(|name| !name.contains(&0) && !name.contains(&b'"'));
    for name in names.chain([&b"--yes"[..]]) {
        let at: [&OsStr; 4] = ["--bucket", "", "--servers", &servers].map(OsStr::new);
        let at = [at[0], OsStr::from_bytes(name), at[2], at[3]];
        let bucket = OsString::from_vec([b"--bucket=", name].concat());
        let mut note = String::new();
        for value in ["one", "two"] {
            let arguments =
                [OsStr::new("write"), "--blind".as_ref(), &bucket, at[2], at[3], "--".as_ref(), at[1], value.as_ref()];
            note = stderr(&run(command(&arguments), b"").await).into();
        }
        // What the write advises is a read, and that advises a write.
        let read = typed(note.split('`').nth(1).unwrap_or_else(|| panic!("{}: {note}", name.escape_ascii()))).await;
        assert_eq!(stdout(&read), "two\none\n", "{note}: {read:?}");
        let advice = stderr(&read).lines().last().unwrap().replace(" VALUE ", " both ");
        let written = typed(&advice).await;
        assert_eq!((stdout(&written), stderr(&written)), ("written, held by node 1\n", ""), "{advice}");
    }
}

#[tokio::test]
async fn no_name_breaks_a_table_or_reaches_the_terminal() {
    let buckets =
        vec![("a\u{1b}[31mb\nc".to_string(), BucketSettings::default()), ("plain".into(), BucketSettings::default())];
    let cluster = FakeCluster::start_with(1, 1, buckets).await;
    let ring = cli(&cluster, &["ring"]).await;
    let rows: Vec<_> = stdout(&ring).lines().skip_while(|line| !line.starts_with("BUCKET")).collect();
    assert_eq!(rows.len(), 3, "{rows:?}");
    assert!(rows[1].starts_with(r#""a\u001b[31mb\nc"  1 "#), "{rows:?}");
    for arguments in
        [&["write", "\u{1b}[31m", "v", "many"][..], &["read", "k", "\u{1b}[31m"], &["locate", "\u{1b}[31m"]]
    {
        let output = cli(&cluster, arguments).await;
        assert!(![output.stdout, output.stderr].concat().contains(&0x1b), "{arguments:?}");
    }
}

#[tokio::test]
async fn servers_are_taken_as_people_type_them() {
    let cluster = FakeCluster::start(1, 1).await;
    let address = &cluster.nodes[0].address;
    for list in [format!("{address},"), format!(" {address} , "), format!("http://{address}/")] {
        let mut by_variable = command(&["write", "k", "v", "ALL"]);
        by_variable.env("KV_SERVERS", &list).env("RUST_LOG", "");
        for command in [by_variable, command(&["write", "k", "v", "--servers", &list])] {
            let written = run(command, b"").await;
            assert_eq!((code(&written), stderr(&written)), (0, ""), "{list}");
        }
    }
    let home = tempfile::tempdir().unwrap();
    std::fs::write(home.path().join("cluster.toml"), format!("[[nodes]]\nid = 1\naddress = \"{address}\"\n")).unwrap();
    let mut at_home = command(&["read", "k", "--config=~/cluster.toml"]);
    at_home.env("HOME", home.path());
    assert_eq!(stdout(&run(at_home, b"").await), "v\n");
}
