//! The identity and permissions of a connection's client.

use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, Once};

use bytes::Bytes;
use kv_core::access::acl::{AclUser, DEFAULT_USER, within_databases};
use kv_core::access::{Denied, Digest, Grants, Need, Users, is_name};
use kv_core::database::DatabaseZero;
use kv_core::mutant;
use kv_wire::access::{Login, Straggler, is_password_hash};
use kv_wire::net::Stream;
use kv_wire::tls::Holder;

use super::Guard;
use super::activity::Activity;
use super::audit::Event;
use super::passwords::Lookup;

/// A client's self-reported program name is truncated to this length.
const PROGRAM_CHARS_MAX: usize = 64;
/// The name of the only listener that enforces ACL rules.
pub const REDIS_LISTENER: &str = "resp";

/// The identity under which requests are made. Cheap to clone.
///
/// Authenticating again creates a new `Caller`, so requests in flight keep the identity that they were sent with.
#[derive(Clone)]
pub struct Caller(Arc<Inner>);

struct Inner {
    connection: Arc<Connection>,
    identity: Identity,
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
}

/// What is known about a connection before authentication.
struct Connection {
    guard: Arc<Guard>,
    door: &'static str,
    from: SocketAddr,
    is_encrypted: bool,
    policy: PortPolicy,
    holder: Option<Holder>,
    activity: Activity,
}

enum Identity {
    Unauthenticated,
    /// Admitted without credentials by a node that does not require authentication.
    Anonymous,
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
        /// See [`AclUser::id`].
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

