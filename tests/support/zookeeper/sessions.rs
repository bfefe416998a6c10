//! Helpers for starting ensembles and querying ZooKeeper servers.

use std::fs;
use std::time::{Duration, Instant};

use kv_coordination::api::{Error, Session};
use kv_coordination::tree::{Path, SessionId};
use kv_coordination::zookeeper::ZooKeeper;
use kv_testing::free_addresses;

use super::Server;
use crate::wait::{SOON, patient, until_ok};

impl Server {
    /// Starts three servers and waits for a leader, which is returned first. Returns `None` if ZooKeeper is
    /// unavailable.
    pub async fn start_ensemble() -> Option<Vec<Server>> {
        let class_path = Server::find()?;
        let links = free_addresses(6).expect("free ports");
        let member = |(id, pair): (usize, &[String])| {
            let election = pair[1].rsplit_once(':').expect("host:port").1;
            format!("server.{}={}:{election}\n", id + 1, pair[0])
        };
        let members: String = links.chunks(2).enumerate().map(member).collect();
        let more = format!("initLimit=50\nsyncLimit=20\n{members}");
        let mut servers: Vec<Server> = (0..3).map(|_| Server::prepare(&class_path, &more)).collect();
        for (id, server) in servers.iter_mut().enumerate() {
            fs::write(server.data().join("myid"), (id + 1).to_string()).expect("an id");
            server.launch();
        }
        for server in &servers {
            server.until_serving().await;
        }
        servers.sort_by_key(|server| !server.is_leader());
        Some(servers)
    }

    pub fn is_leader(&self) -> bool {
        self.ask("srvr").is_some_and(|answer| answer.contains("Mode: leader"))
    }

    /// A service on this server, rooted at `root`.
    pub fn service(&self, root: &str) -> ZooKeeper {
        service(self.address(), root)
    }

    /// Waits until a leader or standalone server has ended a session. Returns when the session was first missing.
    ///
    /// The server's listing can omit a live session that is moving between expiry buckets, so a session counts as ended
    /// only when it is missing twice in a row.
    pub async fn until_ended(&self, session: SessionId) -> Instant {
        let start = Instant::now();
        let mut missing = None;
        loop {
            assert!(start.elapsed() < patient(SOON), "session {session} did not end");
            let asked = Instant::now();
            missing = match (self.has(session), missing) {
                (true, _) => None,
                (false, None) => Some(asked),
                (false, Some(first)) => return first,
            };
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Whether a session is listed. Returns true if the server does not respond.
    fn has(&self, session: SessionId) -> bool {
        let id = session.to_string();
        let dump = self.ask("dump").filter(|dump| dump.contains("Session Sets"));
        dump.is_none_or(|dump| dump.split_whitespace().any(|word| word.trim_end_matches(':') == id))
    }
}

/// Waits until a session works again after its server restarted. One call may give up before the session reconnects.
pub async fn until_reconnected(session: &dyn Session) {
    let sync = async || session.sync().await.inspect_err(|error| assert!(!matches!(error, Error::SessionExpired)));
    until_ok("the session reconnects", sync).await;
}

pub fn service(address: &str, root: &str) -> ZooKeeper {
    let root: Path = root.parse().expect("a path");
    ZooKeeper::new(address, root).expect("an address")
}
