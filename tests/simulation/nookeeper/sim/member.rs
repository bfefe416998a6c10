//! A stand-in for `MembershipWatcher`, using the same registry: registers the node's start and sets the replica's
//! roster.

use std::sync::Arc;
use std::time::Duration;

use kv_config::Config;
use kv_coordination::api::{self, Service, Session};
use kv_coordination::nookeeper::Nookeeper;
use kv_coordination::registry::{self, Joiner};
use kv_node::cluster::bootstrap::{Ending, Reception};
use kv_node::runtime::env::Env;
use tokio::time::sleep;

/// The interval between registry polls.
const PAUSE: Duration = Duration::from_millis(400);

pub struct Member {
    pub nookeeper: Nookeeper,
    pub reception: Arc<Reception>,
    pub config: Arc<Config>,
    pub env: Env,
}

impl Member {
    /// Runs until the cluster rejects the node.
    pub async fn belong(&self) -> Ending {
        let timeout = Duration::from_millis(self.config.cluster.coordination.session_timeout_ms);
        loop {
            if let Ok(session) = self.nookeeper.open(timeout).await
                && let Some(ending) = self.follow(&*session).await
            {
                return ending;
            }
            sleep(PAUSE).await;
        }
    }

    /// Runs until the session expires (`None`) or the node is rejected.
    async fn follow(&self, session: &dyn Session) -> Option<Ending> {
        loop {
            match self.look(session).await {
                Err(registry::Error::Verdict(verdict)) => return Some(verdict.into()),
                Err(registry::Error::Service(api::Error::SessionExpired)) => return None,
                // Other errors mean that there is no leader, or no cluster yet.
                Err(_) | Ok(()) => sleep(PAUSE).await,
            }
        }
    }

    async fn look(&self, session: &dyn Session) -> Result<(), registry::Error> {
        let me = self.reception.me();
        let address = self.config.node.advertise.clone();
        let joiner = Joiner { cluster: me.cluster, node: me.node, start: me.start, address, zone: None, weight: None };
        registry::register(session, &joiner, self.env.wall_ms()).await?;
        let view = registry::read(session).await?;
        self.reception.learn(view.stores.clone());
        self.nookeeper.set_roster(view.roster());
        Ok(session.renew().await?)
    }
}
