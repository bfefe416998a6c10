//! Answers operators' status requests by querying the node's actors and, for `locate`, other nodes.

mod cluster;
mod describe;
mod sampling;
mod tombstones;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use futures_util::FutureExt;
use kv_config::Config;
use kv_core::id::{Partition, StoreId};
use kv_core::key::Key;
use kv_core::ring::Member;
use kv_storage::{self as storage, Engine};
use kv_wire::message::{Examined, ReplicaError, ToCoordinator, ToReplica};
use kv_wire::report::{
    Inspect, Inspection, LocateReport, NO_PASSWORD_GAUGE, PeerReport, RingReport, Role, StatsReport, StatusReport,
};
use tokio::sync::oneshot;

use self::cluster::Facts;
use crate::actors::connection_pool::ConnectionPool;
use crate::actors::connection_pool::messages::ReportPeers;
use crate::actors::coordinator::Coordinator;
use crate::actors::coordinator::messages::ReportLatencies;
use crate::actors::replica::{HintGauge, Replica};
use crate::admin::gateway::Gateway;
use crate::clients::access::Guard;
use crate::clients::admission::Admission;
use crate::cluster::lease::Lease;
use crate::cluster::view::SharedRing;
use crate::peers::stores::{Origin, StoreEvent, Stores};
use crate::repair::anti_entropy::AntiEntropy;
use crate::repair::anti_entropy::messages::{ReportAntiEntropy, StartRepair};
use crate::repair::handoff::{Handoff, ReportHints};
use crate::repair::reap::Reaper;
use crate::repair::transfer::Mover;
use crate::repair::transfer::messages::ReportTransfers;
use crate::runtime::env::{Env, Moment};
use crate::stats::Stats;
use crate::store::disk::Gate;

/// Requests a report.
#[derive(Message)]
#[rtype(result = "Inspection")]
pub struct Show(pub Inspect);

/// Gives the inspector the addresses of the actors to query.
#[derive(Message)]
#[rtype(result = "()")]
pub struct ShowThrough {
    /// One per arbiter.
    pub pools: Vec<Addr<ConnectionPool>>,
    /// One per arbiter.
    pub coordinators: Vec<Addr<Coordinator>>,
    pub mover: Addr<Mover>,
    pub handoff: Addr<Handoff>,
    pub reaper: Addr<Reaper>,
    pub anti_entropy: Addr<AntiEntropy>,
}

pub struct InspectorParts {
    pub store: StoreId,
    /// The store's start number.
    pub start: u64,
    pub config: Arc<Config>,
    pub ring: SharedRing,
    pub engine: Arc<dyn Engine>,
    /// Whether the store accepts writes.
    pub gate: Arc<Gate>,
    pub hints: Arc<HintGauge>,
    pub stats: Arc<Stats>,
    pub admission: Arc<Admission>,
    pub guard: Arc<Guard>,
    pub replicas: Arc<Vec<Addr<Replica>>>,
    pub gateway: Arc<Gateway>,
    pub lease: Lease,
    pub env: Env,
    pub started: Moment,
}

type Examination = oneshot::Sender<Result<Examined, ReplicaError>>;

/// The actor that produces reports.
pub struct Inspector {
    parts: Arc<InspectorParts>,
    pools: Vec<Addr<ConnectionPool>>,
    coordinators: Vec<Addr<Coordinator>>,
    mover: Option<Addr<Mover>>,
    handoff: Option<Addr<Handoff>>,
    reaper: Option<Addr<Reaper>>,
    anti_entropy: Option<Addr<AntiEntropy>>,
    stores: Stores,
    asked: BTreeMap<u64, (StoreId, Examination)>,
    /// When the store's bytes were last measured for a sample, and the result.
    disk_usage: Option<(Moment, u64)>,
}

impl Inspector {
    /// Reports omit the other actors' state until [`ShowThrough`] arrives.
    pub fn new(parts: InspectorParts) -> Inspector {
        let stores = Stores::new(Origin::Inspector, parts.store, parts.replicas.clone());
        let (asked, parts) = (BTreeMap::new(), Arc::new(parts));
        let (pools, coordinators) = (vec![], vec![]);
        let (mover, handoff, reaper, anti_entropy) = (None, None, None, None);
        Inspector { parts, pools, coordinators, mover, handoff, reaper, anti_entropy, stores, asked, disk_usage: None }
    }

    /// Requests a store's copy of a key.
    fn examine(
        &mut self,
        store: StoreId,
        partition: Partition,
        key: &Key,
    ) -> oneshot::Receiver<Result<Examined, ReplicaError>> {
        let (id, (answer, answered)) = (self.stores.number(), oneshot::channel());
        self.asked.insert(id, (store, answer));
        self.stores.ask(store, partition, ToReplica::Examine { id, key: key.clone() });
        answered
    }

