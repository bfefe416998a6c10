//! What all listeners share: the accept loop, TLS handshakes and access to the node.
//!
//! With TLS, connections are accepted and authenticated on a dedicated thread, so that a flood of handshakes cannot
//! delay requests. A connection counts as [`pending`] until it is admitted, and only then towards
//! `limits.connections_max`. Both kinds together stay within the limit on open [`files`].

pub mod files;
pub mod pending;
pub mod wrong_port;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use actix_rt::{Arbiter, ArbiterHandle};
use arc_swap::ArcSwap;
use kv_config::NodeConfig;
use kv_node::NodeHandle;
use kv_node::clients::access::Guard;
use kv_node::clients::admission::{Admission, Permit};
use kv_node::cluster::bootstrap::Reception;
use kv_node::runtime::env::Env;
use kv_node::runtime::tasks;
use kv_node::stats::{Counter, Stats};
use kv_wire::net::{Listener, Stream};
use kv_wire::tls::Transport;
use kv_wire::workload::Api;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use self::pending::{Eviction, HANDSHAKES_MAX, PendingConnection, PendingConnections};

/// Backoff after a failed accept, for example when file descriptors run out.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// What an unauthenticated client learns about a node that is not ready.
pub const SEE_LOG: &str = "see the node's log for the reason";

/// The state that the native, HTTP and Redis listeners share.
#[derive(Clone)]
pub struct Frontend {
    /// Admits other nodes.
    pub reception: Arc<Reception>,
    /// Authenticates clients.
    pub guard: Arc<Guard>,
    /// `None` until the node is ready, and after it has stopped.
    pub node: watch::Receiver<Option<NodeHandle>>,
    pub config: Arc<NodeConfig>,
    pub transport: Transport,
    pub stats: Arc<Stats>,
    pub env: Env,
    /// The handshake thread; `None` uses the current event loop. It stops with the other threads of `env`.
    thread: Option<ArbiterHandle>,
    pending: Arc<PendingConnections>,
    /// The admitted clients of each API.
    clients: [Arc<Admission>; Api::ALL.len()],
    /// Held by the connection whose handshake starts next.
    turn: Arc<tokio::sync::Mutex<()>>,
    /// Why clients would reject the certificates in use, as of the last check.
    pub certificate_problems: Arc<ArcSwap<Vec<String>>>,
}

/// A [`pending`] connection.
pub struct Accepted<S = Stream> {
    pub stream: S,
    pub from: SocketAddr,
    pub slot: PendingConnection,
    pub eviction: Eviction,
}

impl Frontend {
    pub fn new(
        reception: Arc<Reception>,
        node: watch::Receiver<Option<NodeHandle>>,
        config: Arc<NodeConfig>,
        stats: Arc<Stats>,
        env: Env,
    ) -> Frontend {
        let (transport, guard) = (config.transport(), Guard::new(&config, stats.clone()));
        let thread = (transport.has_tls() && env.has_threads()).then(|| env.keep(Arbiter::new()));
        Frontend {
            clients: Api::ALL.map(|_| Admission::new(config.limits.connections_max)),
            reception,
            guard,
            node,
            config,
            transport,
            stats,
            env,
            thread,
            pending: Arc::default(),
            turn: Arc::default(),
            certificate_problems: Arc::default(),
        }
    }

