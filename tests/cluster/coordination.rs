//! Coordination service requests over the sockets of a real node.
//!
//! The service runs in this process, so that the tests can inspect its state.

use std::time::{Duration, Instant};

use kv::client::{Client, ClientError};
use kv_coordination::local::Local;
use kv_test_support::wait::{patient, until_true, within};
use kv_testing::free_addresses;
use kv_wire::tree::{Seen, TreeAnswer, TreeFailure, TreeRequest};
use tokio::task::JoinHandle;

use crate::cluster::embedded::{Node, config};

/// The shutdown deadline, well below the 30 seconds that a watch waits.
const STOPPED_WITHIN: Duration = Duration::from_secs(5);

/// Returns a node and its address.
async fn start(service: &Local) -> (Node, Vec<String>) {
    let addresses = free_addresses(1).unwrap();
    (Node::start(config(1, &addresses), service.clone(), 1).await, addresses)
}

fn create(path: &str, held: bool) -> TreeRequest {
    TreeRequest::Create { path: path.into(), data: "data".into(), sequential: false, held }
}

fn watch(path: &str, seen: Option<Seen>) -> TreeRequest {
    TreeRequest::Watch { path: path.into(), subtree: false, seen, wait_ms: 30_000 }
}

/// Starts a watch on a path that does not change. The watch is pending on the node when this returns.
async fn watch_in_vain(client: &Client, path: &'static str) -> JoinHandle<Result<TreeAnswer, ClientError>> {
    let TreeAnswer::Watched(watched) = client.tree(watch(path, None)).await.unwrap() else {
        panic!("nothing seen yet")
    };
    let watcher = client.clone();
    let waiting = tokio::spawn(async move { watcher.tree(watch(path, Some(watched.seen))).await });
    tokio::task::yield_now().await;
    // This uses the same connection, so the node handles it after the watch.
    client.tree(TreeRequest::Get { path: "/".into(), sync: false }).await.unwrap();
    waiting
}

fn is_there(service: &Local, path: &str) -> bool {
    service.state().tree().stat(&path.parse().unwrap()).is_some()
}

#[tokio::test]
async fn what_a_connection_holds_goes_with_it() {
    let service = &Local::new();
    let (_node, addresses) = start(service).await;
    let holder = Client::connect(&addresses).await.unwrap();
    let other = Client::connect(&addresses).await.unwrap();
    holder.tree(create("/held", true)).await.unwrap();
    other.tree(create("/kept", false)).await.unwrap();
    // A pending watch does not keep the connection open.
    let waiting = watch_in_vain(&holder, "/held").await;
    assert!(is_there(service, "/held"));
    let began = Instant::now();
    waiting.abort();
    drop(holder);
    until_true("the end of the held node", async || !is_there(service, "/held")).await;
    assert!(began.elapsed() < patient(Duration::from_secs(10)), "it waited for the watch");
    assert!(is_there(service, "/kept"));
}

#[tokio::test]
async fn a_watch_that_waits_does_not_keep_the_node_from_stopping() {
    let (node, addresses) = start(&Local::new()).await;
    let client = Client::connect(addresses).await.unwrap();
    let waiting = watch_in_vain(&client, "/a").await;
    let stopped = tokio::task::spawn_blocking(|| node.stop());
    let refused = within(STOPPED_WITHIN, "an answer", waiting).await.unwrap().unwrap_err();
    assert!(matches!(refused, ClientError::Tree(TreeFailure::ShuttingDown)), "{refused}");
    within(STOPPED_WITHIN, "its end", stopped).await.unwrap();
}