    fn answered(&mut self, id: u64, result: Result<Examined, ReplicaError>) {
        if let Some((_, answer)) = self.asked.remove(&id) {
            // The requester may have timed out.
            drop(answer.send(result));
        }
    }

    fn locate(&mut self, key: Key) -> ResponseFuture<Inspection> {
        let view = self.parts.ring.load_full();
        let partition = view.ring.partition_of(&key);
        let slice = view.ring.slice(partition);
        let roles = describe::roles(&slice, view.route(partition), u8::MAX);
        let member = |(store, role): (StoreId, Role)| Some((view.ring.member(store)?.clone(), role));
        let members: Vec<(Member, Role)> = roles.into_iter().filter_map(member).collect();
        let asked: Vec<_> = members.iter().map(|(member, _)| self.examine(member.store, partition, &key)).collect();
        self.stores.send();
        let patience = Duration::from_millis(self.parts.config.node.timing.peer_timeout_ms);
        Box::pin(async move {
            let deadline = tokio::time::Instant::now() + patience;
            let mut replicas = vec![];
            for ((member, role), answer) in members.iter().zip(asked) {
                let answer = match tokio::time::timeout_at(deadline, answer).await {
                    Ok(Ok(result)) => result.map_err(|error| error.to_string()),
                    Ok(Err(_)) => Err("the node is stopping".into()),
                    Err(_) => Err(format!("no answer in {} ms", patience.as_millis())),
                };
                replicas.push(describe::replica(&view, member, *role, partition, answer));
            }
            let token = format!("{:016x}", key.token().0);
            let (epoch, phase) = (view.ring.epoch, describe::phase(&slice));
            Inspection::Located(LocateReport { token, partition, epoch, since: slice.since, phase, replicas })
        })
    }

    /// The state of each peer, merged over the links of all event loops.
    fn peers(&self) -> impl Future<Output = Vec<PeerReport>> + use<> {
        let (parts, pools, coordinators) = (self.parts.clone(), self.pools.clone(), self.coordinators.clone());
        async move {
            let mut peers: Vec<PeerReport> = vec![];
            for (pool, coordinator) in pools.iter().zip(&coordinators) {
                let links = pool.send(ReportPeers).await.unwrap_or_default();
                let latencies = coordinator.send(ReportLatencies).await.unwrap_or_default();
                describe::add_links(&mut peers, links);
                for (store, p50, p95) in latencies {
                    let node = parts.ring.load().ring.node_of(store);
                    peers.iter_mut().filter(|p| p.node == node).for_each(|p| p.latency_us = Some((p50, p95)));
                }
            }
            peers
        }
    }

    fn status(&self) -> ResponseFuture<Inspection> {
        let (parts, peers) = (self.parts.clone(), self.peers());
        Box::pin(async move { Inspection::Status(parts.status(peers.await, parts.engine.disk_bytes())) })
    }

    fn service(&self) -> Inspection {
        Inspection::Service { node: self.parts.config.node.id, service: self.parts.gateway.service().map(Box::new) }
    }

    fn cluster(&self) -> ResponseFuture<Inspection> {
        let (parts, peers) = (self.parts.clone(), self.peers());
        Box::pin(async move {
            let (peers, knowledge) = (peers.await, parts.gateway.knowledge().await);
            let facts = Facts {
                cluster: &parts.config.cluster.name,
                asked: parts.config.node.id,
                view: &parts.ring.load_full(),
                peers,
                lease: parts.lease.term().left(parts.env.boot_time()),
                wall_ms: parts.env.wall_ms(),
                clock: parts.env.clocks().own_trouble(),
                knowledge,
            };
            Inspection::Cluster(Box::new(facts.report()))
        })
    }
}

/// The actor's answer, or the default if the actor has stopped because the node is shutting down.
async fn ask<A, M>(actor: Option<Addr<A>>, request: M) -> M::Result
where
    A: Actor<Context = Context<A>> + Handler<M>,
    M: Message<Result: Default + Send> + Send + 'static,
{
    let Some(actor) = actor else { return Default::default() };
    actor.send(request).await.unwrap_or_default()
}

impl InspectorParts {
    fn status(&self, peers: Vec<PeerReport>, disk_bytes: u64) -> StatusReport {
        let view = self.ring.load();
        let storage = &self.config.node.storage;
        let backlogs = self.hints.backlogs();
        let hints = backlogs.targets().map(|(store, waiting)| (view.ring.node_of(store), waiting.keys)).collect();
        StatusReport {
            node: self.config.node.id,
            store: self.store,
            cluster: self.config.cluster.name.clone(),
            version: env!("CARGO_PKG_VERSION").into(),
            uptime_s: self.started.elapsed().as_secs(),
            start: self.start,
            epoch: view.ring.epoch,
            engine: storage.engine.to_string(),
            sync: storage.sync.to_string(),
            leased: self.lease.is_held(self.env.boot_time()),
            read_only: self.gate.closed(),
            disk_bytes,
            disk_free_bytes: storage::disk::free_bytes(&self.config.node.data_dir).ok(),
            hints,
            peers,
        }
    }

