//! The decisions that select a request's path through the coordinator, in an ordinary bucket. The requests of a
//! transactional bucket go to `kv-transactions` instead.
//!
//! A request has a [`Source`], and meets these decisions in order. Each is a function of its arguments, and the
//! coordinator only executes the result. The tables in `tests` have a row for every outcome.
//!
//! | decision | question |
//! |---|---|
//! | [`Scope`] | Does the request count the replicas of its zone, or those of the cluster? |
//! | [`Path`] | Does the request run on a quorum or in its key's queue, and on which primary? |
//! | [`RoundPath`] | How does a batch from the queue obtain the version that it starts from? |
//! | [`WriteMode`] | Which timestamp does a write get, and do replicas check its ballot? |
//! | [`Placement`] | Which node coordinates a quorum write? |
//! | [`OnConflict`], [`MintRecovery`] | What follows if the write meets another, or if the local replica refuses it? |
//!
//! A request that does not queue has no `RoundPath`, and its write is [`WriteMode::Ordinary`]. Counting the replies is
//! the job of [`super::quorum`].

mod placement;
mod request;
mod round;
mod scope;
#[cfg(test)]
mod tests;
mod write;

use std::time::Duration;

pub use self::placement::Placement;
pub use self::request::{MergeQuorums, Path, ProgramKind, Requirements, RoutedRequest};
pub use self::round::{Batch, BatchEntry, BatchQuorum, CachedClaim, RoundPath};
pub use self::scope::{Scope, fits_zone, zone_misses_updates, zone_route};
pub use self::write::{MintRecovery, MintRefusal, OnConflict, WriteMode};
use super::bucket::BucketSettings;
use super::id::{Epoch, NodeId, StoreId};
use super::impairment::Ranking;
use super::limits::Limits;
use super::ring::Ring;
use super::version::Timestamp;

/// Who gave a request to the coordinator, and whether it takes part in its key's total order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Source {
    /// A native or HTTP client of this node, or a read that the coordinator needs itself. Only its edits queue.
    Client,
    /// A Redis connection of this node.
    Command,
    /// A [`Source::Command`] that could not be ordered and has taken [`Path::Sloppy`].
    SloppyCommand,
    /// Another node, on which the partition has this epoch, for a `Client` or a `SloppyCommand`.
    Forwarded(Epoch),
    /// Likewise, for a `Command`.
    ForwardedCommand(Epoch),
    /// A round that this node runs at this epoch. The write carries the effects of its batch.
    Round(Epoch),
    /// A plain write that this node coordinated at this epoch and now repeats ([`OnConflict::Repeat`]).
    Repeat(Epoch),
}

impl Source {
    #[inline]
    pub fn is_ordered(self) -> bool {
        matches!(self, Source::Command | Source::ForwardedCommand(_))
    }

    /// Whether a Redis connection of this node waits for the result.
    #[inline]
    pub fn is_local_command(self) -> bool {
        matches!(self, Source::Command | Source::SloppyCommand)
    }

    #[inline]
    pub fn is_round(self) -> bool {
        matches!(self, Source::Round(_))
    }

    /// The partition's epoch when this node was chosen for the request. Such a request is never forwarded.
    #[inline]
    pub fn assigned_at(self) -> Option<Epoch> {
        match self {
            Source::Client | Source::Command | Source::SloppyCommand => None,
            Source::Forwarded(epoch) | Source::ForwardedCommand(epoch) => Some(epoch),
            Source::Round(epoch) | Source::Repeat(epoch) => Some(epoch),
        }
    }

    /// The source of the request once it has left its key's order.
    pub fn unordered(self) -> Source {
        match self {
            Source::Command => Source::SloppyCommand,
            Source::ForwardedCommand(epoch) => Source::Forwarded(epoch),
            unordered => unordered,
        }
    }

    /// The source of the second attempt of a write that was coordinated at `epoch`.
    pub fn repeated(self, epoch: Epoch) -> Source {
        if self.is_round() { Source::Round(epoch) } else { Source::Repeat(epoch) }
    }
}

/// What the decisions ask about the coordinating node. It is a trait so that a request pays only for the answers that
/// its path depends on.
pub trait NodeState {
    fn store(&self) -> StoreId;

    fn node(&self) -> NodeId;

    fn limits(&self) -> &Limits;

    fn request_timeout(&self) -> Duration;

    /// The hybrid clock.
    fn timestamp(&self) -> Timestamp;

    /// How long it takes the hybrid clock to pass `timestamp`.
    fn time_until(&self, timestamp: Timestamp) -> Duration;

    fn has_lease(&self) -> bool;

    /// False if the local disk is full or has failed.
    fn accepts_writes(&self) -> bool;

    /// Whether the bucket's new keys are mergeable.
    fn merges(&self, bucket: &BucketSettings) -> bool;

    /// A snapshot of the reachable stores, including the local one.
    fn live(&self) -> impl Fn(StoreId) -> bool;

    fn reaches_all_members(&self, ring: &Ring) -> bool;

    /// The median round trip to a peer.
    fn latency_us(&self, store: StoreId) -> u32;

    fn ranking(&self) -> &Ranking;

    /// Whether a peer is stopping, and so coordinates nothing.
    fn is_drained(&self, store: StoreId) -> bool;

    /// Whether a missing link may only mean that this node has just started.
    fn is_starting(&self) -> bool;

    /// Whether the links have been unchanged for so long that no other node runs rounds in this node's place.
    fn are_links_stable(&self) -> bool;
}
