//! Rings that have forgotten shards. Two services with the same founding stand for the lost and the recovered history.

use kv_core::bucket::PropertyChanges;
use kv_core::group::Phase;
use kv_core::shard::ShardSpec;

use super::*;
use crate::Membership;

const BUCKET: &str = "orders";

async fn ring(session: &dyn Session) -> Membership {
    read(session).await.unwrap().membership()
}

async fn shards(session: &dyn Session) -> Vec<ShardSpec> {
    ring(session).await.buckets.shards(BUCKET.as_bytes()).to_vec()
}

async fn with_bucket() -> (Local, Box<dyn Session>) {
    let (service, session) = founded().await;
    let mut changes = PropertyChanges::default();
    changes.add("transactions", "true").unwrap();
    update_bucket(&*session, BUCKET, &changes).await.unwrap();
    let creating = shards(&*session).await;
    let mut active = creating.clone();
    active[0].group.phase = Phase::Active;
    replace_groups(&*session, BUCKET, &creating, &active).await.unwrap();
    (service, session)
}

async fn advance(session: &dyn Session, step: ReshardStep) -> Result<bool, Error> {
    let plan = ring(session).await.buckets.reshardings()[BUCKET].clone();
    advance_resharding(session, BUCKET, &shards(session).await, &plan, &step).await
}

/// Returns the ring of the swap.
async fn reshard(session: &dyn Session, count: u16) -> Membership {
    begin_resharding(session, BUCKET, count).await.unwrap();
    advance(session, ReshardStep::Seal).await.unwrap();
    advance(session, ReshardStep::Swap).await.unwrap();
    let swapped = ring(session).await;
    advance(session, ReshardStep::Retire).await.unwrap();
    swapped
}

/// Returns whether the store has added to the holds.
async fn report(session: &dyn Session, known: &Membership, store: u128) -> bool {
    hold_forgotten_shards(session, &read(session).await.unwrap(), known, StoreId(store), 0).await.unwrap()
}

fn turn_back() -> ReshardStep {
    ReshardStep::TurnBack { reason: "it took too long".into(), at_ms: 0 }
}

#[tokio::test]
async fn an_outdated_ring_of_the_same_history_holds_nothing() {
    let (_service, session) = with_bucket().await;
    let first = ring(&*session).await;
    let second = reshard(&*session, 2).await;
    begin_resharding(&*session, BUCKET, 6).await.unwrap();
    let copying = ring(&*session).await;
    advance(&*session, turn_back()).await.unwrap();
    reshard(&*session, 4).await;
    for known in [first, second, copying] {
        assert!(!report(&*session, &known, 1).await);
    }
    assert!(losses::LossRecord::descriptions(&*session).await.unwrap().is_empty());
}

#[tokio::test]
async fn a_bucket_that_is_transactional_again_is_a_recorded_loss() {
    let (_lost_service, lost) = with_bucket().await;
    let mut changes = PropertyChanges::default();
    changes.add("transactions", "false").unwrap();
    update_bucket(&*lost, BUCKET, &changes).await.unwrap();
    replace_groups(&*lost, BUCKET, &shards(&*lost).await, &[]).await.unwrap();
    let (_service, session) = with_bucket().await;
    assert!(!report(&*session, &ring(&*lost).await, 1).await);
    assert_eq!(losses::LossRecord::descriptions(&*session).await.unwrap().len(), 1);
}

#[tokio::test]
async fn children_that_have_served_outlast_a_resharding_that_was_turned_back() {
    let (_lost_service, lost) = with_bucket().await;
    let known = reshard(&*lost, 2).await;
    let child = known.buckets.shards(BUCKET.as_bytes())[0].group.id;
    for is_turned_back in [false, true] {
        let (_service, session) = with_bucket().await;
        let parent = shards(&*session).await[0].group.id;
        begin_resharding(&*session, BUCKET, 2).await.unwrap();
        if is_turned_back {
            advance(&*session, turn_back()).await.unwrap();
        }
        assert!(report(&*session, &known, 1).await);
        assert!(!report(&*session, &known, 1).await);
        assert!(advance(&*session, turn_back()).await.is_err());
        assert!(!read(&*session).await.unwrap().ring.closed_groups().contains(&child));

        assert!(end_hold(&*session, BUCKET, HoldDecision::Adopt, 0).await.unwrap() > known.epoch);
        let adopted = shards(&*session).await;
        assert_eq!((adopted[0].group.id, adopted[1].group.phase), (child, Phase::Recovering));
        assert_eq!(ring(&*session).await.buckets.settings(BUCKET.as_bytes()).shards, 2);
        assert_eq!(read(&*session).await.unwrap().ring.closed_groups(), [parent]);
        assert!(!report(&*session, &known, 2).await);
    }
}

#[tokio::test]
async fn the_latest_shards_win_in_any_order_of_reports() {
    let (_lost_service, lost) = with_bucket().await;
    let earlier = reshard(&*lost, 2).await;
    let later = reshard(&*lost, 4).await;
    for (first, second) in [(&earlier, &later), (&later, &earlier)] {
        for adopts_between in [false, true] {
            let (_service, session) = with_bucket().await;
            report(&*session, first, 1).await;
            if adopts_between {
                end_hold(&*session, BUCKET, HoldDecision::Adopt, 0).await.unwrap();
            }
            if report(&*session, second, 2).await || !adopts_between {
                end_hold(&*session, BUCKET, HoldDecision::Adopt, 0).await.unwrap();
            }
            assert_eq!(shards(&*session).await.len(), 4);
        }
    }
}

#[tokio::test]
async fn a_forgotten_bucket_is_held_until_its_shards_are_discarded() {
    let (_lost_service, lost) = with_bucket().await;
    let known = ring(&*lost).await;
    let (_service, session) = founded().await;
    assert!(report(&*session, &known, 1).await);
    let held = ring(&*session).await;
    assert!(held.buckets.is_transactional(BUCKET.as_bytes()) && held.buckets.is_held(BUCKET.as_bytes()));

    // The hold survives a second recovery in any node's ring, even one that was discarded.
    let saved = discard_membership(&encode_membership(&held, &Default::default()).unwrap());
    assert!(decode_membership(&saved).is_err());
    let (_second_service, second) = founded().await;
    assert!(report(&*second, &recall_membership(&saved).unwrap(), 2).await);
    assert_eq!(ring(&*second).await.buckets.held(), held.buckets.held());

    end_hold(&*session, BUCKET, HoldDecision::Discard, 0).await.unwrap();
    assert!(!report(&*session, &known, 1).await && !report(&*session, &held, 2).await);
    assert_eq!(losses::LossRecord::descriptions(&*session).await.unwrap().len(), 1);
    assert!(end_hold(&*session, BUCKET, HoldDecision::Adopt, 0).await.is_err());
}
