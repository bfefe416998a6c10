//! The identity of a connection's client.

use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, Once};

use kv_core::access::acl::{DEFAULT_USER, Passwords};
use kv_core::access::{Denied, Digest, Users, is_name};
use kv_core::mutant;
use kv_wire::access::{Login, Straggler, is_password_hash};
use kv_wire::net::Stream;
use kv_wire::tls::Holder;

use super::Guard;
use super::activity::Activity;
use super::audit::{Event, without_key};
use super::passwords::Lookup;

/// A client's self-reported program name is truncated to this length.
const PROGRAM_CHARS_MAX: usize = 64;
/// The name of the only listener that authorizes each command as a whole.
pub const REDIS_LISTENER: &str = "resp";

/// The identity under which requests are made. Cheap to clone.
///
/// Authenticating again creates a new `Caller`, so requests in flight keep the identity that they were sent with.
#[derive(Clone)]
pub struct Caller(Arc<Inner>);

struct Inner {
    connection: Arc<Connection>,
    identity: Identity,
    /// See [`kv_core::access::RuleScope::is_command_authorized`].
    is_command_authorized: bool,
    /// This caller's entry in the straggler list, released on drop.
    straggler: Option<Straggler>,
    /// A restore sends one request per key but gets a single audit log line.
    restores: Once,
}

/// How a port differs from the others on a node that requires TLS and authentication.
#[derive(Clone, Copy, Default)]
pub struct PortPolicy {
    pub allows_plaintext: bool,
    /// The listener itself decides which clients need no user.
    pub allows_anonymous: bool,
    /// The port trusts other CAs than the cluster's, so a certificate names no user.
    pub ignores_certificates: bool,
    /// A secret gives at most the permission `watch`, because the Redis port has further guards for the data.
    pub limits_secrets: bool,
}

/// What is known about a connection before authentication.
struct Connection {
    guard: Arc<Guard>,
    door: &'static str,
    is_redis: bool,
    from: SocketAddr,
    is_encrypted: bool,
    policy: PortPolicy,
    holder: Option<Holder>,
    activity: Activity,
}

#[derive(Clone)]
pub(super) enum Identity {
    Unauthenticated,
    /// The user `default`, on a port that requires no user. The Redis listener checks its password itself.
    Default {
        /// `None` if the client is anonymous.
        secret: Option<Digest>,
    },
    /// Authenticated by an administrator certificate.
    Administrator(String),
    User {
        name: String,
        /// `None` if authenticated by certificate.
        secret: Option<Digest>,
        /// Set only by the mutant `JudgeAtLoginOnly`.
        frozen: Option<Arc<Users>>,
    },
    /// A user with ACL rules.
    Acl {
        name: String,
        /// See [`kv_core::access::acl::AclUser::id`].
        id: u64,
        /// `None` if authenticated by certificate.
        secret: Option<Digest>,
    },
}

impl Caller {
    /// An unauthenticated caller on the listener named `door`.
    pub fn new(guard: &Arc<Guard>, door: &'static str, from: SocketAddr, stream: &Stream) -> Caller {
        Caller::with_policy(guard, door, from, stream, PortPolicy::default())
    }

    pub fn with_policy(
        guard: &Arc<Guard>,
        door: &'static str,
        from: SocketAddr,
        stream: &Stream,
        policy: PortPolicy,
    ) -> Caller {
        let holder = stream.holder().filter(|_| !policy.ignores_certificates);
        let is_encrypted = matches!(stream, Stream::Encrypted(_));
        let activity = Activity::new(guard.stats.clone(), door, from);
        let is_redis = door == REDIS_LISTENER;
        let connection =
            Connection { guard: guard.clone(), door, is_redis, from, is_encrypted, policy, holder, activity };
        Caller::on(Arc::new(connection), Identity::Unauthenticated, None)
    }

    fn on(connection: Arc<Connection>, identity: Identity, straggler: Option<Straggler>) -> Caller {
        straggler.iter().for_each(|straggler| connection.guard.stragglers.connected(straggler.clone()));
        let is_command_authorized = connection.is_redis;
        Caller(Arc::new(Inner { connection, identity, is_command_authorized, straggler, restores: Once::new() }))
    }

    /// The same caller, for the requests of a Redis command that has been authorized as a whole.
    pub fn for_authorized_command(&self) -> Caller {
        Caller(Arc::new(Inner {
            connection: self.0.connection.clone(),
            identity: self.0.identity.clone(),
            is_command_authorized: true,
            straggler: None,
            restores: Once::new(),
        }))
    }

