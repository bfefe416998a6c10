//! The Raft groups of transactional buckets. They are part of the ring record, so each change has an epoch.

use kv_core::bucket::BucketSettings;
use kv_core::group::{Phase, target_voters};
use kv_core::id::StoreId;
use kv_core::ring::Member;
use kv_core::shard::{Placement, ShardMap, ShardSpec};
use kv_wire::boxed;

use super::access::{self, ATTEMPTS_MAX, WriteOutcome};
use super::error::Error;
use super::paths;
use super::records::{BucketRecord, RingRecord};
use crate::api::Session;

/// Bounds the ring record. A node that is down while more groups are closed keeps its replicas of the earlier ones.
pub(super) const CLOSED_GROUPS_MAX: usize = 1024;

impl RingRecord {
    pub fn groups(&self) -> &ShardMap {
        &self.buckets.groups
    }

    /// Empty unless the bucket is transactional.
    pub fn shards(&self, bucket: &str) -> &[ShardSpec] {
        self.groups().get(bucket).map_or(&[], Vec::as_slice)
    }

    /// The buckets that have several shards.
    pub(super) fn sharded(&self) -> impl Iterator<Item = (&String, &Vec<ShardSpec>)> {
        self.groups().iter().filter(|(_, specs)| specs.len() > 1)
    }

    pub(super) fn shards_name(&self, store: StoreId) -> bool {
        let mut places = self.sharded().flat_map(|(_, specs)| specs).flat_map(|spec| &spec.place);
        places.any(|place| place.named().any(|named| *named == store))
    }

    /// The IDs of the latest groups that were closed while empty, dropped or replaced by others, oldest first.
    pub fn closed_groups(&self) -> Vec<u64> {
        self.buckets.closed_groups.clone()
    }

    /// `partitions` has the primaries of each one.
    pub(super) fn placement(&self, partitions: Vec<Vec<StoreId>>) -> Placement {
        Placement::new(
            partitions,
            self.members.iter().map(|member| Member { weight: member.weight, ..member.placed() }),
        )
    }

    pub(super) fn current_placement(&self) -> Placement {
        self.placement(self.named_slices().iter().map(|slice| target_voters(slice, &Default::default())).collect())
    }

    pub(super) fn new_groups(&self, name: &str, bucket: &BucketSettings, phase: Phase) -> Vec<ShardSpec> {
        let mut specs = self.current_placement().create(name, bucket, self.epoch);
        for spec in &mut specs {
            spec.group.phase = phase;
        }
        specs
    }

    /// The phase of a group that changes begins at this ring's epoch.
    pub(super) fn set_groups(&mut self, bucket: &str, mut specs: Vec<ShardSpec>) {
        let before = self.buckets.groups.remove(bucket).unwrap_or_default();
        for (index, spec) in specs.iter_mut().enumerate() {
            if before.get(index).is_none_or(|old| old.group != spec.group) {
                spec.group.since = self.epoch;
            }
        }
        if specs.len() != before.len() {
            self.buckets.unknown_group_fields.remove(bucket);
        }
        if !specs.is_empty() {
            self.buckets.groups.insert(bucket.into(), specs);
        }
    }

    pub(super) fn add_closed_groups(&mut self, specs: &[ShardSpec]) {
        append_ids(&mut self.buckets.closed_groups, specs);
    }

    /// Closes the children of a resharding that have not served, as far as this ring knows.
    pub(super) fn add_cancelled_groups(&mut self, children: &[ShardSpec]) {
        self.add_closed_groups(children);
        append_ids(&mut self.buckets.cancelled_groups, children.get(..1).unwrap_or_default());
    }
}

fn append_ids(ids: &mut Vec<u64>, specs: &[ShardSpec]) {
    ids.extend(specs.iter().map(|spec| spec.group.id));
    ids.drain(..ids.len().saturating_sub(CLOSED_GROUPS_MAX));
}

/// Replaces a bucket's groups, unless they differ from `expected`. If `next` is empty, the bucket is dropped or gets
/// the new number of shards, if it has asked for that, or else becomes ordinary.
#[boxed]
pub async fn replace_groups(
    session: &dyn Session,
    bucket: &str,
    expected: &[ShardSpec],
    next: &[ShardSpec],
) -> Result<(), Error> {
    let (ring_path, path) = (paths::path(paths::RING)?, paths::bucket(bucket)?);
    for _ in 0..ATTEMPTS_MAX {
        let mut ring = access::read::<RingRecord>(session, &ring_path).await?.ok_or(Error::NotFounded)?;
        if ring.value.groups().get(bucket).is_none_or(|specs| specs != expected) {
            return Ok(());
        }
        ring.value.check_not_held(bucket)?;
        let record = access::read::<BucketRecord>(session, &path).await?.ok_or(Error::NotFounded)?;
        let before = ring.value.settings_of(bucket, &record.value);
        let is_closing = |spec: &ShardSpec| spec.group.phase == Phase::Closing;
        let mut next = next.to_vec();
        if next.is_empty() && expected.iter().all(is_closing) {
            ring.value.add_closed_groups(expected);
            if record.value.is_dropped_in(expected[0].group.since) {
                ring.value.epoch.counter += 1;
                let deletion = ring.value.remove_bucket(bucket, &record)?;
                let changes = vec![access::set(ring_path.clone(), &ring.value, &ring.stat)?, deletion];
                if access::write(session, changes).await? == WriteOutcome::Applied {
                    return Ok(());
                }
                continue;
            }
            if usize::from(before.shards) != expected.len() {
                next = ring.value.new_groups(bucket, &before, Phase::Active);
            }
        }
        let settings = match next.len() {
            0 => before.with_transactions(false),
            _ if next.iter().all(is_closing) => before.clone(),
            count => BucketSettings { shards: count as u16, ..before.clone() },
        };
        ring.value.epoch.counter += 1;
        ring.value.set_groups(bucket, next);
        let mut changes = vec![];
        if settings != before {
            let properties = ring.value.store_bucket(bucket, &settings)?;
            let epoch = ring.value.epoch;
            changes.push(access::set(path.clone(), &BucketRecord { properties, epoch, ..record.value }, &record.stat)?);
        }
        changes.insert(0, access::set(ring_path.clone(), &ring.value, &ring.stat)?);
        if access::write(session, changes).await? == WriteOutcome::Applied {
            return Ok(());
        }
    }
    Err(Error::Contended { path: paths::RING })
}
