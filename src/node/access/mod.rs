//! The one place that every door passes: who is there, and whether he may.
//!
//! 1. A door shows each connection to the [`Guard`], and gets a [`Caller`] who is a stranger and may do nothing.
//! 2. He [logs in](super::NodeHandle::log_in): by a name and a secret, by his certificate, or as anybody where the node is not locked.
//! 3. Whatever a door wants of the node it asks in a caller's name (`requests`), and each time [`Caller::may`] judges by the users of
//!    that moment. They are a published snapshot, as the ring is: no message is sent for them, and a change holds at once for connections that are open.
//! 4. Logins, refusals and administrative changes go to the `audit` log. While a cluster is on its way to being locked, those who would then
//!    be shut out are noted as `stragglers`.
//!
//! Requests that other nodes pass on were judged where they connected in. Certificates are verified at the handshake, and not again.

mod audit;
mod caller;
mod requests;
mod stragglers;

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use self::audit::{Audit, Event};
use self::stragglers::Stragglers;
use super::stats::Stats;
use super::view::SharedUsers;
use crate::config::NodeConfig;
use crate::core::access::Grants;
use crate::wire::access::DoorsReport;
use crate::wire::tls::Tls;

pub use caller::Caller;

/// What all doors of a node judge by.
pub struct Guard {
    /// The MembershipWatcher publishes them.
    pub(super) users: SharedUsers,
    /// What they may do who are let in and are no users.
    everything: Grants,
    tls: Option<Tls>,
    is_locked: bool,
    audit: Audit,
    stragglers: Stragglers,
}

impl Guard {
    /// Knows no users yet.
    pub fn new(config: &NodeConfig, stats: Arc<Stats>) -> Arc<Guard> {
        Arc::new(Guard {
            users: SharedUsers::default(),
            everything: Grants::all(),
            tls: config.tls.clone(),
            is_locked: config.is_locked(),
            audit: Audit::new(stats),
            stragglers: Stragglers::default(),
        })
    }

    /// Whether somebody is called so.
    pub fn knows(&self, user: &str) -> bool {
        self.users.load().by_name.contains_key(user)
    }

    /// A connection has ended before it was known who is there.
    pub fn turned_away(&self, door: &str, from: SocketAddr, why: &dyn fmt::Display) {
        let why = why.to_string();
        self.audit.record(
            Event::Handshake,
            format_args!("user=- from={from} door={door}: {}", why.replace(char::is_control, " ")),
        );
    }

    /// Tells the log what was left out of it, if that is due and no other line has done so.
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
