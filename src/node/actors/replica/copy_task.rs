//! The work of a [copy](super::copies), which runs outside the Replica actor.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use kv_core::bucket::Conflict;
use kv_core::collection::diff::PageDiff;
use kv_core::collection::merge::delta::{self, Delta, ElementKeys, Pages};
use kv_core::collection::{self, PageError, PageSource, merge, patch};
use kv_core::id::StoreId;
use kv_core::key::Key;
use kv_core::version::{Clock, Object};
use kv_wire::message::{ReplicaError, ToCoordinator, ToReplica};
use kv_wire::peer::{PageRequest, PeerMessage, PeerReply, PeerRequest, PeerResponse};
use tokio::sync::Semaphore;

use super::pages::replica_error;
use super::snapshots::READ_BYTES_MAX;
use super::turn::malformed;
use crate::peers::peer_calls::PeerCaller;
use crate::runtime::workers::Workers;
use crate::store::pages::whole_object;

/// The size of the collections that one replica fetches at a time. A larger one is fetched alone.
pub(super) const FETCH_BYTES_MAX: usize = 128 << 20;
const READS_IN_FLIGHT: usize = 4;
/// The link detects a dead source much sooner. This leaves time for a slow one.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) enum CopyError {
    /// A page of the local version is lost or unreadable.
    Local(PageError),
    Other(ReplicaError),
}

impl From<ReplicaError> for CopyError {
    fn from(error: ReplicaError) -> CopyError {
        CopyError::Other(error)
    }
}

/// An object that the replica can store without much work.
#[derive(Default)]
pub(super) struct Prepared {
    /// `None` if there is nothing to store.
    pub object: Option<Bytes>,
    pub fetched_bytes: usize,
    /// For the change log, if the object results from a delta.
    pub step: Option<(Object, Clock, ElementKeys)>,
}

impl Prepared {
    fn of(object: Option<Bytes>) -> Prepared {
        Prepared { object, ..Prepared::default() }
    }
}

/// The attempts of one sync, cheapest first.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SyncMode {
    Changes,
    /// The source could not build a delta, or it could not be joined.
    Whole,
}

pub(super) struct CopyTask {
    pub key: Key,
    /// The local object. `pages` keeps its pages while the task runs.
    pub ours: Option<Bytes>,
    pub conflict: Conflict,
    pub pages: Arc<dyn PageSource>,
    pub workers: Workers,
}

impl CopyTask {
    /// Reads all local pages.
    pub async fn verify(self) -> Result<Prepared, CopyError> {
        self.workers.clone().run(move || self.whole_ours().map(|_| Prepared::default())).await
    }

    /// Merges the local object with a delta, or with a whole one whose mergeable value is concurrent.
    pub async fn join(self, theirs: Object) -> Result<Prepared, CopyError> {
        let workers = self.workers.clone();
        let join = move || {
            if let Some(delta) = Delta::of(&self.key, &theirs) {
                let (ours, pages) = (self.decode_ours()?, Pages { key: &self.key, source: &self.pages });
                let (joined, changed) = delta.join(&ours, None, self.conflict, pages).map_err(replica_error)?;
                let step = changed.map(|changed| (ours, joined.clock(), changed));
                return Ok(Prepared { step, ..Prepared::of(Some(joined.encode())) });
            }
            let mut joined = self.whole_ours()?;
            joined.merge(&theirs, self.conflict);
            Ok(Prepared::of(Some(joined.encode())))
        };
        workers.run(join).await
    }

    fn decode_ours(&self) -> Result<Object, ReplicaError> {
        self.ours.as_ref().map_or(Ok(Object::default()), Object::decode).map_err(malformed)
    }

    fn whole_ours(&self) -> Result<Object, CopyError> {
        let Some(ours) = &self.ours else { return Ok(Object::default()) };
        let whole = whole_object(&*self.pages, &self.key, ours).map_err(CopyError::Local)?;
        Ok(Object::decode(&whole).map_err(malformed)?)
    }

    /// Gets the newest object of a peer, with the pages that a merge needs. `memory` has [`FETCH_BYTES_MAX`] permits.
    pub async fn fetch(self, peers: PeerCaller, store: StoreId, memory: Arc<Semaphore>) -> Result<Prepared, CopyError> {
        let source = Source { peers, store, key: self.key.clone() };
        self.fetch_from(source, PageRequest::Open, memory, None).await
    }

    /// Like [`CopyTask::fetch`], but the result does not depend on the local pages, which may change meanwhile.
    pub async fn sync(
        self,
        peers: PeerCaller,
        store: StoreId,
        memory: Arc<Semaphore>,
        mode: SyncMode,
    ) -> Result<Prepared, CopyError> {
        let request = match mode {
            SyncMode::Changes => PageRequest::Changes { seen: Box::new(self.decode_ours()?.context) },
            SyncMode::Whole => PageRequest::Open,
        };
        let source = Source { peers, store, key: self.key.clone() };
        self.fetch_from(source, request, memory, Some(mode)).await
    }

