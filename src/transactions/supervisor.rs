//! Creates, runs and discards a node's replica of one group.
//!
//! A replica is discarded only after the leader has committed a membership without it. Until then, one with damaged
//! records still votes, and one with a damaged log stays on the disk untouched. A read error that shows no damage
//! only stops the replica until it can be opened again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use kv_core::group::{GroupSpec, Phase};
use kv_core::sync::lock;
use kv_node::runtime::env::{Moment, now};
use kv_storage::{Batch, Space};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::group::Group;
use crate::host::{Host, Task};
use crate::leadership::Leadership;
use crate::message::Route;
use crate::raft::snapshot::Reader;
use crate::raft::storage::{Identity, Storage, seal};
use crate::raft::types::ReplicaId;
use crate::raft::{Log, Replica};
use crate::{election, lifecycle, quota};

const TICK_MS: u64 = 100;
/// How often a replica that should go asks whether it may.
const DISCARD_INTERVAL: Duration = Duration::from_millis(300);
const REOPEN_DELAY: Duration = Duration::from_secs(1);

struct Supervisor {
    group: Arc<Group>,
    host: Arc<Host>,
    /// Covers every replica that this store has had.
    storage: Arc<Storage>,
    /// Of the last replica. A founder that has discarded its replica must not start again with an empty log.
    last_generation: Option<u32>,
    discard_at: Moment,
    /// Set while a transient read error keeps the replica from running.
    reopen_at: Option<Moment>,
    leadership: Option<Leadership>,
    election: Task,
    maintenance: Vec<Task>,
}

/// Runs until the group is closed or the node stops.
pub async fn run(group: Arc<Group>, mut is_stopping: watch::Receiver<bool>) {
    let host = group.host.clone();
    let _tasks = [Task::spawn(group.clone().follow_leader()), Task::spawn(group.clone().confirm_replies())];
    let _bucket_tasks = (host.shard.index == 0)
        .then(|| [Task::spawn(lifecycle::drive(host.clone())), Task::spawn(quota::divide(host.clone()))]);
    let (storage, (leadership, election, maintenance)) = (Storage::new(host.clone(), None), Default::default());
    let mut supervisor = Supervisor {
        group,
        host,
        storage,
        last_generation: None,
        discard_at: now(),
        reopen_at: None,
        leadership,
        election,
        maintenance,
    };
    tokio::select! {
        biased;
        _ = is_stopping.wait_for(|is_stopping| *is_stopping) => {}
        _ = supervisor.supervise() => {}
    }
    if let Some(leadership) = supervisor.leadership.as_ref().filter(|_| supervisor.host.spec().is_some()) {
        leadership.hand_over(|_| true).await;
    }
    supervisor.stop_replica().await;
}

impl Supervisor {
    async fn supervise(&mut self) -> Result<(), String> {
        // Registration detects a data directory that was rolled back, whose replica must not vote.
        self.host.services.presence.clone().wait_for(Option::is_some).await.map_err(|error| error.to_string())?;
        self.load().await?;
        while let Some(spec) = self.host.spec() {
            if matches!(spec.phase, Phase::Active | Phase::Closing) {
                self.place(&spec).await?;
            }
            self.check_health().await;
            // All groups tick at the same moments, so that their heartbeats share system calls.
            let tick =
                sleep(Duration::from_millis(TICK_MS - self.host.node().env.uptime().as_millis() as u64 % TICK_MS));
            let Some(replica) = self.group.replica() else {
                (self.leadership, self.election) = Default::default();
                tick.await;
                continue;
            };
            let mut role = replica.raft.server_metrics();
            role.mark_unchanged();
            let next_index = replica.machine.applied().map_or(0, |applied| applied.index + 1);
            self.run_role(&replica).await;
            tokio::select! {
                biased;
                () = tick => {}
                Ok(()) = role.changed() => {}
                () = replica.machine.await_applied(next_index), if self.is_starting() => {}
            }
        }
        Ok(())
    }

    fn is_starting(&self) -> bool {
        self.leadership.as_ref().is_some_and(Leadership::is_starting)
    }

