//! Creates or joins a cluster that uses an external coordination service: ZooKeeper, or one supplied by a test.
//!
//! A node that joins has no cluster file. A member tells it where ZooKeeper is, and it saves that on its disk.

use std::collections::BTreeMap;
use std::time::Duration;

use kv_config::CoordinationKind;
use kv_coordination::api::{self, Service, Session};
use kv_coordination::registry;
use kv_coordination::tree::PathError;
use kv_coordination::zookeeper::ZooKeeper;
use kv_core::id::ClusterId;
use kv_core::msgpack;
use kv_wire::handshake::Keeper;
use kv_wire::join::{Admission, Joined, ZooKeeperAddress};
use rand::RngExt;

use super::join_client::JoinClient;
use super::{Bootstrap, BootstrapError, draw, founding, lock, register};

impl Bootstrap {
    pub(super) fn switch_to_zookeeper(&mut self, address: ZooKeeperAddress) {
        let coordination = &mut self.config.cluster.coordination;
        coordination.kind = CoordinationKind::ZooKeeper;
        coordination.servers = address.servers;
        coordination.root = Some(address.root);
        coordination.bootstrap = false;
    }

    /// Switches a member to ZooKeeper if it has joined such a cluster.
    pub(super) async fn recall_zookeeper(&mut self) {
        let saved = lock(&self.home).load_zookeeper();
        let saved = saved.and_then(|saved| msgpack::decode::<(Option<ClusterId>, ZooKeeperAddress)>(&saved).ok());
        // The file outlives a quarantined store, whose successor may belong to another cluster.
        let saved = saved.filter(|(cluster, _)| *cluster == self.reception.me().cluster).map(|(_, address)| address);
        // Only a member that has taken part in the embedded service has a ring and a Raft log.
        let has_ring = lock(&self.home).load_ring().is_some();
        let has_raft_log = lock(&self.home).identity().coordination_made;
        if saved.is_none() && has_ring && has_raft_log {
            return;
        }
        // The seeds go first, because ZooKeeper may have moved.
        if let Some(address) = self.ask_for_zookeeper().await.or(saved) {
            self.switch_to_zookeeper(address);
        }
    }

    async fn ask_for_zookeeper(&self) -> Option<ZooKeeperAddress> {
        let member = self.join_client();
        let joiner = JoinClient { keeper: Keeper { cluster: None, ..member.keeper.clone() }, ..member.clone() };
        for seed in self.config.node.join.iter().filter(|seed| **seed != self.config.node.advertise) {
            // A join request names no cluster, so a handshake as a member must first show that this is the right one.
            if !member.probe(seed).await.is_ok_and(|peer| peer.cluster == member.keeper.cluster) {
                continue;
            }
            if let Ok(Joined::UseZooKeeper(address)) = joiner.ask(seed, &self.join()).await {
                return Some(address);
            }
        }
        None
    }

    /// Lets the node start while its seeds are down.
    pub(super) fn save_zookeeper(&self) -> Result<(), BootstrapError> {
        let content = msgpack::encode(&(self.reception.me().cluster, self.zookeeper_address()));
        let home = lock(&self.home);
        if home.load_zookeeper().as_ref() != Some(&content) {
            home.save_zookeeper(&content)?;
        }
        Ok(())
    }

    fn zookeeper_address(&self) -> ZooKeeperAddress {
        let cluster = &self.config.cluster;
        ZooKeeperAddress { servers: cluster.coordination.servers.clone(), root: cluster.coordination_root() }
    }

    pub(super) fn zookeeper(&self) -> Result<ZooKeeper, BootstrapError> {
        let config = &self.config.cluster;
        let root = config
            .coordination_root()
            .parse()
            .map_err(|error: PathError| BootstrapError::Service(error.to_string()))?;
        let servers = config.coordination.servers.join(",");
        let zookeeper = ZooKeeper::new(&servers, root).map_err(|error| BootstrapError::Service(error.to_string()))?;
        self.reception.zookeeper.get_or_init(|| self.zookeeper_address());
        // Unresponsive servers time out one after another, so log the reason for the delay first.
        self.reception.wait_for(format!("waiting for ZooKeeper at {servers}"));
        Ok(zookeeper)
    }

    /// Makes the store a member if it is not one yet.
    pub(super) async fn enter_external(&mut self, service: &dyn Service) -> Result<(), BootstrapError> {
        let timeout = Duration::from_millis(self.config.cluster.coordination.session_timeout_ms);
        while !self.is_member() {
            let reason = match service.open(timeout).await {
                Ok(session) => {
                    let entered = self.enter_through(&*session).await;
                    // If closing fails, the session expires.
                    let _ = session.close().await;
                    match entered {
                        Ok(admission) => {
                            self.adopt(admission)?;
                            break;
                        }
                        Err(error) if error.retryable_anew() => error.to_string(),
                        Err(error) => return Err(BootstrapError::Refused(error.to_string())),
                    }
                }
                Err(api::Error::ConnectionLoss { cause }) => cause,
                Err(error) => error.to_string(),
            };
            self.reception.wait_for(format!("waiting to join a cluster ({reason})"));
            self.pause().await;
        }
        Ok(())
    }

    /// Creates the cluster if `bootstrap` is set and none exists, then registers the store.
    async fn enter_through(&mut self, session: &dyn Session) -> Result<Admission, registry::Error> {
        if self.config.cluster.coordination.bootstrap {
            let (own, store) = (self.config.node.id, self.start().store);
            let id = ClusterId(self.rng.random());
            let founding = founding(&self.config.cluster, id, &BTreeMap::from([(own, store)]));
            let now_ms = self.env.wall_ms();
            match registry::found(session, &founding, now_ms, &mut || draw(&mut self.rng)).await {
                // `OtherCluster`: another node created it first.
                Ok(_) | Err(registry::Error::OtherCluster { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        register(session, &self.join(), &self.reception.vacancies, self.env.wall_ms()).await
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::sync::{Arc, Mutex};

    use kv_config::{Loader, Overrides, StartMode};
    use kv_coordination::api::Answer;
    use kv_coordination::local::Local;
    use kv_core::id::StoreId;
    use kv_storage::home::memory::MemoryDirectory;

    use super::*;
    use crate::runtime::env::Env;

    /// A service whose first session expires before it is used.
    #[derive(Default)]
    struct Hasty {
        local: Local,
        was_asked: AtomicBool,
    }

    impl Service for Hasty {
        fn open(&self, timeout: Duration) -> Answer<'_, Box<dyn Session>> {
            Box::pin(async move {
                let session = self.local.open(timeout).await?;
                if !self.was_asked.swap(true, Ordering::Relaxed) {
                    session.close().await?;
                }
                Ok(session)
            })
        }
    }

    #[actix_rt::test]
    async fn a_session_that_ends_too_early_is_followed_by_another() {
        let home = MemoryDirectory::default().open(StoreId(1));
        let config = Loader::new(&Overrides::default()).load(StartMode::Dev(Path::new("unused"))).unwrap();
        let bootstrap = Bootstrap::new(config, Arc::new(Mutex::new(Box::new(home))), Env::real(1)).unwrap();
        let member = bootstrap.run(Some(Arc::new(Hasty::default()))).await.unwrap();
        assert_eq!(member.start.store, StoreId(1));
    }
}