    async fn fetch_from(
        self,
        source: Source,
        request: PageRequest,
        memory: Arc<Semaphore>,
        sync: Option<SyncMode>,
    ) -> Result<Prepared, CopyError> {
        let PeerResponse::Opened { object, snapshot } = source.ask(request).await? else {
            return Err(unexpected_reply().into());
        };
        let (Some(root), Some(snapshot)) = (&object, snapshot) else {
            return Ok(Prepared::of(object));
        };
        let result = self.fetch_pages(&source, snapshot, root, &memory, sync).await;
        source.peers.tell(source.store, source.message(0, PageRequest::Close { snapshot }));
        result
    }

    async fn fetch_pages(
        self,
        source: &Source,
        snapshot: u64,
        encoded: &Bytes,
        memory: &Semaphore,
        sync: Option<SyncMode>,
    ) -> Result<Prepared, CopyError> {
        let mut theirs = Object::decode(encoded).map_err(malformed)?;
        let mut merged = self.decode_ours()?;
        let our_root = collection::paged_value(&merged).cloned();
        let their_root = collection::paged_value(&theirs).cloned().ok_or_else(unexpected_reply)?;
        merged.merge(&theirs, self.conflict);
        let needs_join = merge::is_incomplete(&merged);
        if !needs_join
            && (our_root.as_ref() == Some(&their_root) || collection::paged_value(&merged) != Some(&their_root))
        {
            return Ok(Prepared::of(Some(encoded.clone())));
        }
        let _memory = memory.acquire_many(patch::whole_bytes(&their_root).min(FETCH_BYTES_MAX) as u32).await;
        let (key, pages, workers) = (self.key.clone(), self.pages.clone(), self.workers.clone());
        let load = Arc::new(move |slot| pages.page(&key, slot));
        let (ours, loader) = (our_root.clone(), load.clone());
        let diff = workers.run(move || PageDiff::new(ours.as_ref(), their_root, &*loader)).await;
        let diff = source.complete(snapshot, diff.map_err(source_error)?).await?;
        let attach = move || {
            let value =
                if needs_join || sync.is_some() { diff.whole(&*load) } else { diff.patch(our_root.as_ref(), &*load) };
            collection::replace_value(&mut theirs, value.map_err(CopyError::Local)?);
            if sync == Some(SyncMode::Changes) {
                theirs = delta::between(&self.key, &self.whole_ours()?, &theirs).unwrap_or(theirs);
            }
            Ok(Prepared { fetched_bytes: diff.received_bytes(), ..Prepared::of(Some(theirs.encode())) })
        };
        workers.run(attach).await
    }
}

/// The peer that has the newer version.
struct Source {
    peers: PeerCaller,
    store: StoreId,
    key: Key,
}

impl Source {
    async fn complete(&self, snapshot: u64, mut diff: PageDiff) -> Result<PageDiff, ReplicaError> {
        let mut reads = FuturesUnordered::new();
        loop {
            while reads.len() < READS_IN_FLIGHT
                && let pages = diff.next_request(READ_BYTES_MAX)
                && !pages.is_empty()
            {
                reads
                    .push(async move { (self.ask(PageRequest::Read { snapshot, pages: pages.clone() }).await, pages) });
            }
            let Some((response, request)) = reads.next().await else { return Ok(diff) };
            let PeerResponse::Pages(pages) = response? else { return Err(unexpected_reply()) };
            diff.on_pages(request, pages).map_err(source_error)?;
        }
    }

    async fn ask(&self, request: PageRequest) -> Result<PeerResponse, ReplicaError> {
        let message = |id| self.message(id, request);
        match self.peers.ask(Some(vec![self.store]), READ_TIMEOUT, message).recv().await {
            Some(PeerReply { response, .. }) => Ok(response),
            Some(ToCoordinator::Failed { error: error @ ReplicaError::MissingPages, .. }) => Err(error),
            Some(ToCoordinator::Failed { error, .. }) => Err(source_error(error)),
            _ => Err(source_error(ReplicaError::Unreachable)),
        }
    }

    fn message(&self, id: u64, request: PageRequest) -> ToReplica {
        PeerMessage { id, request: PeerRequest::Pages { key: self.key.clone(), request } }
    }
}

/// The source's own error would be taken for one of this replica.
fn source_error(cause: impl std::fmt::Display) -> ReplicaError {
    ReplicaError::Unreadable(format!("copying a collection from another node failed: {cause}"))
}

fn unexpected_reply() -> ReplicaError {
    source_error("the reply does not match the request")
}
