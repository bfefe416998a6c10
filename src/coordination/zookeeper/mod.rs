//! The provider for an external ZooKeeper ensemble, version 3.6 or later.
//!
//! # Sessions
//!
//! 1. [`ZooKeeper::open`](Service::open) connects, creates the root znode if it is missing, and hands the connection to
//!    a `keeper` task. All paths are relative to that root.
//! 2. A read whose reply is lost is retried. A write is sent once; if its reply is lost, its outcome is unknown
//!    (`request`).
//! 3. After a disconnect, the client library tries other servers for 7/5 of the timeout and then reports the session as
//!    expired. That may be wrong, because an ensemble without a majority expires nothing. The keeper retries until a
//!    server resumes the session or confirms its expiry.
//! 4. `renew` returns once the leader is known to have restarted the session's timeout (`renewal`).
//! 5. Each watch has a task that registers it again on every new connection (`watch`).
//!
//! # Consistency
//!
//! ZooKeeper orders a session's requests even across servers, because the leader rejects requests from an older
//! connection. A dropped write is therefore applied before the next one or never. Two guarantees need extra work:
//!
//! - *`sync` is linearizable.* ZooKeeper's own `sync` may ask a deposed leader, so this provider commits a no-op write
//!   instead.
//! - *Reads are monotonic.* A server rejects a client that has seen newer state, but a new client starts without that
//!   history, so a resumed session syncs before use.
//!
//! # Limits
//!
//! - A request must fit the default `jute.maxbuffer`, 1 MiB less one byte. Larger ones are rejected locally.
//! - The session timeout is at least a second, and within the servers' `minSessionTimeout` and `maxSessionTimeout`.
//! - With older servers, the revision of a znode created by `multi` is read afterwards, and is 0 if the znode is
//!   already gone.
//! - Znodes are created with an open ACL.

mod convert;
mod keeper;
mod link;
mod renewal;
mod request;
mod session;
mod watch;

use std::sync::Arc;
use std::time::Duration;

use ::zookeeper_client as zk;
use keeper::Keeper;
use session::ZooKeeperSession;

use super::api::{Answer, Error, Service, Session};
use super::clock;
use super::tree::Path;

/// The shortest timeout to request. The library must connect within it.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// ZooKeeper encodes the timeout as 32-bit milliseconds.
const TIMEOUT_MAX: Duration = Duration::from_millis(i32::MAX as u64);
/// The longest wait for one server before trying the next.
const SERVER_TIMEOUT_MAX: Duration = Duration::from_secs(5);

/// A ZooKeeper ensemble. Sessions must be opened in a tokio runtime, which runs their tasks.
#[derive(Clone, Debug)]
pub struct ZooKeeper(Arc<Ensemble>);

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BadServers {
    #[error("no ZooKeeper servers given; expected host:port,host:port")]
    Empty,
    #[error("invalid ZooKeeper address '{0}'; expected host:port")]
    NoAddress(String),
}

impl ZooKeeper {
    /// Parses `servers` (`host:port,host:port`) without connecting. The service's tree is the subtree at `root`, which
    /// opening a session creates along with its ancestors.
    pub fn new(servers: &str, root: Path) -> Result<ZooKeeper, BadServers> {
        let servers: Vec<&str> = servers.split(',').map(str::trim).filter(|server| !server.is_empty()).collect();
        if servers.is_empty() {
            return Err(BadServers::Empty);
        }
        let is_address = |server: &str| {
            let port = server.rsplit_once(':').filter(|(host, _)| !host.is_empty() && !host.contains('/'));
            port.is_some_and(|(_, port)| port.parse::<u16>().is_ok_and(|port| port != 0))
        };
        if let Some(bad) = servers.iter().find(|server| !is_address(server)) {
            return Err(BadServers::NoAddress((*bad).into()));
        }
        Ok(ZooKeeper(Arc::new(Ensemble { servers: servers.join(","), root })))
    }
}

