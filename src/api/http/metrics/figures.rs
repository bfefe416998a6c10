//! All figures of one look.

use std::fmt;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;

use super::super::desk::Desk;
use super::super::refusal::Refusal;
use super::gauges::GAUGES;
use crate::core::id::NodeId;
use crate::core::request::Kind;
use crate::node::NodeHandle;
use crate::node::access::Caller;
use crate::node::stats::{Counter, Distribution, Gauge, Latency, Outcome, Size, Stats};
use crate::wire::report::{ClusterReport, HintReport, HintsReport, Inspect, Inspection, StatusReport};

/// Bounds between which latencies are told apart, in microseconds.
const BOUNDS_US: [u64; 16] = [
    100,
    250,
    500,
    1_000,
    2_500,
    5_000,
    10_000,
    25_000,
    50_000,
    100_000,
    250_000,
    500_000,
    1_000_000,
    2_500_000,
    10_000_000,
    u64::MAX,
];

/// Bounds between which sizes are told apart: numbers of siblings, and bytes.
const SIBLINGS: [u64; 8] = [1, 2, 3, 5, 10, 25, 100, u64::MAX];
const BYTES: [u64; 10] = [100, 1_000, 10_000, 100_000, 250_000, 500_000, 1_000_000, 5_000_000, 10_000_000, u64::MAX];

/// What the node knows at one moment.
#[derive(Debug)]
pub struct Figures {
    stats: Arc<Stats>,
    /// By how many milliseconds each node's clock is ahead.
    clocks: Vec<(NodeId, i64)>,
    /// Requests in flight.
    pub in_flight: u32,
    /// Seconds until its certificate ends, if it has one.
    pub certificate_left_s: Option<i64>,
    /// How the node is.
    pub status: StatusReport,
    /// How it sees the cluster.
    pub cluster: ClusterReport,
    /// What it keeps for others.
    pub hints: HintsReport,
}

impl Figures {
    /// Asks the node.
    ///
    /// # Errors
    /// While it does not serve, and for who may not watch.
    pub async fn gather(desk: &Desk, caller: &Caller) -> Result<Figures, Refusal> {
        let node = desk.with(NodeHandle::clone)?;
        let (stats, in_flight) = (node.stats.clone(), node.admission.taken());
        let clocks = node.env.clocks().ahead_ms(node.config.node.id);
        let certificate_left_s = node.config.node.tls.as_ref().and_then(|tls| tls.left_s());
        let show = |what| node.show(caller, what);
        match (show(Inspect::Status).await?, show(Inspect::Cluster).await?, show(Inspect::Hints).await?) {
            (Inspection::Status(status), Inspection::Cluster(cluster), Inspection::Hints(hints)) => {
                Ok(Figures { stats, clocks, in_flight, certificate_left_s, status, cluster: *cluster, hints: *hints })
            }
            _ => Err(Refusal::stopping()),
        }
    }

