//! How a quorum write gets its timestamp, how it is replicated, and how it reacts to other writes.

use super::{BatchQuorum, Requirements, Source};
use crate::bucket::{BlindWrite, QuorumSize};
use crate::collection::merge::Stamp;
use crate::mutant;
use crate::request::Options;
use crate::version::Timestamp;
use crate::version::fence::Ballot;
use crate::version::mint::{Time, Write};

/// Replicas store a *proposal* only while its ballot is valid, and it ends the locks of its claim. They merge any other
/// write unconditionally.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WriteMode {
    /// At the current time.
    Ordinary,
    /// The second attempt of a plain write, at this timestamp or later.
    Repeated(Timestamp),
    /// The result of `SET`s and `DEL`s, at the ballot of their round. It succeeds on their own quorum even if a primary
    /// fails after the claim.
    Claimed(Timestamp),
    /// The result of any other round on an atomic value.
    Proposal(Ballot),
    /// A mergeable value, or its removal, on the commands' own quorum. It has a ballot if its round has a claim.
    Mergeable(Stamp, Option<Ballot>),
    /// The same for commands that need a majority.
    MergeableProposal(Stamp, Ballot),
}

impl WriteMode {
    /// The mode and the options of a round's write. It has a `stamp` if it changes a mergeable value, and a `ballot` if
    /// the round has a claim. `None` if the write needs a claim that the round does not have.
    pub fn of_round(
        needs: Requirements,
        quorum: BatchQuorum,
        stamp: Option<Stamp>,
        ballot: Option<Ballot>,
    ) -> Option<(WriteMode, Options)> {
        let primaries = |alone| {
            let w = Some(QuorumSize::Count(needs.w));
            Options { w, pw: w, sloppy: Some(false), alone, ..Options::default() }
        };
        Some(match (stamp, quorum) {
            (None, BatchQuorum::Sloppy(options)) => (WriteMode::Claimed(ballot?.time), options.clone()),
            (None, BatchQuorum::Mergeable(_) | BatchQuorum::Primaries) => {
                (WriteMode::Proposal(ballot?), primaries(true))
            }
            (Some(stamp), BatchQuorum::Sloppy(options)) => {
                (WriteMode::Mergeable(stamp, ballot), Options { alone: false, ..options.clone() })
            }
            (Some(stamp), BatchQuorum::Mergeable(_)) => (WriteMode::Mergeable(stamp, ballot), quorum.merge_options()?),
            (Some(stamp), BatchQuorum::Primaries) => {
                let proposal = ballot.map(|ballot| WriteMode::MergeableProposal(stamp, ballot));
                (proposal.unwrap_or(WriteMode::Mergeable(stamp, None)), primaries(false))
            }
        })
    }

    /// How the local replica chooses the timestamp. Only an ordinary write calls `now`.
    #[inline]
    pub fn time(&self, now: impl FnOnce() -> Timestamp) -> Time {
        match *self {
            WriteMode::Ordinary => Time::Now(now()),
            WriteMode::Repeated(time) => Time::Now(time),
            WriteMode::Claimed(time) | WriteMode::Proposal(Ballot { time, .. }) => Time::Claimed(time),
            WriteMode::Mergeable(stamp, ballot) => Time::Stamped(stamp, ballot),
            WriteMode::MergeableProposal(stamp, ballot) => Time::Stamped(stamp, Some(ballot)),
        }
    }

    /// The ballot that replicas must check, if the write is a proposal.
    #[inline]
    pub fn proposal(&self) -> Option<Ballot> {
        match *self {
            WriteMode::Proposal(ballot) | WriteMode::MergeableProposal(_, ballot) => Some(ballot),
            WriteMode::Ordinary | WriteMode::Repeated(_) | WriteMode::Claimed(_) | WriteMode::Mergeable(..) => None,
        }
    }

    #[inline]
    pub fn is_mergeable(&self) -> bool {
        matches!(self, WriteMode::Mergeable(..) | WriteMode::MergeableProposal(..))
    }

    /// Whether a round computed the write from a version that it read. It is valid only while that version is current.
    #[inline]
    pub fn depends_on_read(&self) -> bool {
        !matches!(self, WriteMode::Ordinary | WriteMode::Repeated(_))
    }
}

/// What a write that has its quorum does if a replica had a version which the write does not cover.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OnConflict {
    Succeed,
    /// Report an unknown outcome ([`Options::alone`]).
    Fail,
    /// Write once more, above the timestamp of that version. Otherwise an earlier write could outlast this one.
    Repeat,
}

impl OnConflict {
    #[inline]
    pub fn choose(mode: &WriteMode, write: &Write, options: &Options) -> OnConflict {
        let is_plain = write.context.is_none() && write.blind == BlindWrite::Supersede;
        match mode {
            _ if options.alone && !mutant!(IgnoreOtherWrites) => OnConflict::Fail,
            WriteMode::Ordinary if is_plain => OnConflict::Repeat,
            _ => OnConflict::Succeed,
        }
    }
}

/// Why the local replica did not mint a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MintRefusal {
    /// The write's time is up, or the version that it was computed from is no longer current.
    Late,
    /// The disk would finish after the write's time is up.
    Overloaded,
    Other,
}

/// What follows a [`MintRefusal`]. The write has had no effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MintRecovery {
    RetryRound,
    /// The node that forwarded the write may send it again with a later limit.
    ReturnToSender,
    Fail,
}

impl MintRecovery {
    /// `has_time_limit` says that the sender's limit on the timestamp ends before the write's deadline.
    pub fn choose(source: Source, mode: &WriteMode, has_time_limit: bool, refusal: MintRefusal) -> MintRecovery {
        match refusal {
            MintRefusal::Late | MintRefusal::Overloaded if has_time_limit => {
                if source.is_round() {
                    MintRecovery::RetryRound
                } else {
                    MintRecovery::ReturnToSender
                }
            }
            MintRefusal::Late if mode.depends_on_read() => MintRecovery::RetryRound,
            MintRefusal::Late | MintRefusal::Overloaded | MintRefusal::Other => MintRecovery::Fail,
        }
    }
}
