//! Decides whether a replica may serve a request that was routed with a different ring.
//!
//! A request carries its partition's epoch as the coordinator knows it: the epoch at which the partition's primaries or
//! rebalance state last changed. The replica compares it with its own.
//!
//! - *Equal*: the request is served, except that a non-primary stores only hints and a draining store takes no writes.
//! - *The request is older*: its coordinator may be counting former primaries. During a rebalance a primary refuses
//!   writes and strict reads. Otherwise it serves them, because it is a primary in both rings. A non-primary refuses
//!   whatever addresses it as a primary. The refusal names the newer epoch, and the coordinator continues with that
//!   ring and the same dot.
//! - *The request is newer*: the replica waits for that ring before it mints, answers a strict read, or stores an
//!   object that its own ring would have it drop. Anything that is safe under either ring is served immediately, so a
//!   node that is cut off from the coordination service still serves sloppy requests.

use serde::{Deserialize, Serialize};

use crate::id::Epoch;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// A primary, old or new if the partition is being rebalanced.
    Owner,
    /// A former primary that is handing over and dropping its data.
    Draining,
    /// Any other store. It holds only hints.
    Stranger,
}

/// The role in which a read addresses a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Reading {
    /// As a primary that counts towards PR.
    Strict,
    /// As a primary.
    Sloppy,
    /// As a fallback.
    StandIn,
}

/// The kind of a request to a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Asked {
    /// Assign a write its dot. Only the local coordinator requests this.
    Mint,
    /// Store an object as a primary: a write, a repair or a delivered hint.
    Store,
    /// Store an object as a fallback.
    Hint,
    Fetch(Reading),
}

/// A partition as one store's ring describes it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PartitionState {
    /// The epoch of the partition's last change.
    pub since: Epoch,
    /// Whether the partition is being rebalanced.
    pub in_motion: bool,
    pub role: Role,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Judgement {
    Serve,
    /// Refuse it: the partition changed at this epoch.
    Moved(Epoch),
    /// Wait for a newer ring.
    Park,
}

impl PartitionState {
    /// Decides on a request that carries `epoch`.
    pub fn judge(&self, epoch: Epoch, asked: Asked) -> Judgement {
        let serves = if epoch > self.since {
            return if self.serves_newer(asked) { Judgement::Serve } else { Judgement::Park };
        } else if epoch == self.since {
            self.serves_equal(asked)
        } else {
            self.serves_older(asked)
        };
        if serves { Judgement::Serve } else { Judgement::Moved(self.since) }
    }

    fn serves_equal(&self, asked: Asked) -> bool {
        match self.role {
            Role::Owner => true,
            Role::Stranger => asked != Asked::Store,
            Role::Draining => matches!(asked, Asked::Fetch(_)),
        }
    }

    fn serves_older(&self, asked: Asked) -> bool {
        match (self.role, asked) {
            (Role::Owner, Asked::Fetch(Reading::Sloppy | Reading::StandIn)) => true,
            (Role::Owner, _) => !self.in_motion,
            (Role::Stranger, Asked::Hint | Asked::Fetch(Reading::StandIn)) => true,
            (Role::Stranger | Role::Draining, _) => false,
        }
    }

    fn serves_newer(&self, asked: Asked) -> bool {
        match asked {
            Asked::Store => self.role == Role::Owner,
            Asked::Hint => self.role != Role::Draining,
            Asked::Fetch(reading) => reading != Reading::Strict,
            Asked::Mint => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Asked::*;
    use super::Judgement::*;
    use super::Reading::*;
    use super::*;
    use crate::fixture::epoch;

    const ASKED: [Asked; 6] = [Mint, Store, Hint, Fetch(Strict), Fetch(Sloppy), Fetch(StandIn)];

    /// One string each for an older, equal and newer request, with a letter per entry of [`ASKED`]: serve, moved, park.
    fn judgements(role: Role, in_motion: bool) -> [String; 3] {
        let state = PartitionState { since: epoch(5), in_motion, role };
        [4, 5, 6].map(|age| {
            let letter = |asked| match state.judge(epoch(age), asked) {
                Serve => 's',
                Moved(since) => {
                    assert_eq!(since, state.since);
                    'm'
                }
                Park => 'p',
            };
            ASKED.into_iter().map(letter).collect()
        })
    }

    #[test]
    fn the_decision_depends_on_role_and_epoch() {
        assert_eq!(judgements(Role::Owner, false), ["ssssss", "ssssss", "psspss"]);
        assert_eq!(judgements(Role::Owner, true), ["mmmmss", "ssssss", "psspss"]);
        for in_motion in [false, true] {
            assert_eq!(judgements(Role::Stranger, in_motion), ["mmsmms", "smssss", "ppspss"]);
            assert_eq!(judgements(Role::Draining, in_motion), ["mmmmmm", "mmmsss", "ppppss"]);
        }
    }

    #[test]
    fn a_forced_recovery_is_newer_than_all_before_it() {
        let state = PartitionState { since: epoch(5), in_motion: false, role: Role::Stranger };
        assert_eq!(state.judge(Epoch { generation: 1, counter: 0 }, Store), Park);
    }
}
