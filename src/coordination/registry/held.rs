//! Holds a bucket whose [shards](HeldShards) a recovered ring does not know, and ends that hold.
//!
//! The hold is part of the ring record. A node writes it before it replaces its own last ring, so the evidence always
//! exists in one of the two.

use std::collections::BTreeMap;

use kv_core::bucket::BucketSettings;
use kv_core::group::{GroupSpec, Phase};
use kv_core::id::{Epoch, StoreId};
use kv_core::ring::Slice;
use kv_core::shard::{HeldShards, ShardSpec};
use kv_wire::boxed;
use serde::{Deserialize, Serialize};

use super::access::{self, ATTEMPTS_MAX, WriteOutcome};
use super::error::Error;
use super::groups::CLOSED_GROUPS_MAX;
use super::losses::LossRecord;
use super::paths;
use super::reading::read_with_versions;
use super::records::{BucketRecord, Rest, RingRecord};
use super::resharding::ring_write;
use super::ring_buckets::RingBuckets;
use super::shards::ShardList;
use super::view::View;
use crate::Membership;
use crate::api::Session;
use crate::tree::{Change, CreateMode};

/// By bucket.
pub(super) type StoredHolds = BTreeMap<String, StoredHold>;

#[derive(Serialize, Deserialize)]
pub(super) struct StoredHold {
    epoch: Epoch,
    shards: StoredShards,
    witnesses: Vec<StoreId>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum StoredShards {
    One(GroupSpec),
    Several(ShardList),
}

pub(super) fn encode_all(holds: &BTreeMap<String, HeldShards>) -> StoredHolds {
    let encode = |held: &HeldShards| {
        let shards = match &held.shards[..] {
            [only] => StoredShards::One(only.group.clone()),
            several => StoredShards::Several(ShardList(several.to_vec())),
        };
        StoredHold { epoch: held.epoch, shards, witnesses: held.witnesses.iter().copied().collect() }
    };
    holds.iter().map(|(bucket, held)| (bucket.clone(), encode(held))).collect()
}

pub(super) fn decode_all(stored: StoredHolds) -> BTreeMap<String, HeldShards> {
    let decode = |StoredHold { epoch, shards, witnesses }| {
        let shards = match shards {
            StoredShards::One(group) => vec![ShardSpec::only(group)],
            StoredShards::Several(list) => list.0,
        };
        HeldShards { epoch, shards, witnesses: witnesses.into_iter().collect() }
    };
    stored.into_iter().map(|(bucket, held)| (bucket, decode(held))).collect()
}

impl RingRecord {
    /// A change of a held bucket's groups could delete the newer shards, or overwrite them with a copy of older ones.
    pub(super) fn check_not_held(&self, bucket: &str) -> Result<(), Error> {
        if !self.buckets.held.contains_key(bucket) {
            return Ok(());
        }
        let reason = format!("bucket '{bucket}' is held and was not changed; see `kv-cli cluster status`");
        Err(Error::Invalid { reason })
    }

    /// The new or extended holds that `known`, the last ring of `store`, calls for.
    fn missing_holds(&self, known: &Membership, store: StoreId) -> BTreeMap<String, HeldShards> {
        let RingBuckets { groups, reshardings, closed_groups: closed, cancelled_groups: cancelled, adopted, .. } =
            &self.buckets;
        let is_accounted_for = |bucket: &str, claim: &HeldShards| {
            let id = claim.shards[0].group.id;
            // A bucket that is being created can still become ordinary, which would abandon its groups.
            let serves = groups.get(bucket).is_some_and(|specs| claim.are(specs) && has_served(specs));
            let retires =
                reshardings.get(bucket).is_some_and(|plan| !plan.is_copying() && claim.are(plan.other_shards()));
            // A ring that has turned a resharding back does not know that its children have served.
            let is_closed = closed.contains(&id) && !cancelled.contains(&id);
            let may_have_left_list = closed.len() >= CLOSED_GROUPS_MAX
                && claim.epoch.generation == self.epoch.generation
                && claim.epoch < self.epoch;
            let is_superseded = adopted.get(bucket).is_some_and(|epoch| claim.epoch < *epoch);
            serves || retires || is_closed || may_have_left_list || is_superseded
        };

        let served = known.buckets.groups().iter().filter(|(_, specs)| has_served(specs)).map(|(bucket, specs)| {
            (bucket.clone(), HeldShards { epoch: known.epoch, shards: specs.clone(), witnesses: [store].into() })
        });
        // A second recovery can undo a hold too. It comes last, so that it replaces the claim of the older shards.
        let claims = served.chain(known.buckets.held().clone());
        let mut missing = BTreeMap::from_iter(claims.filter(|(bucket, claim)| !is_accounted_for(bucket, claim)));
        for (bucket, held) in &self.buckets.held {
            let Some(mut claim) = missing.remove(bucket) else { continue };
            if claim.are(&held.shards) {
                claim.witnesses.extend(&held.witnesses);
                if claim.epoch <= held.epoch {
                    claim = HeldShards { witnesses: claim.witnesses, ..held.clone() };
                }
            } else if claim.epoch <= held.epoch {
                continue;
            }
            if claim != *held {
                missing.insert(bucket.clone(), claim);
            }
        }
        missing
    }

