//! Runs a node's replica of one group.
//!
//! A replica with damaged records keeps voting during its [repair](crate::repair). One whose log is damaged or cannot
//! be trusted stops, and `placement` replaces it. A read error that shows no damage only stops the replica until it can
//! be opened again.

mod placement;

use std::sync::Arc;
use std::time::Duration;

use kv_core::id::Epoch;
use kv_core::msgpack;
use kv_core::sync::lock;
use kv_node::recovery::journal_cut::LastCut;
use kv_node::runtime::env::{Moment, now};
use openraft::storage::RaftLogStorage;
use tokio::sync::watch;
use tokio::time::sleep;

use self::placement::FormerReplicas;
use crate::group::Group;
use crate::host::{Host, IDLE_INTERVAL, TICK, Task};
use crate::leadership::Leadership;
use crate::raft::snapshot::Reader;
use crate::raft::storage::{CREATED, Identity, Storage};
use crate::raft::types::ReplicaId;
use crate::raft::{Log, LogFault, Machine, RaftReplica};
use crate::rescue::numbers_after;
use crate::resharding::{copier, driver};
use crate::{election, lifecycle, quota, repair};

const REOPEN_DELAY: Duration = Duration::from_secs(1);

struct Supervisor {
    group: Arc<Group>,
    host: Arc<Host>,
    /// Covers every replica that this store has had.
    storage: Arc<Storage>,
    former: FormerReplicas,
    last_cut: Option<LastCut>,
    /// The last replica whose log turned out to be damaged.
    broken: Option<ReplicaId>,
    discard_at: Moment,
    /// Set while a transient read error keeps the replica from running.
    reopen_at: Option<Moment>,
    leadership: Option<Leadership>,
    election: Task,
    maintenance: Vec<Task>,
    /// `None` until the replica's damage has been logged.
    repair: Option<Task>,
    sweep: Option<Task>,
    /// Those of the whole bucket, while this is the first of the shards that serve it.
    bucket_tasks: Option<[Task; 3]>,
    /// With the plan that it copies for.
    copier: Option<(Epoch, Task)>,
}

/// Runs until the group is removed or the node stops.
pub async fn run(group: Arc<Group>, mut is_stopping: watch::Receiver<bool>) {
    let host = group.host.clone();
    let _tasks = [Task::spawn(group.clone().follow_leader()), Task::spawn(group.clone().confirm_replies())];
    let mut supervisor = Supervisor {
        group,
        storage: Storage::new(host.clone(), None),
        host,
        former: FormerReplicas::default(),
        last_cut: None,
        broken: None,
        discard_at: now(),
        reopen_at: None,
        leadership: None,
        election: Task::default(),
        maintenance: vec![],
        repair: None,
        sweep: None,
        bucket_tasks: None,
        copier: None,
    };
    supervisor.update_bucket_tasks();
    tokio::select! {
        biased;
        _ = is_stopping.wait_for(|is_stopping| *is_stopping) => {}
        _ = supervisor.supervise() => {}
    }
    supervisor.group.client.tracker.wake_unrouted();
    match &supervisor.leadership {
        Some(leadership) if supervisor.host.spec().is_some() => leadership.hand_over(|_| true).await,
        Some(leadership) => leadership.drain().await,
        None => {}
    }
    supervisor.stop_replica().await;
}

impl Supervisor {
    async fn supervise(&mut self) -> Result<(), String> {
        // Registration detects a data directory that was rolled back, whose replica must not vote.
        let mut presence = self.host.services.presence.clone();
        presence.wait_for(Option::is_some).await.map_err(|error| error.to_string())?;
        self.load().await?;
        while let Some(spec) = self.host.spec() {
            presence.mark_unchanged();
            self.update_bucket_tasks();
            self.check_health().await;
            self.place(&spec).await?;
            let mut tick = sleep(self.host.until_tick(TICK));
            let Some(replica) = self.group.replica() else {
                (self.leadership, self.election) = Default::default();
                self.copier = None;
                tick.await;
                continue;
            };
            let mut role = replica.raft.server_metrics();
            role.mark_unchanged();
            let next_index = replica.machine.applied().map_or(0, |applied| applied.index + 1);
            self.run_role(&replica).await;
            let is_copied = self.update_copier(&replica);
            let is_idle =
                !is_copied && self.host.is_only_node() && self.leadership.as_ref().is_some_and(Leadership::is_idle);
            if is_idle {
                tick = sleep(self.host.until_tick(IDLE_INTERVAL));
            }
            tokio::select! {
                biased;
                () = tick => {}
                Ok(()) = role.changed() => {}
                () = replica.machine.await_applied(next_index), if is_idle || self.is_starting() => {}
                true = self.host.until_cluster_changes(&mut presence), if is_idle => {}
            }
        }
        Ok(())
    }

