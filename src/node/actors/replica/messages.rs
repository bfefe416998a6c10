//! The messages of the replica actor.
//!
//! Requests that any node may send use the wire types [`ToReplica`] and [`ToCoordinator`]. [`OwnQuestion`] and
//! [`OwnAnswer`] are local to a node. In all of them, `id` is chosen by the caller and echoed in the reply.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use bytes::Bytes;
use kv_core::id::{Epoch, Partition, StoreId};
use kv_core::key::Key;
use kv_core::request::Failure;
use kv_core::version::mint::Write;
use kv_core::version::{Clock, Dot, Timestamp};
use kv_wire::message::{ToCoordinator, ToReplica};

use crate::peers::stores::Origin;
use crate::runtime::env::{Moment, now};
use crate::store::disk::Ticket;

/// Requests for one replica. The replies go to `sink` in batches, in any order.
#[derive(Message)]
#[rtype(result = "()")]
pub struct ReplicaBatch {
    pub questions: Vec<Envelope>,
    pub sink: Arc<dyn ReplicaSink>,
}

/// Receives a replica's replies. Its methods must not block.
pub trait ReplicaSink: Send + Sync {
    fn answer(&self, answers: Vec<ToCoordinator>);

    /// Receives the replies to [`OwnQuestion`]s.
    fn answer_own(&self, _: Vec<OwnAnswer>) {}

    /// The store that sent the requests.
    fn asker(&self) -> StoreId;
}

/// A request with its partition and deadline.
pub struct Envelope {
    pub partition: Partition,
    /// The replica does not start the request after this time.
    pub expires: Moment,
    pub question: Question,
}

pub enum Question {
    /// A request that any node may send.
    Any(ToReplica),
    Own(OwnQuestion),
}

/// A request that only the replica's own node may send.
pub enum OwnQuestion {
    /// Assigns a dot to a write and stores it. The replies are [`OwnAnswer::Minted`] at once and `Stored` when the
    /// write is durable, or else [`OwnAnswer::Refused`].
    Mint {
        id: u64,
        /// The epoch at which the key's partition last changed, in the caller's ring.
        epoch: Epoch,
        key: Key,
        write: Box<Write>,
        /// The primary for which this store is a fallback.
        hint: Option<StoreId>,
        expires: Moment,
        /// The highest timestamp that the replica may choose. Beyond it, the reply is [`OwnAnswer::BeyondLimit`].
        until: Option<Timestamp>,
    },
    /// Reads the newest object, durable or not, to compute a write from. The reply is [`OwnAnswer::Opened`].
    Open { id: u64, key: Key },
    /// Reads up to `limit` hints for a target, in key order. The reply is [`OwnAnswer::Hints`].
    ScanHints { id: u64, target: StoreId, after: Option<Bytes>, limit: usize },
    /// The target has persisted version `clock`. If that is still the newest, removes the hint and, unless it is needed
    /// otherwise, the copy. No reply.
    HandedOff { key: Key, target: StoreId, clock: Clock },
    /// Rescans the partition in the background to verify its Merkle tree. No reply.
    Verify,
    /// Notes that `target` lacks copies of this partition that are about to be dropped here. No reply.
    Note { target: StoreId },
    /// The target has been notified that it missed writes to the partition. No reply.
    Told {
        target: StoreId,
        /// The number of rejected copies at the time of the notification.
        count: u64,
    },
    /// Removes a key if `clock` is still its newest version, it has no write in flight and no hint, and this store is
    /// not one of its primaries. The reply is `Stored`, with `met` set if the key was kept.
    Drop {
        id: u64,
        key: Key,
        /// The version that the primaries are known to hold or supersede.
        clock: Clock,
    },
}

/// A reply to an [`OwnQuestion`].
#[derive(Clone, Debug)]
pub enum OwnAnswer {
    /// The write has its dot. The coordinator sends `object` to the other replicas.
    Minted {
        id: u64,
        /// The merged object, encoded.
        object: Bytes,
        /// The writer's new causal context, encoded.
        context: Bytes,
        /// The number of siblings that have a value.
        siblings: u32,
        /// Whether the replica held a sibling that the writer's context does not cover. Other replicas cannot report
        /// this, because the merged object covers it.
        met: bool,
    },
    /// The encoded object, and the dot that a write on top of exactly this version can have.
    Opened { id: u64, object: Option<Bytes>, dot: Dot },
    /// The write exceeds a limit and was not stored.
    Refused { id: u64, failure: Failure },
    /// The write was not stored, because it needs a timestamp above `needed`.
    BeyondLimit { id: u64, needed: Timestamp },
    Hints {
        id: u64,
        hints: Vec<HeldHint>,
        /// The position to resume after; `None` at the end.
        next: Option<Bytes>,
    },
}

