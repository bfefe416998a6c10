//! Reading and updating bucket properties.
//!
//! The `default` bucket always exists, and applies to bare keys and to buckets without their own properties. A bucket
//! copies the inherited properties from `default` when it is first configured, and does not follow later changes.

use std::collections::BTreeSet;

use kv_core::bucket::{BucketMap, BucketSettings, Buckets, PROPERTIES, PropertyChanges};
use kv_core::group::Phase;
use kv_core::id::Epoch;
use kv_core::key::DEFAULT_BUCKET;
use kv_core::limits::Limits;
use kv_core::shard::ShardSpec;
use kv_wire::boxed;

use super::access::{self, ATTEMPTS_MAX, WriteOutcome};
use super::error::Error;
use super::paths;
use super::records::{BucketRecord, ClusterRecord, RingRecord};
use super::view::View;
use crate::api::Session;

/// No database is created on demand once this many buckets are transactional. The ring record must fit in one write.
const GROUPS_ON_DEMAND_MAX: usize = 2048;

/// Validates a bucket's name, and its properties against the replication factor.
pub(super) fn check(name: &str, bucket: &BucketSettings, replication: u8) -> Result<(), Error> {
    let refuse = |reason: String| Err(Error::Invalid { reason: format!("bucket '{name}': {reason}") });
    let limit = Limits::default().bucket_bytes_max;
    if name.is_empty() || name.len() > limit as usize {
        return refuse(format!("the name must be 1 to {limit} bytes long"));
    }
    if name != DEFAULT_BUCKET
        && let Some(property) = PROPERTIES.iter().find(|property| property.is_for_databases && property.is_set(bucket))
    {
        return refuse(format!("{} applies to all Redis databases; set it on the bucket default", property.name));
    }
    bucket.problems(replication).first().map_or(Ok(()), |problem| refuse(problem.to_string()))
}

/// Validates what depends on the bucket's earlier settings.
fn check_change(
    before: &BucketSettings,
    after: &BucketSettings,
    ring: &RingRecord,
    replication: u8,
) -> Result<(), String> {
    let [from, to] = [before, after].map(|bucket| bucket.n.unwrap_or(replication.max(ring.longest_list())));
    if to > from {
        return Err(format!("n cannot be raised from {from} to {to}: the added replicas would have no data"));
    }
    if let Some(zone) = &after.leader_zone
        && after.leader_zone != before.leader_zone
        && !ring.members.iter().any(|member| member.zone == *zone)
    {
        return Err(format!("leader_zone is '{zone}', but no node is in that zone; names are case-sensitive"));
    }
    Ok(())
}

/// `None` unless all groups are active.
pub(super) fn closing(mut groups: Vec<ShardSpec>) -> Option<Vec<ShardSpec>> {
    for spec in &mut groups {
        if spec.group.phase != Phase::Active {
            return None;
        }
        spec.group.phase = Phase::Closing;
    }
    Some(groups)
}

#[boxed]
pub(super) async fn read_all(session: &dyn Session, ring: &RingRecord) -> Result<BucketMap, Error> {
    let mut buckets = BucketMap::new();
    for escaped in access::names(session, &paths::path(paths::BUCKETS)?).await? {
        let Some(name) = paths::unescape(&escaped) else { continue };
        if let Some(record) = access::read(session, &paths::bucket(&name)?).await? {
            let settings = ring.settings_of(&name, &record.value);
            buckets.insert(name, settings);
        }
    }
    Ok(buckets)
}

/// The epoch of the latest change that any node can have seen.
#[boxed]
pub async fn latest_epoch(session: &dyn Session) -> Result<Epoch, Error> {
    /// Skipping the other fields of a ring with many groups is much faster than decoding them.
    #[derive(serde::Deserialize)]
    struct RingEpoch {
        epoch: Epoch,
    }

    session.sync().await?;
    let ring = access::read::<RingEpoch>(session, &paths::path(paths::RING)?).await?;
    Ok(ring.ok_or(Error::NotFounded)?.value.epoch)
}

/// Stores the choice of ordinary Redis databases that a node's configuration makes. Unlike other properties, it applies
/// to an existing cluster, because the operator must be able to make it before a Redis client is refused.
#[boxed]
pub async fn store_ordinary_choices(session: &dyn Session, view: &View, configured: BucketMap) -> Result<(), Error> {
    let configured = Buckets::resolve(configured);
    let stored = Buckets::resolve(view.buckets.clone());
    let mut changes = PropertyChanges::default();
    changes.add("resp_strict", "false").expect("the property is a flag");
    for name in BTreeSet::from_iter(stored.configured().keys().chain(configured.configured().keys())) {
        // The databases without their own properties inherit from `default`, whatever its own kind is.
        let is_strict = match name.as_str() {
            DEFAULT_BUCKET => stored.databases().resp_strict,
            _ => stored.is_strict_database(name.as_bytes()),
        };
        if is_strict && !configured.settings(name.as_bytes()).resp_strict {
            update_bucket(session, name, &changes).await?;
            log::info!("stored resp_strict=false for the bucket {name}, as the configuration asks");
        }
    }
    Ok(())
}

