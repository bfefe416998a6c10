//! An upgrade keeps everything that the previous release has stored.

use std::fs;

use kv_test_support::cli::cli;
use kv_test_support::inspection::{hints, versions};
use kv_test_support::load::{Load, lost};
use kv_test_support::nodes::Nodes;
use kv_test_support::programs::{Release, run};
use kv_test_support::wait::until_true;
use rustix::process::Signal;

use crate::cluster::backup_series::write_key;

const ORDINARY: u32 = 0;
const TRANSACTIONAL: u32 = 1;
const MERGING: u32 = 2;
const DATABASES: [u32; 3] = [ORDINARY, TRANSACTIONAL, MERGING];
const BACKUP: &str = "backup series --series --key-file key";
/// The cache leaves so little memory that a memtable is flushed at 8 MiB or less.
const STORAGE: &str = "sync = 'always'\nmemory_bytes = 134217728\ncache_bytes = 100663296";
const LIBRARY: &str = "#!lua name=stored\nredis.register_function('echo', function(keys) return keys[1] end)";

/// Like [`cli`], with the previous release's program.
fn old_cli(nodes: &Nodes, command: &str) -> String {
    let program = Release::PREVIOUS.find("kv-cli").unwrap();
    let (code, stdout, stderr) = run(&mut nodes.command(&program, &Vec::from_iter(command.split(' '))));
    assert_eq!(code, 0, "{command}: {stderr}");
    stdout
}

