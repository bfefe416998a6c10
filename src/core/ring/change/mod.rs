//! Online rebalancing: the state machine that moves partitions between members.
//!
//! A rebalance (a *change* in the code) is a list of [`Action`]s. An operator stages them, reviews the [`Plan`] and
//! commits it, or the cluster does so automatically. The commit fixes a [`Target`] for each partition. The driver then
//! calls [`advance`] repeatedly, and each call takes all due steps in one new ring:
//!
//! 1. A stable partition that differs from its target becomes *pending*. Each receiving store has at most a window of
//!    pending partitions.
//! 2. It is *switched* once all live members have acknowledged the pending phase and each new primary has reported a
//!    complete copy.
//! 3. It is *stable* again once all live members have acknowledged the switch. The old primaries start draining it.
//! 4. Each draining store reports that it is empty, and is dropped from the slice.
//!
//! [`advance`] reads only the ring and [`Facts`], which grow monotonically within one phase of a partition. Stale facts
//! are therefore harmless. So are concurrent drivers, because the ring is written by compare-and-set. [`why`] explains
//! what a partition is waiting for.
//!
//! A *rollback* uses the original primaries as the target. A partition that is pending to anything else becomes stable
//! at once, and the arriving stores drain it. A switched partition finishes its move and then moves back.
//!
//! Primaries that stay keep their positions. If a node returns with a new store, that store is the lost store's *heir*
//! and replaces it throughout the target. A partition that is already pending is then redirected in the next ring, and
//! stores that arrive under both targets must report a complete copy again.
//!
//! A new *replication factor* is a target with longer or shorter lists. Each set of primaries has its own N and its own
//! majority ([`QuorumSizes::resized`](crate::quorum::size::QuorumSizes::resized)). An added position copies from all
//! old primaries, and so does every position of a list that gets shorter. A write is therefore missing on no more
//! primaries after the switch than before it, and quorums that overlapped still do.

mod action;
mod advance;
mod facts;
mod guard;
mod members;
mod plan;
mod pressing;
mod refusal;
mod target;
#[cfg(test)]
mod tests;
mod why;

pub use action::{Action, stage};
pub use advance::{Advance, ChangeStep, WINDOW_DEFAULT, advance};
pub use facts::{Facts, Marks, arrivals};
pub use guard::{Hold, Suspect, plan_removal};
pub use members::{Party, senseless};
pub use plan::{NodePlan, Plan, Situation, plan};
pub use pressing::copying_goes_on;
pub use refusal::Refusal;
use serde::{Deserialize, Serialize};
pub use target::{Moves, Target, inherited};
pub use why::{Waits, why};

/// A store's role in the ring.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Standing {
    /// Holds partitions in proportion to its weight.
    Owner,
    /// Its node returned with a new store. It keeps its positions until the new store has taken them over.
    Replaced,
    /// Holds no partitions and serves only as a fallback.
    Guest,
    /// Transfers its partitions, drains, and then leaves the ring.
    Leaving,
    /// Presumed lost. Its partitions are re-replicated, and it leaves the ring without draining.
    Removed,
}

impl Standing {
    /// Whether partitions may be assigned to the store.
    pub fn may_own(self) -> bool {
        self == Standing::Owner
    }
}

/// Whether a rebalance is running forward or being rolled back.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Direction {
    #[default]
    Forward,
    TurningBack,
}

/// What started a rebalance.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Origin {
    Operator,
    Automatic,
}
