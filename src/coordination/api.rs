//! The provider-independent interface of the coordination service.
//!
//! A [`Service`] opens [`Session`]s, through which a client reads, writes and watches the [tree](super::tree). The
//! semantics are ZooKeeper's, weakened where necessary so that every provider can implement them. Clients may rely only
//! on these guarantees:
//!
//! - Writes are linearizable and atomic, and are applied at most once even if the provider retransmits them.
//! - Reads may be stale. Within a session they are monotonic and reflect every write that has been answered, including
//!   with a refusal. After [`Session::sync`] they reflect every write acknowledged to any client before the call.
//! - Concurrent calls in one session may run in any order.
//! - A call does nothing until it is polled, and may be dropped at any time. A dropped write has an unknown outcome. It
//!   can no longer be applied once the session has answered a later write that overlapped no other.
//! - [`Watch::changed`] returns after a watched change becomes readable.

use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;

use super::tree::{Change, Content, CreateMode, Listing, Outcome, Path, Refusal, Revision, SessionId, Stat};
use super::watch::Watched;

/// A pending result.
pub type Answer<'a, T> = Pin<Box<dyn Future<Output = Result<T, Error>> + Send + 'a>>;

pub trait Service: Send + Sync {
    /// Opens a session with the requested `timeout`. [`Session::timeout`] returns the granted one.
    fn open(&self, timeout: Duration) -> Answer<'_, Box<dyn Session>>;
}

/// A session, which owns its ephemeral znodes for as long as it is renewed.
///
/// Only the service decides whether a session has expired; a disconnected client cannot know. Dropping the handle does
/// not close the session, but lets it time out.
pub trait Session: Send + Sync {
    fn id(&self) -> SessionId;

    /// How long the session lives without a renewal.
    fn timeout(&self) -> Duration;

    /// Subscribes to the locally known state.
    fn state(&self) -> watch::Receiver<SessionState>;

    /// Renews the session. On success it lives for at least its timeout from the time of the *call*, which is when a
    /// lease must start. The client must renew at least every third of the timeout; a provider need not do so
    /// automatically.
    fn renew(&self) -> Answer<'_, ()>;

    /// Ends the session immediately.
    fn close(&self) -> Answer<'_, ()>;

    /// Creates a znode and returns its path, which includes the sequence number if it is sequential.
    fn create(&self, path: &Path, data: Bytes, mode: CreateMode) -> Answer<'_, (Path, Stat)> {
        let create = Change::Create { path: path.clone(), data, mode };
        Box::pin(one(self.multi(vec![create]), |outcome| match outcome {
            Outcome::Created { path, stat } => Some((path, stat)),
            _ => None,
        }))
    }

    /// Replaces a znode's data, provided that its version is `expected` (if given).
    fn set(&self, path: &Path, data: Bytes, expected: Option<u64>) -> Answer<'_, Stat> {
        let set = Change::Set { path: path.clone(), data, expected };
        Box::pin(one(self.multi(vec![set]), |outcome| match outcome {
            Outcome::Set(stat) => Some(stat),
            _ => None,
        }))
    }

    /// Deletes a childless znode, provided that its version is `expected` (if given).
    fn delete(&self, path: &Path, expected: Option<u64>) -> Answer<'_, ()> {
        let delete = Change::Delete { path: path.clone(), expected };
        Box::pin(one(self.multi(vec![delete]), |outcome| (outcome == Outcome::Deleted).then_some(())))
    }

    /// Applies the changes atomically and in order, and returns one outcome for each. A refusal refers to the first
    /// change that fails.
    fn multi(&self, changes: Vec<Change>) -> Answer<'_, Vec<Outcome>>;

    fn get(&self, path: &Path) -> Answer<'_, Read<Content>>;

    /// Reads a znode's metadata, or `None` if it does not exist.
    fn exists(&self, path: &Path) -> Answer<'_, Read<Option<Stat>>>;

    fn children(&self, path: &Path) -> Answer<'_, Read<Listing>>;

    /// Waits until reads reflect every write that was acknowledged before this call.
    fn sync(&self) -> Answer<'_, ()>;

    /// Watches a path, which need not exist, until the watch is dropped. To miss no change, read after this returns and
    /// again after each [`Watch::changed`].
    fn watch(&self, path: &Path, watched: Watched) -> Answer<'_, Box<dyn Watch>>;
}

/// Extracts the outcome of a single-operation write.
async fn one<T>(written: Answer<'_, Vec<Outcome>>, pick: impl FnOnce(Outcome) -> Option<T>) -> Result<T, Error> {
    written.await?.pop().and_then(pick).ok_or_else(Error::strange)
}

/// A subscription to changes at a path.
pub trait Watch: Send {
    /// Waits until there may be something new to read: after a change or a reconnect. Notifications are coalesced, so
    /// intermediate values may never be seen. Cancel-safe.
    ///
    /// # Errors
    /// [`Error::SessionExpired`] once the session has ended.
    fn changed(&mut self) -> Answer<'_, ()>;
}

/// A provider drops the sender when the session ends.
impl Watch for watch::Receiver<()> {
    fn changed(&mut self) -> Answer<'_, ()> {
        Box::pin(async { watch::Receiver::changed(self).await.map_err(|_| Error::SessionExpired) })
    }
}

/// The result of a read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Read<T> {
    pub value: T,
    /// The revision of the read. If the provider does not know it, the newest revision that the read is known to
    /// include.
    pub revision: Revision,
}

/// A session's state as its client knows it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SessionState {
    Connected,
    /// The service is unreachable. The client must assume that the session expires one timeout after its last confirmed
    /// renewal.
    Suspended,
    /// The session has ended, and its ephemeral znodes are deleted.
    Expired,
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Error {
    /// The service rejected the call. Nothing was changed.
    #[error(transparent)]
    Refused(Refusal),
    /// Nothing was changed.
    #[error("the session has expired or was closed; open a new one")]
    SessionExpired,
    /// The service is unreachable or has no leader. Nothing was changed, and the call can be retried.
    #[error("the coordination service is unavailable ({cause}); nothing was changed, try again")]
    ConnectionLoss { cause: String },
    /// A write was sent but not answered. It may have been applied, or may still be.
    #[error("the outcome of the write is unknown ({cause}); read before writing again")]
    OutcomeUnknown { cause: String },
}

impl Error {
    /// Whether the same call is safe to retry and may succeed.
    pub fn retryable(&self) -> bool {
        matches!(self, Error::ConnectionLoss { .. })
    }

    /// The error for a reply of the wrong type, which leaves the outcome unknown.
    pub(super) fn strange() -> Error {
        Error::OutcomeUnknown { cause: "unexpected reply type".into() }
    }

    /// Whether the call may have been applied despite the error.
    pub fn outcome_unknown(&self) -> bool {
        matches!(self, Error::OutcomeUnknown { .. })
    }
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Error {
        match refusal {
            Refusal::SessionExpired { .. } => Error::SessionExpired,
            Refusal::GivenUp { .. } => Error::OutcomeUnknown { cause: refusal.to_string() },
            refusal => Error::Refused(refusal),
        }
    }
}
