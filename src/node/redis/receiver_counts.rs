//! Counts the receivers of a message before it is published, for a script, which cannot wait.

use kv_core::topic_filter::ChannelSlots;
use kv_wire::peer::TopicKind;

use super::publisher::peers;
use crate::NodeHandle;

impl NodeHandle {
    /// The number of subscribers that a transactional bucket's message would reach now. `None` if another node may have
    /// any, or if this one has too many patterns to try at once.
    pub fn count_receivers(&self, kind: TopicKind, channel: &[u8]) -> Option<u64> {
        let peers = peers(self);
        if !peers.is_empty() {
            let slots = ChannelSlots::of(channel);
            let boot_time = self.env.boot_time();
            let filters = self.redis.peer_filters.read();
            // A filter with a lease has every subscription that its node has confirmed.
            if peers.iter().any(|peer| filters.of(*peer, boot_time).is_none_or(|filter| filter.may_match(&slots))) {
                return None;
            }
        }
        self.redis.broker.count_receivers(kind, channel, self.transactional_filter_version())
    }
}
