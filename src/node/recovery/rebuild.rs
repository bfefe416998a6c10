//! Decides when a damaged store may be replaced by an empty one, which the cluster then fills like a new disk.
//!
//! The cluster never takes a replaced store back, so this needs evidence that the data is safe elsewhere:
//!
//! 1. The other replicas of its data must be serving, and the Raft groups must work without this store.
//! 2. Those replicas read all their data, because their own damage may not have shown yet.
//! 3. The node takes a cluster-wide lock, and sends the other primaries every readable object that they lack, such as a
//!    write with W=1.
//! 4. It stops accepting writes, sends what it has accepted meanwhile, and checks the conditions again.
//!
//! A store that cannot be opened can send nothing, so the write quorums must show that the others have its writes. The
//! caller then stops the node and quarantines the store; nothing is deleted. While a condition fails, the node keeps
//! its store and its vote, and publishes the reason.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kv_config::Config;
use kv_coordination::SharedSession;
use kv_coordination::api::Session;
use kv_coordination::nookeeper::Nookeeper;
use kv_coordination::registry::losses::LossRecord;
use kv_coordination::registry::{self, RingMember, View, rebuild};
use kv_core::id::{ClusterId, NodeId, Partition, Start, StoreId};
use kv_core::mutant;
use kv_core::recovery::{self, Availability, Copies, DamageReport, Inventory, Step, StoreFacts};
use kv_storage::{Engine, Space, StorageError};
use kv_wire::dial::dial;
use kv_wire::handshake::{Hello, Role};
use tokio::time::sleep;

use super::survey::Verification;
use crate::actors::replica::HintGauge;
use crate::actors::replica::messages::Settle;
use crate::cluster::bootstrap::{ClusterMember, SharedHome, lock};
use crate::cluster::cluster_connection::ClusterConnection;
use crate::groups::{GroupFault, Services};
use crate::repair::anti_entropy::messages::PushAll;
use crate::runtime::env::{Moment, now};
use crate::store::readable;

const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long a node whose store cannot be opened waits for the others before it asks an operator to replace it.
const STARTUP_TIME: Duration = Duration::from_secs(30);
const VERIFICATION_POLL: Duration = Duration::from_millis(200);

#[derive(Debug, thiserror::Error)]
enum Obstacle {
    #[error(transparent)]
    Copies(#[from] recovery::Obstacle),
    /// Has the data directory.
    #[error(
        "it has the only copy of its keys; before you replace it, stop it and save the readable ones with \
         `kv-server rescue {} --to rescued`", .0.display()
    )]
    OnlyNode(PathBuf),
    #[error("it may have the only copy of writes with w=1")]
    UnreplicatedWrites,
    #[error("the coordination service would have no majority without it")]
    NeededVoter,
    /// Has a node that could vote instead.
    #[error("it is the only voter of the coordination service")]
    OnlyVoter(NodeId),
    #[error("a rebalance is running")]
    Rebalance,
    #[error("coordination.replace_after is \"never\"; run `kv-cli repair` before you replace it")]
    Disabled,
    #[error("its disk has no space for a second copy of the data; add some, or run `kv-cli repair` and replace it")]
    NoSpace,
    #[error("it has no session with the coordination service")]
    NoSession,
    #[error("the cluster's state is unknown: {0}")]
    Registry(#[from] registry::Error),
    #[error("another node is rebuilding its store first")]
    Locked,
    #[error("a backup or a snapshot is still reading the store")]
    InUse,
    #[error("a transactional bucket has no leader or lacks another replica")]
    Group,
    #[error("it has writes that it could not pass on to the other nodes yet; --new-disk would give them up")]
    Unsent,
}

impl Obstacle {
    /// The obstacles that are not named here end by themselves, or status lists their causes as problems of their own.
    fn step(&self, node: NodeId) -> Step {
        match self {
            Obstacle::OnlyNode(_) | Obstacle::UnreplicatedWrites | Obstacle::Disabled | Obstacle::NoSpace => {
                Step::ReplaceDisk { node }
            }
            Obstacle::OnlyVoter(other) => Step::SetVoters { nodes: vec![*other] },
            _ => Step::Wait,
        }
    }
}

