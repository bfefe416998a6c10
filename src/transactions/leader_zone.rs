//! Decides when a leader outside of the bucket's `leader_zone` hands over. Each attempt pauses the bucket's requests.

use std::time::Duration;

use kv_node::runtime::env::Moment;

use crate::membership::Voters;
use crate::raft::types::ReplicaId;

/// How long a successor must have been fit to lead.
const STABLE_TIME: Duration = Duration::from_secs(2);
/// The time between one node's handovers to the same zone.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// Outlasts the term, because a failed handover may end that.
#[derive(Default)]
pub struct ZoneHandover {
    /// The successor, and the term and time since which it has been fit.
    candidate: Option<(ReplicaId, u64, Moment)>,
    last_attempt: Option<(String, Moment)>,
}

impl ZoneHandover {
    /// The voter to hand over to now, given those of `zone` that are fit to lead.
    pub fn successor(&mut self, zone: String, fit: &Voters, term: u64, now: Moment) -> Option<ReplicaId> {
        let known = self.candidate.filter(|(id, seen_in, _)| fit.contains(id) && *seen_in == term);
        self.candidate = known.or_else(|| Some((*fit.first()?, term, now)));
        let is_repeated = self.last_attempt.as_ref().is_some_and(|(to, at)| *to == zone && now < *at + RETRY_INTERVAL);
        let (id, ..) = self.candidate.filter(|(.., since)| now >= *since + STABLE_TIME && !is_repeated)?;
        self.last_attempt = Some((zone, now));
        Some(id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unstable_successor_is_not_chosen_and_attempts_are_rare() {
        let (mut handover, start) = (ZoneHandover::default(), Moment::now());
        let attempts = (0..60).filter(|second| {
            let fit = Voters::from_iter((second % 2 == 0 || *second > 10).then(ReplicaId::default));
            handover.successor("east".into(), &fit, 1, start + Duration::from_secs(*second)).is_some()
        });
        assert_eq!(Vec::from_iter(attempts), [12, 42]);
    }
}
