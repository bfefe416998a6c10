//! Sends and serves the [`RedisRequest`]s between nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use kv_core::collection::{Environment, PageError};
use kv_core::id::{NodeId, StoreId};
use kv_core::key::Key;
use kv_core::request::{Failure, KeyState, Setting, Value};
use kv_wire::message::{ToCoordinator, ToReplica};
use kv_wire::redis::{ClientQuery, MatchedClients, RedisRequest, RedisResponse, TopicKind};
use kv_wire::workload::WorkloadReports;
use tokio::time::timeout;

use super::Feature;
use crate::NodeHandle;
use crate::replica::VerifyPages;
use crate::stores::arbiter_of;

/// The subscribers of a peer that takes longer are not counted.
const PUBSUB_TIMEOUT: Duration = Duration::from_secs(1);
/// A peer that takes longer learns of the change from the coordination service.
const INVALIDATION_TIMEOUT: Duration = Duration::from_secs(2);
const WORKLOAD_TIMEOUT: Duration = Duration::from_secs(1);

impl NodeHandle {
    #[doc(hidden)]
    pub fn collection_environment(&self) -> Environment {
        self.redis.environment(&self.config.node, self.env.timestamp())
    }

    /// Waits out the moment after a node's first start in which it cannot know whether its peers support collections.
    #[doc(hidden)]
    pub async fn await_collections(&self) {
        self.redis.gate.settled().await;
    }

