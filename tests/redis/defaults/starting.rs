//! Libraries that need transactions work at a URL without a database, however the cluster was started.

use std::fs::{self, File};
use std::path::Path;
use std::process::Stdio;

use kv_test_support::cli::Cli;
use kv_test_support::libraries::{SCRIPTS, command, libraries};
use kv_test_support::process::Cluster;
use kv_test_support::programs::run;
use kv_test_support::resp::Redis;
use kv_test_support::wait::{until, until_true};
use kv_testing::free_addresses;
use tempfile::TempDir;

use crate::cluster::command_line::RunningDemo;
use crate::redis::job_queues::Queue;

/// Skips the test if the libraries are not installed.
pub async fn assert_libraries_work(address: &str) {
    let Some(libraries) = libraries() else { return };
    let url = format!("redis://{address}");
    for script in ["redis_bullmq.cjs", "redis_rq.py"] {
        let queue = Queue::start(script, &libraries, &url);
        queue.allow_to_finish();
        queue.finish().await;
    }
    let mut channels = command("python3", &libraries);
    let outcome = run(channels.arg(Path::new(SCRIPTS).join("redis_channels.py")).arg(&url));
    assert_eq!(outcome, (0, "ok\n".into(), String::new()));
}

async fn assert_defaults(native: &str, redis: &str) {
    let answers = async || Some(Redis::dial(redis).await.ok()?.ask_all(&["DBSIZE"]).await?[0].to_string() == "0");
    until_true("database 0 answers", async || answers().await == Some(true)).await;
    assert_libraries_work(redis).await;
    let buckets = &Cli { servers: native.into() }.json(&["bucket", "list"])["buckets"];
    assert_eq!(buckets["default"]["transactions"], false);
    assert_eq!(buckets["default"]["database_zero"], "db0");
}

/// Runs `kv-server` in `folder`, with its output in the file `log`.
fn spawn(folder: &TempDir, log: &str, arguments: &str) -> RunningDemo {
    let output = File::create(folder.path().join(log)).unwrap();
    let mut server = Cluster::server();
    server.args(arguments.split(' ')).current_dir(folder).stdin(Stdio::null());
    RunningDemo(server.stderr(output.try_clone().unwrap()).stdout(output).spawn().unwrap())
}

#[tokio::test]
async fn make_cluster() {
    let folder = TempDir::new().unwrap();
    let free = free_addresses(9).unwrap();
    let usual = [8000, 6380, 8098, 8001, 6381, 8099, 8002, 6382, 8100];
    fs::create_dir(folder.path().join("config")).unwrap();
    for name in ["cluster", "node1", "node2", "node3"].map(|name| format!("config/{name}.toml")) {
        let mut text = fs::read_to_string(&name).unwrap();
        for (port, address) in usual.iter().zip(&free) {
            text = text.replace(&format!("127.0.0.1:{port}\""), &format!("{address}\""));
        }
        fs::write(folder.path().join(name), text).unwrap();
    }
    let _running = spawn(&folder, "log", "local-cluster config");
    assert_defaults(&free[0], &free[1]).await;
}

#[tokio::test]
async fn the_demo() {
    let folder = TempDir::new().unwrap();
    let base = crate::cluster::command_line::free_base_port();
    let _running = spawn(&folder, "log", &format!("demo try --base-port {base}"));
    let port = until("the demo names its Redis port", async || {
        let welcome = fs::read_to_string(folder.path().join("log")).unwrap();
        Some(welcome.split_once("redis-cli -p ")?.1.split_once(' ')?.0.to_owned())
    });
    assert_defaults(&format!("127.0.0.1:{base}"), &format!("127.0.0.1:{}", port.await)).await;
}

/// The image runs this too.
#[tokio::test]
async fn a_development_node() {
    let folder = TempDir::new().unwrap();
    let free = free_addresses(2).unwrap();
    let _running = spawn(&folder, "log", &format!("--dev --data-dir dev --listen {} --resp {}", free[0], free[1]));
    assert_defaults(&free[0], &free[1]).await;
}

#[tokio::test]
async fn a_list_of_nodes() {
    let folder = TempDir::new().unwrap();
    let native = free_addresses(3).unwrap();
    let redis = free_addresses(3).unwrap();
    let list = format!("1|{},2|{},3|{}", native[0], native[1], native[2]);
    let _running = [1, 2, 3].map(|id| {
        let arguments = format!("--nodes {list} --id {id} --data-dir node{id} --resp {}", redis[id - 1]);
        spawn(&folder, &format!("log{id}"), &arguments)
    });
    assert_defaults(&native[0], &redis[0]).await;
}

#[tokio::test]
async fn a_cluster_file() {
    let nodes = super::start(3).await;
    assert_defaults(&nodes.cluster.server_list(), nodes.address(2)).await;
}
