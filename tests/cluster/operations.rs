//! Starting and stopping nodes, and common operator mistakes.

use std::fs;
use std::net::TcpListener;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use kv_core::id::NodeId;
use kv_test_support::assertions::assert_contains;
use kv_test_support::load::{Load, lost};
use kv_test_support::process::{Cluster, Setup};
use kv_test_support::wait::until;
use rustix::process::{Pid, Signal, kill_process_group};

/// Logged at startup after an unclean shutdown.
const NOT_ORDERLY: &str = "the last shutdown was not clean";

#[tokio::test]
async fn a_port_in_use_names_the_configuration_key() {
    let cluster = Cluster::prepare(Setup::default());
    let _taken = TcpListener::bind(cluster.address(1)).unwrap();
    let (code, log) = cluster.run_to_its_end(1, &[]).await;
    assert_eq!(code, Some(1));
    assert!(log.contains(&format!("listen = \"{}\": the port is in use", cluster.address(1))), "{log}");
}

#[tokio::test]
async fn a_data_directory_is_of_one_process_and_one_node() {
    let mut cluster = Cluster::start().await;
    let elsewhere = kv_testing::free_addresses(1).unwrap().remove(0);
    let (code, log) = cluster.run_to_its_end(1, &["--listen", &elsewhere]).await;
    assert_eq!(code, Some(1));
    assert!(log.contains(&format!("is in use by process {}", cluster.pid(1))), "{log}");

    assert_eq!(cluster.stop(1).await.code(), Some(0));
    assert_eq!(cluster.stop(2).await.code(), Some(0));
    let others = cluster.data(1).display().to_string();
    let (code, log) = cluster.run_to_its_end(2, &["--data-dir", &others]).await;
    assert_eq!(code, Some(1));
    assert!(log.contains("belongs to node 1, not to node 2; check data_dir and id"), "{log}");

    // The refused starts did not affect the directory.
    cluster.run_all().await;
    assert!(!cluster.log(1).contains(NOT_ORDERLY));
}

#[tokio::test]
async fn sigterm_under_load_loses_nothing_and_leaves_a_clean_directory() {
    let mut cluster = Cluster::start().await;
    let client = cluster.client().await;
    let load = Load::start(&client, 8);
    for id in cluster.ids() {
        load.goes_on().await;
        assert_eq!(cluster.stop(id).await.code(), Some(0));
        assert!(cluster.data(id).join("clean").exists(), "node {id} left no clean marker");
        cluster.restart(id).await;
    }
    let done = load.stop().await;
    // A graceful shutdown completes accepted requests, so no request fails during a rolling restart.
    let failures: Vec<_> = done.failures.iter().map(|(_, what, error)| (what, error)).collect();
    println!("{} requests during a rolling restart, {} failed", done.requests, failures.len());
    assert!(done.behind.is_empty(), "read too old: {:?}", done.behind);
    assert!(failures.is_empty(), "{failures:#?}");
    assert_eq!(lost(&client, &done.acknowledged, 3).await, [""; 0]);
    for id in cluster.ids() {
        assert!(!cluster.log(id).contains(NOT_ORDERLY), "node {id}");
    }
    // Confirm that an unclean shutdown does log the message.
    cluster.kill(&[1]);
    cluster.restart(1).await;
    assert!(cluster.log(1).contains(NOT_ORDERLY));
}

#[tokio::test]
async fn all_at_once_stop_in_order_too() {
    let mut cluster = Cluster::start().await;
    let client = cluster.client().await;
    for i in 0..100 {
        client.put(format!("key-{i}"), "v").w(3).await.unwrap();
    }
    for id in cluster.ids() {
        assert_eq!(cluster.stop(id).await.code(), Some(0));
    }
    cluster.run_all().await;
    for i in 0..100 {
        assert_eq!(client.get(format!("key-{i}")).r(3).await.unwrap().value().unwrap(), "v");
    }
}

/// Runs `config/cluster.sh`, the script behind `make cluster`, with this cluster's files.
struct Script(Child);

impl Script {
    fn start(cluster: &Cluster) -> Script {
        fs::copy(concat!(env!("CARGO_MANIFEST_DIR"), "/config/cluster.sh"), cluster.path("cluster.sh")).unwrap();
        let log = fs::File::create(cluster.path("script.log")).unwrap();
        let child = Command::new("sh")
            .arg(cluster.path("cluster.sh"))
            .arg(env!("CARGO_BIN_EXE_kv-server"))
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            // Like a terminal's foreground job, so that Ctrl-C reaches the whole group.
            .process_group(0)
            .spawn();
        Script(child.unwrap())
    }

    fn signal(&self, signal: Signal) {
        // The group no longer exists if all its processes have exited.
        let _ = kill_process_group(Pid::from_child(&self.0), signal);
    }
}

impl Drop for Script {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
        let _ = self.0.wait();
    }
}

#[tokio::test]
async fn the_script_of_make_cluster_stops_all_with_one_ctrl_c() {
    let cluster = Cluster::prepare(Setup { all_protocols: true, ..Setup::default() });
    let mut script = Script::start(&cluster);
    let servers = cluster.ids().into_iter().map(|id| (NodeId(id), cluster.address(id).to_string())).collect();
    kv_testing::wait_until_linked(&servers, std::time::Duration::from_secs(30)).await.unwrap();
    cluster.client().await.put("foo", "bar").w(3).await.unwrap();
    let url = format!("Redis clients connect to redis://{}", cluster.redis_addresses[&1]);
    until("the announcement", async || fs::read_to_string(cluster.path("script.log")).unwrap().find(&url)).await;

    script.signal(Signal::INT);
    let status = until("the script's end", async || script.0.try_wait().unwrap()).await;
    let log = fs::read_to_string(cluster.path("script.log")).unwrap();
    assert_eq!(status.code(), Some(0), "{log}");
    for id in cluster.ids() {
        assert!(log.contains(&format!("cluster | node{id} has stopped")), "{log}");
        assert!(log.lines().any(|line| line.starts_with(&format!("node{id}   | ")) && line.contains("serving on")));
        assert!(cluster.data(id).join("clean").exists(), "node {id} left no clean marker");
        TcpListener::bind(cluster.address(id)).expect("nobody listens there any more");
    }
}

#[tokio::test]
async fn make_cluster_stops_all_nodes_if_one_fails() {
    let cluster = Cluster::prepare(Setup::default());
    let _taken = TcpListener::bind(cluster.address(2)).unwrap();
    let mut script = Script::start(&cluster);
    let status = until("the script's end", async || script.0.try_wait().unwrap()).await;
    let log = fs::read_to_string(cluster.path("script.log")).unwrap();
    assert_eq!(status.code(), Some(1), "{log}");
    assert_contains(&log, &["node2 exited with status 1; stopping the others", "node3 has stopped"]);
}
