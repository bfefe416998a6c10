//! Messages to and from a ConnectionPool.

use std::sync::Arc;

use actix::prelude::*;
use kv_core::id::StoreId;
use kv_wire::message::ToReplica;
use kv_wire::report::PeerReport;
use tokio::sync::oneshot;

use crate::peers::outbox::Outbox;

/// From a link to its pool.
#[derive(Message)]
#[rtype(result = "()")]
pub enum LinkEvent {
    /// The handshake agreed on protocol `version`. The pool replies through `attach` with the link's outbox.
    Up { store: StoreId, version: u16, attach: oneshot::Sender<Arc<Outbox<ToReplica>>> },
    /// The peer stopped responding, or responds again.
    Silent { store: StoreId, is_silent: bool },
    /// The link broke or could not be established.
    Down { store: StoreId, reason: String },
}

/// This store has connected to this node, so reconnecting to it is likely to succeed.
#[derive(Message)]
#[rtype(result = "()")]
pub struct Called(pub StoreId);

/// Requests the state of every link.
#[derive(Message)]
#[rtype(result = "Vec<PeerReport>")]
pub struct ReportPeers;

/// A link is up.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct PeerConnected {
    pub store: StoreId,
}
