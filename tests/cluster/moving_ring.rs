//! Ring changes under load, without the rebalance driver. The test publishes each ring after all nodes have
//! acknowledged the previous one, and copies the data itself.
//!
//! There are four nodes and two primaries per partition. A change replaces both primaries, so a write needs all four
//! nodes while the change is in progress.

use kv::client::Client;
use kv_config::SyncPolicy;
use kv_core::ring::{Motion, Slice};
use kv_test_support::inspection::counter_sum;
use kv_test_support::load::{Done, Load, lost};
use kv_test_support::ring::change;
use kv_testing::Cluster;
use kv_wire::tree::TreeRequest;

pub const NODES: u32 = 4;
const TASKS: usize = 8;
const ROUNDS_MIN: u32 = 2;
const ROUNDS_MAX: u32 = 30;

pub const ALL: [u32; NODES as usize] = [1, 2, 3, 4];

/// Makes every node that is not a primary a pending primary.
pub fn pending(slice: &mut Slice<u16>) {
    let others = (0..NODES as u16).filter(|number| !slice.owners.contains(number)).collect();
    (slice.motion, slice.draining) = (Some(Motion::Pending(others)), vec![]);
}

pub fn switched(slice: &mut Slice<u16>) {
    let arrived = slice.others().to_vec();
    slice.motion = Some(Motion::Switched(std::mem::replace(&mut slice.owners, arrived)));
}

pub fn retired(slice: &mut Slice<u16>) {
    slice.draining = slice.motion.take().map_or(vec![], |motion| motion.others().to_vec());
}

/// Emulates a transfer: rewrites every acknowledged key so that it reaches the pending primaries.
async fn copy(client: &Client, done: &Done) {
    for (key, value) in &done.acknowledged {
        let read = client.get(key).r(2).await.unwrap();
        client.put(key, value.clone()).context(read.context.as_ref()).w(2).await.unwrap();
    }
}

pub async fn counted(client: &Client, name: &str) -> u64 {
    counter_sum(client, &ALL, name).await
}

fn check(done: &Done) {
    assert!(done.failures.is_empty(), "{} requests failed, first {:?}", done.failures.len(), done.failures[0]);
    assert!(done.behind.is_empty(), "{} reads were behind, first {:?}", done.behind.len(), done.behind[0]);
    assert!(done.requests > 0);
}

async fn moves_under_load(strict: bool) {
    let builder = Cluster::builder().nodes(NODES).sync(SyncPolicy::Never);
    let cluster = builder.configure(|config| config.cluster.replication = 2).start().await.unwrap();
    let client = cluster.client().await.unwrap();
    if strict {
        let properties = [("pr", "2"), ("pw", "2"), ("sloppy", "false")].map(|(k, v)| (k.into(), v.into())).into();
        client.tree(TreeRequest::SetBucket { bucket: "default".into(), properties }).await.unwrap();
    }
    for round in 1..=ROUNDS_MAX {
        let before = Load::start_named(&format!("before-{round}"), &client, TASKS);
        before.goes_on().await;
        change(&client, &ALL, pending).await;
        let before = before.stop().await;
        check(&before);
        copy(&client, &before).await;

        let during = Load::start_named(&format!("during-{round}"), &client, TASKS);
        during.goes_on().await;
        change(&client, &ALL, switched).await;
        during.goes_on().await;
        change(&client, &ALL, retired).await;
        during.goes_on().await;
        let during = during.stop().await;
        check(&during);

        let repairs = counted(&client, "read_repairs").await;
        assert_eq!(lost(&client, &before.acknowledged, 2).await, [""; 0], "round {round}, before");
        assert_eq!(lost(&client, &during.acknowledged, 2).await, [""; 0], "round {round}, during");
        assert_eq!(counted(&client, "read_repairs").await, repairs, "not every owner held what was acknowledged");

        // The load pauses between requests, so a change does not always meet one.
        if round >= ROUNDS_MIN && counted(&client, "rebased").await > 0 {
            return;
        }
    }
    panic!("no operation was in flight when the ring changed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_request_fails_and_both_sets_hold_what_was_acknowledged() {
    moves_under_load(false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_request_to_a_strict_bucket_fails() {
    moves_under_load(true).await;
}
