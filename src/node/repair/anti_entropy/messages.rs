//! Messages of the anti-entropy actor.

use actix::prelude::*;
use bytes::Bytes;
use kv_wire::report::AntiEntropyReport;

/// Starts a repair now, even during quiet hours. Returns the number of pairs to compare.
#[derive(Message, Clone, Debug)]
#[rtype(result = "u64")]
pub struct StartRepair {
    /// Limits the repair to this bucket.
    pub bucket: Option<Bytes>,
    /// Compares all of this store's pairs, not only those that it leads.
    pub all: bool,
}

/// Returns whether the other primaries durably have every object that was readable here.
#[derive(Message, Clone, Copy)]
#[rtype(result = "bool")]
pub(crate) struct PushAll;

#[derive(Message, Clone, Copy)]
#[rtype(result = "AntiEntropyReport")]
pub struct ReportAntiEntropy;

/// Re-evaluates the schedule after the messages already in the mailbox.
#[derive(Message, Clone, Copy)]
#[rtype(result = "()")]
pub(super) struct LookAgain;
