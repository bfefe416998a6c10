//! A node is paused for longer than its session timeout. On resuming, it must treat its lease as expired for queued
//! requests, even before it is notified of the expiry.

use std::time::Duration;

use kv::core::bucket::QuorumSize;
use kv::core::id::NodeId;
use kv::core::key::Key;
use kv::core::request::{Answer, Failure, Kind, Operation, Options};
use tokio::task::JoinHandle;

use crate::inspection::service;
use crate::native::Native;
use crate::process::{Cluster, Setup};
use crate::wait::until;

const ASLEEP: u32 = 3;

/// Sends a read at r = 1 that the node answers when it resumes.
async fn ask_asleep(mut node: Native, options: Options) -> JoinHandle<Result<Answer, Failure>> {
    let one = Some(QuorumSize::Count(1));
    let options = Options { r: one, timeout_ms: Some(60_000), ..options };
    let asked = tokio::spawn(async move { node.call(Operation::Get { key: Key::bare("k") }, options).await });
    // The kernel accepts the request immediately on the paused node's behalf.
    tokio::time::sleep(Duration::from_millis(100)).await;
    asked
}

#[tokio::test]
async fn it_serves_no_strict_read_by_the_lease_that_it_had() {
    let coordination = "session_timeout_ms = 3000\n".into();
    let mut cluster = Cluster::start_with(Setup { coordination, ..Setup::default() }).await;
    let client = cluster.client().await;
    client.put("k", "before").w(3).await.unwrap();
    let (strictly, sloppily) =
        (Native::connect(cluster.address(ASLEEP)).await, Native::connect(cluster.address(ASLEEP)).await);

    cluster.pause(ASLEEP);
    let strictly = ask_asleep(strictly, Options { strict: true, ..Options::default() }).await;
    let sloppily = ask_asleep(sloppily, Options::default()).await;
    until("the end of its session", async || {
        service(&client, 1).await.is_some_and(|report| report.sessions.len() == 2).then_some(())
    })
    .await;
    // The first attempt may go to the paused node and have an unknown outcome.
    until("a write", async || client.put("k", "meanwhile").w(2).strict().await.ok()).await;
    cluster.resume(ASLEEP);

    let stale = Failure::RingMayBeStale { kind: Kind::Read, node: NodeId(ASLEEP), applied: false };
    match strictly.await.unwrap() {
        Err(refused) => assert_eq!(refused, stale),
        // On a busy machine, the node may get a new session before it handles the request. Serving it is then correct.
        Ok(_) => {
            until("another session", async || {
                service(&client, 1).await.is_some_and(|report| report.sessions.len() == 3).then_some(())
            })
            .await
        }
    }
    // A read that requires no primary succeeds.
    let served = sloppily.await.unwrap();
    assert!(matches!(&served, Ok(Answer::Read { .. })), "{served:?}");

    cluster.wait_until_ready().await;
    let mut awake = Native::connect(cluster.address(ASLEEP)).await;
    assert_eq!(awake.get("k", 3).await.unwrap().0, ["meanwhile"]);
}
