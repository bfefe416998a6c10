//! The reports that web consoles and health probes poll, which must cost much less than those that an operator requests
//! once.

use std::collections::BTreeSet;
use std::time::Duration;

use actix::prelude::*;
use kv_core::id::NodeId;
use kv_core::sort::ColdSort;
use kv_wire::boxed;
use kv_wire::message::{ToCoordinator, ToReplica};
use kv_wire::peer::{PeerRequest, PeerResponse};
use kv_wire::report::{Inspect, Inspection, RingReport, StatsReport};
use kv_wire::sample::Sample;

use super::{Inspector, InspectorParts, Show};
use crate::NodeHandle;
use crate::actors::connection_pool::messages::ReportPeers;
use crate::groups::GroupFault;
use crate::runtime::env::now;
use crate::runtime::tasks;

/// Measuring the disk usage visits every file of the store, so the result is reused for this long.
const DISK_USAGE_LIFETIME: Duration = Duration::from_secs(10);
const PEER_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Message)]
#[rtype(result = "Sample")]
struct TakeSample;

impl Handler<TakeSample> for Inspector {
    type Result = ResponseActFuture<Self, Sample>;

    fn handle(&mut self, _: TakeSample, _: &mut Context<Self>) -> Self::Result {
        let cached = self.disk_usage.filter(|(measured, _)| measured.elapsed() < DISK_USAGE_LIFETIME);
        let engine = self.parts.engine.clone();
        let usage = async move {
            match cached {
                Some(usage) => usage,
                None => (now(), tasks::spawn_blocking(move || engine.disk_bytes()).await.unwrap_or_default()),
            }
        };
        let peers = self.peers();
        Box::pin(async { (usage.await, peers.await) }.into_actor(self).map(|(usage, mut peers), this, _| {
            this.disk_usage = Some(usage);
            peers.retain(|peer| !peer.up);
            Sample {
                status: this.parts.status(peers, usage.1),
                traffic: this.parts.stats.traffic.report(),
                certificate_left_s: this.parts.certificate_left_s(),
            }
        }))
    }
}

#[derive(Message)]
#[rtype(result = "StatsReport")]
struct TakeStats;

impl Handler<TakeStats> for Inspector {
    type Result = MessageResult<TakeStats>;

    fn handle(&mut self, _: TakeStats, _: &mut Context<Self>) -> Self::Result {
        MessageResult(self.parts.stats(self.disk_usage.map_or(0, |(_, bytes)| bytes)))
    }
}

impl InspectorParts {
    /// Negative if clients would reject the node's own or its public certificate.
    fn certificate_left_s(&self) -> Option<i64> {
        let tls = self.config.node.tls.as_ref()?;
        let is_valid = tls.check_node(Some(&self.config.cluster.name)).is_ok()
            && tls.public().is_none_or(|public| public.check().is_ok());
        tls.left_s().map(|left_s| if is_valid { left_s } else { left_s.min(-1) })
    }
}

impl NodeHandle {
    /// `None` if the node is stopping.
    #[boxed]
    pub async fn own_sample(&self) -> Option<Sample> {
        self.inner.inspector.send(TakeSample).await.ok()
    }

    /// The samples of this node and of the peers that answer, in node order.
    pub(crate) async fn collect_samples(&self) -> Vec<Sample> {
        let (mut samples, own) = tokio::join!(self.peer_samples(), self.own_sample());
        samples.extend(own);
        samples.cold_sort_by_key(|sample| sample.status.node);
        samples
    }

    /// The samples of the peers that answer.
    #[boxed]
    pub async fn peer_samples(&self) -> Vec<Sample> {
        let mut answers = self.peer_caller(0).ask(None, PEER_TIMEOUT, |id| ToReplica::Sample { id });
        let mut samples = vec![];
        while let Some(answer) = answers.recv().await {
            if let ToCoordinator::Sample { sample, .. } = answer {
                samples.push(*sample);
            }
        }
        samples
    }

    /// With all buckets, whatever the caller's permissions. `None` if the node is stopping.
    #[boxed]
    pub async fn ring_report(&self) -> Option<RingReport> {
        match self.inner.inspector.send(Show(Inspect::Ring)).await {
            Ok(Inspection::Ring(report)) => Some(report),
            _ => None,
        }
    }

    #[boxed]
    pub async fn group_faults(&self) -> BTreeSet<GroupFault> {
        match self.redis.groups.get() {
            Ok(groups) => groups.faults().await,
            Err(_) => self.ring.load().buckets.groups().keys().map(|_| GroupFault::NoLeader).collect(),
        }
    }

    /// With the disk usage of the last sample.
    pub async fn own_stats(&self) -> Option<StatsReport> {
        let mut report = self.inner.inspector.send(TakeStats).await.ok()?;
        self.add_transaction_stats(&mut report);
        Some(report)
    }

    /// Adds what the inspector cannot see, as far as this node knows it without asking others.
    pub(crate) fn add_transaction_stats(&self, report: &mut StatsReport) {
        let Ok(groups) = self.redis.groups.get() else { return };
        report.cross_slot = groups.cross_slot_counts();
        report.paused_indexes = groups.paused_indexes();
        for (bucket, count) in self.redis.non_atomic.counts() {
            if !self.ring.load().buckets.is_transactional(&bucket) {
                report.non_atomic.insert(bucket.escape_ascii().to_string(), count);
            }
        }
    }

    /// The counters of this node and of the peers that answer. The caller must have checked the `watch` permission.
    #[boxed]
    pub async fn cluster_stats(&self) -> Vec<StatsReport> {
        let responses = self.request_peers(0, None, PeerRequest::Stats, PEER_TIMEOUT).await;
        let report = |response| if let PeerResponse::Stats(report) = response { Some(*report) } else { None };
        self.own_stats().await.into_iter().chain(responses.into_iter().filter_map(report)).collect()
    }

    /// The peers to which some event loop has no link.
    pub(crate) async fn peers_without_link(&self) -> BTreeSet<NodeId> {
        let mut nodes = BTreeSet::new();
        for pool in self.pools.iter() {
            let links = pool.send(ReportPeers).await.unwrap_or_default();
            nodes.extend(links.iter().filter(|link| !link.up).map(|link| link.node));
        }
        nodes
    }
}
