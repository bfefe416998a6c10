//! Tests of the rebalance driver with an in-process coordination service, simulated nodes and virtual time.

use kv_coordination::api::Service;
use kv_coordination::local::Local;
use kv_coordination::registry::{self, Standing};
use kv_core::id::{ClusterId, NodeId, Partition};
use kv_core::ring::change::{Action, Marks, arrivals};
use tokio::task::{LocalSet, spawn_local};

use super::*;
use crate::fixture::{founding, joiner, simulated_env};
use crate::runtime::env::Moment;

/// How often a simulated node polls the registry.
const LOOK: Duration = Duration::from_millis(50);

async fn open(service: &Local) -> Arc<Box<dyn Session>> {
    Arc::new(service.open(Duration::from_secs(10)).await.unwrap())
}

/// Simulates a node, with or without a driver. Copying a partition takes `looks` polls; with zero, all are copied at
/// once.
async fn run(service: Local, node: u32, drives: bool, looks: usize) {
    let session = open(&service).await;
    let joiner = joiner(node);
    registry::register(&**session, &joiner, 1).await.unwrap();
    let (store, shared) = (joiner.start.store, SharedSession::default());
    shared.store(Some(session.clone()));
    let driver =
        Driver::start(store, shared, &CoordinationConfig::default(), simulated_env(node.into(), Duration::ZERO));
    let mut copied = Marks::new();
    for look in 1.. {
        let view = Arc::new(registry::read(&**session).await.unwrap());
        assert!(registry::acknowledge(&**session, NodeId(node), view.ring.epoch).await.unwrap());
        let (mut arrived, mut drained) = (Marks::new(), Marks::new());
        for (p, slice) in view.ring.named_slices().iter().enumerate() {
            let partition = Partition(p as u16);
            arrived.extend(arrivals(slice).filter(|(_, to, _)| *to == store).map(|_| (partition, slice.since)));
            drained.extend(slice.draining.contains(&store).then_some((partition, slice.since)));
        }
        copied.retain(|partition, since| arrived.get(partition) == Some(since));
        let missing = arrived.into_iter().filter(|(partition, _)| !copied.contains_key(partition));
        let done = if looks == 0 { usize::MAX } else { usize::from(look % looks == 0) };
        copied.extend(missing.take(done).collect::<Marks>());
        change::report_arrived(&**session, store, &copied).await.unwrap();
        change::report_drained(&**session, store, &drained).await.unwrap();
        if drives {
            driver.seen(&view);
        }
        sleep(LOOK).await;
    }
}

/// Joins node 4 to three others, of which `silent` run no driver. Returns the duration and the number of rings written.
async fn join(silent: &[u32], looks: usize) -> (Duration, u64) {
    let service = Local::new();
    let operator = open(&service).await;
    let founding = founding(ClusterId(7), 3);
    registry::found(&**operator, &founding, 1, &mut || unreachable!("all stores are known")).await.unwrap();
    for node in 1..=4 {
        spawn_local(run(service.clone(), node, !silent.contains(&node), looks));
    }
    let guest = |view: &View| view.present(NodeId(4)).is_some_and(|member| view.is_live(member));
    let before = until(&**operator, guest).await.ring.epoch;
    let version = change::stage(&**operator, Action::Join { node: NodeId(4) }).await.unwrap().version;
    let begun: Moment = now();
    change::commit(&**operator, version, false, NodeId(1), &[], 1).await.unwrap();
    let view = until(&**operator, |view| view.change.is_some() && view.running().is_none()).await;
    assert_eq!(view.present(NodeId(4)).map(|member| member.standing), Some(Standing::Owner));
    let owned = view.ring.named_slices().iter().filter(|slice| slice.owners.contains(&StoreId(4))).count();
    assert_eq!(owned, 12);
    (begun.elapsed(), view.ring.epoch.counter - before.counter)
}

async fn until(session: &dyn Session, holds: impl Fn(&View) -> bool) -> View {
    loop {
        let view = registry::read(session).await.unwrap();
        if holds(&view) {
            return view;
        }
        sleep(LOOK).await;
    }
}

#[tokio::test(start_paused = true)]
async fn one_node_drives_and_the_others_need_not() {
    let (took, rings) = LocalSet::new().run_until(join(&[], 0)).await;
    assert!(took < Duration::from_secs(2), "{took:?}");
    // The phases are pending, switched, at rest and drained. Individual reports must not each produce a ring.
    assert!(rings <= 8, "{rings} rings");
}

#[tokio::test(start_paused = true)]
async fn a_ring_waits_while_copying_goes_on() {
    // Twelve partitions, one every half second.
    let (took, rings) = LocalSet::new().run_until(join(&[], 10)).await;
    assert!(took < Duration::from_secs(9), "{took:?}");
    assert!(rings <= 9, "{rings} rings in {took:?}");
}

#[tokio::test(start_paused = true)]
async fn any_remaining_node_drives() {
    for silent in [&[1][..], &[1, 2, 3]] {
        let (took, _) = LocalSet::new().run_until(join(silent, 0)).await;
        assert!(took > Duration::from_secs(1), "{took:?} without {silent:?}: somebody else drove");
        assert!(took < Duration::from_secs(60), "{took:?} without {silent:?}");
    }
}
