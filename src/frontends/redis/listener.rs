//! Accepts Redis connections.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use kv_config::{ListenError, Port};
use kv_core::database::DatabaseZero;
use kv_core::sync::lock;
use kv_listener::Frontend;
use kv_node::clients::access::{Caller, PortPolicy, REDIS_LISTENER};
use kv_node::clients::admission::EXTRA_TIME_MAX;
use kv_node::redis::ClientDirectory;
use kv_node::runtime::tasks;
use kv_node::stats::Counter;
use kv_wire::net::{self, Listener, Socket, Stream};
use kv_wire::peer::{ClientFilter, ClientQuery, MatchedClients};
use kv_wire::tls::ForeignTls;
use kv_wire::workload::Api;
use rustix::net::sockopt::{set_socket_keepalive, set_tcp_keepcnt, set_tcp_keepidle, set_tcp_keepintvl};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;

use super::connection::{Connection, Input, LoadingSession, until_logged_in, until_served};
use super::execution::Dispatcher;
use super::session::Session;
use super::store::profile::DEFAULT_USER;
use super::store::standalone::Standalone;
use super::store::statistics::{RATE_INTERVAL, Statistics};
use super::store::{Channel, Shared};
use super::table::{self, Access};

/// The listener's name in logs and reports.
const NAME: &str = REDIS_LISTENER;
/// As in Redis, together they take as long as the idle time before them.
const KEEPALIVE_PROBES: u32 = 3;
const START_TIME: Duration = Duration::from_secs(5);
const PROTECTED: &str = "-DENIED This server runs in protected mode, because it has no password, and accepts only \
                         local clients. Start it with --requirepass PASSWORD or --protected-mode no.\r\n";

/// Binds the port, if one is configured.
///
/// # Errors
/// [`ListenError`].
pub async fn listen(address: Option<&String>) -> Result<Option<Listener>, ListenError> {
    let Some(address) = address else { return Ok(None) };
    let listener = Listener::bind(address).await.map_err(|error| ListenError::new(Port::Resp, address, error))?;
    Ok(Some(listener))
}

/// Accepts connections and spreads them over the arbiters, until `stop` changes. Each connection holds a clone of
/// `stop` until it has answered its commands.
pub fn open(frontend: &Frontend, listener: Listener, stop: watch::Receiver<bool>) {
    open_all(frontend, vec![(listener, None)], None, stop);
}

/// Like [`open`]. The listeners of a `standalone` server use their own TLS or none, and need no users.
pub fn open_all(
    frontend: &Frontend,
    listeners: Vec<(Listener, Option<ForeignTls>)>,
    standalone: Option<Arc<Standalone>>,
    stop: watch::Receiver<bool>,
) {
    let statistics = Statistics::new(table::indexed().map(|command| command.name));
    let mut shared = Shared::new(&frontend.config.limits, statistics);
    shared.standalone = standalone;
    if let Some(entries) = shared.acl_settings().log_entries_max {
        lock(&shared.acl_log).set_capacity(entries);
    }
    let shared = Arc::new(shared);
    if let Some(standalone) = &shared.standalone {
        standalone.persistence.state().set_write_counter(write_counter(&shared));
        tasks::spawn(sample_rates(frontend.clone(), shared.clone(), stop.clone()));
    }
    tasks::spawn(follow_database_zero(frontend.guard.database_zero.subscribe(), shared.clone(), stop.clone()));
    let timeout = frontend.config.timing.request_timeout() + EXTRA_TIME_MAX;
    frontend.env.watchdog().watch("Redis commands", &shared.progress, timeout);
    let next_id = Arc::new(AtomicU64::new(1));
    for (listener, tls) in listeners {
        let shared = shared.clone();
        let next_id = next_id.clone();
        let stop = stop.clone();
        frontend.open(NAME, listener, stop.clone(), move |frontend, stream, from| {
            let incoming = Incoming {
                frontend: frontend.clone(),
                shared: shared.clone(),
                tls: tls.clone(),
                id: next_id.fetch_add(1, Ordering::Relaxed),
                from,
                stop: stop.clone(),
            };
            async move { incoming.receive(stream).await.unwrap_or_else(|error| frontend.lost(NAME, from, &error)) }
        });
    }
}

