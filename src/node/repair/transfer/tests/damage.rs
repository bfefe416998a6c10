//! Transfers from a damaged store, and its leave.

use super::*;

#[actix_rt::test]
async fn a_range_that_the_source_skips_is_copied_from_the_other_primaries() {
    // The source finds the damage while it builds its Merkle tree, or only during the copy.
    for has_tree in [false, true] {
        let world = World::new(arriving(), |_| {});
        let keys = keys(40);
        world.store(OLD, &keys, 1).await;
        world.store(STAYS, &keys[..30], 1).await;
        if has_tree {
            world.holding(OLD).await;
        }
        world.damage_range(OLD, &keys[7]);
        let _mover = world.mover(NEW);
        world.acknowledge(&[OLD, STAYS, NEW]);
        world.until(|| !world.arrived().is_empty()).await;
        assert_eq!(world.holding(NEW).await.1, 40);
    }
}

#[actix_rt::test]
async fn a_partial_copy_of_the_only_replica_counts_once_that_is_declared_lost() {
    let slice = Slice { motion: Some(Motion::Pending(vec![NEW])), since: SINCE, ..Slice::at_rest(vec![OLD]) };
    let world = World::new(slice, |_| {});
    let keys = keys(40);
    world.store(OLD, &keys, 1).await;
    world.damage_range(OLD, &keys[7]);
    let mover = world.mover(NEW);
    world.acknowledge(&[OLD, NEW]);
    let is_blocked = async || {
        let mut reasons = mover.report().await.arriving.into_iter().filter_map(|shown| shown.waiting);
        assert_eq!(world.arrived(), []);
        reasons.any(|reason| reason.contains("node 1 cannot read"))
    };
    world.until_async(is_blocked).await;
    assert_eq!(world.holding(NEW).await.1, 39);
    world.change_presence(|presence| presence.without([OLD]));
    world.until(|| !world.arrived().is_empty()).await;
}

#[actix_rt::test]
async fn a_store_leaves_only_when_a_primary_has_each_key_that_it_cannot_read() {
    let world = World::new(Slice::at_rest(vec![OLD, STAYS]), |_| {});
    let keys = keys(2);
    world.store(OLD, &keys[..1], 1).await;
    for key in &keys {
        world.rot(NEW, key);
    }
    let mover = world.mover(NEW);
    world.acknowledge(&[OLD, STAYS, NEW]);
    world.leave(NEW);
    let is_blocked = async || {
        let mut reasons = mover.report().await.draining.into_iter().filter_map(|shown| shown.waiting);
        assert!(!world.is_emptied());
        reasons.any(|reason| reason.starts_with("1 unreadable keys"))
    };
    world.until_async(is_blocked).await;
    world.store(STAYS, &keys[1..], 1).await;
    world.until(|| world.is_emptied()).await;
    assert!(keys.iter().all(|key| world.on_disk(NEW, key).is_some()));
}

#[actix_rt::test]
async fn a_partial_copy_does_not_stand_for_its_damaged_source_in_a_backup() {
    let world = World::new(arriving(), |_| {});
    let keys = keys(10);
    world.store(OLD, &keys, 1).await;
    world.store(STAYS, &keys[1..], 1).await;
    world.damage_range(OLD, &keys[0]);
    assert_eq!(world.holding(OLD).await, world.holding(STAYS).await);
    assert!(world.offers_root(STAYS).await && !world.offers_root(OLD).await);
}