    /// Runs a task on the handshake thread.
    pub fn spawn<T: Future<Output = ()> + 'static>(&self, task: impl FnOnce(Frontend) -> T + Send + 'static) {
        let frontend = self.clone();
        let spawn = move || drop(tasks::spawn(task(frontend)));
        match &self.thread {
            Some(thread) => _ = thread.spawn_fn(spawn),
            None => spawn(),
        }
    }

    /// Accepts connections until `stop` changes, and runs `receive` as the handshake of each.
    pub fn open<T: Future<Output = ()> + 'static>(
        &self,
        name: &'static str,
        listener: Listener,
        stop: watch::Receiver<bool>,
        mut receive: impl FnMut(Frontend, Stream, SocketAddr) -> T + Send + 'static,
    ) {
        self.accept(
            name,
            listener,
            HANDSHAKES_MAX,
            stop,
            move |frontend, Accepted { stream, from, slot, mut eviction }| {
                frontend.stats.count(Counter::Connections);
                let handshake = Box::pin(receive(frontend.clone(), stream, from));
                async move {
                    frontend.unless_evicted(name, from, &mut eviction, handshake).await;
                    drop(slot);
                }
            },
        );
    }

    /// Like [`Frontend::open`], for a port whose connections stay pending after `receive`, up to `pending_max`.
    pub fn accept<T: Future<Output = ()> + 'static>(
        &self,
        name: &'static str,
        listener: Listener,
        pending_max: usize,
        mut stop: watch::Receiver<bool>,
        mut receive: impl FnMut(Frontend, Accepted) -> T + Send + 'static,
    ) {
        let attach = listener.detach();
        self.spawn(move |frontend| async move {
            let listener = match attach() {
                Ok(listener) => listener,
                Err(error) => return log::error!("cannot serve the {name} port: {error}"),
            };
            loop {
                let accepted = tokio::select! {
                    biased;
                    _ = stop.changed() => return,
                    accepted = listener.accept() => accepted,
                };
                match accepted {
                    Ok((stream, from)) => {
                        frontend.take_turn().await;
                        let (slot, eviction) =
                            frontend.pending.enter(name, pending_max, || frontend.pending_max()).await;
                        tasks::spawn(receive(frontend.clone(), Accepted { stream, from, slot, eviction }));
                    }
                    Err(error) => {
                        log::error!("cannot accept a connection on the {name} port: {error}");
                        sleep(ACCEPT_BACKOFF).await;
                    }
                }
            }
        });
    }

    /// Waits until the running handshakes are idle. Under a flood, new connections then queue here and in the listen
    /// backlog instead of evicting half-finished handshakes.
    pub async fn take_turn(&self) {
        if self.thread.is_some() {
            let _turn = self.turn.lock().await;
            tokio::task::yield_now().await;
            // An arbiter on the same core then waits for one handshake, not for a whole time slice.
            std::thread::yield_now();
        }
    }

    /// Runs a handshake, unless newer ones evict it.
    pub async fn begin(self, name: &'static str, from: SocketAddr, handshake: impl Future<Output = ()>) {
        let (_slot, mut eviction) = self.pending.enter(name, HANDSHAKES_MAX, || self.pending_max()).await;
        self.unless_evicted(name, from, &mut eviction, handshake).await;
    }

    /// Runs `work` for a pending connection. Drops it and returns `None` if the connection is evicted first.
    pub async fn unless_evicted<T>(
        &self,
        name: &str,
        from: SocketAddr,
        eviction: &mut Eviction,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        tokio::select! {
            biased;
            result = work => Some(result),
            Ok(()) = eviction => {
                self.lost(name, from, &io::Error::other("too many newer connections are waiting for their handshake"));
                None
            }
        }
    }

    /// The limit on open files, less those of the links to peers and of the event loops.
    fn file_limit(&self) -> u64 {
        let members = self.node.borrow().as_ref().map_or(0, |node| node.ring.load().ring.members().len());
        let arbiters = self.env.arbiters();
        let event_loops = arbiters + arbiters.max(self.config.http.workers.into());
        files::limit().saturating_sub(files::for_peers(members, arbiters) + files::for_event_loops(event_loops))
    }

    fn client_count(&self) -> u64 {
        self.clients.iter().map(|port| u64::from(port.taken())).sum()
    }

    fn pending_max(&self) -> usize {
        files::pending_max(self.file_limit(), self.client_count()).try_into().unwrap_or(usize::MAX)
    }

    /// Admits a client's connection to a port, or counts and logs its refusal.
    pub fn admit(&self, api: Api, from: SocketAddr) -> Option<Permit> {
        let connections = &self.stats.workload.connections;
        let port = &self.clients[api as usize];
        let permit = port.admit();
        let file_limit = self.file_limit();
        let has_files = u64::from(port.taken()) <= files::port_connections_max(file_limit)
            && self.client_count() <= files::connections_max(file_limit);
        match permit {
            Some(permit) if has_files => return Some(permit),
            Some(_) => connections.refuse(api, from, "the open file limit"),
            None => connections.refuse(api, from, "limits.connections_max"),
        }
        None
    }

    /// Keeps the workload statistics current and flushes the audit log's summaries, also when no client connects.
    pub async fn tick_workload(self, mut stop: watch::Receiver<bool>) {
        while timeout(CHECK_INTERVAL, stop.changed()).await.is_err() {
            self.stats.workload.tick();
            self.guard.sum_up();
        }
    }

    /// Counts and logs a failed handshake.
    pub fn lost(&self, name: &str, from: SocketAddr, error: &io::Error) {
        self.stats.count(Counter::ConnectionErrors);
        match self.transport.has_tls() {
            true => self.guard.turned_away(name, from, error),
            false => log::info!("connection from {from} closed: {error}"),
        }
    }

    /// Periodically checks the certificates, also when no client connects.
    pub async fn tend(self, mut stop: watch::Receiver<bool>) {
        let Some(tls) = &self.config.tls else { return };
        loop {
            let own = ("node", tls.path(), tls.check_node(self.reception.name().as_deref().map(String::as_str)));
            let public = tls.public().map(|public| ("public", public.path(), public.check()));
            let mut problems = vec![];
            for (kind, path, checked) in [own].into_iter().chain(public) {
                let Err(bad) = checked else { continue };
                let problem = format!("invalid {kind} certificate: {bad}");
                if !self.certificate_problems.load().contains(&problem) {
                    log::error!("{}: {problem}", path.display());
                }
                problems.push(problem);
            }
            self.certificate_problems.store(problems.into());
            if timeout(CHECK_INTERVAL, stop.changed()).await.is_ok() {
                return;
            }
        }
    }

    /// The handshake timeout.
    pub fn patience(&self) -> Duration {
        Duration::from_millis(self.config.limits.handshake_timeout_ms)
    }

    /// Performs the TLS handshake of the HTTP or Redis port, if the client starts one.
    ///
    /// # Errors
    /// If the connection breaks, the handshake times out or the client's certificate is invalid.
    pub async fn secure(&self, stream: Stream) -> io::Result<Stream> {
        timeout(self.patience(), self.transport.accept_public(stream)).await.unwrap_or_else(|_| {
            let reason = format!("no handshake in {} ms", self.patience().as_millis());
            Err(io::Error::new(io::ErrorKind::TimedOut, reason))
        })
    }
}
