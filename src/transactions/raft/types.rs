//! The types that parameterize openraft.

use std::fmt;
use std::io::Cursor;
use std::time::Duration;

use kv_core::id::StoreId;
use openraft::{AnyError, AsyncRuntime, EmptyNode, OptionalSend, StorageIOError, TokioInstant, TokioRuntime};
use rand08::SeedableRng;
use rand08::rngs::SmallRng;
use serde::{Deserialize, Serialize};

use crate::state::{Batch, Header};

pub const NEVER: Duration = Duration::from_secs(86_400);

/// A store that has discarded its replica returns under a new ID, because it has lost its log and its vote.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug, Serialize, Deserialize)]
pub struct ReplicaId {
    pub store: StoreId,
    /// Zero for a founder of the group, and otherwise random.
    pub incarnation: u64,
}

impl fmt::Display for ReplicaId {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "{:?}.{:x}", self.store, self.incarnation)
    }
}

openraft::declare_raft_types!(
    /// The result of an entry is whether its batch was applied. The data of a snapshot is an encoded [`Checkpoint`].
    pub Types:
        D = Batch,
        R = bool,
        NodeId = ReplicaId,
        Node = EmptyNode,
        Entry = Entry,
        SnapshotData = Cursor<Vec<u8>>,
        AsyncRuntime = Runtime,
);

pub type Entry = openraft::Entry<Types>;
pub type LogId = openraft::LogId<ReplicaId>;
pub type Vote = openraft::Vote<ReplicaId>;
pub type Membership = openraft::StoredMembership<ReplicaId, EmptyNode>;
pub type RaftResult<T> = Result<T, openraft::StorageError<ReplicaId>>;

/// An error that stops Raft.
pub fn fatal(reason: String) -> openraft::StorageError<ReplicaId> {
    StorageIOError::read(AnyError::error(reason)).into()
}

/// Describes the map that is in the storage engine.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Checkpoint {
    pub applied: Option<LogId>,
    pub membership: Membership,
    pub header: Header,
    /// The prefix of the map's keys. A snapshot is collected in another area, and installed by switching to that.
    pub area: u64,
}

/// Tokio without openraft's RPC timeouts. They are tied to its leader lease, which must be short for a quick handover,
/// while a vote or a large entry may take long. `network` has its own timeouts.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Runtime;

impl AsyncRuntime for Runtime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = TokioInstant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = SmallRng;
    type OneshotSender<T: OptionalSend> = <TokioRuntime as AsyncRuntime>::OneshotSender<T>;
    type OneshotReceiver<T: OptionalSend> = <TokioRuntime as AsyncRuntime>::OneshotReceiver<T>;
    type OneshotReceiverError = <TokioRuntime as AsyncRuntime>::OneshotReceiverError;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        // Most tasks of an event loop are local. The runtime polls the sockets whenever it switches between kinds.
        tokio::task::spawn_local(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(_: Duration, future: F) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(NEVER, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(deadline: Self::Instant, future: F) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        // Only the election timer uses it, and that is off.
        SmallRng::seed_from_u64(0)
    }

    fn oneshot<T: OptionalSend>() -> (Self::OneshotSender<T>, Self::OneshotReceiver<T>) {
        TokioRuntime::oneshot()
    }
}
