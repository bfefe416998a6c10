//! When a Raft voter starts an election. The coordination service and the transactional buckets share these rules,
//! although each has its own log and its own way to notice that the leader is gone.
//!
//! 1. A voter waits for its [turn](Policy::turn), so that the fittest one usually stands alone.
//! 2. It asks the others whether it could win ([`PreVote`]). One that is cut off, behind or removed would otherwise
//!    raise its term, and depose a healthy leader.
//! 3. A voter that has followed no leader since its start cannot tell a power loss from the return of all disks to
//!    snapshots. It [defers](Policy::defers) to a longer log, so that as little as possible is lost. It also
//!    [skips terms](skipped_terms), because an absent replica may have other entries of the next ones, which Raft would
//!    take for its own.
//! 4. An election that has no winner after a random [timeout](Policy::timeout) is repeated.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

use crate::backoff::Backoff;

/// Terms are skipped in multiples of this, so that the remainder still counts the elections.
const SKIP_UNIT: u64 = 1000;
const SKIP_UNITS_MAX: u64 = 100_000;

#[derive(Clone, Debug)]
pub struct Policy {
    /// The shortest timeout, by the number of elections that have failed.
    backoff: Backoff,
    /// The longest timeout as a multiple of the shortest.
    spread: f64,
    /// The delay for each voter that should stand earlier.
    stagger: Duration,
    /// The delay of a voter that could win, but could not serve the others.
    unfit_delay: Duration,
    /// How long the first election defers. The voter with the longer log may be unable to win.
    patience: Duration,
}

impl Policy {
    /// The time between the pre-votes of a shard's voter.
    pub const SHARD_INTERVAL: Duration = Duration::from_millis(150);

    /// A shard learns of a dead leader from its node's links, and its voters have a rank. So its timeouts start short,
    /// and grow for slow disks and links.
    pub const SHARD: Policy = Policy {
        backoff: Backoff::new(Policy::SHARD_INTERVAL, Duration::from_millis(2400)),
        spread: 2.0,
        stagger: Duration::from_millis(60),
        unfit_delay: Duration::from_secs(6),
        patience: Duration::from_secs(2),
    };

    /// For voters that notice a dead leader only by its silence, and so have configured timeouts and no rank.
    pub fn with_timeouts(shortest: Duration, longest: Duration) -> Policy {
        Policy {
            backoff: Backoff::new(shortest, shortest),
            spread: longest.div_duration_f64(shortest.max(Duration::from_millis(1))).max(1.0),
            stagger: Duration::ZERO,
            // By then the timeouts of all other voters have passed.
            unfit_delay: longest,
            patience: 3 * longest,
        }
    }

    /// How long a voter leaves the election to others. `rank` is the number of voters that should stand earlier.
    pub fn turn(&self, rank: usize, is_unfit: bool) -> Duration {
        let unfit_delay = if is_unfit { self.unfit_delay } else { Duration::ZERO };
        self.stagger * rank as u32 + unfit_delay
    }

    /// The caller draws from this range each time, because voters with equal timeouts could split every vote. `terms`
    /// have begun since the last leader's, and `round_trip` is the duration of the last vote.
    pub fn timeout(&self, terms: u64, round_trip: Duration) -> RangeInclusive<Duration> {
        let failures = (terms % SKIP_UNIT) as u32;
        let shortest = 2 * round_trip + self.backoff.delay(failures);
        shortest..=shortest.mul_f64(self.spread)
    }

    /// Whether a first election still waits for a voter with a longer log, after it has `waited` this long.
    pub fn defers(&self, waited: Duration) -> bool {
        waited < self.patience
    }
}

/// How many terms the first election after a start skips. Two histories that part at a snapshot rarely choose the same.
pub fn skipped_terms(random: u64) -> u64 {
    SKIP_UNIT * (1 + random % SKIP_UNITS_MAX)
}

/// During a change of membership there are two sets of voters, which both need a majority.
pub fn is_majority<Id>(voters: &[BTreeSet<Id>], counts: impl Fn(&Id) -> bool) -> bool {
    !voters.is_empty() && voters.iter().all(|set| 2 * set.iter().filter(|voter| counts(voter)).count() > set.len())
}

/// Counts the voters that would grant their vote. Asking them changes no term.
pub struct PreVote<'a, Id, LogId> {
    voters: &'a [BTreeSet<Id>],
    own_last_log: LogId,
    willing: BTreeSet<Id>,
}

impl<'a, Id: Ord, LogId: PartialOrd> PreVote<'a, Id, LogId> {
    pub fn new(voters: &'a [BTreeSet<Id>], own: Id, own_last_log: LogId) -> Self {
        PreVote { voters, own_last_log, willing: BTreeSet::from([own]) }
    }

    /// For a voter that is able to vote.
    pub fn on_response(&mut self, voter: Id, last_log: LogId) {
        // A voter refuses a candidate whose log is behind its own (Raft, section 5.4.1).
        if last_log <= self.own_last_log {
            self.willing.insert(voter);
        }
    }

    pub fn has_majority(&self) -> bool {
        is_majority(self.voters, |voter| self.willing.contains(voter))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    #[test]
    fn a_pre_vote_needs_both_majorities_and_no_longer_log() {
        let voters = [BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 4, 5])];
        let mut pre_vote = PreVote::new(&voters, 1, Some(7));
        pre_vote.on_response(2, None);
        pre_vote.on_response(4, Some(8));
        assert!(!pre_vote.has_majority());
        pre_vote.on_response(5, Some(7));
        assert!(pre_vote.has_majority());
        assert!(!PreVote::new(&[], 1, 0).has_majority());
    }

    #[test]
    fn skipped_terms_do_not_count_as_failed_elections() {
        let policy = Policy::SHARD;
        assert_eq!(policy.timeout(1, ms(10)), ms(320)..=ms(640));
        for random in [0, 99_999, u64::MAX] {
            assert!(skipped_terms(random) >= SKIP_UNIT);
            assert_eq!(policy.timeout(skipped_terms(random) + 1, ms(10)), policy.timeout(1, ms(10)));
        }
    }

    #[test]
    fn an_unfit_voter_stands_after_all_others() {
        let policy = Policy::with_timeouts(ms(750), ms(1500));
        let timeout = policy.timeout(5, Duration::ZERO);
        assert_eq!(timeout, ms(750)..=ms(1500));
        assert!(policy.turn(0, true) + *timeout.start() > policy.turn(6, false) + *timeout.end());
        assert!(Policy::SHARD.turn(0, true) > Policy::SHARD.turn(6, false));
    }
}