    async fn run_role(&mut self, replica: &Arc<Replica>) {
        let term = replica.elected_term();
        self.leadership.take_if(|leadership| Some(leadership.route.term) != term);
        if let Some(term) = term {
            self.election = Task::default();
            let new = || Leadership::new(self.group.clone(), replica.clone(), term);
            return self.leadership.get_or_insert_with(new).tick().await;
        }
        if self.group.live_leader(replica).is_some() {
            self.election = Task::default();
        } else if !self.election.is_running() {
            self.election = Task::spawn(election::campaign(self.group.clone(), replica.clone()));
        }
        let purged = lock(&self.group.local).purged;
        replica.purge(purged).await;
    }

    async fn load(&mut self) -> Result<(), String> {
        let identity = loop {
            match self.storage.read::<Identity>(&self.storage.identity_key()) {
                Err(reason) if self.storage.has_transient_error() => self.log_read_error(&reason),
                identity => break identity,
            }
            sleep(REOPEN_DELAY).await;
        };
        self.last_generation = identity.clone().ok().flatten().map(|identity| identity.generation);
        match identity {
            Ok(None) => {}
            Ok(Some(Identity { is_discarded: true, .. })) => {
                self.storage.remove_range(self.storage.key(b""), None).await?
            }
            Ok(Some(Identity { generation, incarnation, .. })) => self.open(generation, self.id(incarnation)).await,
            Err(reason) => {
                let generation = self.host.spec().map_or(0, |spec| spec.generation);
                lock(&self.group.local).stored = Some((generation, self.id(self.host.random())));
                self.on_damage(&reason);
            }
        }
        lock(&self.group.local).is_loaded = true;
        Ok(())
    }

    fn id(&self, incarnation: u64) -> ReplicaId {
        ReplicaId { store: self.host.store(), incarnation }
    }

    /// Creates or discards the replica, if that is due.
    async fn place(&mut self, spec: &GroupSpec) -> Result<(), String> {
        let (stored, own) = (lock(&self.group.local).stored, self.host.store());
        let (is_founder, is_target) = (spec.founders.contains(&own), self.host.targets().contains(&own));
        match stored {
            Some((generation, id)) if generation < spec.generation && is_founder => {
                log::warn!("bucket {}: recovering from a lost majority with this node's replica", self.host.name());
                self.stop_replica().await;
                self.create(spec, id, Some([id].into())).await
            }
            None if is_founder && self.last_generation < Some(spec.generation) => {
                let founders = spec.founders.iter().map(|&store| ReplicaId { store, incarnation: 0 });
                self.create(spec, self.id(0), Some(founders.collect())).await
            }
            None if is_target => self.create(spec, self.id(self.host.random()), None).await,
            Some((generation, _)) if generation < spec.generation || !is_target || self.group.is_damaged() => {
                self.discard_if_removed(spec).await
            }
            _ => Ok(()),
        }
    }

    async fn create(
        &mut self,
        spec: &GroupSpec,
        id: ReplicaId,
        voters: Option<BTreeSet<ReplicaId>>,
    ) -> Result<(), String> {
        let storage = Storage::new(self.host.clone(), Some(id.incarnation));
        let log = || Log::open(storage.clone(), id);
        match voters.map(|voters| log().map(|log| log.force_voters(voters))).transpose() {
            Ok(batch) => {
                self.write_identity(batch.unwrap_or_default(), (spec.generation, id), false).await?;
                self.open(spec.generation, id).await;
            }
            Err(reason) => self.on_failure(&storage, &reason),
        }
        Ok(())
    }

    async fn write_identity(
        &mut self,
        mut batch: Batch,
        (generation, id): (u32, ReplicaId),
        is_discarded: bool,
    ) -> Result<(), String> {
        let epoch = self.host.node().ring.load().ring.epoch;
        let identity = Identity { generation, incarnation: id.incarnation, epoch, is_discarded };
        batch.put(Space::Meta, self.storage.identity_key(), seal(&identity));
        self.last_generation = Some(generation);
        self.storage.write(batch).await
    }