    /// Runs a read-only program on `values`, the result of a read, on one of the other `replicas` that answered it.
    ///
    /// # Errors
    /// Those of the program, or [`PageError::Missing`] if the replica lacks the version or does not answer.
    #[doc(hidden)]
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
            (RedisRequest::Query { key, values, program }, self.config.node.timing.request_timeout());
        match self.ask_redis(arbiter, Some(Vec::from_iter(peer)), request, timeout).await.pop() {
            Some(RedisResponse::Evaluated(result)) => result,
            _ => Err(PageError::Missing.failure(self.config.node.id)),
        }
    }

    /// Has the local replica read all pages of a collection, so that it notices the damage and is repaired.
    #[doc(hidden)]
    pub fn verify_collection(&self, key: &Key) {
        let partition = self.ring.load().ring.partition_of(key);
        self.replicas[arbiter_of(partition, self.replicas.len())].do_send(VerifyPages(key.clone()));
    }

    /// The subscriber counts in the cluster of the named topics, which must be distinct, or of all.
    #[doc(hidden)]
    pub async fn topics(&self, arbiter: usize, kind: TopicKind, names: Option<Vec<Bytes>>) -> BTreeMap<Bytes, u64> {
        let mut counts = BTreeMap::from_iter(self.redis.broker.topics(kind, names.as_deref()));
        for response in self.ask_redis(arbiter, None, RedisRequest::Topics { kind, names }, PUBSUB_TIMEOUT).await {
            let RedisResponse::Topics(topics) = response else { continue };
            topics.into_iter().for_each(|(name, count)| *counts.entry(name).or_default() += count);
        }
        counts
    }

    /// Lists or closes Redis connections on this node and on the peers that answer.
    #[doc(hidden)]
    pub async fn query_clients(&self, arbiter: usize, query: ClientQuery) -> MatchedClients {
        // A peer may itself wait for one request timeout.
        let patience = self.config.node.timing.request_timeout() * (1 + u32::from(query.kills));
        let remote = self.ask_redis(arbiter, None, RedisRequest::Clients(query.clone()), patience);
        let own = self.query_own_clients(query).await;
        let mut all = MatchedClients::default();
        for response in own.into_iter().chain(remote.await) {
            let RedisResponse::Clients(found) = response else { continue };
            all.count += found.count;
            all.lines += &found.lines;
        }
        all
    }

    /// Waits for the commands of killed connections, so that none takes effect after the reply to `CLIENT KILL`.
    pub(crate) async fn query_own_clients(&self, query: ClientQuery) -> Option<RedisResponse> {
        let (node, request) = (self.clone(), RedisRequest::Clients(query.clone()));
        let response = match self.env.workers().try_inline(|| self.serve_redis(request.clone())) {
            Some(response) => response,
            None => self.env.workers().run(move || node.serve_redis(request)).await,
        };
        if let Some(clients) = self.redis.clients.get().filter(|_| query.kills) {
            // A command that takes longer has an unknown outcome, like any that times out.
            let _ = timeout(self.config.node.timing.request_timeout(), clients.await_killed(&query.filters)).await;
        }
        response
    }

    /// Makes this node and the reachable peers read the function libraries again before their next use.
    #[doc(hidden)]
    pub async fn invalidate_functions(&self) {
        self.serve_redis(RedisRequest::InvalidateFunctions);
        self.ask_redis(0, None, RedisRequest::InvalidateFunctions, INVALIDATION_TIMEOUT).await;
    }

    pub(crate) async fn collect_workloads(&self) -> WorkloadReports {
        let own = self.serve_redis(RedisRequest::Workload);
        let responses = self.ask_redis(0, None, RedisRequest::Workload, WORKLOAD_TIMEOUT).await;
        let report = |response| if let RedisResponse::Workload(report) = response { Some(*report) } else { None };
        let mut nodes = Vec::from_iter(responses.into_iter().chain(own).filter_map(report));
        nodes.sort_by_key(|report| report.node);
        let mut missing = BTreeSet::from_iter(self.ring.load().ring.members().iter().map(|member| member.node));
        missing.retain(|node| nodes.iter().all(|report| report.node != *node));
        WorkloadReports { nodes, missing: missing.into_iter().collect() }
    }

    /// Sends the request at once.
    pub(crate) fn ask_redis(
        &self,
        arbiter: usize,
        peers: Option<Vec<StoreId>>,
        request: RedisRequest,
        timeout: Duration,
    ) -> impl Future<Output = Vec<RedisResponse>> + use<> {
        let mut answers = self.ask_peers(arbiter, peers, timeout, move |id| ToReplica::Redis { id, request });
        async move {
            let mut responses = vec![];
            while let Some(answer) = answers.recv().await {
                if let ToCoordinator::Redis { response, .. } = answer {
                    responses.push(response);
                }
            }
            responses
        }
    }

    /// Serves a peer's request. Only `Query` and `Clients` take long.
    pub(crate) fn serve_redis(&self, request: RedisRequest) -> Option<RedisResponse> {
        let redis = &self.redis;
        match request {
            RedisRequest::EnableCollections => _ = redis.gate.enable(Feature::Collections),
            RedisRequest::EnableStreams => _ = redis.gate.enable(Feature::Streams),
            RedisRequest::EnableVersion6 => _ = redis.gate.enable(Feature::Version6),
            // The link passes these to a Coordinator, a Replica, the Inspector, the groups or `deliver`.
            RedisRequest::Forward(_)
            | RedisRequest::Group(_)
            | RedisRequest::Sizes(_)
            | RedisRequest::Stats
            | RedisRequest::Pages { .. }
            | RedisRequest::Messages(_)
            | RedisRequest::Publish { .. } => {}
            RedisRequest::ExpectRepeat { digest } => {
                redis.repeats.insert(digest);
                return Some(RedisResponse::Receivers(0));
            }
            RedisRequest::Endpoint { master_name } => {
                return Some(RedisResponse::Endpoint(self.serve_endpoint(master_name).map(Box::new)));
            }
            RedisRequest::Clients(query) => {
                return Some(RedisResponse::Clients(
                    redis.clients.get().map(|all| all.query(&query)).unwrap_or_default(),
                ));
            }
            RedisRequest::InvalidateFunctions => {
                redis.function_changes.fetch_add(1, Ordering::SeqCst);
                return Some(RedisResponse::Receivers(0));
            }
            RedisRequest::Workload => {
                return Some(RedisResponse::Workload(Box::new(self.stats.workload.report(&self.config.node))));
            }
            RedisRequest::Wake { key, kind } => redis.waiters.wake(key, kind),
            RedisRequest::Query { key, values, program } => {
                let on_siblings = self.ring.load().buckets.settings(&key.bucket).resp_siblings;
                let setting =
                    Setting { limits: &self.config.node.limits.object, now_ms: self.env.wall_ms(), on_siblings };
                let mut state =
                    KeyState::new(key.clone(), values, None).with_environment(self.collection_environment());
                let result = (self.interpret)(&program, &mut state, &setting);
                if result.as_ref().err().and_then(PageError::of) == Some(PageError::Corrupt) {
                    self.verify_collection(&key);
                }
                return Some(RedisResponse::Evaluated(result));
            }
            RedisRequest::Topics { kind, names } => {
                return Some(RedisResponse::Topics(redis.broker.topics(kind, names.as_deref())));
            }
        }
        None
    }
}
