//! Redis databases that are ordinary only because an earlier release created their cluster.
//!
//! Their clients expect Redis's behaviour, so they get a right answer or an error: each command uses strict quorums,
//! and one that needs several keys at once is refused. The property `resp_strict` records an operator's other choice.

use kv_core::key::DEFAULT_BUCKET;
use kv_core::mutant;

use super::Feature;
use crate::NodeHandle;

impl NodeHandle {
    #[inline]
    pub fn is_strict_database(&self, bucket: &[u8]) -> bool {
        self.ring.load().buckets.is_strict_database(bucket) && self.has_no_pending_choice(bucket)
    }

    /// False while an operator's choice of `resp_strict = false` may be on its way to this node's ring.
    fn has_no_pending_choice(&self, bucket: &[u8]) -> bool {
        let gate = &self.redis.gate;
        // The choice can be made until the last node is upgraded. A ring that the older release has cached lacks it.
        let knows_choices = gate.allowed_at_start(Feature::Version10)
            || gate.allows(Feature::Version10) && self.inner.store.has_read_registry();
        // The node stores the choice of its own configuration, but may serve clients before it has done so.
        let configured = &self.config.cluster.buckets;
        let own = str::from_utf8(bucket).ok().and_then(|name| configured.get(name));
        let is_chosen = own.or(configured.get(DEFAULT_BUCKET)).is_some_and(|settings| !settings.resp_strict);
        knows_choices && !is_chosen && !mutant!(SloppyByDefault)
    }
}