    /// Keeps the nodes from deleting these groups.
    fn unclose(&mut self, specs: &[ShardSpec]) {
        for ids in [&mut self.buckets.closed_groups, &mut self.buckets.cancelled_groups] {
            ids.retain(|id| specs.iter().all(|spec| spec.group.id != *id));
        }
    }

    /// Returns the held shards, placed on this ring's stores.
    fn adopt(&mut self, bucket: &str, held: &HeldShards, settings: &BucketSettings) -> Vec<ShardSpec> {
        self.buckets.adopted.insert(bucket.into(), held.epoch);
        // The groups' logs have epochs of the lost history, which must not look like future ones.
        self.epoch.counter = self.epoch.counter.max(held.epoch.counter + 1);
        let mut specs = held.shards.clone();
        if specs.len() > 1 {
            let before = specs.iter().flat_map(|spec| &spec.place).map(|place| place.owners.clone()).collect();
            for (spec, owners) in specs.iter_mut().zip(self.current_placement().balance(before, settings)) {
                spec.place = Some(Slice::at_rest(owners));
            }
        }
        specs
    }

    /// Ends the bucket's resharding, and closes its other groups unless they are the held ones.
    fn end_resharding(&mut self, bucket: &str, held: &HeldShards) {
        let Some(plan) = self.buckets.reshardings.remove(bucket) else { return };
        if !held.are(plan.other_shards()) {
            if plan.is_copying() {
                self.add_cancelled_groups(plan.other_shards());
            } else {
                self.add_closed_groups(plan.other_shards());
            }
        }
    }
}

fn has_served(specs: &[ShardSpec]) -> bool {
    specs.iter().all(|spec| spec.group.phase != Phase::Creating)
}

/// Holds the buckets whose shards in `known`, the last ring of `store`, the ring of `view` has forgotten. Returns
/// whether there were any, in which case `view` must not be used.
#[boxed]
pub async fn hold_forgotten_shards(
    session: &dyn Session,
    view: &View,
    known: &Membership,
    store: StoreId,
    now_ms: u64,
) -> Result<bool, Error> {
    report_undone_removals(session, view, known, now_ms).await?;
    if view.ring.missing_holds(known, store).is_empty() {
        return Ok(false);
    }
    for _ in 0..ATTEMPTS_MAX {
        // An outdated ring would seem to have forgotten the latest shards.
        session.sync().await?;
        let (View { mut ring, .. }, versions) = read_with_versions(session).await?;
        let missing = ring.missing_holds(known, store);
        if missing.is_empty() {
            return Ok(true);
        }
        ring.epoch.counter += 1;
        let mut changes = vec![];
        for (bucket, claim) in missing {
            log::error!("bucket {bucket}: the ring lacks its latest shards; `kv-cli status` names the next step");
            if !ring.groups().contains_key(&bucket) {
                // Ordinary requests would find it empty. A group that is being created takes them, and has no data.
                let settings = BucketSettings { shards: 1, ..known.buckets.settings(bucket.as_bytes()).clone() };
                ring.set_groups(&bucket, ring.new_groups(&bucket, &settings, Phase::Creating));
                changes.push(store_settings(session, &mut ring, &bucket, &settings).await?);
            }
            ring.unclose(&claim.shards);
            ring.buckets.held.insert(bucket, claim);
        }
        changes.insert(0, access::set(paths::path(paths::RING)?, &ring, &versions.ring)?);
        if access::write(session, changes).await? == WriteOutcome::Applied {
            return Ok(true);
        }
    }
    Err(Error::Contended { path: paths::RING })
}

/// Records each bucket whose groups `known` has outlived, although the ring has them again. They were closed, so there
/// is nothing to adopt.
async fn report_undone_removals(
    session: &dyn Session,
    view: &View,
    known: &Membership,
    now_ms: u64,
) -> Result<(), Error> {
    for (bucket, specs) in view.ring.groups() {
        let is_older = has_served(specs) && specs[0].group.since <= known.epoch;
        // A ring that release 0.1.4 has saved lacks the shards, but has the property.
        let is_gone = !known.buckets.configured().get(bucket).is_some_and(|settings| settings.transactions);
        if is_older && is_gone && known.buckets.shards(bucket.as_bytes()).is_empty() {
            let description = format!(
                "Bucket {bucket} is transactional again after a recovery, although it had been dropped or made \
                 ordinary. It may have old keys, and hides its ordinary ones until that change is repeated"
            );
            let name = format!("reopened-{}", specs[0].group.id);
            LossRecord { description, since_ms: now_ms }.publish(session, &name).await?;
        }
    }
    Ok(())
}

/// What an operator chooses for a held bucket. The nodes delete the other shards.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HoldDecision {
    /// The bucket continues with the held shards.
    Adopt,
    /// It continues with those that the ring has.
    Discard,
}

