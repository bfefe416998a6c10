//! What a ConnectionPool is told, and what it tells.

use std::sync::Arc;

use actix::prelude::*;
use tokio::sync::oneshot;

use crate::core::id::StoreId;
use crate::node::outbox::Outbox;
use crate::wire::message::ToReplica;
use crate::wire::report::PeerReport;

/// From a link to its pool.
#[derive(Message)]
#[rtype(result = "()")]
pub enum LinkEvent {
    /// The greeting succeeded.
    Up {
        /// To whom.
        store: StoreId,
        /// The highest version of the frames that both speak.
        version: u16,
        /// Where the link waits for what it shall write.
        attach: oneshot::Sender<Arc<Outbox<ToReplica>>>,
    },
    /// The other node owes answers and says nothing, or was heard again.
    Silent {
        /// Who.
        store: StoreId,
        /// Which of the two.
        is_silent: bool,
    },
    /// The link broke, or could not be made.
    Down {
        /// To whom.
        store: StoreId,
        /// Why.
        reason: String,
    },
}

/// This store has dialled this node, so it can be dialled too.
#[derive(Message)]
#[rtype(result = "()")]
pub struct Called(pub StoreId);

/// How are the links?
#[derive(Message)]
#[rtype(result = "PeersReported")]
pub struct ReportPeers;

/// So.
pub struct PeersReported(pub Vec<PeerReport>);

/// A link is up, with this version of the frames.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct PeerConnected {
    pub store: StoreId,
    pub version: u16,
}