fn write_counter(shared: &Arc<Shared>) -> Box<dyn Fn() -> u64 + Send> {
    let shared = Arc::downgrade(shared);
    Box::new(move || {
        let Some(shared) = shared.upgrade() else { return 0 };
        let commands = table::indexed().zip(&shared.statistics.commands);
        let writes = commands.filter(|(command, _)| matches!(command.access, Access::Write | Access::Update));
        writes.map(|(_, counters)| counters.calls.load(Ordering::Relaxed)).sum()
    })
}

/// Closes all connections when database 0 becomes another bucket, because each has looked that bucket up once.
async fn follow_database_zero(
    mut published: watch::Receiver<Option<DatabaseZero>>,
    shared: Arc<Shared>,
    mut stop: watch::Receiver<bool>,
) {
    let mut known = *published.borrow_and_update();
    loop {
        tokio::select! {
            biased;
            _ = stop.changed() => return,
            Ok(()) = published.changed() => {}
        }
        let current = *published.borrow_and_update();
        if known.is_some() && known != current {
            log::info!("closing all Redis connections, because database 0 is now another bucket");
            shared.connections.query(&ClientQuery { filters: vec![], kills: true }, &shared.statistics);
        }
        known = current;
    }
}

/// Without this task, `INFO` reports the mean rates since the previous `INFO`.
async fn sample_rates(frontend: Frontend, shared: Arc<Shared>, mut stop: watch::Receiver<bool>) {
    while timeout(RATE_INTERVAL, stop.changed()).await.is_err() {
        shared.statistics.sample(frontend.env.uptime());
    }
}

/// Clients may stay idle indefinitely, so TCP keepalive detects dead ones.
fn enable_keepalive(stream: &TcpStream, idle_s: u32) -> io::Result<()> {
    if idle_s == 0 {
        return Ok(());
    }
    set_tcp_keepidle(stream, Duration::from_secs(idle_s.into()))?;
    set_tcp_keepintvl(stream, Duration::from_secs((idle_s / KEEPALIVE_PROBES).max(1).into()))?;
    set_tcp_keepcnt(stream, KEEPALIVE_PROBES)?;
    Ok(set_socket_keepalive(stream, true)?)
}

/// Sends an error and waits briefly for the client to read it.
async fn refuse(mut stream: Stream, why: &str) -> io::Result<()> {
    stream.write_all(why.as_bytes()).await?;
    net::hang_up(&mut stream).await;
    Ok(())
}

struct Directory(Weak<Shared>);

impl ClientDirectory for Directory {
    fn query(&self, query: &ClientQuery) -> MatchedClients {
        self.0.upgrade().map(|shared| shared.connections.query(query, &shared.statistics)).unwrap_or_default()
    }

    fn await_killed(&self, filters: &[ClientFilter]) -> BoxFuture<'static, ()> {
        let connections = self.0.upgrade().map(|shared| shared.connections.clone()).unwrap_or_default();
        Box::pin(connections.await_killed(filters))
    }
}

/// An accepted connection before its handshake.
struct Incoming {
    frontend: Frontend,
    shared: Arc<Shared>,
    tls: Option<ForeignTls>,
    id: u64,
    from: SocketAddr,
    stop: watch::Receiver<bool>,
}

impl Incoming {
    async fn receive(self, stream: Stream) -> io::Result<()> {
        let mut stop = self.stop.clone();
        let local = if let Stream::Plain(Socket::Real(stream)) = &stream { stream.local_addr().ok() } else { None };
        let received = tokio::select! {
            biased;
            // No command has run yet.
            _ = stop.changed() => None,
            received = self.handshake(stream) => received?,
        };
        let Some((stream, dispatcher, input)) = received else { return Ok(()) };
        let Some(permit) = self.frontend.admit(Api::Redis, self.from) else {
            drop(dispatcher);
            return refuse(stream, "-ERR max number of clients reached\r\n").await;
        };
        let Incoming { frontend: Frontend { env, stats, .. }, from, .. } = self;
        let (stream, arbiter) = (net::detach(stream)?, dispatcher.session.client.channel.arbiter);
        env.spawn(arbiter, move || async move {
            // A stopping node waits until every receiver of `stop` is gone.
            let _held_until_closed = (permit, stop.clone());
            let served = async { Connection::new(dispatcher, stream.attach()?, local, input, stop).serve().await };
            if let Err(error) = served.await {
                stats.count(Counter::ConnectionErrors);
                log::info!("Redis client {from} closed: {error}");
            }
        });
        Ok(())
    }

