//! The ways in which a step fails as a whole.

use bytes::Bytes;
use kv_core::collection::PageError;
use kv_core::containment::Panic;
use kv_core::request::Failure;

use super::{Outcome, Settings, describe_damage};

/// Why a transaction was rolled back.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Abort {
    /// Stored data is unreadable, or the [allowance](kv_core::allowance) is spent.
    Read(PageError),
    TooLarge,
    /// The transaction has exceeded its time limit, or its origin has cancelled it.
    TooSlow,
    DiskFull,
    /// See [`super::Outcome::Incomplete`].
    Incomplete(Bytes),
    /// The transaction has used these keys of different hash slots.
    CrossSlot(Box<[Bytes; 2]>),
    /// It has tried to list, count or delete all keys.
    AllSlots,
    /// See [`super::Outcome::OtherShard`].
    OtherShard(u16),
    /// The step is a long search, and must run as a [`super::DeferredRead`].
    Deferred,
    /// The step must run again once the leader has stored the collections that earlier steps have changed in memory.
    NeedsStoredRecords,
    /// The step must run again once a [transfer](crate::transfers) has unlocked its key.
    Locked,
    /// The step has triggered a bug.
    Panic,
}

impl From<PageError> for Abort {
    fn from(error: PageError) -> Abort {
        match error {
            PageError::ReadLimit => Abort::TooLarge,
            PageError::TimeLimit => Abort::TooSlow,
            error => Abort::Read(error),
        }
    }
}

impl Abort {
    pub fn into_outcome(self, settings: &Settings) -> Outcome {
        let node = settings.node;
        let bytes_max = settings.current_bytes_max();
        let reason = match self {
            Abort::Deferred => "it did not run the search; try again".into(),
            Abort::NeedsStoredRecords => "it did not run the request; try again".into(),
            Abort::Locked => "a key is being moved or copied to another database; try again".into(),
            Abort::TooLarge => {
                return Outcome::Failed(Box::new(Failure::Invalid(format!(
                    "the transaction's reads, changes or replies exceed {bytes_max} bytes (a quarter of \
                     limits.message_bytes_max); nothing was written. Split it"
                ))));
            }
            Abort::TooSlow => {
                return Outcome::Failed(Box::new(Failure::Invalid(format!(
                    "the transaction was stopped after {} ms (four times timing.request_timeout_ms); nothing was \
                     written. Split it, name fewer keys or elements, or have fewer indexes on the keys that it writes",
                    settings.time_max().as_millis()
                ))));
            }
            Abort::Panic => return Outcome::Failed(Box::new(Panic.into())),
            Abort::Incomplete(missing) => return Outcome::Incomplete(missing),
            Abort::OtherShard(slot) => return Outcome::OtherShard(slot),
            Abort::CrossSlot(_) | Abort::AllSlots => {
                let reason = "the transaction uses several hash slots; nothing was written";
                return Outcome::Failed(Failure::Invalid(reason.into()).into());
            }
            Abort::DiskFull => "the disks of the bucket's replicas are nearly full, so it accepts only removals \
                                     and TTL changes until space is freed (storage.disk_free_bytes_min)"
                .into(),
            Abort::Read(PageError::Unreadable(reason)) => {
                format!("its replica of the bucket cannot be read ({reason}); nothing was written, so try again")
            }
            Abort::Read(error) => format!(
                "its replica of the bucket is damaged ({}); try again, or see `kv-cli status` if this lasts",
                describe_damage(&error)
            ),
        };
        Outcome::Failed(Failure::Unavailable { node, reason }.into())
    }
}
