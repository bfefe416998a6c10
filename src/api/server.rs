//! A node with its doors open.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use super::acceptor;
use super::door::Door;
use super::http::server::Http;
use super::resp;
use crate::config::{Config, ListenError, Port};
use crate::coordination::api::Service;
use crate::node::bootstrap::{Bootstrap, BootstrapError, Ending, SharedHome};
use crate::node::env::Env;
use crate::node::stats::Stats;
use crate::node::{Node, NodeHandle, StartError};
use crate::wire::net::Listener;

/// Why a server did not start.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// One of its addresses cannot be listened on.
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// The node does not become a member of a cluster.
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    /// The node did not start.
    #[error(transparent)]
    Node(#[from] StartError),
}

impl ServeError {
    /// Why the node cannot go on as it is, if that is why it did not start; otherwise the error.
    ///
    /// # Errors
    /// It.
    pub fn ending(self) -> Result<Ending, ServeError> {
        match self {
            ServeError::Bootstrap(BootstrapError::Ended(ending)) | ServeError::Node(StartError::Ended(ending)) => {
                Ok(ending)
            }
            error => Err(error),
        }
    }

    /// Whether it may be for want of room on the store's disk.
    pub fn is_of_the_store(&self) -> bool {
        !matches!(self, ServeError::Listen(_))
    }
}

/// A node that serves.
pub struct Server {
    /// The node.
    pub node: Node,
    address: io::Result<SocketAddr>,
    http: Option<Http>,
    /// Tells the doors of the node while it serves.
    serves: watch::Sender<Option<NodeHandle>>,
    stop: watch::Sender<bool>,
}

impl Server {
    /// Takes the ports and opens the doors, makes the node a member of its cluster, and starts it. That may take as long as it
    /// takes to find the others, and who calls meanwhile is told so: whoever gives up before drops this future.
    ///
    /// The coordination service is that of the configuration, unless another one is `given`.
    pub async fn start(
        config: Config,
        home: SharedHome,
        given: Option<Arc<dyn Service>>,
        env: Env,
    ) -> Result<Server, ServeError> {
        let listen = &config.node.listen;
        let listener = Listener::bind(listen).await.map_err(|error| ListenError::new(Port::Native, listen, error))?;
        let address = listener.local_addr();
        let for_redis = resp::listener::listen(config.node.resp.listen.as_ref()).await?;
        let (own, stats) = (Arc::new(config.node.clone()), Arc::new(Stats::default()));
        let (serves, node) = watch::channel(None);
        let bootstrap = Bootstrap::new(config.clone(), home.clone(), env.clone())?;
        let reception = bootstrap.reception();
        let (stop, stopped) = watch::channel(false);
        let door = Door::new(reception.clone(), node, own, stats.clone(), env.clone());
        let http = Http::start(&config, &door)?;
        if let Some(listener) = for_redis {
            resp::listener::open(&door, listener, stopped.clone());
        }
        acceptor::open(&door, listener, stopped.clone());
        door.spawn(|door| door.tend(stopped));
        let member = bootstrap.run(given).await?;
        let node = Node::start(member, home, reception, door.guard, resp::interpret, stats, env).await?;
        serves.send_replace(Some(node.handle.clone()));
        Ok(Server { node, address, http, serves, stop })
    }

    /// Where it listens.
    pub fn address(&self) -> Option<SocketAddr> {
        self.address.as_ref().ok().copied()
    }

    /// Where it listens for HTTP, if it does.
    pub fn http_address(&self) -> Option<SocketAddr> {
        self.http.as_ref().map(Http::address)
    }

    /// Resolves when the node cannot go on as it is.
    pub fn ended(&self) -> impl Future<Output = Ending> + use<> {
        self.node.ended()
    }

    /// Closes the door, answers what applications have asked, or gives up after `drain_timeout_ms`, then stops the
    /// node.
    pub async fn stop(self) {
        let patience = Duration::from_millis(self.node.handle.config.node.timing.drain_timeout_ms);
        // Nobody listens if the acceptor has ended, which is as good.
        let _ = self.stop.send(true);
        let http = async {
            if let Some(http) = self.http {
                http.stop().await;
            }
        };
        let (closed, ()) = tokio::join!(tokio::time::timeout(patience, self.stop.closed()), http);
        if closed.is_err() {
            log::warn!("applications still wait for answers after {} ms; they are given up", patience.as_millis());
        }
        // Workers of HTTP end a moment later, and must hold nothing of the node then.
        self.serves.send_replace(None);
        self.node.stop().await;
    }
}
