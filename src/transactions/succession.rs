//! The one rule for which voter should lead, in elections and in handovers.

use std::time::Duration;

use kv_core::impairment::Fitness;
use kv_node::runtime::env::Moment;

/// How long a voter must have been ready before it takes over from a leader that works well.
const STABLE_TIME: Duration = Duration::from_secs(2);
/// The time between one node's handovers to the same zone, and between those of an impaired node.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
const URGENT_RETRY_INTERVAL: Duration = Duration::from_secs(4);

/// The voter with the least rank should lead. The fields are in order of importance.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Rank {
    pub fitness: Fitness,
    /// Such a leader uses the majority's time.
    pub is_clock_skewed: bool,
    pub is_outside_leader_zone: bool,
    /// In a bucket with several shards, the position in an order that spreads their leaders evenly.
    pub preference: usize,
    /// Another voter has given up the leadership only because it was impaired.
    pub is_stand_in: bool,
}

/// Decides when a leader hands over to a voter of a better rank. Each attempt pauses the bucket's requests.
///
/// It outlasts the term, because a failed handover may end that.
#[derive(Default)]
pub struct HandoverTimer {
    /// The term and the time since which a better voter has been ready.
    ready_since: Option<(u64, Moment)>,
    /// With the `leader_zone` of that time.
    last_attempt: Option<(Option<String>, Moment)>,
}

impl HandoverTimer {
    /// `best` is the rank of the best voter that is ready.
    pub fn is_due(&mut self, own: Rank, best: Rank, zone: Option<String>, term: u64, now: Moment) -> bool {
        self.ready_since.take_if(|(seen_in, _)| *seen_in != term || best >= own);
        if best >= own {
            return false;
        }
        let (_, since) = *self.ready_since.get_or_insert((term, now));
        let is_urgent = best.fitness != own.fitness || best.is_clock_skewed != own.is_clock_skewed;
        let interval = if is_urgent { URGENT_RETRY_INTERVAL } else { RETRY_INTERVAL };
        let is_repeated = self.last_attempt.as_ref().is_some_and(|(to, at)| *to == zone && now < *at + interval);
        let is_due = !is_repeated && (is_urgent || now >= since + STABLE_TIME);
        if is_due {
            self.last_attempt = Some((zone, now));
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds of the first two attempts. Until the tenth, the better voter is ready only in every other one.
    fn attempts(own: Rank, better: Rank) -> Vec<u64> {
        let mut timer = HandoverTimer::default();
        let start = Moment::now();
        let is_due = |second: &u64| {
            let best = if second.is_multiple_of(2) || *second > 10 { better } else { own };
            timer.is_due(own, best, None, 1, start + Duration::from_secs(*second))
        };
        (0..60).filter(is_due).take(2).collect()
    }

    #[test]
    fn a_zone_waits_for_a_stable_successor_and_yields_to_fitness() {
        let distant = Rank { is_outside_leader_zone: true, ..Rank::default() };
        let slow = Rank { fitness: Fitness::Slow, ..Rank::default() };
        assert_eq!(attempts(distant, Rank::default()), [12, 42]);
        assert_eq!(attempts(slow, distant), [0, 4]);
        assert!(attempts(distant, slow).is_empty());
    }
}