    fn update_bucket_tasks(&mut self) {
        if self.host.shard.index > 0 || self.group.is_closed() {
            self.bucket_tasks = None;
        } else if self.bucket_tasks.is_none() {
            let host = || self.host.clone();
            self.bucket_tasks = Some([
                Task::spawn(lifecycle::drive(host())),
                Task::spawn(quota::divide(host())),
                Task::spawn(driver::drive(host())),
            ]);
        }
    }

    /// Returns whether the group is being copied to new shards.
    fn update_copier(&mut self, replica: &Arc<RaftReplica>) -> bool {
        let plan = self.group.copied_in();
        let has_copier = self.group.live_copier().is_some();
        self.copier.take_if(|(began, task)| Some(*began) != plan || !task.is_running());
        let Some(plan) = plan else { return false };
        if self.copier.is_none() && !has_copier && self.group.leader().is_some() && !self.group.is_damaged() {
            self.copier = Some((plan, Task::spawn(copier::run(self.group.clone(), replica.clone(), plan))));
        }
        true
    }

    fn is_starting(&self) -> bool {
        self.leadership.as_ref().is_some_and(Leadership::is_starting)
    }

    async fn run_role(&mut self, replica: &Arc<RaftReplica>) {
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
        let start = self.host.node().start.number;
        let epoch = self.host.node().ring.load().ring.epoch;
        let decode = |stored: bytes::Bytes| msgpack::decode(&stored).map_err(|error| error.to_string());
        let last_cut = self.read(|storage| storage.get(LastCut::KEY)?.map(decode).transpose()).await;
        self.last_cut = last_cut.unwrap_or(Some(LastCut { start, epoch }));
        let former = self.read(|storage| storage.read(&storage.former_key())).await;
        let has_former = !matches!(former, Ok(None));
        self.former = former.map_or(FormerReplicas::UNREADABLE, Option::unwrap_or_default);
        self.inspect_retired().await;

        let identity = self.read(|storage| storage.read::<Identity>(&storage.identity_key())).await;
        let mut last_generation = identity.clone().ok().flatten().map(|identity| identity.generation);
        match identity {
            Ok(None) => {}
            Ok(Some(Identity { is_discarded: true, .. })) if has_former => {}
            Ok(Some(Identity { is_discarded: true, .. })) => {
                self.storage.remove_range(self.storage.key(b""), None).await?
            }
            Ok(Some(Identity { generation, incarnation, .. })) if self.predates_cut(incarnation) => {
                lock(&self.group.local).stored = Some((generation, self.id(incarnation)));
                self.exclude("its journal has lost writes");
            }
            Ok(Some(Identity { generation, incarnation, .. })) => self.open(generation, self.id(incarnation)).await,
            Err(reason) => {
                let generation = self.host.spec().map_or(0, |spec| spec.generation);
                let id = match self.find_only_replica() {
                    Some(incarnation) => self.id(incarnation),
                    None => *self.broken.insert(self.id(self.host.random())),
                };
                lock(&self.group.local).stored = Some((generation, id));
                last_generation = Some(generation);
                self.exclude(&reason);
            }
        }
        let mut local = lock(&self.group.local);
        local.last_generation = last_generation;
        local.has_former_replicas = has_former;
        local.is_loaded = true;
        Ok(())
    }

    /// Finds the replica whose identity is unreadable. It may have been retired, so it must not vote again, but a
    /// recovery can continue from it. With other nodes, its unknown generation would make their logs incomparable.
    fn find_only_replica(&self) -> Option<u64> {
        if !self.host.is_only_node() {
            return None;
        }
        let engine = &**self.storage.engine();
        let [incarnation] = numbers_after(engine, &self.storage.key(b"")).ok()?[..] else { return None };
        // The removal of a discarded replica begins with the bounds of its log.
        let storage = Storage::new(self.host.clone(), Some(incarnation));
        Log::open_retired(storage, self.id(incarnation)).ok()?.last().map(|_| incarnation)
    }

    /// Repeats a read until it succeeds or shows damage.
    async fn read<T>(&self, read: impl Fn(&Storage) -> Result<T, String>) -> Result<T, String> {
        loop {
            match read(&self.storage) {
                Err(reason) if self.storage.has_transient_error() => self.log_read_error(&reason),
                result => return result,
            }
            sleep(REOPEN_DELAY).await;
        }
    }

    fn predates_cut(&self, incarnation: u64) -> bool {
        self.last_cut.is_some_and(|cut| {
            let storage = Storage::new(self.host.clone(), Some(incarnation));
            !storage.read(&storage.key(CREATED)).is_ok_and(|created: Option<u64>| created >= Some(cut.start))
        })
    }

    fn id(&self, incarnation: u64) -> ReplicaId {
        ReplicaId { store: self.host.store(), incarnation }
    }