async fn start_old_nodes(count: u32) -> Option<Nodes> {
    let server = Release::PREVIOUS.require("kv-server")?;
    // Anti-entropy would conceal lost hints.
    let mut nodes = Nodes::prepare(count, "[anti_entropy]\nenabled = false");
    for id in 1..=count {
        let path = nodes.cluster.config(id);
        let config = fs::read_to_string(&path).unwrap();
        fs::write(path, config.replace(r#"sync = "never""#, STORAGE)).unwrap();
        nodes.cluster.run_program(id, &server);
    }
    nodes.run_all().await;
    old_cli(&nodes, "bucket set db1 transactions=true");
    nodes.enable_merging("db2").await;
    Some(nodes)
}

/// Commands that store a value, a command that reads it, and the expected reply.
fn samples(database: u32) -> Vec<[String; 3]> {
    // Collections of this size have several pages, and are too large to be replicated whole.
    let elements = Vec::from_iter((0..300).map(|number| format!("{number:080}")));
    let words = elements.join(" ");
    let pairs = String::from_iter(elements.iter().enumerate().map(|(index, element)| format!(" {index} {element}")));
    let indices = String::from_iter((0..elements.len()).map(|index| format!(" {index}")));
    let all = format!("[{}]", elements.join(", "));
    let large = "0123456789".repeat(if database == TRANSACTIONAL { 150_000 } else { 30_000 });
    let samples: &[[&str; 3]] = &[
        ["SET string old; SET string new", "GET string", "new"],
        [&format!("SET large {large}"), "GET large", &large],
        ["SET deleted value; DEL deleted", "EXISTS deleted", "0"],
        ["INCRBY counter 50; DECRBY counter 8", "GET counter", "42"],
        ["SET expiring value EXAT 4100000000", "EXPIRETIME expiring", "4100000000"],
        ["PFADD visitors a b c", "PFCOUNT visitors", "3"],
        ["SADD small a b; SREM small a", "SMEMBERS small", "[b]"],
        ["EXPIREAT small 4200000000", "EXPIRETIME small", "4200000000"],
        [&format!("RPUSH list first {words}; LPOP list"), "LRANGE list 0 -1", &all],
        [&format!("SADD set {words}"), "SORT set ALPHA", &all],
        [&format!("ZADD zset{pairs}"), "ZRANGEBYSCORE zset 0 299", &all],
        [&format!("HSET hash{pairs}"), &format!("HMGET hash{indices}"), &all],
        ["HEXPIREAT hash 4300000000 FIELDS 1 7", "HEXPIRETIME hash FIELDS 2 7 8", "[4300000000, -1]"],
        ["XADD stream 1-1 a b; XADD stream 2-1 c d", "XRANGE stream - +", "[[1-1, [a, b]], [2-1, [c, d]]]"],
        [
            "XGROUP CREATE stream group 0; XREADGROUP GROUP group ann STREAMS stream >; XACK stream group 1-1",
            "XPENDING stream group",
            "[1, 2-1, 2-1, [[ann, 1]]]",
        ],
        [&format!("FUNCTION LOAD REPLACE \"{LIBRARY}\""), "FCALL echo 1 key", "key"],
    ];
    // The fields of a hash that merges cannot expire.
    let supported = samples.iter().filter(|[write, ..]| database != MERGING || !write.starts_with("HEXPIRE"));
    supported.map(|sample| sample.map(String::from)).collect()
}

/// Writes the data and backs it up. Returns the secret of the user `web`.
async fn store(nodes: &Nodes) -> String {
    let old = |arguments| old_cli(nodes, arguments);
    for database in DATABASES {
        let mut redis = nodes.connect_to(1, database).await;
        for [write, read, expected] in samples(database) {
            redis.expect(&format!("{write}; {read}"), &expected).await;
        }
    }
    old("write only-in-full-backup value");
    write_key(&nodes.cluster.path("key"));
    old(BACKUP);

    old("delete only-in-full-backup");
    old("bucket set carts conflict=siblings notfound_ok=false");
    old("write cart apples --bucket carts --blind");
    old("write cart pears --bucket carts --blind");
    old("coord create /app hello");
    let secret = old("user add web");
    old("user grant web read --bucket carts --prefix cart:");
    assert!(old(BACKUP).contains("differential"));
    secret.trim().into()
}

async fn assert_stored(nodes: &Nodes, secret: &str) {
    for database in DATABASES {
        let mut redis = nodes.connect_to(1, database).await;
        for [_, read, expected] in samples(database) {
            redis.expect(&read, &expected).await;
        }
    }
    let mut redis = nodes.connect(1).await;
    redis.expect("EXISTS only-in-full-backup", "0").await;
    redis.expect(&format!("AUTH web {secret}; ACL WHOAMI"), "web").await;

    let cart = nodes.cluster.patient_client().await.get("cart").bucket("carts").await.unwrap();
    let mut siblings = Vec::from_iter(cart.siblings());
    siblings.sort();
    assert_eq!(siblings, ["apples", "pears"]);
    for (command, expected) in [
        ("bucket get db1", "transactions true"),
        ("bucket get db2", "collections merge"),
        ("bucket get carts", "notfound_ok false"),
        ("coord get /app", "hello"),
        ("user list", "cart:"),
    ] {
        let output = cli(nodes, command);
        assert!(Vec::from_iter(output.split_whitespace()).join(" ").contains(expected), "{command}: {output}");
    }
}

/// Makes every node move its objects from the journal into a table file.
async fn flush_objects(nodes: &Nodes) {
    let client = nodes.cluster.patient_client().await;
    let mut padding = (0..100).map(|number| format!("padding-{number}"));
    for id in nodes.cluster.ids() {
        let tables = nodes.cluster.data(id).join("engine/keyspaces/1/tables");
        while fs::read_dir(&tables).unwrap().next().is_none() {
            let key = padding.next().expect("the node flushes its memtable");
            client.put(key, "x".repeat(1_000_000)).w(3).await.unwrap();
        }
    }
}

async fn upgrade_all_nodes_after(signal: Signal) {
    const HINT_HOLDERS: [u32; 3] = [1, 2, 3];
    let Some(mut nodes) = start_old_nodes(4).await else { return };
    let secret = store(&nodes).await;
    // Killed nodes cover the replay of the journal.
    if signal == Signal::TERM {
        flush_objects(&nodes).await;
    }

    nodes.cluster.signal(4, signal);
    nodes.cluster.wait_for_end(4).await;
    nodes.cluster.wait_until_linked().await;
    let client = nodes.cluster.patient_client().await;
    let hinted = Vec::from_iter((0..20).map(|number| format!("hinted-{number}")));
    for key in &hinted {
        client.put(key, "value").w(3).await.unwrap();
    }
    assert!(hints(&client, &HINT_HOLDERS).await > 0);
    for id in HINT_HOLDERS {
        nodes.cluster.signal(id, signal);
    }
    for id in HINT_HOLDERS {
        nodes.cluster.wait_for_end(id).await;
    }

    nodes.run_all().await;
    let client = nodes.cluster.patient_client().await;
    for key in &hinted {
        until_true("every primary has the key", async || !versions(&client, key).await.contains(&None)).await;
    }
    assert_stored(&nodes, &secret).await;
}

#[tokio::test]
async fn the_data_of_stopped_nodes_is_read() {
    upgrade_all_nodes_after(Signal::TERM).await;
}

#[tokio::test]
async fn the_data_of_killed_nodes_is_read() {
    upgrade_all_nodes_after(Signal::KILL).await;
}

#[tokio::test]
async fn an_encrypted_differential_backup_is_restored() {
    let Some(source) = start_old_nodes(1).await else { return };
    let secret = store(&source).await;
    let target = Nodes::start(1).await;
    for name in ["series", "key"] {
        fs::rename(source.cluster.path(name), target.cluster.path(name)).unwrap();
    }
    cli(&target, "restore series --key-file key");
    assert_stored(&target, &secret).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolling_upgrade_under_load_loses_no_write() {
    let Some(mut nodes) = start_old_nodes(3).await else { return };
    let client = nodes.cluster.patient_client().await;
    let load = Load::start(&client, 4);
    // The load uses only the ordinary bucket. This writes to every kind, through every running node.
    let mut count = 0;
    let mut increment = async |nodes: &Nodes| {
        for &id in nodes.cluster.running.keys() {
            count += 1;
            for database in DATABASES {
                nodes.connect_to(id, database).await.expect("INCR counter", &count.to_string()).await;
            }
        }
    };
    increment(&nodes).await;
    for id in 1..=3 {
        assert!(nodes.cluster.stop(id).await.success());
        increment(&nodes).await;
        nodes.run_all().await;
        increment(&nodes).await;
        load.goes_on().await;
    }
    let done = load.stop().await;
    assert!(done.failures.is_empty(), "{:?}", done.failures[0]);
    assert!(done.behind.is_empty(), "{:?}", done.behind[0]);
    assert_eq!(lost(&client, &done.acknowledged, 2).await, [""; 0]);
}
