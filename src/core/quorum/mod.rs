//! Quorum logic: which replicas a request contacts, and when it has succeeded or failed.
//!
//! [`size`] resolves a request's options and bucket to N, R or W, and PR or PW, and rejects impossible combinations.
//! Each request then runs one state machine, [`write::WriteMachine`] or [`read::ReadMachine`], which counts replies
//! with a [`tally::Tally`]. A machine takes events (`on_stored`, `on_failed`, `on_deadline`) and returns actions. It
//! does no I/O and reads no clock, so its behaviour can be written as a trace: see `tests/scripts/quorum`.
//!
//! The ring may change while a request is in flight. Every message carries its partition's epoch, and [`age`] decides
//! whether a replica with a different epoch may serve it.
//!
//! Every reply says whether the replica held a *lease*, that is, a confirmed session with the coordination service.
//! Only such a replica is certain that it is still a primary. A primary without a lease counts towards R and W, but not
//! towards PR or PW.
//!
//! The code calls a primary replica an *owner*.

pub mod age;
pub mod claim;
pub mod read;
pub mod size;
pub mod tally;
pub mod write;
pub mod write_back;

use super::id::StoreId;

/// Why an operation missed its quorum. The fields are those of [`super::request::Failure::QuorumNotMet`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Shortfall {
    pub needed: u8,
    pub got: u8,
    pub primaries_needed: u8,
    pub primaries_got: u8,
    pub missing: Vec<StoreId>,
    /// Primaries that answered without a lease, if PR or PW is above zero.
    pub unleased: Vec<StoreId>,
    pub applied: bool,
    /// Whether the deadline passed while the quorum was still possible.
    pub timed_out: bool,
}