    async fn open(&mut self, generation: u32, id: ReplicaId) {
        let storage = Storage::new(self.host.clone(), Some(id.incarnation));
        self.reopen_at = None;
        match RaftReplica::open(storage.clone(), id, generation).await.map(Arc::new) {
            Ok(replica) => {
                self.maintenance =
                    vec![Task::spawn(replica.machine.clone().maintain()), Task::spawn(verify(replica.clone()))];
                lock(&self.group.local).replica = Some(replica);
            }
            Err(reason) => self.on_failure(id, &storage, &reason).await,
        }
        lock(&self.group.local).stored = Some((generation, id));
    }

    async fn stop_replica(&mut self) {
        (self.leadership, self.election, self.maintenance) = Default::default();
        self.repair = None;
        self.copier = None;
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
        self.check_records(&replica);
        if let Some(reason) = fatal {
            self.stop_replica().await;
            self.on_failure(replica.id, &replica.storage, &reason).await;
        } else if let Some(fault) = replica.log_fault.get() {
            self.stop_replica().await;
            self.on_log_fault(*fault).await;
        } else if self
            .leadership
            .as_ref()
            .is_some_and(|own| own.has_failed() && replica.elected_term() == Some(own.route.term))
        {
            // Requests are tied to a term, so the loop cannot restart within it. Reopening ends the term.
            self.stop_replica().await;
            replica.log.await_writes().await;
            self.open(replica.generation, replica.id).await;
        }
    }

    /// The replica that uses `storage` cannot run.
    async fn on_failure(&mut self, id: ReplicaId, storage: &Storage, reason: &str) {
        if storage.has_transient_error() {
            self.log_read_error(reason);
            self.reopen_at = Some(now() + REOPEN_DELAY);
        } else if Log::stored_vote(storage).is_err() {
            self.exclude(reason);
        } else if self.purge_checkpointed(id).await.is_some() {
            self.log_read_error(reason);
            self.reopen_at = Some(now());
        } else {
            self.broken = Some(id);
            self.exclude(reason);
        }
    }

    /// A log keeps entries for lagging followers, which can get a snapshot instead. Damage to those entries must not
    /// cost the replica. `None` if there are none.
    async fn purge_checkpointed(&self, id: ReplicaId) -> Option<()> {
        let storage = Storage::new(self.host.clone(), Some(id.incarnation));
        let mut log = Log::open(storage.clone(), id).ok()?;
        let applied = Machine::open(storage, log.clone()).ok()?.applied();
        let applied = applied.filter(|applied| Some(applied.index) > log.purged())?;
        log.purge(applied).await.ok()
    }

    fn log_read_error(&self, reason: &str) {
        log::warn!("bucket {}: cannot read this node's replica, will retry: {reason}", self.host.name());
    }

    fn check_records(&mut self, replica: &Arc<RaftReplica>) {
        let Some(reason) = replica.storage.damage() else {
            self.repair = None;
            return;
        };
        if self.repair.is_none() {
            self.log_damage(&reason);
        }
        let repair = self.repair.get_or_insert_default();
        if !repair.is_running() {
            *repair = Task::spawn(repair::run(self.group.clone(), replica.clone()));
        }
    }

    async fn on_log_fault(&self, fault: LogFault) {
        match fault {
            LogFault::Reverted => self.exclude("its Raft log has lost entries that it had acknowledged"),
            LogFault::Diverged => {
                self.exclude("the other replicas have returned to an earlier state and continued from there");
                let node = self.host.node();
                let id = node.config.node.id;
                let bucket = self.host.bucket_name();
                let description =
                    format!("Bucket {bucket} continued from an earlier state, without writes that node {id} had");
                node.publish_loss(&format!("shard-{}", self.host.group), description).await;
            }
        }
    }

    /// The replica must not take part in Raft again.
    fn exclude(&self, reason: &str) {
        lock(&self.group.local).is_excluded = true;
        self.log_damage(reason);
    }

    fn log_damage(&self, reason: &str) {
        log::error!(
            "bucket {}: this node's replica is damaged: {reason}. It keeps its data until it has a whole copy again; \
             check the disk",
            self.host.name()
        );
    }
}

/// Reads the whole replica once per `anti_entropy.verify_interval_ms`, so that damage is found before it is needed.
async fn verify(replica: Arc<RaftReplica>) {
    let (host, config) = (&replica.storage.host, &replica.storage.host.node().config.node.anti_entropy);
    let mut wait_ms = host.random() % config.verify_interval_ms.max(1);
    if !config.enabled {
        return;
    }
    loop {
        sleep(Duration::from_millis(std::mem::replace(&mut wait_ms, config.verify_interval_ms))).await;
        let _turn = host.shared.verifying.lock().await;
        let Ok(reader) = Reader::open(&replica.machine, host.shared.verifications.clone()).await else { continue };
        // The reader marks a damaged replica.
        _ = reader.verify().await;
    }
}
