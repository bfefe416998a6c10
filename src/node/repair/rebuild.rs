//! Decides when a damaged store may be replaced by an empty one, which the cluster then fills like a new disk.
//!
//! The cluster never takes a replaced store back, so this needs evidence that the data is safe elsewhere:
//!
//! 1. The node takes a cluster-wide lock. Every key must have another replica, all of them must be serving, and the
//!    Raft groups must work without this store.
//! 2. It sends the other primaries every readable object that they lack, such as a write with W=1.
//! 3. It stops accepting writes, sends what it has accepted meanwhile, and checks the conditions again.
//!
//! A store that cannot be opened gets only the first step. The caller then stops the node and quarantines the store;
//! nothing is deleted. While a condition fails, the node keeps its store and publishes the reason.

use std::sync::Arc;
use std::time::Duration;

use kv_config::Config;
use kv_coordination::SharedSession;
use kv_coordination::api::Session;
use kv_coordination::nookeeper::Nookeeper;
use kv_coordination::registry::rebuild::{self, DamageReport};
use kv_coordination::registry::{self, RingMember};
use kv_core::id::{ClusterId, Epoch, NodeId, Partition, Start};
use kv_core::mutant;
use kv_storage::{Engine, Space, StorageError, behind_damage};
use kv_wire::dial::dial;
use kv_wire::handshake::{Hello, Role};
use tokio::time::sleep;

use super::anti_entropy::messages::PushAll;
use crate::actors::replica::HintGauge;
use crate::actors::replica::messages::Settle;
use crate::cluster::bootstrap::{ClusterMember, SharedHome, lock};
use crate::cluster::cluster_connection::ClusterConnection;
use crate::groups::{GroupFault, Services};
use crate::runtime::env::now;

const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long a node whose store cannot be opened waits for the others, which may be starting too.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(30);

const BY_HAND: &str = "stop the node, move its data directory to another disk, and start it with --new-disk";

#[derive(Debug, thiserror::Error)]
enum Obstacle {
    #[error(transparent)]
    Cluster(#[from] rebuild::Obstacle),
    #[error("coordination.replace_after is \"never\"")]
    Disabled,
    #[error("its disk has no space for a second copy of the data")]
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
    #[error("it has writes that it could not pass on to the other nodes yet")]
    Unsent,
}

impl Obstacle {
    /// What an operator can do while the node runs.
    fn advice(&self) -> String {
        use rebuild::Obstacle::{NeededVoter, NodeDown, OnlyCopy, Rebalance, UnreplicatedBucket};
        match self {
            Obstacle::Cluster(OnlyCopy) => "Save the readable keys with `kv-cli backup`, and restore them into a new \
                                            cluster; see \"A damaged store\" in docs/operations/recovery.md"
                .into(),
            Obstacle::Cluster(UnreplicatedBucket(_)) => {
                format!("Save the readable ones with `kv-cli backup`, then {BY_HAND}, and restore the backup")
            }
            Obstacle::Cluster(NeededVoter) => {
                "Start the other voters, or name others with `kv-cli cluster voters`".into()
            }
            Obstacle::Cluster(NodeDown(node)) => format!("Start or replace node {node}"),
            Obstacle::Cluster(Rebalance) => "`kv-cli cluster watch` shows what that waits for".into(),
            Obstacle::Disabled => format!("Run `kv-cli repair`, then {BY_HAND}"),
            Obstacle::NoSpace => format!("Add space, or run `kv-cli repair`, then {BY_HAND}"),
            Obstacle::NoSession | Obstacle::Registry(_) => "`kv-cli cluster status` shows the cause".into(),
            Obstacle::Locked | Obstacle::InUse => "It continues by itself afterwards".into(),
            Obstacle::Group => "`kv-cli status` shows that bucket".into(),
            Obstacle::Unsent => format!("It keeps trying. To give those writes up, {BY_HAND}"),
        }
    }

