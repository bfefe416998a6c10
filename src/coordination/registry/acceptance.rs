//! Records that an operator gives up the data without a usable copy.
//!
//! A partition continues once all its stores are marked. A shard enters [`Phase::Recovering`] with a mark for its
//! generation, so the mark ends with that recovery.

use std::collections::{BTreeMap, BTreeSet};

use kv_core::group::Phase;
use kv_core::recovery::Losses;
use kv_wire::boxed;
use serde_json::Value;

use super::access::{self, ATTEMPTS_MAX, WriteOutcome};
use super::error::Error;
use super::losses::LossRecord;
use super::paths;
use super::reading::read_with_versions;
use super::records::{RingRecord, StoreRecord};
use crate::api::Session;

/// The field of a [`StoreRecord`] with the start that the acceptance applies to. A store that returns is needed again.
pub(super) const LOSS_ACCEPTED: &str = "loss_accepted";

impl StoreRecord {
    pub fn is_loss_accepted(&self) -> bool {
        self.rest.get(LOSS_ACCEPTED).and_then(Value::as_u64) == Some(self.start)
    }
}

impl RingRecord {
    pub fn accepted_groups(&self) -> BTreeSet<u64> {
        self.accepted_generations().into_keys().collect()
    }

    fn accepted_generations(&self) -> BTreeMap<u64, u32> {
        let groups = self.groups().values().flatten().map(|spec| (spec.group.id, spec.group.generation));
        groups.filter(|(id, generation)| self.buckets.accepted_groups.get(id) == Some(generation)).collect()
    }

    fn accept_shards(&mut self, losses: &Losses) {
        let mut marks = self.accepted_generations();
        for (bucket, before) in self.groups().clone() {
            let mut specs = before.clone();
            for spec in specs.iter_mut().filter(|spec| losses.shards.iter().any(|lost| lost.group == spec.group.id)) {
                spec.group.phase = Phase::Recovering;
                marks.insert(spec.group.id, spec.group.generation);
            }
            if specs != before {
                self.set_groups(&bucket, specs);
            }
        }
        self.buckets.accepted_groups = marks;
    }
}

/// The caller must have checked that these are the current losses.
#[boxed]
pub async fn accept_losses(session: &dyn Session, losses: &Losses, now_ms: u64) -> Result<(), Error> {
    // The record comes first, so that no backup is pruned after an interruption.
    let record = LossRecord { description: format!("An operator accepted the loss of {losses}"), since_ms: now_ms };
    record.publish(session, &format!("accepted-{now_ms}")).await?;
    for _ in 0..ATTEMPTS_MAX {
        let (mut view, versions) = read_with_versions(session).await?;
        view.ring.epoch.counter += 1;
        view.ring.accept_shards(losses);
        let mut changes = vec![access::set(paths::path(paths::RING)?, &view.ring, &versions.ring)?];
        for store in &losses.stores {
            if let Some((record, stat)) = view.stores.get_mut(store).zip(versions.stores.get(store)) {
                record.rest.insert(LOSS_ACCEPTED.into(), record.start.into());
                changes.push(access::set(paths::store(*store)?, record, stat)?);
            }
        }
        if access::write(session, changes).await? == WriteOutcome::Applied {
            return Ok(());
        }
    }
    Err(Error::Contended { path: paths::RING })
}
