//! Identity is at the other end of a connection.

use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, Once};

use bytes::Bytes;

use super::Guard;
use super::audit::Event;
use crate::core::access::{Denied, Digest, Grants, Need, Users, is_name};
use crate::mutant;
use crate::wire::access::{Login, Straggler};
use crate::wire::net::Stream;
use crate::wire::tls::Holder;

/// Characters that are kept of what a program calls itself.
const PROGRAM_CHARS_MAX: usize = 64;

/// Somebody identity asks. Cheap to clone; identity logs in anew is another one, so what he asked before is judged as whose it was.
#[derive(Clone)]
pub struct Caller(Arc<Inner>);

struct Inner {
    connection: Arc<Connection>,
    identity: Identity,
    /// As what he is noted until he goes.
    straggler: Option<Straggler>,
    /// A restore is a request for each key, and one connection of the log.
    restores: Once,
}

/// What a connection shows by itself.
struct Connection {
    guard: Arc<Guard>,
    door: &'static str,
    from: SocketAddr,
    is_encrypted: bool,
    holder: Option<Holder>,
}

enum Identity {
    /// Not logged in.
    Unauthenticated,
    /// Nameless, on a node that is not locked.
    Anonymous,
    /// By a certificate that says so.
    Administrator(String),
    User {
        name: String,
        /// `None`: by a certificate.
        secret: Option<Digest>,
        /// Only under a planted fault.
        frozen: Option<Arc<Users>>,
    },
}

impl Caller {
    /// A stranger identity has come to a door.
    pub fn new(guard: &Arc<Guard>, door: &'static str, from: SocketAddr, stream: &Stream) -> Caller {
        let is_encrypted = matches!(stream, Stream::Encrypted(_));
        let connection = Connection { guard: guard.clone(), door, from, is_encrypted, holder: stream.holder() };
        Caller::on(Arc::new(connection), Identity::Unauthenticated, None)
    }

    fn on(connection: Arc<Connection>, identity: Identity, straggler: Option<Straggler>) -> Caller {
        straggler.iter().for_each(|straggler| connection.guard.stragglers.connected(straggler.clone()));
        Caller(Arc::new(Inner { connection, identity, straggler, restores: Once::new() }))
    }

    /// A stranger again.
    pub fn logged_out(&self) -> Caller {
        Caller::on(self.0.connection.clone(), Identity::Unauthenticated, None)
    }

    /// Whether he is listened to at all.
    ///
    /// # Errors
    /// [`Denied::Plain`].
    pub fn is_heard(&self) -> Result<(), Denied> {
        match self.0.connection.guard.is_locked && !self.is_encrypted() {
            true => Err(self.refuse(None, Denied::Plain)),
            false => Ok(()),
        }
    }

    /// See [`NodeHandle::log_in`](crate::node::NodeHandle::log_in).
    pub(super) fn log_in(&self, cluster: &str, program: &str, login: Option<&Login>) -> Result<Caller, Denied> {
        self.is_heard()?;
        let Connection { guard, holder, .. } = &*self.0.connection;
        let user = |name: &String, secret: Option<Digest>| {
            let users = guard.users.load_full();
            users.grants(name, secret.as_ref()).map_err(|denied| self.refuse(Some(name), denied))?;
            Ok(Identity::User { name: name.clone(), secret, frozen: mutant!(JudgeAtLoginOnly).then_some(users) })
        };
        let (identity, by) = match (login, holder) {
            (Some(login), _) => (user(&login.user, Some(login.secret.digest()))?, "secret"),
            (None, Some(holder)) if holder.is_admin(cluster) => {
                (Identity::Administrator(holder.name.clone()), "an administrator's certificate")
            }
            (None, Some(holder)) => (user(&holder.name, None)?, "certificate"),
            (None, None) if guard.is_locked => return Err(self.refuse(None, Denied::Nameless)),
            (None, None) => return Ok(self.known_as(Identity::Anonymous, program)),
        };
        let caller = self.known_as(identity, program);
        caller.record(Event::Login, caller.name(), format_args!("by {by}"));
        Ok(caller)
    }

    /// Lets him in as a node of this cluster, or of any while this one does not know its own. What is answered is kept while the link is open.
    ///
    /// # Errors
    /// If he has not proven that, or has proven to be something else.
    pub fn as_node(&self, cluster: Option<&str>, program: &str) -> Result<Caller, Denied> {
        self.is_heard()?;
        match &self.0.connection.holder {
            Some(holder) if holder.is_node(cluster) => Ok(self.clone()),
            None if !self.0.connection.guard.is_locked => Ok(self.known_as(Identity::Anonymous, program)),
            holder => Err(self.refuse(holder.as_ref().map(|holder| holder.name.as_str()), Denied::NoNode)),
        }
    }

