//! The operations of the Redis API that involve other nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use kv_core::collection::{Environment, PageError};
use kv_core::id::{NodeId, StoreId};
use kv_core::key::Key;
use kv_core::request::{Failure, KeyState, Setting, Value};
use kv_core::sort::ColdSort;
use kv_wire::boxed;
use kv_wire::peer::{ClientQuery, MatchedClients, PeerRequest, PeerResponse, TopicKind};
use kv_wire::workload::WorkloadReports;
use tokio::time::timeout;

use crate::NodeHandle;
use crate::actors::replica::VerifyPages;
use crate::peers::stores::arbiter_of;
use crate::runtime::workers::time_limit;

/// The subscribers of a peer that takes longer are not counted.
const PUBSUB_TIMEOUT: Duration = Duration::from_secs(1);
/// A peer that takes longer learns of the change from the coordination service.
const INVALIDATION_TIMEOUT: Duration = Duration::from_secs(2);
const WORKLOAD_TIMEOUT: Duration = Duration::from_secs(1);

impl NodeHandle {
    pub fn collection_environment(&self) -> Environment {
        self.redis.environment(&self.config.node, self.env.timestamp())
    }

    /// Runs a read-only program on `values`, the result of a read, on one of the other `replicas` that answered it.
    ///
    /// # Errors
    /// Those of the program, or [`PageError::Missing`] if the replica lacks the version or does not answer.
    #[boxed]
    pub async fn query(
        &self,
        arbiter: usize,
        key: Key,
        values: Vec<Value>,
        replicas: &[NodeId],
        program: Bytes,
    ) -> Result<Bytes, Failure> {
        let view = self.ring.load_full();
        let is_candidate =
            |store: &StoreId| *store != self.start.store && replicas.contains(&view.ring.node_of(*store));
        let peer = view.route(view.ring.partition_of(&key)).owners.iter().copied().find(is_candidate);
        let (request, timeout) =
            (PeerRequest::Query { key, values, program }, self.config.node.timing.request_timeout());
        match self.request_peers(arbiter, Some(Vec::from_iter(peer)), request, timeout).await.pop() {
            Some(PeerResponse::Evaluated(result)) => result,
            _ => Err(PageError::Missing.failure(self.config.node.id)),
        }
    }

    /// Has the local replica read all pages of a collection, so that it notices the damage and is repaired.
    pub fn verify_collection(&self, key: &Key) {
        let partition = self.ring.load().ring.partition_of(key);
        self.replicas[arbiter_of(partition, self.replicas.len())].do_send(VerifyPages(key.clone()));
    }

    /// The subscriber counts in the cluster of the named topics, which must be distinct, or of all.
    #[boxed]
    pub async fn topics(&self, arbiter: usize, kind: TopicKind, names: Option<Vec<Bytes>>) -> BTreeMap<Bytes, u64> {
        let mut counts = BTreeMap::from_iter(self.redis.broker.topics(kind, names.as_deref()));
        for response in self.request_peers(arbiter, None, PeerRequest::Topics { kind, names }, PUBSUB_TIMEOUT).await {
            let PeerResponse::Topics(topics) = response else { continue };
            topics.into_iter().for_each(|(name, count)| *counts.entry(name).or_default() += count);
        }
        counts
    }

    /// Lists or closes Redis connections on this node and on the peers that answer.
    #[boxed]
    pub async fn query_clients(&self, arbiter: usize, query: ClientQuery) -> MatchedClients {
        // A peer may itself wait for one request timeout.
        let patience = self.config.node.timing.request_timeout() * (1 + u32::from(query.kills));
        let remote = self.request_peers(arbiter, None, PeerRequest::Clients(query.clone()), patience);
        let mut all = self.query_own_clients(query).await;
        for response in remote.await {
            let PeerResponse::Clients(found) = response else { continue };
            all.count += found.count;
            all.lines += &found.lines;
        }
        all
    }

    /// Waits for the commands of killed connections, so that none takes effect after the reply to `CLIENT KILL`.
    pub(crate) async fn query_own_clients(&self, query: ClientQuery) -> MatchedClients {
        let (node, request) = (self.clone(), query.clone());
        let response = match self.env.workers().try_inline(|| self.match_clients(&request)) {
            Some(response) => response,
            None => self.env.workers().run(move || node.match_clients(&request)).await,
        };
        if let Some(clients) = self.redis.clients.get().filter(|_| query.kills) {
            // A command that takes longer has an unknown outcome, like any that times out.
            let _ = timeout(self.config.node.timing.request_timeout(), clients.await_killed(&query.filters)).await;
        }
        response
    }

    /// Makes this node and the reachable peers read the function libraries again before their next use.
    pub async fn invalidate_functions(&self) {
        self.redis.function_changes.fetch_add(1, Ordering::SeqCst);
        self.request_peers(0, None, PeerRequest::InvalidateFunctions, INVALIDATION_TIMEOUT).await;
    }

    pub(crate) async fn collect_workloads(&self) -> WorkloadReports {
        let own = self.stats.workload.report(&self.config.node);
        let responses = self.request_peers(0, None, PeerRequest::Workload, WORKLOAD_TIMEOUT).await;
        let report = |response| if let PeerResponse::Workload(report) = response { Some(*report) } else { None };
        let mut nodes = Vec::from_iter(responses.into_iter().filter_map(report).chain([own]));
        nodes.cold_sort_by_key(|report| report.node);
        let mut missing = BTreeSet::from_iter(self.ring.load().ring.members().iter().map(|member| member.node));
        missing.retain(|node| nodes.iter().all(|report| report.node != *node));
        WorkloadReports { nodes, missing: missing.into_iter().collect() }
    }

    pub(crate) fn match_clients(&self, query: &ClientQuery) -> MatchedClients {
        self.redis.clients.get().map(|all| all.query(query)).unwrap_or_default()
    }

    /// The receiver's side of [`NodeHandle::query`].
    pub(crate) fn evaluate(&self, key: &Key, values: Vec<Value>, program: &Bytes) -> Result<Bytes, Failure> {
        let on_siblings = self.ring.load().buckets.settings(&key.bucket).resp_siblings;
        let setting = Setting { limits: &self.config.node.limits.object, now_ms: self.env.wall_ms(), on_siblings };
        let mut state = KeyState::new(key.clone(), values, None).with_environment(self.collection_environment());
        let _limit = time_limit(self.config.node.timing.command_time_max());
        let result = (self.inner.interpret)(program, &mut state, &setting);
        if result.as_ref().err().and_then(PageError::of) == Some(PageError::Corrupt) {
            self.verify_collection(key);
        }
        result
    }
}