pub(crate) struct Rebuild {
    config: Arc<Config>,
    cluster: ClusterId,
    start: Start,
    session: SharedSession,
    nookeeper: Option<Nookeeper>,
}

impl Rebuild {
    pub fn new(member: &ClusterMember, connection: &ClusterConnection) -> Rebuild {
        Rebuild {
            config: member.config.clone(),
            cluster: member.cluster,
            start: member.start,
            session: connection.session.clone(),
            nookeeper: connection.nookeeper.clone(),
        }
    }

    /// Whether a store that has failed to open with `error` may be quarantined.
    pub async fn may_replace_unopened(&self, home: &SharedHome, error: &StorageError) -> bool {
        let StorageError::Corrupt { path, detail, .. } = error else { return false };
        // An engine without any file may be on a disk that is not mounted.
        let is_empty = lock(home).engine_bytes() == 0;
        if is_empty || lock(home).can_salvage() && !mutant!(ReplaceCutStore) && !mutant!(RefuseCutStore) {
            return false;
        }
        let mut report =
            DamageReport { damage: format!("{} is damaged: {detail}", path.display()), ..Default::default() };
        log::error!("{}; checking whether other nodes have the data", report.damage);
        let began = now();
        while let Err(obstacle) = self.check_unopened(home).await {
            let step = match obstacle {
                Obstacle::OnlyNode(_) => return false,
                _ if mutant!(RefuseCutStore) => Step::Wait,
                // Another store that cannot be opened, or a transfer, may wait for this one in turn.
                Obstacle::Copies(_) | Obstacle::Rebalance if began.elapsed() >= STARTUP_TIME => {
                    Step::ReplaceDisk { node: self.node() }
                }
                _ => obstacle.step(self.node()),
            };
            self.wait(&mut report, &obstacle, step).await;
        }
        true
    }

    /// Resolves when the store of a running node may be quarantined. It accepts no writes from then on.
    pub async fn prepare(&self, services: &Arc<Services>, hints: &HintGauge, home: &SharedHome, damage: String) {
        let mut report = DamageReport { damage, ..DamageReport::default() };
        let began = now();
        let mut evidence_since = began;
        while let Err(obstacle) = self.hand_off(services, hints, home, evidence_since).await {
            services.gate.set_rebuilding(false);
            // Status must know all unreadable partitions, also those that were found before a restart.
            services.node.ensure_scrubbed(began.elapsed());
            // These obstacles follow the verification, which would otherwise be repeated without end.
            if !matches!(obstacle, Obstacle::Locked | Obstacle::InUse | Obstacle::Unsent) {
                evidence_since = now();
            }
            self.wait(&mut report, &obstacle, obstacle.step(self.node())).await;
        }
    }

    /// Publishes the obstacle, and pauses before the next attempt.
    async fn wait(&self, report: &mut DamageReport, obstacle: &Obstacle, step: Step) {
        self.unlock().await;
        report.step = Some(step);
        if std::mem::replace(&mut report.obstacle, obstacle.to_string()) != report.obstacle {
            log::error!(
                "{}, and this node cannot rebuild its store yet: {obstacle}. `kv-cli status` names the next step",
                report.damage
            );
        }
        if let Ok(session) = self.session()
            && let Err(error) = rebuild::publish_damage(&**session, self.node(), report).await
        {
            log::debug!("cannot publish the damage, will retry: {error}");
        }
        sleep(RETRY_DELAY).await;
    }