/// Updates a bucket's properties and returns all of them. Increments the ring epoch unless nothing changes.
/// A change of `transactions` or `shards` only begins here. The nodes then finish or revert it. If it closes groups,
/// the other changes are only validated, and need a second update afterwards. A database that is created on demand
/// needs no such step, and is created by any update, including an empty one.
///
/// # Errors
/// [`Error::Invalid`] for unsatisfiable quorums, and for raising `n`, since the added replicas would have no data.
#[boxed]
pub async fn update_bucket(
    session: &dyn Session,
    name: &str,
    changes: &PropertyChanges,
) -> Result<BucketSettings, Error> {
    let (cluster_path, ring_path, path) =
        (paths::path(paths::CLUSTER)?, paths::path(paths::RING)?, paths::bucket(name)?);
    for _ in 0..ATTEMPTS_MAX {
        // Read the ring first: a later bucket update then fails the ring's version check.
        let ring = access::read::<RingRecord>(session, &ring_path).await?.ok_or(Error::NotFounded)?;
        let cluster = access::read::<ClusterRecord>(session, &cluster_path).await?.ok_or(Error::NotFounded)?.value;
        let own = access::read::<BucketRecord>(session, &path).await?;
        let groups = ring.value.shards(name).to_vec();
        let mut is_new = groups.is_empty() && changes.transactions() == Some(true);
        let mut first_phase = Phase::Creating;
        let before = match &own {
            Some(record) => ring.value.settings_of(name, &record.value),
            None => {
                let default = access::read::<BucketRecord>(session, &paths::bucket(DEFAULT_BUCKET)?).await?;
                let default = default.map(|record| ring.value.settings_of(DEFAULT_BUCKET, &record.value));
                let default = default.unwrap_or_default();
                if default.creates_on_demand(name.as_bytes()) && changes.transactions() != Some(false) {
                    if ring.value.groups().len() >= GROUPS_ON_DEMAND_MAX {
                        let reason = format!("at most {GROUPS_ON_DEMAND_MAX} databases can be in use; use one of them");
                        return Err(Error::Invalid { reason });
                    }
                    // No node takes this bucket for an ordinary one, so it has no keys to look for.
                    is_new = true;
                    first_phase = Phase::Active;
                    default.of_new_database()
                } else {
                    default.inherited().with_transactions(is_new)
                }
            }
        };
        let mut settings = changes.apply(before.clone(), before.transactions || is_new);
        let becomes_ordinary = before.transactions && changes.transactions() == Some(false);
        if becomes_ordinary {
            check(name, &changes.apply(before.with_transactions(false), false), cluster.replication)?;
            settings = settings.with_transactions(true);
            // Another number would ask for new groups once these have closed.
            settings.shards = before.shards;
        }
        check(name, &settings, cluster.replication)?;
        check_change(&before, &settings, &ring.value, cluster.replication)
            .map_err(|reason| Error::Invalid { reason: format!("bucket '{name}': {reason}") })?;
        if let Some(resharding) = ring.value.reshardings().get(name).filter(|plan| plan.is_running())
            && (becomes_ordinary || settings.shards != before.shards || settings.n != before.n)
        {
            let reason = if resharding.is_copying() {
                format!("bucket '{name}' is getting more shards; wait until that has ended, or cancel it")
            } else {
                format!("bucket '{name}' is about to delete its former shards; retry in some seconds")
            };
            return Err(Error::Invalid { reason });
        }
        // The nodes may revert the change, but could not undo the effects of other properties, such as eviction.
        if !is_new && (becomes_ordinary || settings.shards != before.shards) {
            settings = BucketSettings { shards: settings.shards, ..before.clone() };
        }
        let groups = if is_new {
            Some(ring.value.new_groups(name, &settings, first_phase))
        } else if settings.shards != before.shards {
            let reason = format!("bucket '{name}' is changing or recovering; set shards again when that has ended");
            Some(closing(groups).ok_or(Error::Invalid { reason })?)
        } else {
            closing(groups).filter(|_| becomes_ordinary)
        };
        if groups.is_none() && own.is_some() && settings == before {
            return Ok(settings);
        }
        let mut new_ring = ring.value;
        let properties = new_ring.store_bucket(name, &settings)?;
        new_ring.epoch.counter += 1;
        if let Some(groups) = groups {
            new_ring.set_groups(name, groups);
        }
        let (rest, stat) = own.map(|record| (record.value.rest, Some(record.stat))).unwrap_or_default();
        let record = BucketRecord { properties, epoch: new_ring.epoch, rest };
        let change = access::put(path.clone(), &record, stat.as_ref())?;
        let changes = vec![access::set(ring_path.clone(), &new_ring, &ring.stat)?, change];
        if access::write(session, changes).await? == WriteOutcome::Applied {
            return Ok(settings);
        }
    }
    Err(Error::Contended { path: paths::RING })
}