    fn policy(&self) -> PortPolicy {
        if self.shared.standalone.is_some() {
            return PortPolicy {
                allows_plaintext: true,
                allows_anonymous: true,
                ignores_certificates: true,
                limits_secrets: false,
            };
        }
        let allows_plaintext = self.frontend.config.resp.plaintext;
        let allows_anonymous = allows_plaintext && self.frontend.config.resp.password.is_some();
        PortPolicy { allows_plaintext, allows_anonymous, ..PortPolicy::default() }
    }

    fn is_refused_by_protected_mode(&self) -> bool {
        let guard = &self.frontend.guard;
        self.shared.standalone.as_ref().is_some_and(|standalone| standalone.is_protected)
            && !self.from.ip().to_canonical().is_loopback()
            && guard.is_default_open(&guard.current_users())
    }

    /// `None` if the connection ends before the node is ready, or before it authenticates to a locked node.
    async fn handshake(&self, stream: Stream) -> io::Result<Option<(Stream, Dispatcher, Input)>> {
        let Incoming { frontend, from, .. } = self;
        if let Stream::Plain(Socket::Real(stream)) = &stream {
            enable_keepalive(stream, frontend.config.resp.tcp_keepalive_s)
                .unwrap_or_else(|error| log::debug!("no keepalive for {from}: {error}"));
        }
        let mut stream = match (&self.tls, &self.shared.standalone) {
            (Some(tls), _) => timeout(frontend.patience(), tls.accept(stream)).await??,
            (None, Some(_)) => stream,
            (None, None) => frontend.secure(stream).await?,
        };
        if self.shared.standalone.is_some() {
            if self.is_refused_by_protected_mode() && !self.shared.acl_settings().users.contains_key(DEFAULT_USER) {
                refuse(stream, PROTECTED).await?;
                return Ok(None);
            }
            // Test fixtures send commands as soon as the port is open, because an empty Redis never replies LOADING.
            _ = timeout(START_TIME, frontend.node.clone().wait_for(Option::is_some)).await;
        }
        let caller = Caller::with_policy(&frontend.guard, NAME, *from, &stream, self.policy());
        if caller.is_heard().is_err() {
            refuse(stream, "-ERR This port requires TLS. Use a rediss:// address or redis-cli --tls.\r\n").await?;
            return Ok(None);
        }
        let mut loading = LoadingSession::new(frontend, self.shared.acl_settings(), self.id, caller.requires_user());
        let Some((node, mut input)) = until_served(frontend, &mut stream, &mut loading).await? else { return Ok(None) };
        // Only now are the rules of the default user certain.
        if self.is_refused_by_protected_mode() {
            refuse(stream, PROTECTED).await?;
            return Ok(None);
        }
        node.redis.clients.get_or_init(|| Box::new(Directory(Arc::downgrade(&self.shared))));
        let channel = Channel::new(node, self.shared.clone(), self.id as usize % frontend.env.arbiters());
        let mut dispatcher =
            loading.into_dispatcher(Session::new(self.id, Arc::new(channel), caller)).map_err(io::Error::other)?;
        let is_admitted =
            !frontend.config.is_locked() || until_logged_in(frontend, &mut stream, &mut dispatcher, &mut input).await?;
        Ok(is_admitted.then_some((stream, dispatcher, input)))
    }
}

#[cfg(test)]
mod tests {
    use rustix::net::sockopt::{socket_keepalive, tcp_keepcnt, tcp_keepidle, tcp_keepintvl};

    use super::*;

    #[tokio::test]
    async fn a_silent_client_is_dropped_after_twice_the_keepalive_time() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        enable_keepalive(&stream, 0).unwrap();
        assert!(!socket_keepalive(&stream).unwrap());
        enable_keepalive(&stream, 300).unwrap();
        assert!(socket_keepalive(&stream).unwrap());
        let probing = tcp_keepintvl(&stream).unwrap() * tcp_keepcnt(&stream).unwrap();
        assert_eq!(tcp_keepidle(&stream).unwrap() + probing, Duration::from_secs(600));
    }
}
