//! The texts that carry a [`FailureKind`] in a [`Failure`]. Released nodes and clients compare them.

use crate::access::Denied;
use crate::collection::{PageError, WRONG_TYPE};
use crate::id::NodeId;
use crate::request::{Failure, FailureKind};

/// Like [`WRONG_TYPE`], these start the reason of a [`Failure::Invalid`].
const DENIED: &str = "access denied: ";
const FULL: &str = "OOM ";

/// The reasons of a [`Failure::Unavailable`].
const MISSING_PAGES: &str = "the replica lacks this version of the collection";
const CORRUPT_PAGES: &str = "the collection is corrupt";
/// The reason of a [`PageError::Unreadable`].
const READ_LIMIT: &str = "one request may read a quarter of limits.message_bytes_max of it";
/// Likewise. It leaves a node only as the reason of a [`Failure::Invalid`].
const TIME_LIMIT: &str = "the command was stopped at its time limit (four times timing.request_timeout_ms); nothing \
    was written. Split it into commands with fewer keys or elements";

impl FailureKind {
    pub fn of(failure: &Failure) -> FailureKind {
        match failure {
            Failure::Invalid(reason) if is_denial(reason) => FailureKind::Denied,
            Failure::Invalid(reason) if reason.starts_with(WRONG_TYPE) => FailureKind::WrongType,
            Failure::Invalid(reason) if reason.starts_with(FULL) => FailureKind::BucketFull,
            Failure::Unavailable { reason, .. } if reason == MISSING_PAGES => FailureKind::MissingPages,
            Failure::Unavailable { reason, .. } if reason == CORRUPT_PAGES => FailureKind::CorruptPages,
            Failure::Unavailable { reason, .. } if reason.ends_with(READ_LIMIT) => FailureKind::ReadLimit,
            _ => FailureKind::Other,
        }
    }
}

impl Failure {
    /// The failure of a command that was stopped at its time limit, and had no effect.
    pub fn time_limit() -> Failure {
        Failure::Invalid(TIME_LIMIT.into())
    }

    /// Whether the caller's user was removed or lacks a permission.
    pub fn is_denied(&self) -> bool {
        FailureKind::of(self) == FailureKind::Denied
    }

    /// Whether a write was refused because its bucket has exceeded `max_bytes`.
    pub fn is_bucket_full(&self) -> bool {
        FailureKind::of(self) == FailureKind::BucketFull
    }
}

/// Whether a request failed because its key holds a value of another type.
pub fn is_wrong_type(failure: &Failure) -> bool {
    FailureKind::of(failure) == FailureKind::WrongType
}

/// The error of a write that would add data to a bucket that has exceeded `max_bytes`.
pub fn bucket_full(bucket: &[u8]) -> Failure {
    Failure::Invalid(format!(
        "{FULL}bucket {} has exceeded its max_bytes; nothing was written. Delete keys or raise the limit",
        bucket.escape_ascii()
    ))
}

impl Denied {
    /// The message to send to a client, which [`is_denial`] recognizes.
    pub fn told(&self) -> String {
        format!("{DENIED}{self}")
    }
}

/// Whether an error's text came from [`Denied::told`]. Outside error types, use their `is_denied` method, such as
/// [`Failure::is_denied`], instead of inspecting text.
pub fn is_denial(reason: &str) -> bool {
    reason.starts_with(DENIED)
}

impl From<Denied> for Failure {
    fn from(denied: Denied) -> Failure {
        Failure::Invalid(denied.told())
    }
}

impl PageError {
    /// The error whose failure is a [`FailureKind::ReadLimit`].
    pub fn read_limit() -> PageError {
        PageError::Unreadable(READ_LIMIT.into())
    }

    /// The error of work that a [`TimeLimit`](crate::allowance::TimeLimit) has stopped.
    pub fn time_limit() -> PageError {
        PageError::Unreadable(TIME_LIMIT.into())
    }

    /// The failure of a request that met this error on `node`.
    pub fn failure(self, node: NodeId) -> Failure {
        let reason = match self {
            PageError::Unreadable(reason) if reason == TIME_LIMIT => return Failure::time_limit(),
            PageError::Missing => MISSING_PAGES.into(),
            PageError::Corrupt => CORRUPT_PAGES.into(),
            PageError::Unreadable(_) => self.to_string(),
        };
        Failure::Unavailable { node, reason }
    }

    /// Whether a request failed for lack of pages. It had no effect, and a replica that has them can run it.
    pub fn of(failure: &Failure) -> Option<PageError> {
        match FailureKind::of(failure) {
            FailureKind::MissingPages => Some(PageError::Missing),
            FailureKind::CorruptPages => Some(PageError::Corrupt),
            _ => None,
        }
    }
}
