//! The steps of a [`Resharding`]. Each is one conditional write of the ring record, so a second driver is harmless.

use std::collections::BTreeMap;

use kv_core::bucket::BucketSettings;
use kv_core::group::{GroupSpec, Phase};
use kv_core::id::Epoch;
use kv_core::shard::{ReshardStage, Resharding, ShardSpec, check_growth};
use kv_wire::boxed;
use serde::{Deserialize, Serialize};

use super::access::{self, ATTEMPTS_MAX, WriteOutcome};
use super::error::Error;
use super::paths;
use super::reading::{Versions, read_with_versions};
use super::records::{BucketRecord, RingRecord};
use super::shards::ShardList;
use super::view::View;
use crate::api::Session;
use crate::tree::Change;

/// By bucket.
pub(super) type StoredReshardings = BTreeMap<String, StoredResharding>;

#[derive(Serialize, Deserialize)]
pub(super) struct StoredResharding {
    began: Epoch,
    count: u16,
    seals: u32,
    stage: StoredStage,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum StoredStage {
    Copying(ShardList),
    Retiring(ShardList),
    RetiringOne(GroupSpec),
    TurnedBack { reason: String, at_ms: u64 },
}

pub(super) fn encode_all(plans: &BTreeMap<String, Resharding>) -> StoredReshardings {
    let encode = |Resharding { began, count, seals, stage }| {
        let stage = match stage {
            ReshardStage::Copying(children) => StoredStage::Copying(ShardList(children)),
            ReshardStage::Retiring(parents) if parents.len() == 1 => StoredStage::RetiringOne(parents[0].group.clone()),
            ReshardStage::Retiring(parents) => StoredStage::Retiring(ShardList(parents)),
            ReshardStage::TurnedBack { reason, at_ms } => StoredStage::TurnedBack { reason, at_ms },
        };
        StoredResharding { began, count, seals, stage }
    };
    plans.iter().map(|(bucket, plan)| (bucket.clone(), encode(plan.clone()))).collect()
}

pub(super) fn decode_all(stored: StoredReshardings) -> BTreeMap<String, Resharding> {
    let decode = |StoredResharding { began, count, seals, stage }| {
        let stage = match stage {
            StoredStage::Copying(children) => ReshardStage::Copying(children.0),
            StoredStage::Retiring(parents) => ReshardStage::Retiring(parents.0),
            StoredStage::RetiringOne(parent) => ReshardStage::Retiring(vec![ShardSpec::only(parent)]),
            StoredStage::TurnedBack { reason, at_ms } => ReshardStage::TurnedBack { reason, at_ms },
        };
        Resharding { began, count, seals, stage }
    };
    stored.into_iter().map(|(bucket, plan)| (bucket, decode(plan))).collect()
}

impl RingRecord {
    pub fn reshardings(&self) -> &BTreeMap<String, Resharding> {
        &self.buckets.reshardings
    }

    /// The first bucket whose keys are being copied to new shards.
    pub(super) fn copying_bucket(&self) -> Option<String> {
        self.reshardings().iter().find(|(_, plan)| plan.is_copying()).map(|(bucket, _)| bucket.clone())
    }

    pub(super) fn set_resharding(&mut self, bucket: &str, plan: Option<Resharding>) {
        match plan {
            Some(plan) => self.buckets.reshardings.insert(bucket.into(), plan),
            None => self.buckets.reshardings.remove(bucket),
        };
    }

