//! Authentication and authorization, shared by the native, HTTP and Redis listeners.
//!
//! 1. A listener creates an unauthenticated [`Caller`] for each connection. It has no permissions.
//! 2. The caller [authenticates](crate::NodeHandle::log_in) with a user name and secret or with a client certificate. A
//!    node that does not require TLS also admits anonymous callers as the user `default`, until that has a password.
//!    The listener first waits for the slow hash of a password that is not cached (`passwords`).
//! 3. The listener makes each request on behalf of a caller (`requests`), and [`Caller::may`] checks it against the
//!    current users (`authorization`). Users are published as a snapshot, like the ring, so a check sends no message
//!    and a change applies immediately to open connections.
//! 4. Logins, denials and administrative changes go to the `audit` log. A node with TLS that does not require
//!    authentication yet lists the clients that the requirement would lock out (`stragglers`).
//!
//! A forwarded request is authorized only by the node that first received it. Certificates are verified only during the
//! TLS handshake.

mod acl;
mod activity;
mod audit;
mod authorization;
mod caller;
mod client_requests;
mod passwords;
mod requests;
mod stragglers;

use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

pub use acl::UsersCache;
pub use caller::{Caller, PortPolicy, REDIS_LISTENER};
use kv_config::NodeConfig;
use kv_core::access::acl::Passwords;
use kv_core::database::DatabaseZero;
use kv_wire::access::{DoorsReport, passwords_of};
use kv_wire::tls::Tls;
use tokio::sync::watch;

use self::audit::{Audit, Event};
use self::passwords::PasswordVerifier;
use self::stragglers::Stragglers;
use crate::cluster::view::SharedUsers;
use crate::stats::Stats;

/// The access control state that all of a node's listeners share.
pub struct Guard {
    /// Published by the `MembershipWatcher`.
    pub(crate) users: SharedUsers,
    /// That of the published ring, if there is one. It decides which bucket the ACL rules of Redis apply to.
    pub database_zero: watch::Sender<Option<DatabaseZero>>,
    /// Has a receiver for each blocked command that was authorized under the current users.
    blocked: Mutex<watch::Sender<()>>,
    passwords: Arc<PasswordVerifier>,
    tls: Option<Tls>,
    is_locked: bool,
    /// What `resp.password` stands for.
    configured_passwords: Passwords,
    audit: Audit,
    stats: Arc<Stats>,
    stragglers: Stragglers,
}

impl Guard {
    /// A guard with no users yet.
    pub fn new(config: &NodeConfig, stats: Arc<Stats>) -> Arc<Guard> {
        stats.workload.slow.configure(config.timing.slow_request_ms);
        let users = SharedUsers::default();
        Arc::new(Guard {
            passwords: Arc::new(PasswordVerifier::new(users.clone())),
            users,
            database_zero: watch::Sender::default(),
            blocked: Mutex::default(),
            tls: config.tls.clone(),
            is_locked: config.is_locked(),
            configured_passwords: passwords_of(config.resp.password.as_deref()),
            audit: Audit::new(stats.clone()),
            stats,
            stragglers: Stragglers::default(),
        })
    }

    /// Whether a user with this name exists.
    pub fn knows(&self, user: &str) -> bool {
        self.users.load().by_name.contains_key(user)
    }

    /// Records a connection that ended before authentication.
    pub fn turned_away(&self, door: &str, from: SocketAddr, why: &dyn fmt::Display) {
        let why = why.to_string();
        self.audit.record(
            Event::Handshake,
            format_args!("user=- from={from} door={door}: {}", why.replace(char::is_control, " ")),
        );
    }

    /// Logs the summary of suppressed audit lines for every window that has expired.
    pub fn sum_up(&self) {
        self.audit.sum_up();
    }

    fn report(&self) -> DoorsReport {
        DoorsReport {
            is_locked: self.is_locked,
            certificate_left_s: self.tls.as_ref().and_then(Tls::left_s),
            stragglers: self.stragglers.report(),
        }
    }
}