    async fn open(&mut self, generation: u32, id: ReplicaId) {
        let storage = Storage::new(self.host.clone(), Some(id.incarnation));
        self.reopen_at = None;
        match Replica::open(storage.clone(), id, generation).await.map(Arc::new) {
            Ok(replica) => {
                self.maintenance =
                    vec![Task::spawn(replica.machine.clone().maintain()), Task::spawn(verify(replica.clone()))];
                lock(&self.group.local).replica = Some(replica);
            }
            Err(reason) => self.on_failure(&storage, &reason),
        }
        lock(&self.group.local).stored = Some((generation, id));
    }

    async fn stop_replica(&mut self) {
        (self.leadership, self.election, self.maintenance) = Default::default();
        let replica = lock(&self.group.local).replica.take();
        if let Some(replica) = replica {
            replica.stop().await;
        }
    }

    async fn check_health(&mut self) {
        let stored = self.reopen_at.take_if(|at| *at <= now()).and_then(|_| lock(&self.group.local).stored);
        if let Some((generation, id)) = stored {
            self.open(generation, id).await;
        }
        let Some(replica) = lock(&self.group.local).replica.clone() else { return };
        let fatal = replica.raft.metrics().borrow().running_state.as_ref().err().map(ToString::to_string);
        if let Some(reason) = replica.storage.damage() {
            self.on_damage(&reason);
        }
        if let Some(reason) = fatal {
            self.on_failure(&replica.storage, &reason);
            self.stop_replica().await;
        } else if self
            .leadership
            .as_ref()
            .is_some_and(|own| own.has_failed() && replica.elected_term() == Some(own.route.term))
        {
            // Requests are tied to a term, so the loop cannot restart within it. Reopening ends the term.
            self.stop_replica().await;
            self.open(replica.generation, replica.id).await;
        }
    }

    /// The replica that uses `storage` cannot run.
    fn on_failure(&mut self, storage: &Storage, reason: &str) {
        if storage.has_transient_error() {
            self.log_read_error(reason);
            self.reopen_at = Some(now() + REOPEN_DELAY);
        } else {
            self.on_damage(reason);
        }
    }

    fn log_read_error(&self, reason: &str) {
        log::warn!("bucket {}: cannot read this node's replica, will retry: {reason}", self.host.name());
    }

    fn on_damage(&self, reason: &str) {
        if !std::mem::replace(&mut lock(&self.group.local).is_damaged, true) {
            log::error!(
                "bucket {}: this node's replica is damaged: {reason}. It will be rebuilt from the others if they \
                 are healthy; check the disk",
                self.host.name()
            );
        }
    }

    async fn discard_if_removed(&mut self, spec: &GroupSpec) -> Result<(), String> {
        if now() < self.discard_at || self.leadership.is_some() {
            return Ok(());
        }
        let leading = self.group.find_leader(Route { generation: spec.generation, ..Route::default() }).await;
        self.discard_at = now() + DISCARD_INTERVAL;
        // The leader's answer must be newer than any membership that this replica knows.
        let known = self.group.replica().and_then(|replica| *replica.membership().log_id());
        let is_removed = leading.is_some_and(|leading| {
            leading.applied >= known && leading.members.iter().all(|id| id.store != self.host.store())
        });
        let Some(stored) = lock(&self.group.local).stored.filter(|_| is_removed) else { return Ok(()) };
        log::info!("bucket {}: discarding this node's replica, which is no longer a member", self.host.name());
        self.stop_replica().await;
        self.write_identity(Batch::default(), stored, true).await?;
        self.storage.remove_range(self.storage.key(b""), None).await?;
        let mut local = lock(&self.group.local);
        (local.stored, local.is_damaged) = (None, false);
        Ok(())
    }
}

/// Reads the whole replica once per `anti_entropy.verify_interval_ms`, so that damage is found before it is needed.
async fn verify(replica: Arc<Replica>) {
    let (host, config) = (&replica.storage.host, &replica.storage.host.node().config.node.anti_entropy);
    let mut wait_ms = host.random() % config.verify_interval_ms.max(1);
    if !config.enabled {
        return;
    }
    loop {
        sleep(Duration::from_millis(std::mem::replace(&mut wait_ms, config.verify_interval_ms))).await;
        let _turn = host.shared.verifying.lock().await;
        let Ok(mut reader) = Reader::open(&replica.machine, host.shared.verifications.clone()).await else { continue };
        while let Ok(Some(_)) = reader.next().await {}
    }
}