    async fn hand_off(
        &self,
        services: &Arc<Services>,
        hints: &HintGauge,
        home: &SharedHome,
        evidence_since: Moment,
    ) -> Result<(), Obstacle> {
        let check = async || {
            let view = self.read_registry().await?;
            let copies = services.node.survey_copies(view.inventory(), None).await;
            self.check_cluster(&view, &copies, home)?;
            self.check_store(services, hints).await.map(|()| (view.ring.epoch, copies))
        };
        // A node that must wait does not contend for the lock, whose changes every node watches.
        let (epoch, copies) = check().await?;
        self.verify_others(services, &copies, evidence_since).await?;
        if services.engine.has_snapshots() {
            return Err(Obstacle::InUse);
        }
        self.lock().await?;
        // The first pass does most of the work, so that the node refuses writes only briefly.
        push_all(services).await?;
        services.gate.set_rebuilding(true);
        for replica in services.node.replicas.iter() {
            replica.send(Settle).await.map_err(|_| Obstacle::Unsent)?;
        }
        let pushed_epoch = services.node.ring.load().ring.epoch;
        push_all(services).await?;
        // The session may have expired meanwhile.
        self.lock().await?;
        // Under another ring, a key may have other primaries or another N.
        let (last_epoch, copies) = check().await?;
        if last_epoch != epoch || pushed_epoch != epoch {
            return Err(Obstacle::Unsent);
        }
        if copies.may_lose_writes_with(self.start.store) {
            let node = self.node();
            let description = format!("Damage on node {node} may have destroyed the last copies of some writes");
            let record = LossRecord { description, since_ms: services.node.env.wall_ms() };
            record.publish(&**self.session()?, &format!("damage-{node}")).await?;
        }
        Ok(())
    }

    /// Waits until the other replicas have read their data.
    async fn verify_others(&self, services: &Services, copies: &Copies, since: Moment) -> Result<(), Obstacle> {
        let own = self.start.store;
        loop {
            if mutant!(DiscardDamagedReplica) {
                break;
            }
            let verification = Verification { stores: other_replicas(copies, own), within: since.elapsed() };
            let copies =
                services.node.survey_copies(self.read_registry().await?.inventory(), Some(&verification)).await;
            copies.check_others(own)?;
            let report = |store| copies.inventory.stores.get(store)?.report.as_ref();
            if verification.stores.iter().all(|store| report(store).is_some_and(|report| report.is_verified)) {
                break;
            }
            sleep(VERIFICATION_POLL).await;
        }
        Ok(())
    }

    async fn check_unopened(&self, home: &SharedHome) -> Result<(), Obstacle> {
        let own = self.start.store;
        let check = async || {
            let view = self.read_registry().await?;
            let raft = self.nookeeper.as_ref().map(Nookeeper::status);
            let voters = raft.iter().flat_map(|raft| raft.voters.keys()).map(|voter| voter.store).collect();
            let copies = Copies::of(Inventory { voters, ..view.inventory() });
            self.check_cluster(&view, &copies, home)?;
            if !copies.has_writes_elsewhere(own) && !mutant!(ReplaceCutStore) {
                return Err(Obstacle::UnreplicatedWrites);
            }
            let others = other_replicas(&copies, own);
            for other in view.ring.members.iter().filter(|member| others.contains(&member.store)) {
                if !self.is_serving(other).await {
                    return Err(recovery::Obstacle::Down(vec![other.node]).into());
                }
            }
            Ok(())
        };
        check().await?;
        self.lock().await?;
        check().await
    }

    /// Checks that the cluster can do without this store.
    fn check_cluster(&self, view: &View, copies: &Copies, home: &SharedHome) -> Result<(), Obstacle> {
        let own = self.start.store;
        if view.ring.members.len() == 1 {
            return Err(Obstacle::OnlyNode(self.config.node.data_dir.clone()));
        }
        let is_changing = self.nookeeper.as_ref().is_some_and(|nookeeper| nookeeper.status().changing);
        if is_changing || !copies.has_majority_without(own) {
            let is_only_voter = copies.voters.len() == 1 && view.roster().voters.len() < 3;
            let successor = next_voter(copies, own).filter(|_| is_only_voter);
            return Err(successor.map_or(Obstacle::NeededVoter, Obstacle::OnlyVoter));
        }
        if view.running().is_some() {
            return Err(Obstacle::Rebalance);
        }
        copies.check_others(own)?;
        if self.config.cluster.coordination.replace_after_ms.is_none() {
            return Err(Obstacle::Disabled);
        }
        self.check_space(home)
    }

