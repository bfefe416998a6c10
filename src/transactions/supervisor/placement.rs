//! Creates, retires and discards a node's replicas of one group.
//!
//! A replica that must not vote again is *retired*: it may have lost entries or its vote, its log is damaged, or it is
//! from another generation. It stays on the disk until its successor on this store votes. Until then it may turn out to
//! be the best copy, from which a [recovery](crate::lifecycle) continues.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt;
use kv_core::group::{GroupSpec, Phase};
use kv_core::mutant;
use kv_core::sync::lock;
use kv_node::runtime::env::now;
use kv_storage::{Batch, Space};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::{REOPEN_DELAY, Supervisor};
use crate::host::Task;
use crate::membership::Voters;
use crate::message::{LeaderTerm, ReplicaStatus, Status};
use crate::raft::storage::{CREATED, Identity, Storage, seal};
use crate::raft::types::{Checkpoint, ReplicaId};
use crate::raft::{Log, Machine};

/// How often a replica that should go asks whether it may.
const DISCARD_INTERVAL: Duration = Duration::from_millis(300);

/// The replicas on this disk besides the current one.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct FormerReplicas {
    /// Its generation and its incarnation.
    pub retired: Option<(u32, u64)>,
    /// The incarnations whose records are being removed.
    discarded: Vec<u64>,
}

/// Stands for a retired replica that cannot be identified. It counts as one that cannot run and may have any log.
const UNKNOWN_INCARNATION: u64 = u64::MAX;

impl FormerReplicas {
    pub const UNREADABLE: FormerReplicas =
        FormerReplicas { retired: Some((0, UNKNOWN_INCARNATION)), discarded: vec![] };
}

impl Supervisor {
    /// Takes the step that is due, if any.
    pub(super) async fn place(&mut self, spec: &GroupSpec) -> Result<(), String> {
        self.sweep().await?;
        let is_active = matches!(spec.phase, Phase::Active | Phase::Closing) && !self.host.is_held();
        if is_active && self.group.is_founding(spec) {
            return self.found(spec).await;
        }
        if self.must_retire(spec, is_active) {
            self.retire().await?;
        }
        let has_replica = lock(&self.group.local).stored.is_some();
        let has_retired = self.former.retired.is_some();
        if !is_active {
            if self.host.is_loss_accepted() && self.group.has_unusable_replica() {
                self.discard_unusable().await?;
            }
        } else if !self.host.targets().contains(&self.host.store()) {
            if (has_replica || has_retired) && self.is_removed(spec).await {
                self.discard_current().await?;
                self.discard_retired().await?;
            }
        } else if !has_replica {
            self.create(spec, self.new_id(), None).await?;
        } else if has_retired && (self.is_voter() || mutant!(DiscardDamagedReplica)) {
            self.discard_retired().await?;
        }
        Ok(())
    }

    fn must_retire(&self, spec: &GroupSpec, is_active: bool) -> bool {
        let Some((generation, _)) = lock(&self.group.local).stored else { return false };
        let node = self.host.node();
        // With a lease the ring is current, so the coordination service has returned to an earlier state.
        let is_ahead = generation > spec.generation && node.lease.is_held(node.env.boot_time());
        let is_excluded = lock(&self.group.local).is_excluded;
        is_excluded
            || is_active && (generation < spec.generation || is_ahead)
            || mutant!(DiscardDamagedReplica) && self.group.is_damaged()
    }

    /// Whether the current replica has caught up, and the group has enough voters to serve.
    fn is_voter(&self) -> bool {
        self.group.replica().and_then(|replica| replica.quorum()).is_some_and(|quorum| {
            2 * (quorum.followers.len() + 1) > self.host.replication() && !self.group.is_damaged()
        })
    }

    /// Whether the leader has committed a membership without this store.
    async fn is_removed(&mut self, spec: &GroupSpec) -> bool {
        if now() < self.discard_at || self.leadership.is_some() {
            return false;
        }
        let leading = self.group.find_leader(LeaderTerm { generation: spec.generation, ..LeaderTerm::default() }).await;
        self.discard_at = now() + DISCARD_INTERVAL;
        // The leader's answer must be newer than any membership that this replica knows.
        let known = self.group.replica().and_then(|replica| *replica.membership().log_id());
        leading.is_some_and(|leading| {
            leading.is_serving
                && leading.applied >= known
                && leading.members.iter().all(|id| id.store != self.host.store())
        })
    }

