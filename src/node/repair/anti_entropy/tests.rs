//! Tests of the anti-entropy actor with real replicas, in-memory disks, a fixed ring and a fake connection pool.

use std::time::Duration;

use actix::Addr;
use bytes::Bytes;
use kv_config::Config;
use kv_core::ring::{Motion, Slice};
use kv_wire::report::AntiEntropyReport;

use super::AntiEntropy;
use super::messages::{ReportAntiEntropy, StartRepair};
use crate::fixture::{PARTITION, keys};
use crate::repair::transfer::tests::world::{NEW, OLD, SINCE, STAYS, THIRD, World, object};
use crate::stats::Counter;

fn at_rest() -> Slice {
    Slice { since: SINCE, ..Slice::at_rest(vec![OLD, STAYS, THIRD]) }
}

fn world(slice: Slice) -> World {
    World::new(slice, |_| {})
}

fn owners() -> [kv_core::id::StoreId; 3] {
    [OLD, STAYS, THIRD]
}

async fn are_equal(world: &World) -> bool {
    let [first, second, third] = owners();
    let root = world.holding(first).await.0.root();
    root == world.holding(second).await.0.root() && root == world.holding(third).await.0.root()
}

async fn report(anti_entropy: &Addr<AntiEntropy>) -> AntiEntropyReport {
    anti_entropy.send(ReportAntiEntropy).await.expect("it runs")
}

#[actix_rt::test]
async fn after_an_unclean_start_everything_is_compared() {
    let world = world(at_rest());
    let keys = keys(700);
    let [_, second, third] = owners();
    world.store(OLD, &keys[..600], 1).await;
    world.store(second, &keys[100..], 1).await;
    world.store(third, &keys[50..650], 2).await;
    world.reach(&[second, third]);
    let anti_entropy = world.anti_entropy(OLD, true, |_| {});
    world.until(|| world.counted(OLD, Counter::Exchanges) >= 17).await;
    // The peer that was compared first still lacks the objects received from the second.
    anti_entropy.send(StartRepair { bucket: None, all: true }).await.expect("it runs");
    world.until_async(async || are_equal(&world).await).await;
    assert_eq!(world.object(second, &keys[0]).await, Some(object(1)));
    assert_eq!(world.object(OLD, &keys[60]).await, Some(object(2)));
    assert!(report(&anti_entropy).await.exchanges >= 2);
}

#[actix_rt::test]
async fn recent_differences_are_found_without_listing_other_keys() {
    let (world, keys) = (world(at_rest()), keys(2000));
    for store in [OLD, STAYS] {
        world.store(store, &keys, 1).await;
    }
    world.store(OLD, &keys[..20], 2).await;
    world.store(STAYS, &keys[20..40], 2).await;
    world.reach(&[STAYS]);
    let _anti_entropy = world.anti_entropy(OLD, true, |_| {});
    world.until_async(async || world.holding(OLD).await == world.holding(STAYS).await).await;
    assert_eq!(world.counted(OLD, Counter::ExchangeKeys), 2 * 40);
}

#[actix_rt::test]
async fn equal_primaries_exchange_only_roots() {
    let world = world(at_rest());
    for store in owners() {
        world.store(store, &keys(300), 1).await;
    }
    world.reach(&owners()[1..]);
    let _repairer = world.anti_entropy(OLD, true, |_| {});
    // The other partitions have two primaries each.
    world.until(|| world.counted(OLD, Counter::Exchanges) >= 17).await;
    assert_eq!((world.counted(OLD, Counter::ExchangeBytes), world.counted(OLD, Counter::ExchangeKeys)), (17 * 16, 0));
}

#[actix_rt::test]
async fn a_corrupt_record_is_found_by_a_read_and_replaced() {
    let world = world(at_rest());
    let keys = keys(50);
    for store in owners() {
        world.store(store, &keys, 1).await;
    }
    world.reach(&owners()[1..]);
    let anti_entropy = world.anti_entropy(OLD, false, |_| {});
    world.until(|| world.counted(OLD, Counter::Exchanges) >= 8).await;
    world.rot(OLD, &keys[7]);
    // A peer's request is served from disk.
    world.pull(OLD).await;
    world.until(|| world.counted(OLD, Counter::DamagedMended) == 1).await;
    world.until(|| !world.is_marked(OLD) && world.unsynced().is_empty()).await;
    assert_ne!(world.on_disk(OLD, &keys[7]).as_deref(), Some(&b"rotten"[..]));
    assert_eq!(world.object(OLD, &keys[7]).await, Some(object(1)));
    assert!(are_equal(&world).await);
    let shown = report(&anti_entropy).await;
    assert_eq!((shown.damaged, shown.mended), (1, 1));
}

#[actix_rt::test]
async fn a_record_being_replaced_is_not_reported_corrupt_again() {
    let (world, key) = (world(at_rest()), keys(1));
    world.rot(OLD, &key[0]);
    // Both arrive before the flush, and the read sees only durable data.
    tokio::join!(world.store(OLD, &key, 1), world.pull(OLD));
    assert_eq!((world.counted(OLD, Counter::DamagedRecords), world.counted(OLD, Counter::DamagedMended)), (1, 1));
}