    async fn read_registry(&self) -> Result<View, Obstacle> {
        Ok(registry::read(&**self.session()?).await?)
    }

    /// A node has a session before it has opened its store, but accepts a link only afterwards.
    async fn is_serving(&self, peer: &RingMember) -> bool {
        let role =
            Role::Peer { node: self.node(), cluster: self.cluster, start: self.start, callee: peer.store, arbiter: 0 };
        let hello = Hello::new(Some(self.config.cluster.name.clone()), role);
        let timeout = Duration::from_millis(self.config.node.timing.connect_timeout_ms);
        dial(&peer.address, &hello, timeout, &self.config.node.transport()).await.is_ok()
    }

    fn check_space(&self, home: &SharedHome) -> Result<(), Obstacle> {
        let home = lock(home);
        let needed = home.engine_bytes() + self.config.node.storage.disk_free_bytes_min;
        match home.free_space()() {
            Some(free) if free < needed => Err(Obstacle::NoSpace),
            _ => Ok(()),
        }
    }

    /// Checks the data that anti-entropy does not compare.
    async fn check_store(&self, services: &Arc<Services>, hints: &HintGauge) -> Result<(), Obstacle> {
        let faults = services.node.redis.groups.get().map_err(|_| Obstacle::Group)?.faults().await;
        if faults.iter().any(|fault| *fault != GroupFault::Behind(self.node())) {
            return Err(Obstacle::Group);
        }
        let view = services.node.ring.load_full();
        let engine = services.engine.clone();
        let store = self.start.store;
        let has_hints = !hints.targets().is_empty();
        let has_strays = services.node.env.workers().read(move || {
            let mut partitions = (0..view.ring.partitions()).map(|number| Partition(number as u16));
            has_hints && !readable::are_all_hints_lost(&*engine)
                || partitions
                    .any(|partition| !view.ring.owns(store, partition, u8::MAX) && may_have_keys(&*engine, partition))
        });
        if has_strays.await { Err(Obstacle::Unsent) } else { Ok(()) }
    }

    async fn lock(&self) -> Result<(), Obstacle> {
        if rebuild::try_lock(&**self.session()?, self.node()).await? { Ok(()) } else { Err(Obstacle::Locked) }
    }

    async fn unlock(&self) {
        if let Ok(session) = self.session()
            && let Err(error) = rebuild::unlock(&**session).await
        {
            log::debug!("cannot release the lock for rebuilds, will retry: {error}");
        }
    }

    fn session(&self) -> Result<Arc<Box<dyn Session>>, Obstacle> {
        self.session.load_full().ok_or(Obstacle::NoSession)
    }

    fn node(&self) -> NodeId {
        self.config.node.id
    }
}

/// A node that can take over the only vote. One that is about to rebuild its own store would only pass it back.
fn next_voter(copies: &Copies, own: StoreId) -> Option<NodeId> {
    let is_suitable = |(store, facts): &(&StoreId, &StoreFacts)| {
        let is_damaged = facts.report.as_ref().is_some_and(|report| report.is_damaged);
        let waits_for_this = || copies.check_others(own).is_ok() && copies.check_others(**store).is_err();
        **store != own && facts.availability == Availability::Up && (!is_damaged || waits_for_this())
    };
    copies.inventory.stores.iter().find(is_suitable).map(|(_, facts)| facts.node)
}

fn other_replicas(copies: &Copies, own: StoreId) -> BTreeSet<StoreId> {
    copies.sets_of(own).flat_map(|set| set.others(own)).map(|other| other.store).collect()
}

async fn push_all(services: &Services) -> Result<(), Obstacle> {
    let is_pushed = mutant!(RebuildWithoutPush) || services.node.anti_entropy.send(PushAll).await.unwrap_or(false);
    if is_pushed { Ok(()) } else { Err(Obstacle::Unsent) }
}

/// Ignores a corrupt range, which a scan also meets if it belongs to a neighboring partition.
fn may_have_keys(engine: &dyn Engine, partition: Partition) -> bool {
    !matches!(readable::any_key(engine, Space::Objects, &partition.0.to_be_bytes(), |_| true), Ok(false))
}