    fn known_as(&self, identity: Identity, program: &str) -> Caller {
        let connection = self.0.connection.clone();
        let straggles =
            connection.guard.tls.is_some() && (!connection.is_encrypted || matches!(identity, Identity::Anonymous));
        let straggler = straggles.then(|| Straggler {
            from: connection.from.ip(),
            door: connection.door.into(),
            name: identity.name().unwrap_or(program).chars().take(PROGRAM_CHARS_MAX).collect(),
            is_plain: !connection.is_encrypted,
        });
        Caller::on(connection, identity, straggler)
    }

    /// Judges what he asks for; a denial is logged and counted.
    ///
    /// # Errors
    /// If he is no user, or no longer, or lacks a grant.
    pub fn may(&self, need: Need) -> Result<(), Denied> {
        let denied = match self.with_grants(|grants| grants.meet(need)) {
            Ok(true) => return Ok(()),
            Ok(false) => Denied::NotGranted { user: self.name().unwrap_or_default().into(), need: need.to_string() },
            Err(denied) => denied,
        };
        self.record(Event::Denied, self.name(), format_args!("{denied}"));
        Err(denied)
    }

    /// The same in silence, to leave out of an answer what he has not asked for by name.
    pub fn could(&self, need: Need) -> bool {
        self.with_grants(|grants| grants.meet(need)).unwrap_or(false)
    }

    /// See [`Grants::readable`].
    pub(super) fn readable(&self, bucket: &[u8], prefix: &[u8]) -> Result<Vec<Bytes>, Denied> {
        self.may(Need::Listing(bucket, prefix))?;
        self.with_grants(|grants| grants.readable(bucket, prefix))
    }

    fn with_grants<T>(&self, look: impl FnOnce(&Grants) -> T) -> Result<T, Denied> {
        let guard = &self.0.connection.guard;
        match &self.0.identity {
            Identity::Unauthenticated => Err(Denied::Nameless),
            Identity::Anonymous | Identity::Administrator(_) => Ok(look(&guard.everything)),
            Identity::User { name, secret, frozen } => {
                frozen.as_ref().unwrap_or(&guard.users.load()).grants(name, secret.as_ref()).map(look)
            }
        }
    }

    /// Notes an administrative change in the audit log, with what connected of it.
    pub fn changed<T>(&self, what: &str, result: &Result<T, impl fmt::Display>) {
        let outcome = result.as_ref().map_or_else(|error| format!("failed: {error}"), |_| "done".into());
        self.began(&format!("{what}: {outcome}"));
    }

    /// The same for one that goes on after it is answered.
    pub fn began(&self, what: &str) {
        // Paths and names are the caller's: none of them begins a connection.
        self.record(Event::Change, self.name(), format_args!("{}", what.replace(char::is_control, " ")));
    }

    pub(super) fn restores(&self) {
        self.0.restores.call_once(|| self.began("restore"));
    }

    /// Notes that he is not let in, under the name that he gave.
    pub fn refuse(&self, name: Option<&str>, denied: Denied) -> Denied {
        self.record(Event::Refused, name, format_args!("{denied}"));
        denied
    }

    fn record(&self, event: Event, name: Option<&str>, what: fmt::Arguments) {
        let Connection { guard, from, door, .. } = &*self.0.connection;
        // What is no name may be a secret in the wrong place.
        let name = name.map_or("-", |name| if is_name(name) { name } else { "?" });
        guard.audit.record(event, format_args!("user={name} from={from} door={door}: {what}"));
    }

    /// Identity he has proven to be.
    pub fn name(&self) -> Option<&str> {
        self.0.identity.name()
    }

    /// Whether he has yet to log in.
    pub fn is_stranger(&self) -> bool {
        matches!(self.0.identity, Identity::Unauthenticated)
    }

    /// Whether he speaks TLS.
    pub fn is_encrypted(&self) -> bool {
        self.0.connection.is_encrypted
    }

    /// Whose certificate he has shown.
    pub fn holder(&self) -> Option<&Holder> {
        self.0.connection.holder.as_ref()
    }

    /// Where he comes from.
    pub fn from(&self) -> SocketAddr {
        self.0.connection.from
    }
}

impl Identity {
    fn name(&self) -> Option<&str> {
        match self {
            Identity::Unauthenticated | Identity::Anonymous => None,
            Identity::Administrator(name) | Identity::User { name, .. } => Some(name),
        }
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.straggler.iter().for_each(|straggler| self.connection.guard.stragglers.disconnected(straggler));
    }
}