impl Service for ZooKeeper {
    fn open(&self, timeout: Duration) -> Answer<'_, Box<dyn Session>> {
        Box::pin(async move {
            let called = clock::since_boot();
            let timeout = timeout.clamp(TIMEOUT_MIN, TIMEOUT_MAX);
            let failed = |error| self.0.unreachable(&error);
            let client = self.0.connect(self.0.connector(timeout).with_detached()).await.map_err(failed)?;
            self.0.make_root(&client).await.map_err(failed)?;
            let client = self.0.below_root(client).map_err(failed)?;
            let link = Keeper::start(self.0.clone(), client);
            Ok(Box::new(ZooKeeperSession::new(link, called)) as Box<dyn Session>)
        })
    }
}

#[derive(Debug)]
struct Ensemble {
    servers: String,
    root: Path,
}

impl Ensemble {
    /// Sets a per-server timeout short enough to try every server within the session timeout. It also bounds how long a
    /// connected server may be silent.
    fn connector(&self, timeout: Duration) -> zk::Connector {
        let servers = self.servers.split(',').count();
        let per_server = timeout.div_f64(servers as f64 + 1.0).min(SERVER_TIMEOUT_MAX);
        zk::Client::connector().with_session_timeout(timeout).with_connection_timeout(per_server)
    }

    /// Tries each server once.
    async fn connect(&self, connector: zk::Connector) -> Result<zk::Client, zk::Error> {
        connector.with_fail_eagerly().connect(&self.servers).await
    }

    async fn make_root(&self, client: &zk::Client) -> Result<(), zk::Error> {
        if self.root.is_root() || client.check_stat(self.root.as_str()).await?.is_some() {
            return Ok(());
        }
        client.mkdir(self.root.as_str(), &zk::CreateMode::Persistent.with_acls(zk::Acls::anyone_all())).await
    }

    fn below_root(&self, client: zk::Client) -> Result<zk::Client, zk::Error> {
        let refused = |_| zk::Error::BadArguments(&"the root is not a valid ZooKeeper path");
        client.chroot(self.root.as_str()).map_err(refused)
    }

    /// The error for a call that was not applied.
    fn unreachable(&self, cause: &dyn std::fmt::Display) -> Error {
        Error::ConnectionLoss { cause: self.cause(cause) }
    }

    fn cause(&self, cause: &dyn std::fmt::Display) -> String {
        format!("ZooKeeper at {}: {cause}", self.servers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_are_addresses() {
        let new = |servers| ZooKeeper::new(servers, Path::root()).map(|service| service.0.servers.clone());
        assert_eq!(new("a:1, [::1]:2181,"), Ok("a:1,[::1]:2181".into()));
        assert_eq!(new(" ,"), Err(BadServers::Empty));
        for bad in ["a", "a:", ":1", "a:0", "a:65536", "a:1/kv", "tcp://a:1"] {
            assert_eq!(new(bad), Err(BadServers::NoAddress(bad.into())));
        }
    }

    #[tokio::test]
    async fn servers_that_do_not_answer_are_named() {
        let address = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
        let service = ZooKeeper::new(&address, Path::root()).unwrap();
        let Err(error) = service.open(Duration::from_secs(1)).await else { panic!("nobody listens there") };
        assert!(error.retryable() && error.to_string().contains(&address), "{error}");
    }

    #[tokio::test]
    async fn silent_servers_are_all_tried_within_the_timeout() {
        let silent = [(); 3].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
        let addresses = silent.each_ref().map(|listener| listener.local_addr().unwrap().to_string()).join(",");
        let (service, timeout) = (ZooKeeper::new(&addresses, Path::root()).unwrap(), Duration::from_secs(4));
        let in_time = tokio::time::timeout(timeout * 9 / 10, service.open(timeout));
        let opened = in_time.await.expect("an answer before the timeout");
        let Err(error) = opened else { panic!("nobody answers there") };
        assert!(error.retryable() && error.to_string().contains(&addresses), "{error}");
        for listener in silent {
            listener.set_nonblocking(true).unwrap();
            listener.accept().expect("it was tried");
        }
    }
}
