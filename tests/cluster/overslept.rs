//! A node is paused for longer than its session timeout. On resuming, it must treat its lease as expired for queued
//! requests, even before it is notified of the expiry.

use kv_core::bucket::QuorumSize;
use kv_core::id::NodeId;
use kv_core::key::Key;
use kv_core::request::{Answer, Failure, Kind, Operation, Options};
use kv_test_support::inspection::service;
use kv_test_support::native::Native;
use kv_test_support::process::{Cluster, Setup};
use kv_test_support::wait::{until, until_true};

const ASLEEP: u32 = 3;
const OTHERS: [u32; 2] = [1, 2];

/// Reads from the node's own replica.
async fn read(mut node: Native, strict: bool) -> Result<Answer, Failure> {
    let options = Options { r: Some(QuorumSize::Count(1)), strict, timeout_ms: Some(60_000), ..Options::default() };
    node.call(Operation::Get { key: Key::bare("k") }, options).await
}

#[tokio::test]
async fn it_serves_no_strict_read_by_the_lease_that_it_had() {
    let coordination = "session_timeout_ms = 3000\n".into();
    let mut cluster = Cluster::start_with(Setup { coordination, ..Setup::default() }).await;
    let client = cluster.default_client().await;
    client.put("k", "before").w(3).await.unwrap();
    let (strictly, sloppily) =
        (Native::connect(cluster.address(ASLEEP)).await, Native::connect(cluster.address(ASLEEP)).await);

    cluster.pause(ASLEEP);
    until_true("the end of its session", async || {
        service(&client, 1).await.is_some_and(|report| report.sessions.len() == 2)
    })
    .await;
    // The first attempt may go to the paused node and have an unknown outcome.
    until("a write", async || client.put("k", "meanwhile").w(2).strict().await.ok()).await;

    // Without the other voters the node cannot get a new lease, so a successful strict read would be a stale one.
    OTHERS.into_iter().for_each(|id| cluster.pause(id));
    // Both requests are in the node's sockets when it resumes.
    let (strictly, sloppily, ()) =
        tokio::join!(biased; read(strictly, true), read(sloppily, false), async { cluster.resume(ASLEEP) });
    assert_eq!(strictly, Err(Failure::RingMayBeStale { kind: Kind::Read, node: NodeId(ASLEEP), applied: false }));
    assert!(matches!(&sloppily, Ok(Answer::Read { .. })), "{sloppily:?}");

    OTHERS.into_iter().for_each(|id| cluster.resume(id));
    cluster.wait_until_ready().await;
    let mut awake = Native::connect(cluster.address(ASLEEP)).await;
    assert_eq!(awake.get("k", 3).await.unwrap().0, ["meanwhile"]);
}