    /// Writes the first entry of a generation.
    async fn found(&mut self, spec: &GroupSpec) -> Result<(), String> {
        // A recovery never chooses an excluded replica, so this one may have lost entries since it was chosen.
        let is_excluded = spec.generation > 0 && lock(&self.group.local).is_excluded;
        let Some(may_have_founded) = self.may_have_founded(spec).await else { return Ok(()) };
        if is_excluded || may_have_founded {
            self.retire().await?;
            return self.create(spec, self.new_id(), None).await;
        }
        if spec.generation == 0 {
            let founders = spec.founders.iter().map(|&store| ReplicaId { store, incarnation: 0 });
            return self.create(spec, self.id(0), Some(founders.collect())).await;
        }
        let name = self.host.name();
        log::warn!("bucket {name}: recovering from a lost majority with this node's replica");
        // This leaves the better of the two replicas, which is the one that the recovery has chosen.
        self.retire().await?;
        let retired = lock(&self.group.local).retired.clone();
        match retired {
            Some(retired) if retired.is_running && !self.is_behind_after_cut(&retired).await => {
                self.create(spec, retired.id, Some([retired.id].into())).await
            }
            // It has become unreadable or shorter since then, so the recovery must choose again.
            Some(_) => self.create(spec, self.new_id(), None).await,
            None => {
                let id = self.new_id();
                self.create(spec, id, Some([id].into())).await
            }
        }
    }

    /// Whether this store's journal was cut, and another store has a longer log.
    async fn is_behind_after_cut(&self, own: &ReplicaStatus) -> bool {
        if self.last_cut.is_none() {
            return false;
        }
        let statuses: Vec<_> = self.host.statuses(self.host.targets().into_iter().collect()).collect().await;
        let mut replicas = statuses.iter().flatten().flat_map(|status| status.replicas());
        replicas.any(|replica| replica.is_healthy() && replica.position() > own.position())
    }

    /// Whether the store may have begun this generation before, and has lost that. `None` until its peers can tell.
    async fn may_have_founded(&self, spec: &GroupSpec) -> Option<bool> {
        match self.last_cut {
            Some(cut) if cut.epoch >= spec.since => return Some(true),
            None if spec.generation == 0 => return Some(false),
            _ => {}
        }
        let peers = BTreeSet::from_iter(self.host.targets().into_iter().filter(|store| *store != self.host.store()));
        let statuses: Vec<_> = self.host.statuses(peers.clone()).collect().await;
        let statuses = Vec::from_iter(statuses.into_iter().flatten().filter(|status| status.epoch.is_some()));
        // Each founder of the first generation writes the first entry itself.
        let has_begun = statuses.iter().flat_map(Status::replicas).any(|replica| {
            replica.generation == spec.generation
                && replica.last_log.is_some_and(|last| spec.generation > 0 || last.index > 0)
        });
        // A snapshot has an old ring too, so the epoch of its cut does not show that the generation is new.
        (has_begun || self.last_cut.is_none() || statuses.len() == peers.len()).then_some(has_begun)
    }

    /// The ID of a replica that is about to be created.
    fn new_id(&self) -> ReplicaId {
        let id = self.id(self.host.random());
        if self.storage.engine().damage().is_some() {
            Storage::new(self.host.clone(), Some(id.incarnation)).note_new_area(Checkpoint::default().area);
        }
        id
    }

    /// Without `voters`, the replica waits for a leader to add it.
    async fn create(&mut self, spec: &GroupSpec, id: ReplicaId, voters: Option<Voters>) -> Result<(), String> {
        let storage = Storage::new(self.host.clone(), Some(id.incarnation));
        let forced = voters.map(|voters| Log::open_retired(storage.clone(), id).map(|log| log.force_voters(voters)));
        let mut batch = match forced.transpose() {
            Ok(batch) => batch.unwrap_or_default(),
            Err(reason) => {
                self.log_read_error(&reason);
                self.inspect_retired().await;
                return Ok(());
            }
        };
        storage.put(&mut batch, CREATED, &self.host.node().start.number);
        self.former.retired.take_if(|(_, incarnation)| *incarnation == id.incarnation);
        self.put_identity(&mut batch, spec.generation, id, false);
        self.write(batch).await?;
        self.open(spec.generation, id).await;
        let mut local = lock(&self.group.local);
        local.last_generation = Some(spec.generation);
        local.retired.take_if(|retired| retired.id == id);
        Ok(())
    }

