//! The conformance suite that every provider of the coordination service must pass.
//!
//! A provider's tests implement [`Harness`] and instantiate the suite with
//! [`coordination_suite!`](crate::coordination_suite). Each case works under its own znode, so a service can be reused
//! across runs. Cases wait for conditions, for up to [`PATIENCE`], and never for a fixed time. They require nothing
//! beyond ZooKeeper's guarantees, and do not cover failures within a provider.

mod election;
mod nodes;
mod sessions;
mod watches;
mod writes;

use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
pub use election::*;
pub use nodes::*;
pub use sessions::*;
pub use watches::*;
pub use writes::*;

use super::api::{Answer, Error, Service, Session, Watch};
use super::tree::{CreateMode, Path, Refusal, Stat};
use super::watch::Watched;

/// How long a case waits for an expected event.
pub const PATIENCE: Duration = Duration::from_secs(60);
/// The timeout of sessions that must survive a case.
const LONG: Duration = Duration::from_secs(120);
/// The timeout of sessions that a case kills. They must survive until then, also on a busy machine.
const SHORT: Duration = Duration::from_secs(10);

/// Resolves when a session has ended.
pub type Killed<'a> = Pin<Box<dyn Future<Output = ()> + Send + 'a>>;

/// A running service under test.
pub trait Harness: Send + Sync {
    /// The service, which other cases may share.
    fn service(&self) -> &dyn Service;

    /// Abandons a session without closing it, and resolves when the service has expired it. Sessions with longer
    /// timeouts must survive.
    fn kill(&self, session: Box<dyn Session>) -> Killed<'_>;
}

/// Generates one test per case, each with its own harness from the given expression.
///
/// The `each run` form generates tests without a runtime, for providers that need their own environment. Each calls
/// `run` with the case as a function from a harness to a future.
#[macro_export]
macro_rules! coordination_suite {
    (@tests (each $run:path) $($case:ident)*) => {
        $(
            #[test]
            fn $case() {
                $run(|harness| Box::pin($crate::conformance::$case(harness)));
            }
        )*
    };
    (@tests ($harness:expr) $($case:ident)*) => {
        $(
            #[tokio::test]
            async fn $case() {
                $crate::conformance::$case(&$harness).await;
            }
        )*
    };
    (@all $made:tt) => {
        $crate::coordination_suite!(@tests $made
            created_nodes_are_read nodes_are_created_once_and_below_others versions_guard_nodes nodes_are_deleted
            children_are_listed sequential_nodes_are_numbered revisions_rise large_data_is_stored_and_larger_refused
            multi_is_all_or_nothing multi_sees_its_own_changes multi_checks concurrent_increments_all_count
            overlapping_writes_all_happen reads_see_earlier_writes_of_their_session sync_catches_up
            ephemerals_vanish_when_their_session_is_closed ephemerals_vanish_when_their_holder_dies
            ended_sessions_are_refused_everything sessions_are_told_apart
            watches_tell_of_a_node watches_tell_of_children watches_tell_of_a_subtree watches_tell_of_vanished_ephemerals
            watches_leave_no_change_unnoticed watches_end_with_their_session
            the_leader_is_followed_by_the_next_candidate);
    };
    (each $run:path) => {
        $crate::coordination_suite!(@all (each $run));
    };
    ($harness:expr; $($case:ident)*) => {
        $crate::coordination_suite!(@tests ($harness) $($case)*);
    };
    ($harness:expr) => {
        $crate::coordination_suite!(@all ($harness));
    };
}

/// One case's session and root znode.
struct Stage<'a> {
    harness: &'a dyn Harness,
    session: Box<dyn Session>,
    root: Path,
}

impl<'a> Stage<'a> {
    async fn new(harness: &'a dyn Harness) -> Stage<'a> {
        let session = harness.service().open(LONG).await.expect("a session");
        let prefix = path("/conformance-");
        let created = session.create(&prefix, Bytes::new(), CreateMode::PersistentSequential).await;
        let (root, _) = created.expect("a node to work below");
        Stage { harness, session, root }
    }

    /// A path under the case's root.
    fn path(&self, below: &str) -> Path {
        path(&format!("{}/{below}", self.root))
    }

    /// Opens another long-lived session.
    async fn open(&self) -> Box<dyn Session> {
        self.harness.service().open(LONG).await.expect("a session")
    }

    /// Opens a short-lived session for the case to kill.
    async fn open_doomed(&self) -> Box<dyn Session> {
        self.harness.service().open(SHORT).await.expect("a session")
    }

    /// Creates an empty persistent znode.
    async fn make(&self, below: &str) -> Path {
        let path = self.path(below);
        self.session.create(&path, Bytes::new(), CreateMode::Persistent).await.expect("a new node");
        path
    }

    async fn stat(&self, path: &Path) -> Option<Stat> {
        self.session.exists(path).await.expect("an answer").value
    }

    async fn names(&self, path: &Path) -> Vec<String> {
        self.session.children(path).await.expect("a node").value.names
    }

    async fn watch(&self, path: &Path, watched: Watched) -> Box<dyn Watch> {
        self.session.watch(path, watched).await.expect("a watch")
    }
}

pub(crate) fn path(text: &str) -> Path {
    text.parse().expect("a path")
}

fn refused<T>(refusal: Refusal) -> Result<T, Error> {
    Err(Error::Refused(refusal))
}

/// Waits for a notification, and panics if none arrives.
async fn told(watch: &mut dyn Watch) -> Result<(), Error> {
    patiently(watch.changed()).await
}

async fn patiently<T>(answer: Answer<'_, T>) -> Result<T, Error> {
    tokio::time::timeout(PATIENCE, answer).await.expect("an answer in time")
}
