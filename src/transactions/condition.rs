//! The condition of a node's replicas of a group, as recovery needs it.

use std::sync::atomic::Ordering;

use kv_core::group::{GroupSpec, Phase};
use kv_core::recovery::{CopyState, StoreReport};
use kv_core::sync::lock;

use crate::group::Group;
use crate::message::RecoveryStatus;
use crate::raft::snapshot::Reader;

impl Group {
    pub(crate) fn is_damaged(&self) -> bool {
        let local = lock(&self.local);
        local.is_excluded || local.replica.as_ref().is_some_and(|replica| replica.storage.damage().is_some())
    }

    /// Whether this store has yet to write the first entry of the generation.
    pub(crate) fn is_founding(&self, spec: &GroupSpec) -> bool {
        spec.founders.contains(&self.host.store()) && lock(&self.local).last_generation < Some(spec.generation)
    }

    pub(crate) fn is_beyond_repair(&self) -> bool {
        lock(&self.local).replica.as_ref().is_some_and(|replica| replica.is_beyond_repair.load(Ordering::Relaxed))
    }

    pub(crate) fn has_unusable_replica(&self) -> bool {
        self.is_beyond_repair() || lock(&self.local).retired.as_ref().is_some_and(|retired| !retired.is_running)
    }

    /// Whether this store has given up a vote that the group may need.
    pub(crate) fn may_need_recovery(&self) -> bool {
        let is_empty = self.replica().is_some_and(|replica| replica.log.last().is_none());
        // A leader can copy its state to this replica, although it cannot commit without the lost one.
        let replaces_voter = self.replica().is_some_and(|replica| {
            replica.membership().voter_ids().any(|id| id.store == replica.id.store && id != replica.id)
        });
        is_empty && self.heard_leader().is_none() || replaces_voter || lock(&self.local).retired.is_some()
    }

    pub(crate) fn recovery_status(&self) -> RecoveryStatus {
        let retired = lock(&self.local).retired.clone();
        RecoveryStatus {
            retired,
            is_founding: self.host.spec().is_some_and(|spec| self.is_founding(&spec)),
            is_store_damaged: self.host.services.engine.damage().is_some(),
            has_unusable_replica: self.has_unusable_replica(),
        }
    }

    pub(crate) fn describe(&self, report: &mut StoreReport) {
        let Some(spec) = self.host.spec() else { return };
        let awaits_acceptance = spec.phase == Phase::Recovering && lock(&self.local).blocked_since == Some(spec.since);
        if (awaits_acceptance || self.is_beyond_repair()) && !self.host.is_loss_accepted() {
            report.blocked_groups.insert(spec.id);
        }
        let state = match self.replica_status() {
            _ if !self.host.targets().contains(&self.host.store()) => return,
            None if lock(&self.local).retired.is_none() => return,
            Some(own) if own.is_running && own.is_damaged => CopyState::Damaged,
            Some(own) if own.generation == spec.generation && own.is_voter() => CopyState::Whole,
            _ => CopyState::CatchingUp,
        };
        report.shards.insert(spec.id, state);
    }

    /// Reads the whole replica. False if it is still unknown whether that is damaged.
    pub(crate) async fn verify(&self) -> bool {
        let Some(replica) = self.replica() else { return lock(&self.local).is_loaded };
        let Ok(reader) = Reader::open(&replica.machine, self.host.shared.transfers.clone()).await else { return false };
        replica.machine.repair_records().await.is_ok() && (reader.verify().await.is_ok() || self.is_damaged())
    }
}
