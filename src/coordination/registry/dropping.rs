//! Removes a bucket from the registry.
//!
//! A transactional bucket closes first, as for a change of its kind, and its record notes that this is a drop. The
//! driver of its groups then seals them with their keys, so that no node with an older ring can still use them. One
//! write finally deletes the record and lists the groups as closed, which is the nodes' evidence for deleting them.

use kv_core::bucket::{TYPES, type_of};
use kv_core::group::Phase;
use kv_core::id::Epoch;
use kv_core::key::DEFAULT_BUCKET;
use kv_core::shard::Resharding;
use kv_wire::boxed;
use serde_json::json;

use super::access::{self, ATTEMPTS_MAX, Record, WriteOutcome};
use super::buckets::closing;
use super::error::Error;
use super::paths;
use super::reading::read_with_versions;
use super::records::{BucketRecord, RingRecord};
use super::view::View;
use crate::api::Session;
use crate::tree::Change;

/// The field of a bucket's record with the epoch of a drop. It lapses when the groups reopen, which has a later epoch.
const DROPPED_IN: &str = "dropped_in";

impl BucketRecord {
    pub(super) fn is_dropped_in(&self, closing: Epoch) -> bool {
        self.rest.get(DROPPED_IN) == Some(&json!(closing))
    }
}

impl RingRecord {
    /// Removes all that the ring has of a bucket, and returns the deletion of its record.
    pub(super) fn remove_bucket(&mut self, name: &str, record: &Record<BucketRecord>) -> Result<Change, Error> {
        self.set_groups(name, vec![]);
        self.set_resharding(name, None);
        self.store_bucket(name, &Default::default())?;
        Ok(Change::Delete { path: paths::bucket(name)?, expected: Some(record.stat.version) })
    }
}

fn refusal(name: &str, reason: &str) -> Error {
    Error::Invalid { reason: format!("bucket '{name}' was not dropped: {reason}") }
}

impl View {
    pub fn check_drop(&self, name: &str) -> Result<(), Error> {
        self.ring.check_not_held(name)?;
        let buckets = self.membership().buckets;
        let is_type = name.as_bytes().starts_with(TYPES) && type_of(name.as_bytes()).is_none();
        let reason = if name == DEFAULT_BUCKET || is_type {
            "other buckets take their properties from it; `kv-cli delete` or FLUSHDB deletes its keys"
        } else if buckets.settings(name.as_bytes()).importer.is_some() {
            "an import writes to it; stop that, and set importer=none"
        } else if buckets.resharding(name.as_bytes()).is_some_and(Resharding::is_running) {
            "it is getting more shards; wait until that has ended, or cancel it"
        } else {
            return Ok(());
        };
        Err(refusal(name, reason))
    }
}

/// Begins to close a transactional bucket, or removes the properties of an ordinary one, which must have no keys.
#[boxed]
pub async fn begin_drop(session: &dyn Session, name: &str) -> Result<(), Error> {
    let path = paths::bucket(name)?;
    for _ in 0..ATTEMPTS_MAX {
        let (view, versions) = read_with_versions(session).await?;
        view.check_drop(name)?;
        let Some(mut record) = access::read::<BucketRecord>(session, &path).await? else { return Ok(()) };
        let is_on_demand = view.membership().buckets.databases().creates_on_demand(name.as_bytes());
        let mut ring = view.ring;
        ring.epoch.counter += 1;
        let change = match ring.groups().get(name).cloned() {
            // It would become transactional at once, and hide the writes of a node that still takes it for ordinary.
            None if is_on_demand => return Err(refusal(name, "set transactions=true first")),
            None => ring.remove_bucket(name, &record)?,
            Some(specs)
                if specs[0].group.phase == Phase::Closing && record.value.is_dropped_in(specs[0].group.since) =>
            {
                return Ok(());
            }
            Some(specs) => {
                let busy = || refusal(name, "it is changing or recovering; try again when that has ended");
                ring.set_groups(name, closing(specs).ok_or_else(busy)?);
                record.value.rest.insert(DROPPED_IN.into(), json!(ring.epoch));
                access::set(path.clone(), &record.value, &record.stat)?
            }
        };
        let changes = vec![access::set(paths::path(paths::RING)?, &ring, &versions.ring)?, change];
        if access::write(session, changes).await? == WriteOutcome::Applied {
            return Ok(());
        }
    }
    Err(Error::Contended { path: paths::RING })
}

/// Whether the groups that began to close in this epoch do so for a drop.
#[boxed]
pub async fn is_dropping(session: &dyn Session, name: &str, closing: Epoch) -> Result<bool, Error> {
    session.sync().await?;
    let record = access::read::<BucketRecord>(session, &paths::bucket(name)?).await?;
    Ok(record.is_some_and(|record| record.value.is_dropped_in(closing)))
}
