//! Starts and stops a node together with its listeners.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use kv_config::{Config, ListenError, Port};
use kv_coordination::api::Service;
use kv_http::server::Http;
use kv_listener::Frontend;
use kv_native::acceptor;
use kv_node::clients::access::PortPolicy;
use kv_node::cluster::bootstrap::{Bootstrap, BootstrapError, Ending, SharedHome};
use kv_node::runtime::env::Env;
use kv_node::runtime::tasks;
use kv_node::stats::Stats;
use kv_node::{Node, NodeHandle, StartError};
use kv_redis as resp;
use kv_transactions::Transactions;
use kv_wire::boxed;
use kv_wire::net::Listener;
use tokio::sync::watch;

use crate::bind::local_address;

/// Why a server did not start.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// The node could not create or join a cluster.
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    #[error(transparent)]
    Node(#[from] StartError),
}

impl ServeError {
    /// Extracts the [`Ending`] that interrupted startup, or returns any other error unchanged.
    pub fn ending(self) -> Result<Ending, ServeError> {
        match self {
            ServeError::Bootstrap(BootstrapError::Ended(ending)) | ServeError::Node(StartError::Ended(ending)) => {
                Ok(ending)
            }
            error => Err(error),
        }
    }

    /// Whether a full disk could be the cause.
    pub fn is_of_the_store(&self) -> bool {
        !matches!(self, ServeError::Listen(_))
    }
}

/// Serves Redis clients in place of `resp.listen`, until the receiver changes.
pub type OpenRedis<'a> = &'a (dyn Fn(&Frontend, watch::Receiver<bool>) -> io::Result<OpenedRedis> + Sync);

pub struct OpenedRedis {
    /// The port to advertise.
    pub port: Option<u16>,
    /// Has the node once Redis clients are served. The HTTP port reports it as ready only then.
    pub node: watch::Receiver<Option<NodeHandle>>,
}

/// Runs once the node works. Clients are told that it is starting until the future resolves.
pub type BeforeClients<'a> = &'a (dyn Fn(NodeHandle) -> Pin<Box<dyn Future<Output = ()> + Send>> + Sync);

/// What a program adds to each start of its node.
#[derive(Clone, Copy, Default)]
pub struct StartHooks<'a> {
    pub open_redis: Option<OpenRedis<'a>>,
    pub before_clients: Option<BeforeClients<'a>>,
}

/// A running node and its listeners.
pub struct Server {
    pub node: Node,
    transactions: Arc<Transactions>,
    address: io::Result<SocketAddr>,
    http: Option<Http>,
    /// Publishes the node to the listeners while it is ready.
    published: watch::Sender<Option<NodeHandle>>,
    stop: watch::Sender<bool>,
}

impl Server {
    /// Opens the ports, creates or joins the cluster and starts the node. This waits indefinitely for other nodes, and
    /// meanwhile clients are told that the node is starting. Drop the future to give up.
    ///
    /// `given` replaces the configured coordination service.
    #[boxed]
    pub async fn start(
        config: Config,
        home: SharedHome,
        given: Option<Arc<dyn Service>>,
        env: Env,
    ) -> Result<Server, ServeError> {
        Server::start_with(config, home, given, env, StartHooks::default()).await
    }

    pub(crate) async fn start_with(
        config: Config,
        home: SharedHome,
        given: Option<Arc<dyn Service>>,
        env: Env,
        hooks: StartHooks<'_>,
    ) -> Result<Server, ServeError> {
        let StartHooks { open_redis, before_clients } = hooks;
        let mut resolved = config.clone();
        resolved.node.resp.listen.take_if(|_| open_redis.is_some());
        let node = &mut resolved.node;
        let ports = [
            (Port::Native, Some(&mut node.listen)),
            (Port::Http, node.http.listen.as_mut()),
            (Port::Resp, node.resp.listen.as_mut()),
        ];
        for (port, listen) in ports {
            if let Some(listen) = listen {
                *listen = local_address(port, listen).await;
            }
        }
        let listen = &resolved.node.listen;
        let listener = Listener::bind(listen).await.map_err(|error| ListenError::new(Port::Native, listen, error))?;
        let address = listener.local_addr();
        let redis_listener = resp::listener::listen(resolved.node.resp.listen.as_ref()).await?;
        let mut redis_port = redis_listener.as_ref().and_then(|listener| Some(listener.local_addr().ok()?.port()));
        let (own, stats) = (Arc::new(config.node.clone()), Arc::new(Stats::default()));
        let (published, node) = watch::channel(None);
        let bootstrap = Bootstrap::new(config.clone(), home.clone(), env.clone())?;
        let reception = bootstrap.reception();
        let (stop, stopped) = watch::channel(false);
        let frontend = Frontend::new(reception.clone(), node, own, stats.clone(), env.clone());
        bootstrap.recall_users(&frontend.guard);
        let mut http_frontend = frontend.clone();
        if let Some(listener) = redis_listener {
            resp::listener::open(&frontend, listener, stopped.clone());
        } else if let Some(open) = open_redis {
            let opened = open(&frontend, stopped.clone()).map_err(|error| ListenError::new(Port::Resp, "", error))?;
            redis_port = opened.port;
            http_frontend.node = opened.node;
        }
        let policy = PortPolicy { limits_secrets: open_redis.is_some(), ..PortPolicy::default() };
        let http = Http::start(&resolved, &http_frontend, policy)?;
        acceptor::open(&frontend, listener, stopped.clone());
        tasks::spawn(frontend.clone().tick_workload(stopped.clone()));
        frontend.spawn(|frontend| frontend.tend(stopped));
        let member = bootstrap.run(given).await?;
        let node = Node::start(member, home, reception, frontend.guard, resp::interpret, stats, env).await?;
        let transactions = Transactions::start(node.services(), resp::STEPS);
        if let Some(before_clients) = before_clients {
            tokio::select! {
                biased;
                () = before_clients(node.handle.clone()) => {}
                // The caller sees the same ending, and stops a server that has admitted no client.
                _ = node.ended() => return Ok(Server { node, transactions, address, http, published, stop }),
            }
        }
        if let Some(port) = redis_port {
            node.handle.advertise_redis(port, stop.subscribe());
        }
        published.send_replace(Some(node.handle.clone()));
        Ok(Server { node, transactions, address, http, published, stop })
    }

    /// The bound address of the native port.
    pub fn address(&self) -> Option<SocketAddr> {
        self.address.as_ref().ok().copied()
    }

    pub fn http_address(&self) -> Option<SocketAddr> {
        self.http.as_ref().map(Http::address)
    }

    /// Resolves when the node must restart or exit.
    pub fn ended(&self) -> impl Future<Output = Ending> + use<> {
        self.node.ended()
    }

    /// Closes the listeners, drains requests for up to `drain_timeout_ms` and stops the node.
    pub async fn stop(self) {
        let drain_timeout = Duration::from_millis(self.node.handle.config.node.timing.drain_timeout_ms);
        // Fails only if the listeners have ended already.
        let _ = self.stop.send(true);
        let http = async {
            if let Some(http) = self.http {
                http.stop().await;
            }
        };
        let (closed, ()) = tokio::join!(tokio::time::timeout(drain_timeout, self.stop.closed()), http);
        if closed.is_err() {
            log::warn!("dropping requests that are still in flight after {} ms", drain_timeout.as_millis());
        }
        // HTTP workers end slightly later and must not keep the node alive.
        self.published.send_replace(None);
        self.transactions.stop().await;
        drop(self.transactions);
        self.node.stop().await;
    }
}
