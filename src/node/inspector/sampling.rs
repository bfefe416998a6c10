//! The reports that a web console polls, which must cost much less than those that an operator requests once.

use std::collections::BTreeSet;
use std::time::Duration;

use actix::prelude::*;

use super::Inspector;
use crate::core::id::NodeId;
use crate::node::NodeHandle;
use crate::node::connection_pool::messages::ReportPeers;
use crate::node::env::now;
use crate::wire::message::{ToCoordinator, ToReplica};
use crate::wire::sample::Sample;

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
                None => (now(), tokio::task::spawn_blocking(move || engine.disk_bytes()).await.unwrap_or_default()),
            }
        };
        Box::pin(usage.into_actor(self).map(|usage, this, _| {
            this.disk_usage = Some(usage);
            Sample {
                status: this.parts.status(vec![], usage.1),
                traffic: this.parts.stats.traffic.report(),
                certificate_left_s: this.parts.config.node.tls.as_ref().and_then(|tls| tls.left_s()),
            }
        }))
    }
}

impl NodeHandle {
    /// `None` if the node is stopping.
    pub(in crate::node) async fn own_sample(&self) -> Option<Sample> {
        self.inspector.send(TakeSample).await.ok()
    }

    /// The samples of this node and of the peers that answer, in node order.
    pub(in crate::node) async fn collect_samples(&self) -> Vec<Sample> {
        let mut answers = self.ask_peers(0, None, PEER_TIMEOUT, |id| ToReplica::Sample { id });
        let mut samples = Vec::from_iter(self.own_sample().await);
        while let Some(answer) = answers.recv().await {
            if let ToCoordinator::Sample { sample, .. } = answer {
                samples.push(*sample);
            }
        }
        samples.sort_by_key(|sample| sample.status.node);
        samples
    }

    /// The peers to which some event loop has no link.
    pub(in crate::node) async fn peers_without_link(&self) -> BTreeSet<NodeId> {
        let mut nodes = BTreeSet::new();
        for pool in self.pools.iter() {
            let links = pool.send(ReportPeers).await.map(|report| report.0).unwrap_or_default();
            nodes.extend(links.iter().filter(|link| !link.up).map(|link| link.node));
        }
        nodes
    }
}
