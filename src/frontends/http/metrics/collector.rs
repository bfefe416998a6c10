//! Encodes a [`Snapshot`] as metrics.

use std::fmt;

use kv_core::impairment::Cause;
use kv_core::request::Kind;
use kv_diagnostics::Severity;
use kv_node::stats::{Counter, Distribution, Gauge, Latency, Outcome, Size};
use kv_wire::group::GroupReport;
use kv_wire::report::HintReport;
use kv_wire::workload::Api;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;

use super::encode::{counter, counters, gauge, gauges};
use super::gauges::GAUGES;
use super::snapshot::Snapshot;
use crate::target::escape;

/// Histogram bucket bounds of latencies.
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

/// Histogram bucket bounds of sizes.
const SIBLINGS: [u64; 8] = [1, 2, 3, 5, 10, 25, 100, u64::MAX];
const BYTES: [u64; 10] = [100, 1_000, 10_000, 100_000, 250_000, 500_000, 1_000_000, 5_000_000, 10_000_000, u64::MAX];

impl Snapshot {
    fn latencies(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let (requests, steps): (Vec<Latency>, Vec<Latency>) =
            Latency::ALL.iter().copied().partition(|latency| matches!(latency, Latency::Read | Latency::Write));
        for (name, help, label, latencies) in [
            ("kv_request_duration_seconds", "Request latency, from arrival to response.", "operation", requests),
            ("kv_step_duration_seconds", "Latency of each step of a request.", "step", steps),
        ] {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Histogram)?;
            for latency in latencies {
                let distribution = self.stats.latency(latency, &BOUNDS_US);
                histogram(family.encode_family(&[(label, latency.name())])?, &distribution, &BOUNDS_US, 1e-6)?;
            }
        }
        Ok(())
    }

    fn sizes(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        for (size, bounds) in [(Size::Siblings, &SIBLINGS[..]), (Size::ObjectBytes, &BYTES)] {
            let name = format!("kv_read_{}", size.name());
            let metric = encoder.encode_descriptor(&name, size.help(), None, MetricType::Histogram)?;
            histogram(metric, &self.stats.sizes(size, bounds), bounds, 1.0)?;
        }
        Ok(())
    }

    fn requests(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let help = "Completed requests, by operation and outcome.";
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

    fn problems(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let count = |severity| self.problems.iter().filter(|problem| problem.severity == severity).count();
        let counts = Severity::ALL.map(|severity| (severity.name(), count(severity) as f64));
        let help = "Problems of this node, and those of the cluster that it sees.";
        gauges(encoder, "kv_problems", help, "severity", counts)
    }

    /// The metrics of a node that is slow or cordoned, or has a bad link.
    fn impairment(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let own = &self.impairment;
        let is_slow = |cause| own.slow.is_some_and(|slowness| slowness.cause == cause);
        let causes = Cause::ALL.map(|cause| (cause.name(), f64::from(is_slow(cause))));
        gauges(encoder, "kv_slow", "Whether this node is marked as slow, by cause.", "cause", causes)?;
        let help = "Set for each peer to which this node's link is cut or slow, although other nodes reach both.";
        gauges(encoder, "kv_bad_link", help, "peer", own.bad_links.iter().map(|peer| (peer.0, 1.0)))?;
        gauge(encoder, "kv_cordoned", "Whether this node is cordoned.", own.cordoned.into())
    }

    fn connections(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let connections = &self.stats.workload.connections;
        let open = Api::ALL.map(|api| (api.name(), connections.open(api) as f64));
        gauges(encoder, "kv_client_connections", "Open client connections, by API.", "api", open)?;
        let refused = Api::ALL.map(|api| (api.name(), connections.refused(api)));
        let help = "Connections refused at limits.connections_max, by API.";
        counters(encoder, "kv_refused_connections", help, "api", refused)
    }

    /// The metrics with a `bucket` label, which is percent-encoded.
    fn by_bucket(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let bucket = |group: &GroupReport| escape(group.bucket.as_bytes());
        let known = self.groups.iter().map(|group| (bucket(group), group.leader.is_some().into())).collect();
        let led = |value: fn(&GroupReport) -> u64| -> Vec<(String, u64)> {
            self.groups.iter().filter(|group| group.leader.is_some()).map(|it| (bucket(it), value(it))).collect()
        };
        for (name, help, values) in [
            ("leader_known", "Whether a transactional bucket has a leader that this node reaches.", known),
            ("term", "Raft term of a transactional bucket.", led(|group| group.term)),
            ("voters", "Healthy voters of a transactional bucket.", led(|group| group.voters)),
            ("replicas", "Voters that a transactional bucket should have.", led(|group| group.replicas)),
            ("lag_entries", "Committed log entries that the slowest replica lacks.", led(|group| group.lag)),
            ("keys", "Keys in a transactional bucket.", led(|group| group.keys)),
            ("bytes", "Size of a transactional bucket's keys and values.", led(|group| group.bytes)),
            ("log_bytes", "Size of the leader's Raft log.", led(|group| group.log_bytes)),
        ] {
            let values = values.iter().map(|(bucket, value)| (bucket, *value as f64));
            gauges(encoder, &format!("kv_transactional_{name}"), help, "bucket", values)?;
        }
        let help = "Keys that a transactional bucket has evicted since it was created.";
        counters(encoder, "kv_transactional_evicted_keys", help, "bucket", led(|group| group.evicted))?;
        let help = "Size of a bucket that cannot evict keys, relative to its max_bytes. Above 1 it refuses writes.";
        let ratios = self.fill_ratios.iter().map(|(bucket, ratio)| (escape(bucket), *ratio));
        gauges(encoder, "kv_bucket_fill_ratio", help, "bucket", ratios)?;
        let help = "Transactions that used several hash slots, which a bucket with several shards would refuse. \
                    Every replica reports the count of the whole bucket.";
        let counts = self.cross_slot.iter().map(|(bucket, count)| (escape(bucket.as_bytes()), *count));
        counters(encoder, "kv_cross_slot_transactions", help, "bucket", counts)?;
        let help = "Transactions over several keys of an ordinary bucket, which are atomic only per key.";
        let counts = self.non_atomic.iter().map(|(bucket, count)| (escape(bucket), *count));
        counters(encoder, "kv_non_atomic_transactions", help, "bucket", counts)?;
        self.encode_search(encoder)
    }

    fn encode_search(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let usage = &self.search;
        let help = "Queries of an index that this node has run, once for each shard.";
        counter(encoder, "kv_searches", help, usage.searches)?;
        let help = "Queries of an index that were long enough to run on a snapshot.";
        counter(encoder, "kv_long_searches", help, usage.long_searches)?;
        let help = "Queries of an index that exceeded their time or memory.";
        counter(encoder, "kv_searches_at_limit", help, usage.searches_at_limit)?;
        let help = "Pending builds, updates and splits in this node's search indexes.";
        gauge(encoder, "kv_index_tasks", help, usage.index_tasks as f64)?;
        let help = "Memory of the cached vectors, codes and centroids.";
        gauge(encoder, "kv_vector_cache_bytes", help, usage.vector_cache_bytes as f64)
    }

    /// The gauges with a `zone` label, which is percent-encoded.
    fn by_zone(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let links = || self.zones.iter().map(|link| (escape(link.zone.as_bytes()), link));
        let reachable = links().map(|(zone, link)| (zone, f64::from(link.round_trip_us.is_some())));
        gauges(encoder, "kv_zone_reachable", "Whether this node reaches a node of another zone.", "zone", reachable)?;
        let help = "Round trip to another zone, while it is reachable.";
        let round_trips = links().filter_map(|(zone, link)| Some((zone, link.round_trip_us? as f64 / 1e6)));
        gauges(encoder, "kv_zone_round_trip_seconds", help, "zone", round_trips)?;
        let help = "Age of this node's oldest write that another zone has not acknowledged.";
        let lags = links().map(|(zone, link)| (zone, link.lag_ms as f64 / 1e3));
        gauges(encoder, "kv_zone_replication_lag_seconds", help, "zone", lags)
    }

    /// The gauges with a `node` label.
    fn by_node(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let links = self.status.peers.iter().map(|peer| (peer.node.to_string(), f64::from(peer.up)));
        gauges(encoder, "kv_link_up", "Whether the link to another node is up.", "node", links)?;
        let hints = |value: fn(&HintReport) -> u64| {
            self.hints.targets.iter().map(move |hint| (hint.node.to_string(), value(hint) as f64))
        };
        gauges(encoder, "kv_hints", "Hinted keys stored for another node.", "node", hints(|hint| hint.keys))?;
        let help = "Size of the hints stored for another node.";
        gauges(encoder, "kv_hint_bytes", help, "node", hints(|hint| hint.bytes))?;
        let help = "Age of the oldest hint for another node.";
        gauges(encoder, "kv_hint_oldest_seconds", help, "node", hints(|hint| hint.oldest_s))?;
        let help = "Offset of a node's clock from most nodes' clocks; negative if it is behind.";
        let clocks = self.clocks.iter().map(|(node, ahead_ms)| (node.to_string(), *ahead_ms as f64 / 1e3));
        gauges(encoder, "kv_clock_ahead_seconds", help, "node", clocks)
    }
}

