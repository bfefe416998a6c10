//! Creates or joins a cluster that uses an external coordination service: ZooKeeper, or one supplied by a test.

use std::collections::BTreeMap;
use std::time::Duration;

use kv_coordination::api::{self, Service, Session};
use kv_coordination::registry;
use kv_coordination::tree::PathError;
use kv_coordination::zookeeper::ZooKeeper;
use kv_core::id::ClusterId;
use kv_wire::join::Admission;
use rand::Rng;

use super::{Bootstrap, BootstrapError, draw, founding, register};

impl Bootstrap {
    pub(super) fn zookeeper(&self) -> Result<ZooKeeper, BootstrapError> {
        let config = &self.config.cluster;
        let root = config
            .coordination_root()
            .parse()
            .map_err(|error: PathError| BootstrapError::Service(error.to_string()))?;
        let servers = config.coordination.servers.join(",");
        let zookeeper = ZooKeeper::new(&servers, root).map_err(|error| BootstrapError::Service(error.to_string()))?;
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
            let (buckets, now_ms) = (&self.env.settings().buckets_of(&self.config.cluster), self.env.wall_ms());
            match registry::found_with(session, &founding, buckets, now_ms, &mut || draw(&mut self.rng)).await {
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

    use kv_config::{Config, Overrides};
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
        let config = Config::dev(Path::new("unused"), &Overrides::default()).unwrap();
        let bootstrap = Bootstrap::new(config, Arc::new(Mutex::new(Box::new(home))), Env::real(1)).unwrap();
        let member = bootstrap.run(Some(Arc::new(Hasty::default()))).await.unwrap();
        assert_eq!(member.start.store, StoreId(1));
    }
}
