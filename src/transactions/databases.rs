//! Redis databases that get their group on demand, and the properties that apply to all databases.
//!
//! With `databases_on_demand`, every node takes an unused database for a transactional bucket, so no ordinary write can
//! reach it. Its requests get a *placeholder*: a [`Group`] without a replica or a task. The placeholder runs a
//! request on an empty state. If that has an effect, it adds the database to the ring and passes the request to the new
//! group.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use kv_coordination::api::Session;
use kv_coordination::registry;
use kv_core::bucket::PropertyChanges;
use kv_core::collection::PageResult;
use kv_core::id::Epoch;
use kv_core::key::DEFAULT_BUCKET;
use kv_core::mutant;
use kv_core::request::{Failure, Kind};
use tokio::time::{sleep, timeout};

use crate::group::Group;
use crate::host::Host;
use crate::quota;
use crate::service::Transactions;
use crate::shard_client::{LeaderReplies, RequestSlot, Resend, Submission};
use crate::state::strings::Strings;
use crate::state::{
    Abort, Checkpointed, EventFilter, Header, Language, Layers, LeaderRequest, Page, ReplayMode, SharedLayers,
    run_without_effect,
};

/// No group in a ring has this ID.
pub const PLACEHOLDER_ID: u64 = u64::MAX;
pub(crate) const NO_ANSWER: &str =
    "the coordination service did not answer in time; it needs a majority of its voters, with free disk space";
const POLL: Duration = Duration::from_millis(2);
/// A write waits this many request timeouts for the databases that its node creates before its own.
const QUEUE_TIMEOUTS_MAX: u32 = 12;

struct NoEntries;

impl Checkpointed for NoEntries {
    fn get(&self, _: &[u8]) -> PageResult<Option<Bytes>> {
        Ok(None)
    }

    fn scan(&self, _: &[u8], _: &[u8], _: usize) -> PageResult<Page> {
        Ok((vec![], None))
    }
}

/// The `notify-keyspace-events` of a group that has not committed anything yet.
pub fn initial_events(host: &Host) -> EventFilter {
    let view = host.node().ring.load();
    let databases = view.buckets.databases();
    let classes =
        databases.initial_keyspace_events.as_ref().filter(|_| view.buckets.database_of(&host.bucket).is_some());
    classes.and_then(|classes| EventFilter::parse(classes.0.as_bytes())).unwrap_or_default()
}

impl Transactions {
    /// By this node's ring. See [`Transactions::sync_ring`].
    pub fn is_unused(&self, bucket: &[u8]) -> bool {
        self.node().ring.load().buckets.is_unused_database(bucket)
    }

    /// Resolves once the database is in use, or the node stops.
    pub fn until_used(&self, bucket: Bytes) -> impl Future<Output = ()> + use<> {
        let ring = self.node().ring.clone();
        let mut presence = self.services.presence.clone();
        async move { while ring.load().buckets.is_unused_database(&bucket) && presence.changed().await.is_ok() {} }
    }

    /// Waits until this node knows every database that any node has written to.
    pub async fn sync_ring(&self) -> Result<(), Failure> {
        if matches!(self.node().ring.load().ring.members(), [only] if only.store == self.services.store()) {
            return Ok(());
        }
        let sync = async {
            let epoch = registry::latest_epoch(&**self.session().await).await;
            self.await_epoch(epoch.map_err(|error| error.to_string())?).await;
            Ok::<(), String>(())
        };
        let result = timeout(self.patience(), sync).await.unwrap_or_else(|_| Err(NO_ANSWER.into()));
        result.map_err(|cause| self.unavailable(format!("cannot check whether a database is still unused: {cause}")))
    }