    /// How long requests took, and each step of them.
    fn latencies(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let (requests, steps): (Vec<Latency>, Vec<Latency>) =
            Latency::ALL.iter().copied().partition(|latency| matches!(latency, Latency::Read | Latency::Write));
        for (name, help, label, latencies) in [
            ("kv_request_duration_seconds", "From a request's arrival to its answer.", "operation", requests),
            ("kv_step_duration_seconds", "What requests wait for within that time.", "step", steps),
        ] {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Histogram)?;
            for latency in latencies {
                let spread = self.stats.latency(latency, &BOUNDS_US);
                histogram(family.encode_family(&[(label, latency.name())])?, &spread, &BOUNDS_US, 1e-6)?;
            }
        }
        Ok(())
    }

    /// How large what reads find is.
    fn sizes(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        for (size, bounds) in [(Size::Siblings, &SIBLINGS[..]), (Size::ObjectBytes, &BYTES)] {
            let name = format!("kv_read_{}", size.name());
            let metric = encoder.encode_descriptor(&name, size.help(), None, MetricType::Histogram)?;
            histogram(metric, &self.stats.sizes(size, bounds), bounds, 1.0)?;
        }
        Ok(())
    }

    /// How requests ended.
    fn requests(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let help = "Requests that have ended, by what was asked and by how.";
        let mut family = encoder.encode_descriptor("kv_requests", help, None, MetricType::Counter)?;
        for (operation, kind) in [("read", Kind::Read), ("write", Kind::Write)] {
            for outcome in Outcome::ALL {
                let labels = [("operation", operation), ("outcome", outcome.name())];
                let count = self.stats.requests(kind, *outcome);
                family.encode_family(&labels)?.encode_counter::<NoLabelSet, _, u64>(&count, None)?;
            }
        }
        Ok(())
    }

    /// What differs by the other node that it is about.
    fn by_node(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let peers = |value: fn(bool) -> f64| -> Vec<(String, f64)> {
            self.status.peers.iter().map(|peer| (peer.node.to_string(), value(peer.up))).collect()
        };
        let hints = |value: fn(&HintReport) -> u64| -> Vec<(String, f64)> {
            self.hints.targets.iter().map(|hint| (hint.node.to_string(), value(hint) as f64)).collect()
        };
        let clocks = self.clocks.iter().map(|(node, ahead_ms)| (node.to_string(), *ahead_ms as f64 / 1e3)).collect();
        for (name, help, values) in [
            ("kv_link_up", "Whether the link to another node is up.", peers(|up| up.into())),
            ("kv_hints", "Keys kept for a node that was down.", hints(|hint| hint.keys)),
            ("kv_hint_bytes", "What they weigh.", hints(|hint| hint.bytes)),
            ("kv_hint_oldest_seconds", "For how long the oldest is kept.", hints(|hint| hint.oldest_s)),
            (
                "kv_clock_ahead_seconds",
                "How far a node's clock is ahead of most nodes'; below zero if it is behind.",
                clocks,
            ),
        ] {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for (node, value) in values {
                family.encode_family(&[("node", node)])?.encode_gauge(&value)?;
            }
        }
        Ok(())
    }
}

impl Collector for Figures {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let mut info = encoder.encode_descriptor("kv_build", "The program.", None, MetricType::Info)?;
        info.encode_info(&[("version", &self.status.version)])?;
        for counter in Counter::ALL {
            let name = format!("kv_{}", counter.name());
            let mut metric = encoder.encode_descriptor(&name, counter.help(), None, MetricType::Counter)?;
            metric.encode_counter::<NoLabelSet, _, u64>(&self.stats.counted(*counter), None)?;
        }
        for gauge in Gauge::ALL {
            let name = format!("kv_{}", gauge.name());
            one(
                encoder.encode_descriptor(&name, gauge.help(), None, MetricType::Gauge)?,
                self.stats.gauge(*gauge) as f64,
            )?;
        }
        for gauge in &GAUGES {
            // What is not known is left out.
            if let Some(value) = (gauge.value)(self) {
                one(encoder.encode_descriptor(gauge.name, gauge.help, None, MetricType::Gauge)?, value)?;
            }
        }
        self.by_node(&mut encoder)?;
        self.requests(&mut encoder)?;
        self.latencies(&mut encoder)?;
        self.sizes(&mut encoder)
    }
}

/// What lies between the bounds, in a unit of which so many make one of them.
fn histogram(mut metric: MetricEncoder, spread: &Distribution, bounds: &[u64], unit: f64) -> fmt::Result {
    let bounds = bounds.iter().map(|bound| if *bound == u64::MAX { f64::INFINITY } else { *bound as f64 * unit });
    let buckets: Vec<(f64, u64)> = bounds.zip(spread.between.iter().copied()).collect();
    metric.encode_histogram::<NoLabelSet>(spread.sum * unit, spread.count, &buckets, None)
}

fn one(mut metric: MetricEncoder, value: f64) -> fmt::Result {
    metric.encode_gauge(&value)
}
