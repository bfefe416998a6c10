//! A node's health as this client has observed it.

use std::sync::Mutex;
use std::time::Duration;

use kv_core::id::NodeId;
use kv_core::sync::lock;
use tokio::time::Instant;

use super::Link;

/// How long a node ranks as slow after a timeout.
const SLOW_FOR: Duration = Duration::from_secs(2);
/// How long a node ranks as overloaded after it has refused a request.
const OVERLOADED_FOR: Duration = Duration::from_millis(500);

/// Requests prefer the node with the lowest rank.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Rank {
    /// Connected, or never tried.
    Ready,
    /// The node has refused a request recently. The cause may be a slow disk that the cluster has not detected.
    Overloaded,
    /// The cluster reports that the node is slow or cordoned.
    Avoided,
    /// A request timed out recently.
    Slow,
    /// The last dial failed or the connection broke.
    Down,
}

/// Shared by a link and its task.
#[derive(Default)]
pub(super) struct Health(Mutex<State>);

#[derive(Default)]
struct State {
    connection: Connection,
    /// The node id from the last handshake.
    node: Option<NodeId>,
    slow_until: Option<Instant>,
    overloaded_until: Option<Instant>,
    is_avoided: bool,
}

#[derive(Default, PartialEq)]
enum Connection {
    #[default]
    Untried,
    Up,
    Down,
}

impl Health {
    pub fn up(&self, node: NodeId) {
        let mut state = lock(&self.0);
        (state.connection, state.node) = (Connection::Up, Some(node));
    }

    pub fn down(&self) {
        lock(&self.0).connection = Connection::Down;
    }
}

impl Link {
    pub fn rank(&self) -> Rank {
        let state = lock(&self.health.0);
        match state.slow_until {
            _ if state.connection == Connection::Down => Rank::Down,
            Some(until) if Instant::now() < until => Rank::Slow,
            _ if state.is_avoided => Rank::Avoided,
            _ if state.overloaded_until.is_some_and(|until| Instant::now() < until) => Rank::Overloaded,
            _ => Rank::Ready,
        }
    }

    pub fn is_connected(&self) -> bool {
        lock(&self.health.0).connection == Connection::Up
    }

    /// The node id from the last handshake.
    pub fn node(&self) -> Option<NodeId> {
        lock(&self.health.0).node
    }

    pub fn set_avoided(&self, is_avoided: bool) {
        lock(&self.health.0).is_avoided = is_avoided;
    }

    /// Deprioritizes this node for a while.
    pub fn was_slow(&self) {
        lock(&self.health.0).slow_until = Some(Instant::now() + SLOW_FOR);
    }

    /// Prefers the other primaries of a key for a while.
    pub fn was_overloaded(&self) {
        lock(&self.health.0).overloaded_until = Some(Instant::now() + OVERLOADED_FOR);
    }
}