    fn needs_operator(&self) -> bool {
        use rebuild::Obstacle::{OnlyCopy, UnreplicatedBucket};
        matches!(self, Obstacle::Disabled | Obstacle::NoSpace | Obstacle::Cluster(OnlyCopy | UnreplicatedBucket(_)))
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
        if lock(home).engine_bytes() == 0 {
            return false;
        }
        log::error!("{} is damaged: {detail}; checking whether other nodes have the data", path.display());
        let deadline = now() + STARTUP_TIMEOUT;
        loop {
            let Err(obstacle) = self.check_unopened(home).await else { return true };
            self.unlock().await;
            if obstacle.needs_operator() || now() >= deadline {
                log::error!("this node cannot rebuild its store: {obstacle}");
                return false;
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Resolves when the store of a running node may be quarantined. It accepts no writes from then on.
    pub async fn prepare(&self, services: &Arc<Services>, hints: &HintGauge, home: &SharedHome, damage: String) {
        let mut report = DamageReport { damage, obstacle: String::new() };
        while let Err(obstacle) = self.hand_off(services, hints, home).await {
            services.gate.set_rebuilding(false);
            self.unlock().await;
            let explanation = format!("{obstacle}. {}", obstacle.advice());
            if report.obstacle != explanation {
                log::error!("{}, and this node cannot rebuild its store yet: {explanation}", report.damage);
                report.obstacle = explanation;
            }
            if let Ok(session) = self.session()
                && let Err(error) = report.publish(&**session, self.node()).await
            {
                log::debug!("cannot publish the damage, will retry: {error}");
            }
            sleep(RETRY_DELAY).await;
        }
    }

    async fn hand_off(&self, services: &Arc<Services>, hints: &HintGauge, home: &SharedHome) -> Result<(), Obstacle> {
        let check = async || {
            let (epoch, sources) = self.check_cluster(home).await?;
            if let Some(down) = sources.iter().find(|source| !services.is_reachable(0, source.store)) {
                return Err(rebuild::Obstacle::NodeDown(down.node).into());
            }
            self.check_store(services, hints).await.map(|()| epoch)
        };
        // A node that must wait does not contend for the lock, whose changes every node watches.
        let epoch = check().await?;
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
        if check().await? == epoch && pushed_epoch == epoch { Ok(()) } else { Err(Obstacle::Unsent) }
    }

    async fn check_unopened(&self, home: &SharedHome) -> Result<(), Obstacle> {
        self.check_cluster(home).await?;
        self.lock().await?;
        let (_, sources) = self.check_cluster(home).await?;
        for source in sources {
            if !self.is_serving(&source).await {
                return Err(rebuild::Obstacle::NodeDown(source.node).into());
            }
        }
        Ok(())
    }

    /// Checks that the cluster can do without this store. Returns the ring's epoch, and the members that have the data.
    async fn check_cluster(&self, home: &SharedHome) -> Result<(Epoch, Vec<RingMember>), Obstacle> {
        let view = registry::read(&**self.session()?).await?;
        let raft = self.nookeeper.as_ref().map(Nookeeper::status);
        let voters = Vec::from_iter(raft.iter().flat_map(|raft| raft.voters.keys()).map(|voter| voter.store));
        let sources = rebuild::sources(&view, self.start.store, &voters)?;
        if raft.is_some_and(|raft| raft.changing) {
            return Err(rebuild::Obstacle::NeededVoter.into());
        }
        if self.config.cluster.coordination.replace_after_ms.is_none() {
            return Err(Obstacle::Disabled);
        }
        self.check_space(home)?;
        Ok((view.ring.epoch, sources))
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
        let has_strays = services.node.env.workers().read(move || {
            let mut partitions = (0..view.ring.partitions()).map(|number| Partition(number as u16));
            partitions.any(|partition| !view.ring.owns(store, partition, u8::MAX) && may_have_keys(&*engine, partition))
        });
        if has_strays.await || !hints.targets().is_empty() { Err(Obstacle::Unsent) } else { Ok(()) }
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

async fn push_all(services: &Services) -> Result<(), Obstacle> {
    let is_pushed = mutant!(RebuildWithoutPush) || services.node.anti_entropy.send(PushAll).await.unwrap_or(false);
    if is_pushed { Ok(()) } else { Err(Obstacle::Unsent) }
}

/// Ignores a corrupt range, which a scan also meets if it belongs to a neighboring partition.
fn may_have_keys(engine: &dyn Engine, partition: Partition) -> bool {
    let prefix = partition.0.to_be_bytes();
    let first = |after: Option<&[u8]>| engine.scan(Space::Objects, &prefix, after, 1);
    let found = match first(None) {
        Err(StorageError::Corrupt { .. }) => match behind_damage(engine, Space::Objects, &prefix, None) {
            Some(after) => first(Some(&after)),
            None => return false,
        },
        found => found,
    };
    !found.is_ok_and(|entries| entries.is_empty())
}
