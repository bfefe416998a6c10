//! The commands of `kv-cli coord` that stay: `watch`, and `create --hold`.

use std::io::{BufRead, BufReader};
use std::process::{ExitStatus, Stdio};

use kv::client::Client;
use kv_coordination::local::Local;
use kv_test_support::programs::Process;
use kv_test_support::wait::{SOON, until, until_true, within};
use kv_wire::tree::TreeRequest;
use rustix::process::{Pid, Signal, kill_process};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use crate::client::client;
use crate::client::fake_node::FakeCluster;
use crate::client::kv_cli::command;

/// A command that runs.
struct Running {
    process: Process,
    lines: UnboundedReceiver<String>,
}

impl Running {
    fn start(cluster: &FakeCluster, arguments: &[&str]) -> Running {
        let mut command = command(arguments);
        command.env("KV_SERVERS", cluster.addresses().join(",")).stdin(Stdio::null());
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        let (sender, lines) = unbounded_channel();
        std::thread::spawn(move || output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
        Running { process: Process(child), lines }
    }

    /// The next line that it prints.
    async fn line(&mut self) -> String {
        within(SOON, "a line", self.lines.recv()).await.expect("it goes on")
    }

    /// Presses Ctrl-C and waits for the end.
    async fn interrupt(mut self) -> ExitStatus {
        kill_process(Pid::from_child(&self.process.0), Signal::INT).unwrap();
        self.end().await
    }

    async fn end(&mut self) -> ExitStatus {
        until("its end", async || self.process.0.try_wait().unwrap()).await
    }
}

async fn write(client: &Client, path: &str, data: &'static str, create: bool) {
    let (path, data) = (path.to_string(), data.into());
    let request = match create {
        true => TreeRequest::Create { path, data, sequential: false, held: false },
        false => TreeRequest::Set { path, data, expected: None },
    };
    client.tree(request).await.unwrap();
}

fn is_there(service: &Local, path: &str) -> bool {
    service.state().tree().stat(&path.parse().unwrap()).is_some()
}

#[tokio::test]
async fn each_change_is_printed_until_ctrl_c() {
    let cluster = FakeCluster::start(1, 1).await;
    cluster.connect_coordination().await;
    let client = client(&cluster).await;
    let mut watch = Running::start(&cluster, &["coord", "watch", "/a"]);
    assert_eq!(watch.line().await, "not found /a");
    write(&client, "/a", "one", true).await;
    assert_eq!(watch.line().await, "created /a, version 0: one");
    write(&client, "/a", "two\nlines", false).await;
    assert_eq!(watch.line().await, "set /a, version 1: two\\nlines");
    write(&client, "/a/b", "", true).await;
    assert_eq!(watch.line().await, "child /a/b");
    assert_eq!(watch.interrupt().await.code(), Some(0));
}

#[tokio::test]
async fn a_watch_of_a_subtree_speaks_json() {
    let cluster = FakeCluster::start(1, 1).await;
    cluster.connect_coordination().await;
    let client = client(&cluster).await;
    write(&client, "/a", "", true).await;
    let mut watch = Running::start(&cluster, &["coord", "watch", "/a", "--subtree", "--json"]);
    let parse = |line: String| serde_json::from_str::<serde_json::Value>(&line).unwrap();
    assert_eq!(parse(watch.line().await)["change"], "found");
    write(&client, "/a/b", "", true).await;
    let created = parse(watch.line().await);
    assert_eq!((&created["change"], &created["path"]), (&"created".into(), &"/a/b".into()));
}

#[tokio::test]
async fn a_watch_goes_on_with_another_node() {
    let cluster = FakeCluster::start(2, 2).await;
    let service = Local::new();
    cluster.nodes[0].open_session(&service).await;
    let mut watch = Running::start(&cluster, &["coord", "watch", "/a"]);
    assert_eq!(watch.line().await, "not found /a");
    // The first node alone can have said that. Now there is only the other one.
    cluster.nodes[1].open_session(&service).await;
    cluster.nodes[0].stop();
    write(&client(&cluster).await, "/a", "one", true).await;
    assert_eq!(watch.line().await, "created /a, version 0: one");
    assert_eq!(watch.interrupt().await.code(), Some(0));
}

#[tokio::test]
async fn a_held_node_lasts_as_long_as_the_command() {
    let cluster = FakeCluster::start(1, 1).await;
    let service = cluster.connect_coordination().await;
    let mut holding = Running::start(&cluster, &["coord", "create", "/lock", "me", "-e", "--hold"]);
    assert_eq!(holding.line().await, "created /lock, version 0");
    assert!(is_there(&service, "/lock"));
    assert_eq!(holding.interrupt().await.code(), Some(0));
    until_true("the end of the node", async || !is_there(&service, "/lock")).await;
}

#[tokio::test]
async fn a_held_node_that_goes_ends_the_command() {
    let cluster = FakeCluster::start(1, 1).await;
    cluster.connect_coordination().await;
    let mut holding = Running::start(&cluster, &["coord", "create", "/lock", "-e", "--hold"]);
    assert_eq!(holding.line().await, "created /lock, version 0");
    let client = client(&cluster).await;
    client.tree(TreeRequest::Delete { path: "/lock".into(), expected: None }).await.unwrap();
    assert_eq!(holding.end().await.code(), Some(1));
}
