//! Operator commands through any node when ZooKeeper is the coordination service.

use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::sync::mpsc::{Receiver, channel};

use kv_test_support::assertions::assert_contains;
use kv_test_support::cli::Cli;
use kv_test_support::process::Cluster;
use kv_test_support::programs::Process;
use kv_test_support::wait::{SOON, patient, until_true};

use super::three_nodes;

#[tokio::test]
async fn the_tree_is_read_changed_and_watched() {
    let Some(cluster) = three_nodes().await else { return };
    let cli = Cli::of(&cluster);
    assert_eq!(cli.prints(&["coord", "ls"]), "kv\n");
    assert_eq!(cli.prints(&["coord", "create", "/config", "a = 1"]), "created /config, version 0\n");
    assert_eq!(cli.prints(&["coord", "get", "/config", "--sync"]), "a = 1\n");

    let watch = Watch::of(&cluster, "/config");
    assert!(watch.tells().contains("a = 1"));
    assert_eq!(cli.prints(&["coord", "set", "/config", "a = 2", "--version", "0"]), "set /config, version 1\n");
    assert!(watch.tells().contains("a = 2"));

    let (code, _, error) = cli.run(&["coord", "set", "/config", "a = 3", "--version", "0"]);
    assert!(code == 2 && error.contains('1'), "{code}: {error}");
    let numbered = cli.prints(&["coord", "create", "/config/item-", "job", "--sequential"]);
    assert_eq!(numbered, "created /config/item-0000000000, version 0\n");
    assert_eq!(cli.prints(&["coord", "ls", "-R", "/config", "--sync"]), "item-0000000000\n");
    assert_eq!(cli.run(&["coord", "delete", "/config"]).0, 2, "it has a child");
    cli.prints(&["coord", "delete", "/config/item-0000000000"]);
    cli.prints(&["coord", "delete", "/config"]);
    assert_eq!(cli.run(&["coord", "get", "/config", "--sync"]).0, 1);
}

#[tokio::test]
async fn status_and_buckets_are_shown_and_set() {
    let Some(cluster) = three_nodes().await else { return };
    let cli = Cli::of(&cluster);
    let status = cli.prints(&["coord", "status"]);
    assert!(status.contains("uses ZooKeeper at ") && status.contains("state     connected"), "{status}");
    let of_cluster = cli.prints(&["cluster", "status"]);
    assert_contains(&of_cluster, &["coordination: ZooKeeper at ", "lease expires in "]);
    let live = cli.prints(&["coord", "ls", "/kv/live", "--sync"]);
    assert_eq!(live.lines().collect::<Vec<_>>(), ["1", "2", "3"]);

    cli.prints(&["bucket", "set", "cache", "n=1", "conflict=lww"]);
    let client = cluster.client().await;
    until_true("a node serves the bucket as it was set", async || {
        let written = client.put("key", "value").bucket("cache").w(1).await.unwrap();
        written.replicas.len() == 1
    })
    .await;
    assert!(cli.prints(&["bucket", "get", "cache"]).contains("lww"));
}

/// A `kv-cli coord watch` process that is killed on drop.
struct Watch {
    _process: Process,
    lines: Receiver<String>,
}

impl Watch {
    fn of(cluster: &Cluster, path: &str) -> Watch {
        let mut command = Cli::of(cluster).command(&["coord", "watch", path, "--json"]);
        let mut process = command.stdout(Stdio::piped()).spawn().unwrap();
        let stdout = BufReader::new(process.stdout.take().unwrap());
        let (tell, lines) = channel();
        std::thread::spawn(move || stdout.lines().map_while(Result::ok).try_for_each(|line| tell.send(line)));
        Watch { _process: Process(process), lines }
    }

    fn tells(&self) -> String {
        self.lines.recv_timeout(patient(SOON)).expect("a change is told")
    }
}
