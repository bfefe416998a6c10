//! Disconnects the subscribers of a node that published messages no longer reach.

use std::time::Duration;

use super::peer_queue::RETENTION;
use super::publisher::peers;
use crate::NodeHandle;

/// A node that is cut off disconnects its subscribers at this interval, if they may know other nodes.
const REDIRECT_INTERVAL: Duration = Duration::from_secs(2);

impl NodeHandle {
    /// Whether most nodes may have no route to this one. With low or local quorums, it can still serve other commands.
    pub(super) fn misses_messages(&self) -> bool {
        let peers = peers(self);
        let is_in_minority = 2 * (self.inner.health.load().len() + 1) <= peers.len();
        is_in_minority || self.is_cut_off() || self.is_isolated() && self.stats.links.lacks_incoming(&peers)
    }

    /// A subscriber sends no command that could fail. One that knows no other node stays until the peers begin to
    /// discard its messages. Called at each poll, with the sum of the intervals since the node was cut off.
    pub(super) fn disconnect_subscribers_if_due(&self, cut_off_for: Duration) {
        let is_interval_over = cut_off_for.as_millis().is_multiple_of(REDIRECT_INTERVAL.as_millis());
        // The other nodes may be down, and a new subscriber then misses nothing. An isolated node knows that they run.
        let is_repeated = self.is_isolated() && cut_off_for.as_millis().is_multiple_of(RETENTION.as_millis());
        if cut_off_for == RETENTION || is_repeated || is_interval_over && self.redirects_clients() {
            self.redis.broker.disconnect_all("this node is cut off from the majority, so it misses published messages");
        }
    }
}