    /// Stops the current replica for good. Of it and an earlier retired one, the better one stays.
    async fn retire(&mut self) -> Result<(), String> {
        let Some((generation, id)) = lock(&self.group.local).stored else { return Ok(()) };
        self.stop_replica().await;
        let current = self.inspect(generation, id).await;
        let earlier = lock(&self.group.local).retired.clone();
        let rank = |replica: &ReplicaStatus| (replica.is_running, replica.position());
        let is_empty = current.is_running && current.last_log.is_none();
        if is_empty || earlier.is_some_and(|earlier| rank(&earlier) > rank(&current)) {
            return self.discard_current().await;
        }
        let replaced = self.former.retired.replace((generation, id.incarnation));
        self.former.discarded.extend(replaced.map(|(_, incarnation)| incarnation));
        lock(&self.group.local).retired = Some(current);
        self.clear_current(generation, id).await
    }

    /// The status of a replica that does not run. `is_running` says whether it could. A replica that cannot run may be
    /// discarded, so this waits for a transient read error to end.
    async fn inspect(&self, generation: u32, id: ReplicaId) -> ReplicaStatus {
        let is_broken = self.broken == Some(id) || id.incarnation == UNKNOWN_INCARNATION;
        loop {
            let storage = Storage::new(self.host.clone(), Some(id.incarnation));
            let log = Log::open_retired(storage.clone(), id);
            let last_log = log.as_ref().ok().and_then(|log| log.last());
            let is_running = match log.and_then(|log| Machine::open(storage.clone(), log)).map(drop) {
                Err(reason) if !is_broken && storage.has_transient_error() => {
                    self.log_read_error(&reason);
                    sleep(REOPEN_DELAY).await;
                    continue;
                }
                opened => !is_broken && opened.is_ok(),
            };
            return ReplicaStatus { id, generation, is_running, last_log, ..ReplicaStatus::default() };
        }
    }

    pub(super) async fn inspect_retired(&self) {
        let retired = match self.former.retired {
            Some((generation, incarnation)) => Some(self.inspect(generation, self.id(incarnation)).await),
            None => None,
        };
        lock(&self.group.local).retired = retired;
    }

    /// An operator has given these replicas up.
    async fn discard_unusable(&mut self) -> Result<(), String> {
        if self.group.is_beyond_repair() {
            self.discard_current().await?;
        }
        if lock(&self.group.local).retired.as_ref().is_some_and(|retired| !retired.is_running) {
            self.discard_retired().await?;
        }
        Ok(())
    }

    async fn discard_current(&mut self) -> Result<(), String> {
        let Some((generation, id)) = lock(&self.group.local).stored else { return Ok(()) };
        let name = self.host.name();
        log::info!("bucket {name}: discarding this node's replica, which is no longer a member");
        self.stop_replica().await;
        self.former.discarded.push(id.incarnation);
        self.clear_current(generation, id).await
    }

    async fn discard_retired(&mut self) -> Result<(), String> {
        let Some((_, incarnation)) = self.former.retired.take() else { return Ok(()) };
        log::info!("bucket {}: discarding this node's former replica", self.host.name());
        self.former.discarded.push(incarnation);
        lock(&self.group.local).retired = None;
        self.write(Batch::default()).await
    }

    async fn clear_current(&mut self, generation: u32, id: ReplicaId) -> Result<(), String> {
        let mut batch = Batch::default();
        self.put_identity(&mut batch, generation, id, true);
        self.write(batch).await?;
        self.reopen_at = None;
        let mut local = lock(&self.group.local);
        local.stored = None;
        local.is_excluded = false;
        Ok(())
    }

    /// Removes the records of discarded replicas in the background, one replica at a time.
    async fn sweep(&mut self) -> Result<(), String> {
        if self.sweep.take_if(|task| !task.is_running()).is_some() {
            self.former.discarded.remove(0);
            self.write(Batch::default()).await?;
        }
        if let Some(incarnation) = self.former.discarded.first().filter(|_| self.sweep.is_none()) {
            let storage = Storage::new(self.host.clone(), Some(*incarnation));
            // Nothing closes this storage, so the removal cannot fail.
            self.sweep = Some(Task::spawn(async move { _ = storage.remove_range(storage.key(b""), None).await }));
        }
        Ok(())
    }

    fn put_identity(&self, batch: &mut Batch, generation: u32, id: ReplicaId, is_discarded: bool) {
        let epoch = self.host.node().ring.load().ring.epoch;
        let identity = Identity { generation, incarnation: id.incarnation, epoch, is_discarded };
        batch.put(Space::Meta, self.storage.identity_key(), seal(&identity));
    }

    /// Stores the former replicas together with the batch.
    async fn write(&self, mut batch: Batch) -> Result<(), String> {
        let exists = self.former.retired.is_some() || !self.former.discarded.is_empty();
        batch.changes.push((Space::Meta, self.storage.former_key().into(), exists.then(|| seal(&self.former))));
        self.storage.write(batch).await?;
        lock(&self.group.local).has_former_replicas = exists;
        Ok(())
    }
}