    /// Stands for a client of the same port that will become the default user with its first command.
    pub fn as_anonymous(&self) -> Caller {
        Caller::on(self.0.connection.clone(), Identity::ANONYMOUS, None)
    }

    /// An unauthenticated caller on the same connection.
    pub fn logged_out(&self) -> Caller {
        Caller::on(self.0.connection.clone(), Identity::Unauthenticated, None)
    }

    pub(super) fn limits_secrets(&self) -> bool {
        self.0.connection.policy.limits_secrets
    }

    pub(super) fn requires_tls(&self) -> bool {
        self.0.connection.guard.is_locked && !self.0.connection.policy.allows_plaintext
    }

    pub fn requires_user(&self) -> bool {
        self.0.connection.guard.is_locked && !self.0.connection.policy.allows_anonymous
    }

    /// Fails with [`Denied::Plain`] if the node requires TLS and the connection is unencrypted.
    pub fn is_heard(&self) -> Result<(), Denied> {
        match self.requires_tls() && !self.is_encrypted() {
            true => Err(self.refuse(None, Denied::Plain)),
            false => Ok(()),
        }
    }

    /// See [`NodeHandle::log_in`](crate::NodeHandle::log_in).
    pub(super) fn log_in(&self, cluster: &str, program: &str, login: Option<&Login>) -> Result<Caller, Denied> {
        self.is_heard()?;
        let Connection { guard, holder, .. } = &*self.0.connection;
        let user = |name: &String, secret: Option<Digest>| {
            let users = guard.users.load_full();
            if let Some(user) = users.acl_users().get(name) {
                self.check_acl_login(user, secret.as_ref()).map_err(|denied| self.refuse(Some(name), denied))?;
                return Ok(Identity::Acl { name: name.clone(), id: user.id, secret });
            }
            users.grants(name, secret.as_ref()).map_err(|denied| {
                let is_hidden = denied == Denied::WrongSecret && may_be_password(name, guard, &users);
                self.refuse(Some(if is_hidden { "?" } else { name }), denied)
            })?;
            Ok(Identity::User { name: name.clone(), secret, frozen: mutant!(JudgeAtLoginOnly).then_some(users) })
        };
        let (identity, by) = match (login, holder) {
            (Some(login), _) if self.is_default_login(login) => {
                (Identity::Default { secret: Some(login.secret.digest()) }, "secret")
            }
            (Some(login), _) => {
                let digest = match guard.passwords.look_up(login) {
                    Lookup::Match(stored) => stored,
                    // It may be a revoked secret, which has its own error.
                    Lookup::Mismatch | Lookup::Unverified(..) => login.secret.digest(),
                };
                (user(&login.user, Some(digest))?, "secret")
            }
            (None, Some(holder)) if holder.is_admin(cluster) => {
                (Identity::Administrator(holder.name.clone()), "an administrator's certificate")
            }
            (None, Some(holder)) => (user(&holder.name, None)?, "certificate"),
            (None, None) if self.admits_anonymous() => return Ok(self.known_as(Identity::ANONYMOUS, program)),
            (None, None) => return Err(self.refuse(None, Denied::Nameless)),
        };
        let caller = self.known_as(identity, program);
        caller.record(Event::Login, caller.name(), format_args!("by {by}"));
        Ok(caller)
    }

    fn admits_anonymous(&self) -> bool {
        let guard = self.guard();
        !self.requires_user() && (self.is_redis_client() || guard.is_default_open(&guard.users.load()))
    }

    /// Whether the login is a valid one of the default user, on a port that requires no user.
    fn is_default_login(&self, login: &Login) -> bool {
        if login.user != DEFAULT_USER || self.requires_user() || self.is_redis_client() {
            return false;
        }
        let guard = self.guard();
        let users = guard.users.load();
        // `kv-cli user` can create a user of this name. An open node must not let its logins escape its grants.
        let has_grants = users.by_name.contains_key(DEFAULT_USER) && !users.acl_users().contains_key(DEFAULT_USER);
        if has_grants && guard.is_default_open(&users) {
            return false;
        }
        guard.check_default_login(&users, Some(&login.secret.digest())).is_ok()
    }

    #[inline]
    pub(super) fn guard(&self) -> &Guard {
        &self.0.connection.guard
    }

    #[inline]
    pub(super) fn identity(&self) -> &Identity {
        &self.0.identity
    }

    #[inline]
    pub(super) fn is_redis_client(&self) -> bool {
        self.0.connection.is_redis
    }

    #[inline]
    pub(super) fn is_command_authorized(&self) -> bool {
        self.0.is_command_authorized
    }