    /// Gives a database its group, unless it is in use.
    pub async fn create_database(&self, bucket: &[u8]) -> Result<(), Failure> {
        if !self.is_unused(bucket) {
            return Ok(());
        }
        let name = String::from_utf8_lossy(bucket);
        let failure = |cause: &str| self.unavailable(format!("cannot create the database {name}: {cause}"));
        let queued = timeout(QUEUE_TIMEOUTS_MAX * self.patience(), self.shared.creating.lock()).await;
        let _turn = queued.map_err(|_| failure("many others are being created"))?;
        if !self.is_unused(bucket) {
            return Ok(());
        }
        match timeout(self.patience(), self.update_bucket(&name, &PropertyChanges::default())).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(registry::Error::Invalid { reason })) => Err(Failure::Invalid(reason)),
            Ok(Err(error)) => Err(failure(&error.to_string())),
            Err(_) => Err(failure(NO_ANSWER)),
        }
    }

    /// Changes properties of the bucket `default`, and returns once this node applies them. It does not check that
    /// every member knows them.
    pub async fn configure_databases(&self, changes: &PropertyChanges) -> Result<(), Failure> {
        let unknown = |cause: &str| Failure::OutcomeUnknown(format!("the setting may not have changed: {cause}"));
        match timeout(self.patience(), self.update_bucket(DEFAULT_BUCKET, changes)).await {
            Ok(Ok(())) => {}
            Ok(Err(registry::Error::Invalid { reason })) => return Err(Failure::Invalid(reason)),
            Ok(Err(error)) => return Err(unknown(&error.to_string())),
            Err(_) => return Err(unknown(NO_ANSWER)),
        }
        quota::update_databases(self).await;
        Ok(())
    }

    pub fn replay_mode(&self) -> ReplayMode {
        self.shared.replay.clone()
    }

    /// The largest size that this node has seen of the databases that share `maxmemory`, including `bytes`.
    pub fn database_bytes_peak(&self, bytes: u64) -> u64 {
        self.shared.database_bytes_peak.fetch_max(bytes, Ordering::Relaxed).max(bytes)
    }

    async fn update_bucket(&self, name: &str, changes: &PropertyChanges) -> Result<(), registry::Error> {
        let session = self.session().await;
        // A stale read could find that nothing needs to change.
        session.sync().await?;
        registry::update_bucket(&**session, name, changes).await?;
        self.await_epoch(registry::latest_epoch(&**session).await?).await;
        Ok(())
    }

    pub(crate) async fn session(&self) -> Arc<Box<dyn Session>> {
        loop {
            match self.node().gateway.shared_session().load_full() {
                Some(session) => return session,
                None => sleep(POLL).await,
            }
        }
    }

    pub(crate) async fn await_epoch(&self, epoch: Epoch) {
        while self.node().ring.load().ring.epoch < epoch {
            sleep(POLL).await;
        }
    }

    pub(crate) fn patience(&self) -> Duration {
        self.node().config.node.timing.request_timeout()
    }

    pub(crate) fn unavailable(&self, reason: String) -> Failure {
        Failure::Unavailable { node: self.node().config.node.id, reason }
    }
}

impl Group {
    #[inline]
    pub fn is_placeholder(&self) -> bool {
        self.host.group == PLACEHOLDER_ID
    }

    /// `None` if only a leader can run the request.
    async fn run_on_empty_state(&self, request: &LeaderRequest) -> Option<LeaderReplies> {
        let header = Header { events: initial_events(&self.host), ..Header::default() };
        let layers = SharedLayers::new(Layers::new(header, Box::new(NoEntries)));
        let origin = self.host.store();
        let request = request.clone();
        let settings = self.settings.clone();
        let now_ms = self.host.now_ms(0);
        let read = move || run_without_effect(origin, &request, settings.clone(), &layers, now_ms);
        let result = match self.host.node().env.workers().try_inline(&read) {
            Some(result) => result,
            None => self.host.blocking(read).await,
        };
        let (replies, resend) = match result? {
            Ok(replies) => (replies, None),
            Err(Abort::Incomplete(missing)) => (Bytes::new(), Some(Resend::With(missing))),
            Err(_) => return None,
        };
        Some(LeaderReplies { replies: Strings(replies), receivers: vec![], holders: vec![], resend })
    }
}

impl RequestSlot {
    /// The slot that later requests must use to stay in order with those of this placeholder.
    pub fn successor(&self) -> Option<&Arc<RequestSlot>> {
        self.successor.get()
    }

    #[cold]
    pub(crate) fn submit_to_placeholder<'a, 'i: 'a>(
        &'a self,
        submission: Submission<'a, 'i>,
    ) -> BoxFuture<'a, Result<LeaderReplies, Failure>> {
        Box::pin(async move {
            let all = Transactions::of(self.group().host.node())?;
            let bucket = self.bucket();
            let request = &submission.request;
            // Only a leader can make a request wait, tell a client later that a key has changed, or name the replicas
            // of a native write.
            let needs_leader = submission.interrupt.is_some()
                || request.tracker.is_some()
                || submission.kind == Kind::Write && request.language != Language::Redis;
            if !needs_leader && let Some(replies) = self.group().run_on_empty_state(request).await {
                // Another node may have created the database and written to it.
                if !mutant!(TrustUnusedDatabase) {
                    all.sync_ring().await?;
                }
                if all.is_unused(bucket) {
                    return Ok(replies);
                }
            }
            all.create_database(bucket).await?;
            let group = all.group(bucket, self.group().shard())?;
            self.successor.get_or_init(|| group.slot().into()).submit(submission).await
        })
    }
}