/// Returns the epoch in which the bucket continues.
#[boxed]
pub async fn end_hold(
    session: &dyn Session,
    bucket: &str,
    decision: HoldDecision,
    now_ms: u64,
) -> Result<Epoch, Error> {
    let mut has_tried = false;
    for _ in 0..ATTEMPTS_MAX {
        session.sync().await?;
        let (mut view, versions) = read_with_versions(session).await?;
        let Some(held) = view.ring.buckets.held.remove(bucket) else {
            let reason = format!("bucket '{bucket}' is not held, so nothing was changed");
            return if has_tried { Ok(view.ring.epoch) } else { Err(Error::Invalid { reason }) };
        };
        // The record comes first, so that no backup is pruned after an interruption.
        let description = match decision {
            HoldDecision::Adopt => format!(
                "Bucket {bucket} has adopted its newer shards, without any writes that it took between the recovery \
                 and its hold, or that only lost replicas had"
            ),
            HoldDecision::Discard => format!("An operator discarded the newer shards of bucket {bucket}"),
        };
        let record = LossRecord { description, since_ms: now_ms };
        record.publish(session, &format!("held-{}", held.shards[0].group.id)).await?;

        let buckets = view.membership().buckets;
        let settings = buckets.settings(bucket.as_bytes()).with_transactions(true);
        let present = buckets.shards(bucket.as_bytes());
        let mut ring = view.ring;
        ring.epoch.counter += 1;
        ring.end_resharding(bucket, &held);
        let mut specs = match decision {
            HoldDecision::Adopt => {
                ring.add_closed_groups(present);
                ring.unclose(&held.shards);
                ring.adopt(bucket, &held, &settings)
            }
            HoldDecision::Discard => {
                ring.add_closed_groups(&held.shards);
                present.to_vec()
            }
        };
        for spec in &mut specs {
            if spec.group.phase != Phase::Creating {
                // Some stores have deleted these groups, or never had them. As new, empty voters they could outvote
                // the others, so the group must continue from its latest log.
                spec.group.phase = Phase::Recovering;
            } else if buckets.databases().creates_on_demand(bucket.as_bytes()) {
                // Its creation would fail while a node is down, and leave an ordinary database.
                spec.group.phase = Phase::Active;
            }
        }
        let mut changes = vec![];
        if !specs.is_empty() {
            let settings = BucketSettings { shards: specs.len() as u16, ..settings };
            changes.push(store_settings(session, &mut ring, bucket, &settings).await?);
            ring.set_groups(bucket, specs);
        }
        changes.splice(..0, ring_write(&ring, &versions)?);
        has_tried = true;
        if access::write(session, changes).await? == WriteOutcome::Applied {
            return Ok(ring.epoch);
        }
    }
    Err(Error::Contended { path: paths::RING })
}

async fn store_settings(
    session: &dyn Session,
    ring: &mut RingRecord,
    bucket: &str,
    settings: &BucketSettings,
) -> Result<Change, Error> {
    let path = paths::bucket(bucket)?;
    let new = BucketRecord { properties: ring.store_bucket(bucket, settings)?, epoch: ring.epoch, rest: Rest::new() };
    match access::read::<BucketRecord>(session, &path).await? {
        Some(record) => access::set(path, &BucketRecord { rest: record.value.rest, ..new }, &record.stat),
        None => access::create(path, &new, CreateMode::Persistent),
    }
}