    /// Moves the groups of a bucket from one phase to another.
    fn change_phase(&mut self, bucket: &str, from: Phase, to: Phase) {
        let mut specs = self.shards(bucket).to_vec();
        for spec in specs.iter_mut().filter(|spec| spec.group.phase == from) {
            spec.group.phase = to;
        }
        self.set_groups(bucket, specs);
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReshardStep {
    /// Asks the parents to close.
    Seal,
    /// Lets them serve again, while the children keep following.
    Reopen,
    /// The children must have been checked against the parents of this seal.
    Swap,
    /// Deletes the parents.
    Retire,
    /// Reopens the parents, and deletes the children.
    TurnBack { reason: String, at_ms: u64 },
}

impl View {
    /// The children that the bucket would get.
    pub fn plan_resharding(&self, bucket: &str, count: u16) -> Result<Vec<ShardSpec>, Error> {
        let refuse = |reason: &str| Error::Invalid { reason: format!("bucket '{bucket}' keeps its shards: {reason}") };
        self.ring.check_not_held(bucket)?;
        let parents = self.ring.groups().get(bucket).ok_or_else(|| refuse("it is not transactional"))?;
        if let Some(plan) = self.ring.reshardings().get(bucket).filter(|plan| plan.is_running()) {
            return Err(refuse(&format!("its change to {} shards has not ended; wait, or cancel it", plan.count)));
        }
        check_growth(parents.len() as u16, count).map_err(|reason| refuse(&reason))?;
        if let Some(obstacle) = self.resharding_obstacle() {
            return Err(refuse(&format!("{obstacle}; see `kv-cli cluster status`, and try again afterwards")));
        }
        if parents.iter().any(|parent| parent.group.phase != Phase::Active) {
            return Err(refuse("it is changing or recovering; try again when that has ended"));
        }
        let settings = BucketSettings { shards: count, ..self.buckets.get(bucket).cloned().unwrap_or_default() };
        let mut next = self.ring.clone();
        // The IDs derive from the epoch, and the parents may have been created in the present one.
        next.epoch.counter += 1;
        // The swap would fail at a limit on all buckets together.
        next.store_bucket(bucket, &settings)?;
        Ok(next.new_groups(bucket, &settings, Phase::Active))
    }

    /// Children neither move nor recover.
    pub fn resharding_obstacle(&self) -> Option<&'static str> {
        if self.running().is_some() {
            Some("a rebalance is running")
        } else {
            self.has_lost_member().then_some("a node has lost its store")
        }
    }
}

/// Stores the plan, and returns [`Resharding::began`].
#[boxed]
pub async fn begin_resharding(session: &dyn Session, bucket: &str, count: u16) -> Result<Epoch, Error> {
    let mut tried = None;
    for _ in 0..ATTEMPTS_MAX {
        session.sync().await?;
        let (view, versions) = read_with_versions(session).await?;
        if let Some(stored) = view.ring.reshardings().get(bucket).filter(|plan| Some(*plan) == tried.as_ref()) {
            return Ok(stored.began);
        }
        let children = view.plan_resharding(bucket, count)?;
        let mut ring = view.ring;
        ring.epoch.counter += 1;
        tried = Some(Resharding { began: ring.epoch, count, seals: 0, stage: ReshardStage::Copying(children) });
        ring.set_resharding(bucket, tried.clone());
        if access::write(session, ring_write(&ring, &versions)?).await? == WriteOutcome::Applied {
            return Ok(ring.epoch);
        }
    }
    Err(Error::Contended { path: paths::RING })
}

/// A rebalance that begins meanwhile makes the write fail.
pub(super) fn ring_write(ring: &RingRecord, versions: &Versions) -> Result<Vec<Change>, Error> {
    let mut changes = vec![access::set(paths::path(paths::RING)?, ring, &versions.ring)?];
    if let Some(change) = &versions.change {
        changes.push(Change::Check { path: paths::path(paths::CHANGE)?, expected: Some(change.version) });
    }
    Ok(changes)
}

/// Takes the step unless the bucket's shards or its plan differ from the expected ones. Returns whether it has.
#[boxed]
pub async fn advance_resharding(
    session: &dyn Session,
    bucket: &str,
    expected_shards: &[ShardSpec],
    expected_plan: &Resharding,
    step: &ReshardStep,
) -> Result<bool, Error> {
    for _ in 0..ATTEMPTS_MAX {
        let (view, versions) = read_with_versions(session).await?;
        if view.ring.groups().get(bucket).is_none_or(|specs| specs != expected_shards)
            || view.ring.reshardings().get(bucket) != Some(expected_plan)
            || matches!(step, ReshardStep::Seal | ReshardStep::Swap) && view.resharding_obstacle().is_some()
        {
            return Ok(false);
        }
        view.ring.check_not_held(bucket)?;
        let mut ring = view.ring;
        ring.epoch.counter += 1;
        let mut plan = Some(expected_plan.clone());
        let others = expected_plan.other_shards();
        let mut changes = vec![];
        match step {
            ReshardStep::Seal => {
                ring.change_phase(bucket, Phase::Active, Phase::Closing);
                plan = Some(Resharding { seals: expected_plan.seals + 1, ..expected_plan.clone() });
            }
            ReshardStep::Reopen => ring.change_phase(bucket, Phase::Closing, Phase::Active),
            ReshardStep::Swap => {
                // A store that founded a child from now on would begin it without the copy, and pass for a survivor.
                let mut children = others.to_vec();
                for child in &mut children {
                    child.group.founders.clear();
                }
                // One write replaces all shards and the property, so no ring mixes parents and children.
                ring.set_groups(bucket, children);
                changes.push(store_count(session, &mut ring, bucket, expected_plan.count).await?);
                let stage = ReshardStage::Retiring(expected_shards.to_vec());
                plan = Some(Resharding { stage, ..expected_plan.clone() });
            }
            ReshardStep::Retire => {
                ring.add_closed_groups(others);
                plan = None;
            }
            ReshardStep::TurnBack { reason, at_ms } => {
                ring.change_phase(bucket, Phase::Closing, Phase::Active);
                ring.add_cancelled_groups(others);
                let stage = ReshardStage::TurnedBack { reason: reason.clone(), at_ms: *at_ms };
                plan = Some(Resharding { stage, ..expected_plan.clone() });
            }
        }
        ring.set_resharding(bucket, plan);
        changes.splice(..0, ring_write(&ring, &versions)?);
        if access::write(session, changes).await? == WriteOutcome::Applied {
            return Ok(true);
        }
    }
    Err(Error::Contended { path: paths::RING })
}

/// Sets the property `shards`.
async fn store_count(session: &dyn Session, ring: &mut RingRecord, bucket: &str, count: u16) -> Result<Change, Error> {
    let path = paths::bucket(bucket)?;
    let record = access::read::<BucketRecord>(session, &path).await?.ok_or(Error::NotFounded)?;
    let settings = BucketSettings { shards: count, ..ring.settings_of(bucket, &record.value) };
    let properties = ring.store_bucket(bucket, &settings)?;
    access::set(path, &BucketRecord { properties, epoch: ring.epoch, ..record.value }, &record.stat)
}