    /// Authenticates the caller as a node of `cluster`, or of any cluster if that is `None`. Keep the returned caller
    /// for as long as the connection is open.
    pub fn as_node(&self, cluster: Option<&str>, program: &str) -> Result<Caller, Denied> {
        self.is_heard()?;
        match &self.0.connection.holder {
            Some(holder) if holder.is_node(cluster) => Ok(self.clone()),
            None if !self.0.connection.guard.is_locked => Ok(self.known_as(Identity::ANONYMOUS, program)),
            holder => Err(self.refuse(holder.as_ref().map(|holder| holder.name.as_str()), Denied::NoNode)),
        }
    }

    fn known_as(&self, identity: Identity, program: &str) -> Caller {
        let connection = self.0.connection.clone();
        let lacks_tls = !connection.is_encrypted && !connection.policy.allows_plaintext;
        let lacks_user = matches!(identity, Identity::Default { .. }) && !connection.policy.allows_anonymous;
        let straggles = connection.guard.tls.is_some() && (lacks_tls || lacks_user);
        let straggler = straggles.then(|| Straggler {
            from: connection.from.ip(),
            door: connection.door.into(),
            name: identity.name().unwrap_or(program).chars().take(PROGRAM_CHARS_MAX).collect(),
            is_plain: lacks_tls,
        });
        Caller::on(connection, identity, straggler)
    }

    /// Records a denial in the audit log.
    #[cold]
    pub fn record_denial(&self, reason: &str) {
        self.record(Event::Denied, self.name(), format_args!("{}", without_key(reason).replace(char::is_control, " ")));
    }

    /// Records an administrative change and its result in the audit log.
    pub fn changed<T>(&self, what: &str, result: &Result<T, impl fmt::Display>) {
        let outcome = result.as_ref().map_or_else(|error| format!("failed: {error}"), |_| "done".into());
        self.began(&format!("{what}: {outcome}"));
    }

    /// Records an administrative operation that continues after the response.
    pub fn began(&self, what: &str) {
        // The text contains client input, which must not be able to forge a log line.
        self.record(Event::Change, self.name(), format_args!("{}", what.replace(char::is_control, " ")));
    }

    pub(super) fn restores(&self) {
        self.0.restores.call_once(|| self.began("restore"));
    }

    /// Records a failed authentication under the user name that the client gave.
    pub fn refuse(&self, name: Option<&str>, denied: Denied) -> Denied {
        self.record(Event::Refused, name, format_args!("{denied}"));
        denied
    }

    fn record(&self, event: Event, name: Option<&str>, what: fmt::Arguments) {
        let Connection { guard, from, door, .. } = &*self.0.connection;
        // An invalid user name may be a secret sent in the wrong field, so it is not logged.
        let name = name.map_or("-", |name| if is_name(name) || guard.knows(name) { name } else { "?" });
        guard.audit.record(event, format_args!("user={name} from={from} door={door}: {what}"));
    }

    /// The authenticated name, if any.
    pub fn name(&self) -> Option<&str> {
        self.0.identity.name()
    }

    /// An anonymous client is the default user.
    pub fn user_name(&self) -> &str {
        self.name().unwrap_or(DEFAULT_USER)
    }

    /// Whether the caller has not authenticated yet.
    pub fn is_stranger(&self) -> bool {
        matches!(self.0.identity, Identity::Unauthenticated)
    }

    pub fn is_encrypted(&self) -> bool {
        self.0.connection.is_encrypted
    }

    /// The subject of the client's certificate.
    pub fn holder(&self) -> Option<&Holder> {
        self.0.connection.holder.as_ref()
    }

    #[inline]
    pub fn activity(&self) -> &Activity {
        &self.0.connection.activity
    }

    pub fn from(&self) -> SocketAddr {
        self.0.connection.from
    }
}

/// Unlike a generated secret, a password that a client sends in the wrong field can look like a user name.
fn may_be_password(name: &str, guard: &Guard, users: &Users) -> bool {
    let mut secrets = users.by_name.values().flat_map(|user| &user.secrets);
    let has_passwords =
        guard.configured_passwords != Passwords::Any || !users.acl_users().is_empty() || secrets.any(is_password_hash);
    !users.by_name.contains_key(name) && has_passwords
}

impl Identity {
    const ANONYMOUS: Identity = Identity::Default { secret: None };

    fn name(&self) -> Option<&str> {
        match self {
            Identity::Unauthenticated | Identity::Default { secret: None } => None,
            Identity::Default { .. } => Some(DEFAULT_USER),
            Identity::Administrator(name) | Identity::User { name, .. } | Identity::Acl { name, .. } => Some(name),
        }
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.straggler.iter().for_each(|straggler| self.connection.guard.stragglers.disconnected(straggler));
    }
}