#[actix_rt::test]
async fn a_corrupt_record_is_found_by_verification() {
    let world = world(at_rest());
    let keys = keys(50);
    for store in owners() {
        world.store(store, &keys, 1).await;
        world.holding(store).await;
    }
    world.rot(OLD, &keys[7]);
    world.reach(&owners()[1..]);
    let _repairer = world.anti_entropy(OLD, false, |config| {
        config.node.anti_entropy.verify_interval_ms = 1000;
        config.node.anti_entropy.interval_ms = 1000;
    });
    world.until(|| world.counted(OLD, Counter::DamagedMended) == 1).await;
    world.until(|| !world.is_marked(OLD)).await;
    assert_eq!(world.counted(OLD, Counter::MerkleLeavesWrong), 1);
    assert!(world.counted(OLD, Counter::MerkleVerified) >= 1);
    assert_eq!(world.object(OLD, &keys[7]).await, Some(object(1)));
}

#[actix_rt::test]
async fn a_mark_waits_for_every_other_owner() {
    let world = world(at_rest());
    let keys = keys(20);
    let [_, second, third] = owners();
    for store in [second, third] {
        world.store(store, &keys, 1).await;
    }
    world.store(third, &keys[..1], 2).await;
    world.rot(OLD, &keys[0]);
    world.pull(OLD).await;
    assert!(world.is_marked(OLD));
    world.reach(&[second]);
    let anti_entropy = world.anti_entropy(OLD, false, |_| {});
    world.until_async(async || world.holding(OLD).await.1 == 20).await;
    world.until(|| world.counted(OLD, Counter::Exchanges) >= 9).await;
    assert_eq!(world.unsynced(), [PARTITION]);
    let shown = report(&anti_entropy).await.needs_sync.remove(0);
    assert_eq!((shown.partition, shown.why.as_str()), (PARTITION, "damage"));
    assert_eq!(shown.waits_for.iter().map(|node| node.0).collect::<Vec<_>>(), [3]);
    assert!(world.fetch(OLD, &keys[0]).await.is_err(), "only the third has the newest");
    assert_eq!(world.object(OLD, &keys[1]).await, Some(object(1)));
    world.reach(&[second, third]);
    world.until(|| !world.is_marked(OLD)).await;
    assert_eq!(world.object(OLD, &keys[0]).await, Some(object(2)));
}

#[actix_rt::test]
async fn an_unreachable_peer_is_retried() {
    let world = world(at_rest());
    world.store(STAYS, &keys(10), 1).await;
    world.reach(&[STAYS]);
    world.cut(STAYS, true);
    let anti_entropy = world.anti_entropy(OLD, true, |_| {});
    world.until(|| world.counted(OLD, Counter::ExchangesFailed) >= 1).await;
    let waiting = report(&anti_entropy).await.under_way.iter().filter_map(|shown| shown.waiting.clone()).next();
    assert!(waiting.is_none_or(|reason| reason == "node 2: unreachable"));
    world.cut(STAYS, false);
    world.until_async(async || world.holding(OLD).await.1 == 10).await;
}

/// The version age limit, a tenth of the grace period, is shorter than the request timeout here.
#[actix_rt::test]
async fn a_short_grace_leaves_time_to_compare() {
    let world = world(at_rest());
    world.store(STAYS, &keys(10), 1).await;
    world.reach(&owners()[1..]);
    let _repairer = world.anti_entropy(OLD, true, |config| config.node.reap.grace_ms = 1000);
    world.until_async(async || world.holding(OLD).await.1 == 10).await;
}

#[actix_rt::test]
async fn a_requested_bucket_repair_runs_when_disabled_and_in_quiet_hours() {
    let world = world(at_rest());
    world.store(STAYS, &keys(10), 1).await;
    world.reach(&owners()[1..]);
    let configure = |config: &mut Config| {
        config.node.anti_entropy.enabled = false;
        config.node.anti_entropy.quiet_hours = Some("00:00-23:59".parse().expect("hours"));
    };
    let anti_entropy = world.anti_entropy(OLD, true, configure);
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert_eq!(world.counted(OLD, Counter::Exchanges), 0);
    let over = async || report(&anti_entropy).await.run.filter(|run| run.is_over);
    let asked = anti_entropy.send(StartRepair { bucket: Some(Bytes::from_static(b"other")), all: true }).await;
    assert_eq!(asked.expect("it runs"), 17);
    world.until_async(async || over().await.is_some()).await;
    assert_eq!(world.holding(OLD).await.1, 0, "nothing of that bucket is there");
    anti_entropy.do_send(StartRepair { bucket: Some(Bytes::from_static(b"default")), all: true });
    world.until_async(async || over().await.is_some_and(|run| run.number == 2)).await;
    let run = over().await.expect("it is over");
    assert_eq!((run.pairs, run.done, run.received, run.unreachable), (17, 17, 10, 0));
    assert_eq!(world.holding(OLD).await.1, 10);
}

#[actix_rt::test]
async fn moving_partitions_are_skipped() {
    let motion = Some(Motion::Pending(vec![OLD, STAYS, NEW]));
    let world = world(Slice { motion, ..at_rest() });
    world.store(STAYS, &keys(10), 1).await;
    world.reach(&[STAYS, THIRD, NEW]);
    let _repairer = world.anti_entropy(OLD, true, |_| {});
    // All partitions except the moving one.
    world.until(|| world.counted(OLD, Counter::Exchanges) >= 15).await;
    tokio::time::sleep(Duration::from_millis(20)).await;
    assert_eq!((world.counted(OLD, Counter::Exchanges), world.holding(OLD).await.1), (15, 0));
}
