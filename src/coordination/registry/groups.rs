//! The Raft groups of transactional buckets. They are part of the ring record, so each change has an epoch.

use kv_core::group::{GroupSpec, GroupSpecs, Phase};
use kv_wire::boxed;
use serde_json::{Value, json};

use super::access::{self, Attempts, WriteOutcome};
use super::error::Error;
use super::paths;
use super::records::{BucketRecord, CLOSED_GROUPS, GROUPS, Rest, RingRecord};
use crate::api::Session;

/// Bounds the ring record. A node that is down while more groups are closed keeps its replicas of the earlier ones.
const CLOSED_GROUPS_MAX: usize = 256;

impl RingRecord {
    #[doc(hidden)]
    pub fn groups(&self) -> GroupSpecs {
        self.checked_field(GROUPS)
    }

    /// The IDs of the latest groups that were closed while empty, oldest first.
    #[doc(hidden)]
    pub fn closed_groups(&self) -> Vec<u64> {
        self.checked_field(CLOSED_GROUPS)
    }

    /// The phase of `spec` begins at this ring's epoch. Keeps the fields that only a later release knows.
    pub(super) fn set_group(&mut self, bucket: &str, spec: Option<GroupSpec>) {
        let mut groups: Rest = self.checked_field(GROUPS);
        let stored = groups.remove(bucket);
        if let Some(spec) = spec {
            let known = json!(GroupSpec { since: self.epoch, ..spec });
            let fields = stored.iter().chain([&known]).filter_map(Value::as_object).flat_map(Rest::clone);
            groups.insert(bucket.into(), fields.collect());
        }
        self.rest.insert(GROUPS.into(), groups.into());
    }

    fn add_closed_group(&mut self, id: u64) {
        let mut closed = self.closed_groups();
        closed.push(id);
        self.rest.insert(CLOSED_GROUPS.into(), json!(closed[closed.len().saturating_sub(CLOSED_GROUPS_MAX)..]));
    }
}

/// Replaces a bucket's group, unless it differs from `expected`. `None` makes the bucket ordinary.
#[boxed]
pub async fn replace_group(
    session: &dyn Session,
    bucket: &str,
    expected: &GroupSpec,
    next: Option<GroupSpec>,
) -> Result<(), Error> {
    let (ring_path, path) = (paths::path(paths::RING)?, paths::bucket(bucket)?);
    let mut attempts = Attempts::at(paths::RING);
    loop {
        attempts.another()?;
        let mut ring = access::read::<RingRecord>(session, &ring_path).await?.ok_or(Error::NotFounded)?;
        if ring.value.groups().get(bucket) != Some(expected) {
            return Ok(());
        }
        ring.value.epoch.counter += 1;
        ring.value.set_group(bucket, next.clone());
        if next.is_none() && expected.phase == Phase::Closing {
            ring.value.add_closed_group(expected.id);
        }
        let mut changes = vec![];
        if next.is_none()
            && let Some(record) = access::read::<BucketRecord>(session, &path).await?
        {
            let settings = ring.value.extensions().join(bucket, &record.value.properties).with_transactions(false);
            let (properties, epoch) = (ring.value.store_bucket(bucket, &settings)?, ring.value.epoch);
            changes.push(access::set(path.clone(), &BucketRecord { properties, epoch, ..record.value }, &record.stat)?);
        }
        changes.insert(0, access::set(ring_path.clone(), &ring.value, &ring.stat)?);
        if access::write(session, changes).await? == WriteOutcome::Applied {
            return Ok(());
        }
    }
}