    #[doc(hidden)]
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
        let connection = Connection { guard: guard.clone(), door, from, is_encrypted, policy, holder, activity };
        Caller::on(Arc::new(connection), Identity::Unauthenticated, None)
    }

    fn on(connection: Arc<Connection>, identity: Identity, straggler: Option<Straggler>) -> Caller {
        straggler.iter().for_each(|straggler| connection.guard.stragglers.connected(straggler.clone()));
        Caller(Arc::new(Inner { connection, identity, straggler, restores: Once::new() }))
    }

    /// An unauthenticated caller on the same connection.
    pub fn logged_out(&self) -> Caller {
        Caller::on(self.0.connection.clone(), Identity::Unauthenticated, None)
    }

    pub(super) fn requires_tls(&self) -> bool {
        self.0.connection.guard.is_locked && !self.0.connection.policy.allows_plaintext
    }

    #[doc(hidden)]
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
                self.admit(name, user, secret.as_ref()).map_err(|denied| self.refuse(Some(name), denied))?;
                return Ok(Identity::Acl { name: name.clone(), id: user.id, secret });
            }
            users.grants(name, secret.as_ref()).map_err(|denied| {
                let is_hidden = denied == Denied::WrongSecret && may_be_password(name, guard, &users);
                self.refuse(Some(if is_hidden { "?" } else { name }), denied)
            })?;
            Ok(Identity::User { name: name.clone(), secret, frozen: mutant!(JudgeAtLoginOnly).then_some(users) })
        };
        let (identity, by) = match (login, holder) {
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
            (None, None) if self.requires_user() => return Err(self.refuse(None, Denied::Nameless)),
            (None, None) => return Ok(self.known_as(Identity::Anonymous, program)),
        };
        let caller = self.known_as(identity, program);
        caller.record(Event::Login, caller.name(), format_args!("by {by}"));
        Ok(caller)
    }

    fn admit(&self, name: &str, user: &AclUser, secret: Option<&Digest>) -> Result<(), Denied> {
        if !self.is_redis_client() {
            return user.grants_outside_redis(name, secret).map(drop);
        }
        let is_admitted = user.is_on && secret.is_none_or(|secret| user.passwords.accept(secret));
        if is_admitted { Ok(()) } else { Err(Denied::WrongSecret) }
    }

    fn is_redis_client(&self) -> bool {
        self.0.connection.door == REDIS_LISTENER
    }

    /// The rules of a Redis client. An anonymous one is the default user.
    #[doc(hidden)]
    pub fn acl_rules<'a>(&self, users: &'a Users) -> Option<&'a AclUser> {
        match &self.0.identity {
            Identity::Anonymous => users.acl_users().get(DEFAULT_USER),
            Identity::Acl { name, id, .. } => users.acl_users().get(name).filter(|user| user.id == *id),
            _ => None,
        }
    }

    /// Whether ACL rules keep a Redis client from receiving the messages of this channel.
    pub(crate) fn is_denied_channel(&self, channel: &[u8]) -> bool {
        let users = self.0.connection.guard.users.load();
        self.acl_rules(&users).is_some_and(|user| !user.permissions.allows_channel(channel))
    }

    /// Authenticates the caller as a node of `cluster`, or of any cluster if that is `None`. Keep the returned caller
    /// for as long as the connection is open.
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
        let lacks_tls = !connection.is_encrypted && !connection.policy.allows_plaintext;
        let lacks_user = matches!(identity, Identity::Anonymous) && !connection.policy.allows_anonymous;
        let straggles = connection.guard.tls.is_some() && (lacks_tls || lacks_user);
        let straggler = straggles.then(|| Straggler {
            from: connection.from.ip(),
            door: connection.door.into(),
            name: identity.name().unwrap_or(program).chars().take(PROGRAM_CHARS_MAX).collect(),
            is_plain: lacks_tls,
        });
        Caller::on(connection, identity, straggler)
    }

    /// Checks a permission against the current users. A denial is logged and counted.
    #[inline]
    pub fn may(&self, need: Need) -> Result<(), Denied> {
        if self.is_unrestricted() { Ok(()) } else { self.check_grants(need) }
    }

    /// Whether the caller has every permission, whatever happens to the users.
    #[doc(hidden)]
    #[inline]
    pub fn is_unrestricted(&self) -> bool {
        matches!(self.0.identity, Identity::Anonymous | Identity::Administrator(_))
    }

    fn check_grants(&self, need: Need) -> Result<(), Denied> {
        let denied = match self.meets(need) {
            Ok(true) => return Ok(()),
            Ok(false) => Denied::NotGranted { user: self.name().unwrap_or_default().into(), need: need.to_string() },
            Err(denied) => denied,
        };
        self.record(Event::Denied, self.name(), format_args!("{denied}"));
        Err(denied)
    }

    /// Records a denial by another node, which has checked the caller's [grants](Caller::grants).
    #[doc(hidden)]
    pub fn record_denial(&self, reason: &str) {
        self.record(Event::Denied, self.name(), format_args!("{}", reason.replace(char::is_control, " ")));
    }

    /// Like [`Caller::may`], but without logging. Used to filter results that the caller did not ask for by name.
    pub fn could(&self, need: Need) -> bool {
        self.meets(need).unwrap_or(false)
    }

    fn meets(&self, need: Need) -> Result<bool, Denied> {
        let has_key_patterns = matches!(self.0.identity, Identity::Acl { .. }) && !self.is_redis_client();
        let is_in_scope = !has_key_patterns || within_databases(need, self.database_zero());
        self.with_grants(|grants| is_in_scope && grants.meet(need))
    }

    pub(crate) fn database_zero(&self) -> DatabaseZero {
        self.0.connection.guard.database_zero.borrow().unwrap_or_default()
    }

    /// The current grants, for another node to check. `None` if the caller is unrestricted.
    #[doc(hidden)]
    pub fn grants(&self) -> Option<Grants> {
        (!self.is_unrestricted()).then(|| self.with_grants(Grants::clone).unwrap_or_default())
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
                let current = guard.users.load();
                let users = frozen.as_ref().unwrap_or(&current);
                // Rules have replaced the user. A client with a certificate would otherwise stay outside of them.
                if users.acl_users().contains_key(name) {
                    return Err(Denied::Revoked);
                }
                users.grants(name, secret.as_ref()).map(look)
            }
            Identity::Acl { name, secret, .. } => {
                let users = guard.users.load();
                let user = self.acl_rules(&users).ok_or(Denied::Revoked)?;
                // As in Redis, only the deletion of its user ends a Redis client's login.
                if self.is_redis_client() {
                    return Ok(look(&guard.everything));
                }
                user.grants_outside_redis(name, secret.as_ref()).map(|grants| look(&grants))
            }
        }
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
        let name = name.map_or("-", |name| if is_name(name) { name } else { "?" });
        guard.audit.record(event, format_args!("user={name} from={from} door={door}: {what}"));
    }

    /// The authenticated name, if any.
    pub fn name(&self) -> Option<&str> {
        self.0.identity.name()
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

    #[doc(hidden)]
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
    let has_passwords = guard.has_shared_password || !users.acl_users().is_empty() || secrets.any(is_password_hash);
    !users.by_name.contains_key(name) && has_passwords
}

impl Identity {
    fn name(&self) -> Option<&str> {
        match self {
            Identity::Unauthenticated | Identity::Anonymous => None,
            Identity::Administrator(name) | Identity::User { name, .. } | Identity::Acl { name, .. } => Some(name),
        }
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.straggler.iter().for_each(|straggler| self.connection.guard.stragglers.disconnected(straggler));
    }
}
