//! The file that caches the last known membership and users, so that a node can start without the coordination service.
//!
//! The file is JSON. Its format number is decoded first, so that a newer file is not reported as damaged.

use std::collections::BTreeMap;

use kv_core::access::Users;
use kv_core::bucket::Buckets;
use kv_core::group::GroupSpecs;
use kv_core::id::Epoch;
use kv_core::ring::{Member, Slice};
use kv_wire::bucket::BasicProperties;
use serde::{Deserialize, Serialize};

use super::held::{self, StoredHolds};
use super::policies::Policies;
use super::resharding::{self, StoredReshardings};
use super::shards::{self, ShardedBuckets};
use crate::Membership;

/// The format that this release writes, and the newest that it reads.
const FORMAT: u32 = 1;
/// Precedes a file that the node must not start from.
const DISCARDED: &[u8] = b"discarded\n";

#[derive(Debug, thiserror::Error)]
pub enum StoredError {
    #[error("the last known ring is damaged: {0}")]
    Damaged(#[from] serde_json::Error),
    #[error("the last known ring has format {found}, but this release supports formats up to {FORMAT}")]
    Newer { found: u32 },
}

#[derive(Deserialize)]
struct FormatHeader {
    format: u32,
}

#[derive(Serialize, Deserialize)]
struct StoredMembership {
    epoch: Epoch,
    partitions: u32,
    replication: u8,
    members: Vec<Member>,
    #[serde(default)]
    slices: Vec<Slice<u16>>,
    buckets: BTreeMap<String, BasicProperties>,
}

#[derive(Serialize, Deserialize)]
struct StoredFile<U> {
    format: u32,
    membership: StoredMembership,
    /// The first release neither writes nor reads this field.
    users: Option<U>,
    #[serde(default, skip_serializing_if = "GroupSpecs::is_empty")]
    groups: GroupSpecs,
    #[serde(default, skip_serializing_if = "ShardedBuckets::is_empty")]
    shards: ShardedBuckets,
    #[serde(default, skip_serializing_if = "Policies::is_empty")]
    policies: Policies,
    #[serde(default, skip_serializing_if = "StoredReshardings::is_empty")]
    reshardings: StoredReshardings,
    #[serde(default, skip_serializing_if = "StoredHolds::is_empty")]
    held: StoredHolds,
}

pub fn encode_membership(membership: &Membership, users: &Users) -> Result<Vec<u8>, StoredError> {
    let (groups, shards) = shards::split(membership.buckets.groups());
    let policies = Policies::of(membership.buckets.configured());
    Ok(serde_json::to_vec_pretty(&StoredFile {
        format: FORMAT,
        membership: StoredMembership {
            epoch: membership.epoch,
            partitions: membership.partitions,
            replication: membership.replication,
            members: membership.members.clone(),
            slices: membership.slices.clone(),
            buckets: membership
                .buckets
                .configured()
                .iter()
                .map(|(name, bucket)| (name.clone(), bucket.into()))
                .collect(),
        },
        users: Some(users),
        groups,
        shards,
        policies,
        reshardings: resharding::encode_all(membership.buckets.reshardings()),
        held: held::encode_all(membership.buckets.held()),
    })?)
}

pub fn decode_membership(content: &[u8]) -> Result<(Membership, Users), StoredError> {
    let FormatHeader { format } = serde_json::from_slice(content)?;
    if format > FORMAT {
        return Err(StoredError::Newer { found: format });
    }
    let stored: StoredFile<Users> = serde_json::from_slice(content)?;
    let StoredMembership { epoch, partitions, replication, members, slices, buckets } = stored.membership;
    let buckets = Buckets::resolve(stored.policies.join(&buckets))
        .with_groups(shards::join(stored.groups, stored.shards))
        .with_reshardings(resharding::decode_all(stored.reshardings))
        .with_held(held::decode_all(stored.held));
    Ok((Membership { epoch, partitions, replication, members, slices, buckets }, stored.users.unwrap_or_default()))
}

/// The file's content once the cluster has abandoned its history. Only [`recall_membership`] decodes that.
pub fn discard_membership(content: &[u8]) -> Vec<u8> {
    [DISCARDED, content.strip_prefix(DISCARDED).unwrap_or(content)].concat()
}

/// The last membership, even if it was discarded. It still shows which shards have served.
pub fn recall_membership(content: &[u8]) -> Option<Membership> {
    let (membership, _) = decode_membership(content.strip_prefix(DISCARDED).unwrap_or(content)).ok()?;
    Some(membership)
}

#[cfg(test)]
mod tests {
    use kv_core::access::{Grant, Right, Scope, UserChange};
    use kv_core::bucket::{BucketSettings, Locality};
    use kv_core::id::{NodeId, StoreId};

    use super::*;

    #[test]
    fn stored_membership_round_trips() {
        let (address, zone) = ("node1:8000".to_owned(), "default".to_owned());
        let member = Member {
            store: StoreId(u128::MAX),
            node: NodeId(1),
            address,
            zone,
            weight: 100,
            stands_in: Default::default(),
        };
        let membership = Membership {
            epoch: Epoch { generation: 1, counter: 2 },
            partitions: 16,
            replication: 3,
            members: vec![member],
            slices: vec!["0@1.2".parse().unwrap(); 16],
            buckets: Buckets::resolve(
                [("ü".into(), BucketSettings { n: Some(2), ..BucketSettings::default() })].into(),
            ),
        };
        let scope = Scope { bucket: Some("carts".into()), prefix: Some(vec![0xff, 0].into()) };
        let users = Users::default().changed("web", &UserChange::Add(None)).unwrap();
        let users = users.changed("web", &UserChange::Grant(vec![Grant { scope, right: Right::Read }])).unwrap();
        let without_users = serde_json::json!({ "format": 1, "membership": {
            "epoch": membership.epoch, "partitions": 16, "replication": 3,
            "members": membership.members, "slices": membership.slices, "buckets": { "ü": { "n": 2 } },
        } });
        assert_eq!(
            decode_membership(without_users.to_string().as_bytes()).unwrap(),
            (membership.clone(), Users::default())
        );
        let local = BucketSettings { n: Some(2), locality: Locality::Zone, ..BucketSettings::default() };
        let membership = Membership { buckets: Buckets::resolve([("ü".into(), local)].into()), ..membership };
        let content = encode_membership(&membership, &users).unwrap();
        assert_eq!(decode_membership(&content).unwrap(), (membership, users));
        for cut in 0..content.len() {
            assert!(matches!(decode_membership(&content[..cut]), Err(StoredError::Damaged(_))), "{cut}");
        }
    }

    #[test]
    fn a_newer_file_is_called_newer() {
        let newer = decode_membership(br#"{"format": 2, "ring": "square"}"#);
        assert!(matches!(newer, Err(StoredError::Newer { found: 2 })), "{newer:?}");
    }
}