    fn stats(&self, disk_bytes: u64) -> StatsReport {
        let backlogs = self.hints.backlogs();
        self.stats.refresh();
        let mut counters = self.stats.counters();
        counters.push(("calls_in_flight".into(), self.admission.taken() as u64));
        counters.push(("calls_bytes".into(), self.admission.bytes()));
        counters.push(("hints".into(), backlogs.targets().map(|(_, waiting)| waiting.keys).sum()));
        counters.push(("hint_bytes".into(), backlogs.bytes()));
        counters.extend(self.stats.gauges());
        counters.push(("disk_bytes".into(), disk_bytes));
        let has_no_password = self.guard.is_default_open(&self.guard.current_users());
        counters.push((NO_PASSWORD_GAUGE.into(), has_no_password.into()));
        let left_s = self.config.node.tls.as_ref().and_then(|tls| tls.left_s());
        counters.extend(left_s.map(|left_s| ("certificate_days".into(), left_s.max(0) as u64 / 86_400)));
        StatsReport {
            node: Some(self.config.node.id),
            counters,
            latencies: self.stats.latencies(),
            zones: self.stats.zones.links(&self.ring.load().ring, self.store, &backlogs, self.env.wall_ms()),
            copying: self.stats.copying.progress(),
            ..StatsReport::default()
        }
    }

    fn ring(&self) -> RingReport {
        let view = self.ring.load_full();
        RingReport {
            cluster: self.config.cluster.name.clone(),
            ring: view.ring.clone(),
            buckets: view.buckets.configured().clone().into(),
        }
    }
}

impl Actor for Inspector {
    type Context = Context<Self>;
}

impl Handler<ShowThrough> for Inspector {
    type Result = ();

    fn handle(&mut self, through: ShowThrough, ctx: &mut Context<Self>) {
        let ShowThrough { pools, coordinators, mover, handoff, reaper, anti_entropy } = through;
        if let Some(pool) = pools.first() {
            self.stores.connect(pool.clone().recipient(), ctx.address().recipient());
        }
        (self.pools, self.coordinators) = (pools, coordinators);
        (self.mover, self.handoff) = (Some(mover), Some(handoff));
        (self.reaper, self.anti_entropy) = (Some(reaper), Some(anti_entropy));
    }
}

impl Handler<Show> for Inspector {
    type Result = ResponseFuture<Inspection>;

    fn handle(&mut self, show: Show, _: &mut Context<Self>) -> Self::Result {
        match show.0 {
            Inspect::Ring => Box::pin(std::future::ready(Inspection::Ring(self.parts.ring()))),
            Inspect::Stats => {
                Box::pin(std::future::ready(Inspection::Stats(self.parts.stats(self.parts.engine.disk_bytes()))))
            }
            Inspect::Status => self.status(),
            Inspect::Service => Box::pin(std::future::ready(self.service())),
            Inspect::Cluster => self.cluster(),
            Inspect::Transfers => {
                Box::pin(ask(self.mover.clone(), ReportTransfers).map(|report| Inspection::Transfers(report.into())))
            }
            Inspect::Hints => {
                Box::pin(ask(self.handoff.clone(), ReportHints).map(|report| Inspection::Hints(report.into())))
            }
            Inspect::Tombstones(bucket) => self.tombstones(bucket),
            Inspect::AntiEntropy => {
                let report = ask(self.anti_entropy.clone(), ReportAntiEntropy);
                Box::pin(report.map(|report| Inspection::AntiEntropy(report.into())))
            }
            Inspect::Repair { bucket, all } => {
                let pairs = ask(self.anti_entropy.clone(), StartRepair { bucket, all });
                Box::pin(pairs.map(|pairs| Inspection::Repairing { pairs }))
            }
            Inspect::Locate(key) => self.locate(key),
        }
    }
}

impl Handler<StoreEvent> for Inspector {
    type Result = ();

    fn handle(&mut self, event: StoreEvent, _: &mut Context<Self>) {
        match event {
            StoreEvent::Answers { answers, .. } => {
                for answer in answers {
                    match answer {
                        ToCoordinator::Examined { id, result } => self.answered(id, result),
                        ToCoordinator::Failed { id, error } => self.answered(id, Err(error)),
                        _ => {}
                    }
                }
            }
            StoreEvent::Refused { refused, .. } => {
                refused.into_iter().for_each(|(id, error)| self.answered(id, Err(error)));
            }
            StoreEvent::Own(_) | StoreEvent::Silent { .. } => {}
            StoreEvent::Lost { from } => {
                let lost: Vec<u64> =
                    self.asked.iter().filter(|(_, (store, _))| *store == from).map(|(id, _)| *id).collect();
                lost.into_iter().for_each(|id| self.answered(id, Err(ReplicaError::Unreachable)));
            }
        }
    }
}
