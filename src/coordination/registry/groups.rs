//! The Raft groups of transactional buckets. They are part of the ring record, so each change has an epoch.

use kv_core::group::{GroupSpec, GroupSpecs};
use serde::Deserialize;

use super::access::{self, Attempts, WriteOutcome};
use super::error::Error;
use super::paths;
use super::records::{BucketRecord, RingRecord};
use crate::api::Session;

const FIELD: &str = "groups";

impl RingRecord {
    #[doc(hidden)]
    pub fn groups(&self) -> GroupSpecs {
        self.rest.get(FIELD).and_then(|groups| GroupSpecs::deserialize(groups).ok()).unwrap_or_default()
    }

    /// The phase of `spec` begins at this ring's epoch.
    pub(super) fn set_group(&mut self, bucket: &str, spec: Option<GroupSpec>) {
        let mut groups = self.groups();
        match spec {
            Some(spec) => groups.insert(bucket.into(), GroupSpec { since: self.epoch, ..spec }),
            None => groups.remove(bucket),
        };
        self.rest.insert(FIELD.into(), serde_json::json!(groups));
    }
}

/// Replaces a bucket's group, unless it differs from `expected`. `None` makes the bucket ordinary.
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