impl Collector for Snapshot {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let encoder = &mut encoder;
        let mut info = encoder.encode_descriptor("kv_build", "Version of kv-server.", None, MetricType::Info)?;
        info.encode_info(&[("version", &self.status.version)])?;
        for kind in Counter::ALL {
            counter(encoder, &format!("kv_{}", kind.name()), kind.help(), self.stats.counted(*kind))?;
        }
        let (hits, misses) = self.stats.hits_and_misses();
        counter(encoder, "kv_keyspace_hits", "Reads coordinated by this node that found a value.", hits)?;
        counter(encoder, "kv_keyspace_misses", "Reads coordinated by this node that found no value.", misses)?;
        let help = "Requests of this node's clients that failed because of a fault or overload.";
        counter(encoder, "kv_failed_requests", help, self.stats.traffic.report().errors)?;
        let help = "Bytes of transactional buckets sent to new or outdated replicas.";
        counter(encoder, "kv_snapshot_sent_bytes", help, self.stats.copying.snapshot_bytes_sent())?;
        for kind in Gauge::ALL {
            gauge(encoder, &format!("kv_{}", kind.name()), kind.help(), self.stats.gauge(*kind) as f64)?;
        }
        for derived in &GAUGES {
            if let Some(value) = (derived.value)(self) {
                gauge(encoder, derived.name, derived.help, value)?;
            }
        }
        self.problems(encoder)?;
        self.by_node(encoder)?;
        self.impairment(encoder)?;
        self.connections(encoder)?;
        self.by_zone(encoder)?;
        self.by_bucket(encoder)?;
        self.backup_places.encode(encoder)?;
        self.requests(encoder)?;
        self.latencies(encoder)?;
        self.sizes(encoder)
    }
}

/// `unit` converts the bounds and the sum to the exported unit.
fn histogram(mut metric: MetricEncoder, distribution: &Distribution, bounds: &[u64], unit: f64) -> fmt::Result {
    let bounds = bounds.iter().map(|bound| if *bound == u64::MAX { f64::INFINITY } else { *bound as f64 * unit });
    let buckets: Vec<(f64, u64)> = bounds.zip(distribution.between.iter().copied()).collect();
    metric.encode_histogram::<NoLabelSet>(distribution.sum * unit, distribution.count, &buckets, None)
}
