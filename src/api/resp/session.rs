//! What a connection has said of itself, and what its commands need of the node.

use std::sync::Arc;

use bytes::Bytes;

use super::commands::{Transaction, Watched};
use super::positions::Positions;
use super::protocol::Protocol;
use super::scripts::Scripts;
use crate::core::access::Denied;
use crate::core::bucket::OnSiblings;
use crate::core::key::{DEFAULT_BUCKET, Key};
use crate::core::request::{Options, Setting};
use crate::node::NodeHandle;
use crate::node::access::Caller;
use crate::wire::access::Login;

/// What a node remembers for all its connections.
#[derive(Default)]
pub struct Shared {
    /// Where long scans stand.
    pub positions: Positions,
    /// Scripts by their digests.
    pub scripts: Scripts,
}

/// One connection, as its commands see it.
pub struct Session {
    /// The node.
    pub node: NodeHandle,
    /// What it remembers.
    pub shared: Arc<Shared>,
    /// Its number, unique on this node since it started.
    pub id: u64,
    /// Who it is.
    pub caller: Caller,
    /// What it speaks.
    pub protocol: Protocol,
    /// What it calls itself.
    pub name: Bytes,
    /// Why its certificate has not let it in, if it has shown one.
    unknown: Option<Denied>,
    /// The database that it has selected.
    pub database: u32,
    /// The bucket of that.
    pub bucket: Bytes,
    /// How sure its plain commands want to be (`KV.QUORUM`).
    pub options: Options,
    /// Since `MULTI`.
    pub transaction: Option<Transaction>,
    /// What must not change until `EXEC`.
    pub watched: Vec<Watched>,
    /// It said goodbye: after the answers so far it is closed.
    pub is_leaving: bool,
}

/// The bucket of a database.
pub fn bucket_of(database: u32) -> Bytes {
    match database {
        0 => Bytes::from_static(DEFAULT_BUCKET.as_bytes()),
        number => format!("db{number}").into(),
    }
}

impl Session {
    /// One that has said nothing yet.
    pub fn new(node: NodeHandle, shared: Arc<Shared>, id: u64, stranger: Caller) -> Session {
        let (caller, unknown) = match stranger.holder().map(|_| node.log_in(&stranger, "", None)) {
            Some(Ok(caller)) => (caller, None),
            other => (stranger, other.and_then(Result::err)),
        };
        Session {
            node,
            shared,
            id,
            caller,
            protocol: Protocol::default(),
            name: Bytes::new(),
            unknown,
            database: 0,
            bucket: bucket_of(0),
            options: Options::default(),
            transaction: None,
            watched: vec![],
            is_leaving: false,
        }
    }

    /// Forgets all that was said (`RESET`).
    pub fn reset(&mut self) {
        *self = Session::new(self.node.clone(), self.shared.clone(), self.id, self.caller.logged_out());
    }

    /// Whether it has logged in, or need not.
    pub fn is_trusted(&self) -> bool {
        let config = &self.node.config.node;
        !self.caller.is_stranger() || !config.is_locked() && config.resp.password.is_none()
    }

    /// Is this user from now on, or nameless. If that fails it stays who it was.
    pub fn log_in(&mut self, login: Option<&Login>) -> Result<(), Denied> {
        self.caller = self.node.log_in(&self.caller, &String::from_utf8_lossy(&self.name), login)?;
        Ok(())
    }

    /// It asks for something. Only now is it known that it will not name a user first.
    pub fn enter(&mut self) -> Result<(), Denied> {
        match (self.caller.is_stranger(), self.is_trusted()) {
            (false, _) => Ok(()),
            (true, true) => self.log_in(None),
            (true, false) => Err(self.caller.refuse(None, self.unknown.clone().unwrap_or(Denied::Nameless))),
        }
    }

    /// A key of the selected database.
    pub fn key(&self, name: Bytes) -> Key {
        Key { bucket: self.bucket.clone(), name }
    }

    /// Milliseconds since 1970, by the node's clock.
    pub fn wall_ms(&self) -> u64 {
        self.node.env.wall_ms()
    }

    /// What commands go by that are applied here to what was read.
    pub fn setting(&self) -> Setting<'_> {
        Setting {
            limits: &self.node.config.node.limits.object,
            now_ms: self.wall_ms(),
            on_siblings: self.on_siblings(),
        }
    }

    /// What a command that expects one value does about several: the bucket says.
    pub fn on_siblings(&self) -> OnSiblings {
        self.node.ring.load().buckets.get(&self.bucket).resp_siblings
    }
}
