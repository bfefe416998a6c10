//! Nodes in the test's own process, with their data and their coordination service in memory.

use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};

use kv_config::{Config, NodeEntry};
use kv_coordination::local::Local;
use kv_core::id::{NodeId, StoreId};
use kv_daemon::server::Server;
use kv_node::runtime::env::Env;
use kv_storage::home::memory::MemoryDirectory;
use tokio::sync::oneshot;

/// The configuration of node `id` in a cluster with these addresses and up to three replicas.
pub fn config(id: u32, addresses: &[String]) -> Config {
    let mut config = Config::default();
    config.cluster.nodes = (1..).zip(addresses).map(|(id, address)| NodeEntry::new(NodeId(id), address)).collect();
    config.cluster.replication = addresses.len().min(3) as u8;
    config.cluster.coordination.bootstrap = true;
    config.node.id = NodeId(id);
    config.node.listen = addresses[id as usize - 1].clone();
    config.node.advertise = config.node.listen.clone();
    config
}

/// Starts a node on the current event loop.
pub async fn start(config: Config, service: Local, env: Env) -> Server {
    let home = Box::new(MemoryDirectory::default().open(StoreId(config.node.id.0.into())));
    Server::start(config, Arc::new(Mutex::new(home)), Some(Arc::new(service)), env).await.unwrap()
}

/// A node on its own thread. Dropping it also stops the node.
pub struct Node {
    pub env: Env,
    stop: oneshot::Sender<()>,
    thread: JoinHandle<()>,
}

impl Node {
    pub async fn start(config: Config, service: Local, arbiters: usize) -> Node {
        let (report_start, started) = oneshot::channel();
        let (stop, stopped) = oneshot::channel();
        let thread = thread::spawn(move || {
            actix::System::new().block_on(async {
                let env = Env::real(arbiters);
                let server = start(config, service, env.clone()).await;
                assert!(report_start.send(env.clone()).is_ok());
                let _ = stopped.await;
                server.stop().await;
                env.stop_arbiters();
            });
        });
        Node { env: started.await.unwrap(), stop, thread }
    }

    /// Blocks until the node has stopped.
    pub fn stop(self) {
        self.stop.send(()).unwrap();
        self.thread.join().unwrap();
    }
}