/// The timeout of a request that has no deadline.
const NO_DEADLINE_MS: u32 = u32::MAX;

impl Envelope {
    /// Wraps a wire request, whose deadline counts from `arrived`.
    #[inline(always)]
    pub fn new(partition: Partition, arrived: Moment, question: ToReplica) -> Envelope {
        let expires = Envelope::expiry(arrived, &question);
        Envelope { partition, expires, question: Question::Any(question) }
    }

    #[inline(always)]
    pub fn expiry(arrived: Moment, question: &ToReplica) -> Moment {
        arrived + Duration::from_millis(question.deadline_ms().unwrap_or(NO_DEADLINE_MS).into())
    }

    #[inline(always)]
    pub fn own(partition: Partition, question: OwnQuestion) -> Envelope {
        let expires = match &question {
            OwnQuestion::Mint { expires, .. } => *expires,
            _ => now() + Duration::from_millis(NO_DEADLINE_MS.into()),
        };
        Envelope { partition, expires, question: Question::Own(question) }
    }

    /// The caller's request ID; zero for a request that has no reply.
    pub fn id(&self) -> u64 {
        match &self.question {
            Question::Any(question) => question.id(),
            Question::Own(
                OwnQuestion::Mint { id, .. }
                | OwnQuestion::Open { id, .. }
                | OwnQuestion::ScanHints { id, .. }
                | OwnQuestion::Drop { id, .. },
            ) => *id,
            Question::Own(_) => 0,
        }
    }

    /// Whether this is background work, which yields to client requests.
    pub fn is_background(&self) -> bool {
        match &self.question {
            Question::Any(question) => Origin::of(question.id()).is_some_and(Origin::is_background),
            Question::Own(question) => !matches!(question, OwnQuestion::Mint { .. } | OwnQuestion::Open { .. }),
        }
    }
}

/// A hinted copy that is ready for handoff.
#[derive(Clone, Debug)]
pub struct HeldHint {
    pub key: Key,
    /// The encoded object.
    pub object: Bytes,
    pub clock: Clock,
}

/// Requests the Merkle roots of the partitions that have a complete tree and no write in flight.
#[derive(Message)]
#[rtype(result = "BTreeMap<Partition, u128>")]
pub(crate) struct ReadRoots;

/// Starts comparing every Merkle tree with the disk.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct VerifyTrees;

/// The disk writer's result for all batches up to and including `ticket`.
#[derive(Message)]
#[rtype(result = "()")]
pub struct Flushed {
    pub ticket: Ticket,
    pub result: Result<(), Unwritten>,
}

/// Why a batch is not durable.
#[derive(Clone, Debug)]
pub struct Unwritten {
    pub reason: String,
    /// If set, reads from the engine may return the failed batch, and the engine accepts no more writes.
    pub engine_shows_it: bool,
}

/// Resolves once every write accepted before this message is durable or has failed.
#[derive(Message, Clone, Copy)]
#[rtype(result = "()")]
pub struct Settle;

/// Stops the replica after the requests that precede this message.
#[derive(Message)]
#[rtype(result = "()")]
pub struct Halt;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maintenance_requests_are_background_work() {
        let (id, key, target, clock) = (1, Key::bare("key"), StoreId(1), Clock(1));
        let background = [
            OwnQuestion::ScanHints { id, target, after: None, limit: 1 },
            OwnQuestion::HandedOff { key: key.clone(), target, clock },
            OwnQuestion::Verify,
            OwnQuestion::Note { target },
            OwnQuestion::Told { target, count: 1 },
            OwnQuestion::Drop { id, key: key.clone(), clock },
        ];
        for question in background {
            assert!(Envelope::own(Partition(0), question).is_background());
        }
        for (origin, is_background) in
            [(Origin::Coordinator, false), (Origin::Inspector, false), (Origin::Transfer, true)]
        {
            let question = ToReplica::Examine { id: origin.number(id), key: key.clone() };
            assert_eq!(Envelope::new(Partition(0), now(), question).is_background(), is_background, "{origin:?}");
        }
    }
}
