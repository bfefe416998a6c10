//! The settings of one connection.

use std::sync::Arc;

use bytes::Bytes;
use kv_core::access::Denied;
use kv_core::id::NodeId;
use kv_core::request::Options;
use kv_node::NodeHandle;
use kv_node::clients::access::{Caller, UsersCache};
use kv_node::runtime::env::Purpose;
use kv_resp::Protocol;
use kv_transactions::state::tracking::Tracker;
use kv_wire::access::Login;
use rand::SeedableRng;
use rand::rngs::SmallRng;

use super::store::{Channel, Client, bucket_of};
use crate::store::acl::{DatabaseChoice, Renames};
use crate::store::feeds::Tracking;

/// `EXEC` works on a clone, which replaces the original only if the transaction runs.
#[derive(Clone)]
pub struct Session {
    /// Unique on this node since it started.
    pub id: u64,
    pub client: Arc<Client>,
    pub users: UsersCache,
    pub protocol: Protocol,
    /// From `CLIENT SETNAME`.
    pub name: Bytes,
    /// From `CLIENT SETINFO`: its name and version.
    pub library: [Bytes; 2],
    pub is_monitor: bool,
    /// From `READONLY`: reads are not redirected.
    pub reads_anywhere: bool,
    pub database: u32,
    /// Seeds the `math.random` of scripts.
    pub rng: SmallRng,
    /// From `CLIENT REPLY`: how many commands get no reply, starting with the current one.
    pub muted_replies: u64,
    pub tracking: Option<Arc<Tracking>>,
    /// From `CLIENT CACHING`: how many commands it applies to, starting with the current one.
    caching_exceptions: u8,
    /// Why the client's certificate did not authenticate it.
    certificate_error: Option<Denied>,
}

/// Includes the node, so that an ID which reaches another node does not name one of its connections.
pub fn client_id(session: u64, node: NodeId) -> u64 {
    const NODES: u64 = 10_000;
    session * NODES + u64::from(node.0) % NODES
}

impl Session {
    /// Authenticates the client by its certificate, if it presented one.
    pub fn new(id: u64, channel: Arc<Channel>, anonymous: Caller) -> Session {
        let (caller, certificate_error) = match anonymous.holder().map(|_| channel.node.log_in(&anonymous, "", None)) {
            Some(Ok(caller)) => (caller, None),
            other => (anonymous, other.and_then(Result::err)),
        };
        let rng = SmallRng::from_rng(&mut channel.node.env.rng(id, Purpose::Pick));
        let bucket = bucket_of(&channel.node, 0);
        Session { id, rng, certificate_error, ..Session::of(Client::new(channel, caller, bucket)) }
    }

    /// A session without a connection's other settings, for the commands that run on behalf of a script.
    pub fn of(client: Client) -> Session {
        Session {
            id: 0,
            users: client.node().guard.users_cache(),
            client: Arc::new(client),
            protocol: Protocol::default(),
            name: Bytes::new(),
            library: Default::default(),
            is_monitor: false,
            reads_anywhere: false,
            database: 0,
            rng: SmallRng::seed_from_u64(0),
            muted_replies: 0,
            tracking: None,
            caching_exceptions: 0,
            certificate_error: None,
        }
    }

    pub fn reset(&mut self) {
        let fresh = Session::new(self.id, self.client.channel.clone(), self.caller().logged_out());
        *self = Session { rng: self.rng.clone(), library: self.library.clone(), ..fresh };
    }

    pub fn client_id(&self) -> u64 {
        client_id(self.id, self.node().config.node.id)
    }

    /// The number is the ID of the feeds.
    pub fn set_tracking(&mut self, tracking: Option<(u64, Arc<Tracking>)>) {
        let id;
        (id, self.tracking) = tracking.unzip();
        Arc::make_mut(&mut self.client).tracker = id.map(|id| Tracker { id, records_reads: false });
        self.set_caching_exceptions(0);
    }

    pub fn caching_exceptions(&self) -> u8 {
        self.caching_exceptions
    }

    pub fn set_caching_exceptions(&mut self, count: u8) {
        self.caching_exceptions = count;
        if let Some((tracker, tracking)) = Arc::make_mut(&mut self.client).tracker.as_mut().zip(self.tracking.as_ref())
        {
            tracker.records_reads = tracking.prefixes.is_empty() && tracking.opts_in == (count > 0);
        }
    }

    pub fn node(&self) -> &NodeHandle {
        self.client.node()
    }

    pub fn caller(&self) -> &Caller {
        &self.client.caller
    }

    #[inline]
    pub fn database_choice(&self) -> DatabaseChoice {
        DatabaseChoice { selected: self.database, count: self.node().config.node.resp.databases }
    }

    pub fn select(&mut self, database: u32) {
        self.database = database;
        Arc::make_mut(&mut self.client).bucket = bucket_of(self.node(), database);
    }

    pub fn set_watching(&mut self, is_watching: bool) {
        if self.client.is_watching != is_watching {
            Arc::make_mut(&mut self.client).is_watching = is_watching;
        }
    }

    pub fn set_no_touch(&mut self, no_touch: bool) {
        Arc::make_mut(&mut self.client).no_touch = no_touch;
    }

    pub fn set_options(&mut self, options: Options) {
        Arc::make_mut(&mut self.client).options = options;
    }

    /// Whether the client has authenticated or does not have to.
    #[inline]
    pub fn is_trusted(&self) -> bool {
        !self.caller().is_stranger() || self.is_default_open()
    }

    /// Whether a client of this port is the default user without a password.
    pub fn is_default_open(&self) -> bool {
        let guard = &self.node().guard;
        !self.caller().requires_user() && guard.is_default_open(&guard.current_users())
    }

    pub fn renames(&self) -> &Renames {
        &self.client.channel.shared.acl_settings().renames
    }

    /// `None` logs in anonymously. After a failure the session keeps its user.
    pub fn log_in(&mut self, login: Option<&Login>) -> Result<(), Denied> {
        let caller = self.node().log_in(self.caller(), &String::from_utf8_lossy(&self.name), login)?;
        Arc::make_mut(&mut self.client).caller = caller;
        Ok(())
    }

    /// Logs in anonymously where that is allowed. This is deferred to the first command, which might have been `AUTH`.
    pub fn ensure_logged_in(&mut self) -> Result<(), Denied> {
        match (self.caller().is_stranger(), self.is_trusted()) {
            (false, _) => Ok(()),
            (true, true) => self.log_in(None),
            (true, false) => {
                Err(self.caller().refuse(None, self.certificate_error.clone().unwrap_or(Denied::Nameless)))
            }
        }
    }
}
