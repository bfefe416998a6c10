//! Ephemeral znodes created on behalf of a client connection.
//!
//! They belong to the node's session, which outlives the connection, so the connection deletes them when it closes. If
//! the node stops or loses its session, the coordination service deletes them.

use std::sync::Mutex;

use kv_coordination::api::Session;
use kv_coordination::tree::{Path, Revision, SessionId};
use kv_core::sync::lock;

/// `created` distinguishes this znode from a later one at the same path.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct EphemeralNode {
    pub path: Path,
    pub created: Revision,
    pub session: SessionId,
}

#[derive(Default)]
pub(super) struct EphemeralNodes(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    nodes: Vec<EphemeralNode>,
    is_closed: bool,
}

impl EphemeralNodes {
    pub fn count(&self) -> usize {
        lock(&self.0).nodes.len()
    }

    /// Returns the znode as an error if the connection has already closed. The caller must then delete it.
    pub fn add(&self, node: EphemeralNode) -> Result<(), EphemeralNode> {
        let mut inner = lock(&self.0);
        if inner.is_closed {
            return Err(node);
        }
        inner.nodes.push(node);
        Ok(())
    }

    /// Takes all znodes and rejects further ones.
    pub fn close(&self) -> Vec<EphemeralNode> {
        let mut inner = lock(&self.0);
        inner.is_closed = true;
        std::mem::take(&mut inner.nodes)
    }
}

/// Deletes the znode unless it was replaced. On failure it remains until the session ends.
pub(super) async fn delete(session: &dyn Session, node: &EphemeralNode) {
    if session.id() != node.session {
        return;
    }
    let deleted = match session.exists(&node.path).await {
        Ok(read) => match read.value.filter(|stat| stat.created == node.created) {
            Some(stat) => session.delete(&node.path, Some(stat.version)).await,
            None => Ok(()),
        },
        Err(error) => Err(error),
    };
    if let Err(error) = deleted {
        log::warn!(
            "cannot delete ephemeral znode {}; it remains until session {} ends: {error}",
            node.path,
            node.session
        );
    }
}
