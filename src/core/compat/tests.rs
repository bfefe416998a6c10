//! Converts released values to their working types and back.

use std::collections::BTreeMap;

use proptest::collection::btree_map;
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;

use super::*;
use crate::access::Denied;
use crate::bucket::{
    BlindWrite, BucketSettings, Buckets, CollectionMode, Conflict, Eviction, Locality, OnSiblings, PROPERTIES,
    QuorumSize,
};
use crate::collection::{PageError, wrong_type};
use crate::id::NodeId;
use crate::msgpack;
use crate::request::{Failure, FailureKind, Options, ReplicaChoice};
use crate::ring::change::{Action, ActionKind};

/// Half of the sizes are the reserved one.
fn size() -> impl Strategy<Value = QuorumSize> {
    let named = select(&[QuorumSize::One, QuorumSize::Quorum, QuorumSize::All]);
    prop_oneof![2 => Just(QuorumSize::Count(255)), 1 => any::<u8>().prop_map(QuorumSize::Count), 1 => named]
}

prop_compose! {
    fn bucket()(
        n in option::of(1..=u8::MAX),
        [r, w, pr, pw] in [size(), size(), size(), size()],
        [sloppy, notfound_ok, basic_quorum] in any::<[bool; 3]>(),
        conflict in select(&[Conflict::Siblings, Conflict::Lww]),
        blind_write in select(&[BlindWrite::Supersede, BlindWrite::Sibling]),
        resp_siblings in select(&[OnSiblings::Error, OnSiblings::Newest]),
        collections in select(&[CollectionMode::Atomic, CollectionMode::Merge]),
    ) -> Bucket {
        Bucket { n, r, w, pr, pw, sloppy, notfound_ok, basic_quorum, conflict, blind_write, resp_siblings, collections }
    }
}

prop_compose! {
    fn policy()(
        locality in select(&[Locality::Cluster, Locality::Zone]),
        leader_zone in option::of("[a-mA-Zé0-9 ]{1,9}"),
        max_bytes in option::of(prop_oneof![1..=u64::MAX, (1..5000u64).prop_map(|mib| mib << 20)]),
        eviction in select(&[Eviction::None, Eviction::Lru, Eviction::Ttl]),
    ) -> BucketPolicy {
        BucketPolicy { locality, leader_zone, max_bytes, eviction }
    }
}

proptest! {
    #[test]
    fn a_bucket_and_its_policy_round_trip(bucket in bucket(), policy in policy()) {
        let sent: Bucket = msgpack::decode(&rmp_serde::to_vec(&bucket).unwrap()).unwrap();
        let settings = sent.decode_with(policy.decode());
        prop_assert_eq!(settings.transactions, [bucket.pr, bucket.pw] == [255.into(); 2]);
        prop_assert!(!settings.transactions || [settings.pr, settings.pw] == [0.into(); 2]);
        prop_assert_eq!((Bucket::encode(&settings), BucketPolicy::encode(settings)), (bucket, policy));
    }

    #[test]
    fn every_property_accepts_the_text_that_it_shows(bucket in bucket(), policy in policy()) {
        let (settings, mut parsed) = (bucket.decode_with(policy.decode()), BucketSettings::default());
        PROPERTIES.iter().try_for_each(|property| property.set(&mut parsed, &property.get(&settings)))?;
        prop_assert_eq!(parsed, settings);
        let mut parsed = BucketPolicy::default();
        policy.properties().iter().try_for_each(|(name, value)| parsed.set(name, value))?;
        prop_assert_eq!(parsed, policy);
    }

    #[test]
    fn no_quorum_makes_a_bucket_transactional(bucket in bucket()) {
        prop_assert!(!Bucket::encode(&bucket.to_fields(BucketSettings::default())).is_transactional());
    }

    #[test]
    fn a_set_of_buckets_round_trips(all in btree_map("default|a|types/t|types/t/a", bucket(), 0..4)) {
        let buckets = Buckets::new(&all);
        prop_assert!(all.iter().all(|(name, bucket)| buckets.get(name.as_bytes()) == bucket));
        let default = all.get("default").cloned().unwrap_or_default();
        prop_assert_eq!(buckets.get(b"other"), &default.with_transactions(false));
        prop_assert_eq!(BTreeMap::from(buckets), all);
    }

    #[test]
    fn an_action_round_trips(node in 0..2u32, weight in option::of(0..300u32), zone in option::of("a")) {
        let is_factor = node == 0 && zone.is_none() && matches!(weight, Some(1..=255));
        let action = Action::Set { node: NodeId(node), weight, zone };
        match ActionKind::of(&action) {
            ActionKind::Replication(factor) => prop_assert!(is_factor && Action::replication(factor) == action),
            ActionKind::Member(same) => prop_assert!(!is_factor && *same == action),
        }
    }

    /// The text that a user controls must not change the kind.
    #[test]
    fn a_failure_keeps_its_kind(text in "(OOM |access denied: |the collection is corrupt)?.{0,5}", node in 0..9u32) {
        let node = NodeId(node);
        for (failure, kind) in [
            (Denied::NoUser(text.clone()).into(), FailureKind::Denied),
            (wrong_type(text.as_bytes()), FailureKind::WrongType),
            (bucket_full(text.as_bytes()), FailureKind::BucketFull),
            (PageError::Missing.failure(node), FailureKind::MissingPages),
            (PageError::Corrupt.failure(node), FailureKind::CorruptPages),
            (PageError::read_limit().failure(node), FailureKind::ReadLimit),
            (PageError::Unreadable(text.clone()).failure(node), FailureKind::Other),
            (Failure::BadContext(text.clone()), FailureKind::Other),
        ] {
            prop_assert_eq!(FailureKind::of(&msgpack::decode(&rmp_serde::to_vec(&failure).unwrap()).unwrap()), kind);
        }
    }
}

#[test]
fn every_choice_of_replicas_round_trips() {
    let released = |n| Options { n, ..Options::default() };
    for n in (0..=u8::MAX).map(Some).chain([None]) {
        let mut options = released(Some(1));
        options.set_replicas(released(n).replicas());
        assert_eq!(options, released(n));
        options.set_n(n.unwrap_or(1));
        assert_eq!(options.locality(), None);
    }
    let reserved = [253, 254].map(|n| released(Some(n)).replicas());
    assert_eq!(reserved, [Locality::Cluster, Locality::Zone].map(ReplicaChoice::Within));
}
