//! Encodes a [`Snapshot`] as metrics.

use std::fmt;

use kv_core::request::Kind;
use kv_diagnostics::Severity;
use kv_node::stats::{Counter, Distribution, Gauge, Latency, Outcome, Size};
use kv_wire::group::GroupReport;
use kv_wire::report::{HintReport, ZoneLink};
use kv_wire::workload::Api;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;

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
        let help = "Problems of this node, and those of the cluster that it sees.";
        let mut family = encoder.encode_descriptor("kv_problems", help, None, MetricType::Gauge)?;
        for severity in Severity::ALL {
            let count = self.problems.iter().filter(|problem| problem.severity == severity).count();
            encode_gauge(family.encode_family(&[("severity", severity.name())])?, count as f64)?;
        }
        Ok(())
    }

    fn connections(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let (connections, help) = (&self.stats.workload.connections, "Open client connections, by API.");
        let mut family = encoder.encode_descriptor("kv_client_connections", help, None, MetricType::Gauge)?;
        for api in Api::ALL {
            encode_gauge(family.encode_family(&[("api", api.name())])?, connections.open(api) as f64)?;
        }
        let help = "Connections refused at limits.connections_max, by API.";
        let mut family = encoder.encode_descriptor("kv_refused_connections", help, None, MetricType::Counter)?;
        for api in Api::ALL {
            let count = connections.refused(api);
            family.encode_family(&[("api", api.name())])?.encode_counter::<NoLabelSet, _, u64>(&count, None)?;
        }
        Ok(())
    }

    /// The metrics with a `bucket` label, which is percent-encoded.
    fn by_bucket(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let known = self.groups.iter().map(|group| (group, group.leader.is_some().into())).collect();
        let led = |value: fn(&GroupReport) -> u64| -> Vec<(&GroupReport, u64)> {
            self.groups.iter().filter(|group| group.leader.is_some()).map(|group| (group, value(group))).collect()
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
            let name = format!("kv_transactional_{name}");
            let mut family = encoder.encode_descriptor(&name, help, None, MetricType::Gauge)?;
            for (group, value) in values {
                encode_gauge(family.encode_family(&[("bucket", escape(group.bucket.as_bytes()))])?, value as f64)?;
            }
        }
        let help = "Keys that a transactional bucket has evicted since it was created.";
        let mut family = encoder.encode_descriptor("kv_transactional_evicted_keys", help, None, MetricType::Counter)?;
        for (group, count) in led(|group| group.evicted) {
            let labels = [("bucket", escape(group.bucket.as_bytes()))];
            family.encode_family(&labels)?.encode_counter::<NoLabelSet, _, u64>(&count, None)?;
        }
        let help = "Size of a bucket that cannot evict keys, relative to its max_bytes. Above 1 it refuses writes.";
        let mut family = encoder.encode_descriptor("kv_bucket_fill_ratio", help, None, MetricType::Gauge)?;
        for (bucket, ratio) in &self.fill_ratios {
            encode_gauge(family.encode_family(&[("bucket", escape(bucket))])?, *ratio)?;
        }
        let help = "Transactions that used several hash slots, which a bucket with several shards would refuse. \
                    Every replica reports the count of the whole bucket.";
        let mut family = encoder.encode_descriptor("kv_cross_slot_transactions", help, None, MetricType::Counter)?;
        for (bucket, count) in &self.cross_slot {
            let labels = [("bucket", escape(bucket.as_bytes()))];
            family.encode_family(&labels)?.encode_counter::<NoLabelSet, _, u64>(count, None)?;
        }
        let help = "Transactions over several keys of an ordinary bucket, which are atomic only per key.";
        let mut family = encoder.encode_descriptor("kv_non_atomic_transactions", help, None, MetricType::Counter)?;
        for (bucket, count) in &self.non_atomic {
            family.encode_family(&[("bucket", escape(bucket))])?.encode_counter::<NoLabelSet, _, u64>(count, None)?;
        }
        self.encode_search(encoder)
    }

    fn encode_search(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let usage = &self.search;
        for (name, help, count) in [
            ("kv_searches", "Queries of an index that this node has run, once for each shard.", usage.searches),
            (
                "kv_long_searches",
                "Queries of an index that were long enough to run on a snapshot.",
                usage.long_searches,
            ),
            (
                "kv_searches_at_limit",
                "Queries of an index that exceeded their time or memory.",
                usage.searches_at_limit,
            ),
        ] {
            let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
            metric.encode_counter::<NoLabelSet, _, u64>(&count, None)?;
        }
        for (name, help, value) in [
            ("kv_index_tasks", "Pending builds, updates and splits in this node's search indexes.", usage.index_tasks),
            ("kv_vector_cache_bytes", "Memory of the cached vectors, codes and centroids.", usage.vector_cache_bytes),
        ] {
            encode_gauge(encoder.encode_descriptor(name, help, None, MetricType::Gauge)?, value as f64)?;
        }
        Ok(())
    }

    /// The gauges with a `zone` label, which is percent-encoded.
    fn by_zone(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let zones = |value: fn(&ZoneLink) -> Option<f64>| -> Vec<(String, f64)> {
            self.zones.iter().filter_map(|link| Some((escape(link.zone.as_bytes()), value(link)?))).collect()
        };
        for (name, help, values) in [
            (
                "kv_zone_reachable",
                "Whether this node reaches a node of another zone.",
                zones(|link| Some(link.round_trip_us.is_some().into())),
            ),
            (
                "kv_zone_round_trip_seconds",
                "Round trip to another zone, while it is reachable.",
                zones(|link| Some(link.round_trip_us? as f64 / 1e6)),
            ),
            (
                "kv_zone_replication_lag_seconds",
                "Age of this node's oldest write that another zone has not acknowledged.",
                zones(|link| Some(link.lag_ms as f64 / 1e3)),
            ),
        ] {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for (zone, value) in values {
                family.encode_family(&[("zone", zone)])?.encode_gauge(&value)?;
            }
        }
        Ok(())
    }

    /// The gauges with a `node` label.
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
            ("kv_hints", "Hinted keys stored for another node.", hints(|hint| hint.keys)),
            ("kv_hint_bytes", "Size of the hints stored for another node.", hints(|hint| hint.bytes)),
            ("kv_hint_oldest_seconds", "Age of the oldest hint for another node.", hints(|hint| hint.oldest_s)),
            (
                "kv_clock_ahead_seconds",
                "Offset of a node's clock from most nodes' clocks; negative if it is behind.",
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

impl Collector for Snapshot {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let mut info = encoder.encode_descriptor("kv_build", "Version of kv-server.", None, MetricType::Info)?;
        info.encode_info(&[("version", &self.status.version)])?;
        for counter in Counter::ALL {
            let name = format!("kv_{}", counter.name());
            let mut metric = encoder.encode_descriptor(&name, counter.help(), None, MetricType::Counter)?;
            metric.encode_counter::<NoLabelSet, _, u64>(&self.stats.counted(*counter), None)?;
        }
        let (hits, misses) = self.stats.hits_and_misses();
        for (name, help, count) in [
            ("kv_keyspace_hits", "Reads coordinated by this node that found a value.", hits),
            ("kv_keyspace_misses", "Reads coordinated by this node that found no value.", misses),
            (
                "kv_failed_requests",
                "Requests of this node's clients that failed because of a fault or overload.",
                self.stats.traffic.report().errors,
            ),
            (
                "kv_snapshot_sent_bytes",
                "Bytes of transactional buckets sent to new or outdated replicas.",
                self.stats.copying.snapshot_bytes_sent(),
            ),
        ] {
            let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
            metric.encode_counter::<NoLabelSet, _, u64>(&count, None)?;
        }
        for gauge in Gauge::ALL {
            let name = format!("kv_{}", gauge.name());
            encode_gauge(
                encoder.encode_descriptor(&name, gauge.help(), None, MetricType::Gauge)?,
                self.stats.gauge(*gauge) as f64,
            )?;
        }
        for gauge in &GAUGES {
            if let Some(value) = (gauge.value)(self) {
                encode_gauge(encoder.encode_descriptor(gauge.name, gauge.help, None, MetricType::Gauge)?, value)?;
            }
        }
        self.problems(&mut encoder)?;
        self.by_node(&mut encoder)?;
        super::impairment::encode(&self.impairment, &mut encoder)?;
        self.connections(&mut encoder)?;
        self.by_zone(&mut encoder)?;
        self.by_bucket(&mut encoder)?;
        self.backup_places.encode(&mut encoder)?;
        self.requests(&mut encoder)?;
        self.latencies(&mut encoder)?;
        self.sizes(&mut encoder)
    }
}

/// `unit` converts the bounds and the sum to the exported unit.
fn histogram(mut metric: MetricEncoder, distribution: &Distribution, bounds: &[u64], unit: f64) -> fmt::Result {
    let bounds = bounds.iter().map(|bound| if *bound == u64::MAX { f64::INFINITY } else { *bound as f64 * unit });
    let buckets: Vec<(f64, u64)> = bounds.zip(distribution.between.iter().copied()).collect();
    metric.encode_histogram::<NoLabelSet>(distribution.sum * unit, distribution.count, &buckets, None)
}

fn encode_gauge(mut metric: MetricEncoder, value: f64) -> fmt::Result {
    metric.encode_gauge(&value)
}
