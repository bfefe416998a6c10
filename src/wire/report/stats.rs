//! A node's statistics, and their encoding as a list of named numbers.

use std::collections::BTreeMap;

use kv_core::id::NodeId;
use serde::{Deserialize, Serialize};

use crate::group::GroupReport;
use crate::index::PausedIndex;
use crate::sizes::BucketSize;

/// The counter of [contained](kv_core::containment) panics.
pub const PANICS_COUNTER: &str = "contained_panics";
/// The gauge that is 1 while the user `default` needs no password on that node.
pub const NO_PASSWORD_GAUGE: &str = "default_user_without_password";

/// A node's statistics since it started.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(from = "FlatStats", into = "FlatStats")]
pub struct StatsReport {
    pub node: Option<NodeId>,
    /// The node's own counters and gauges, in a fixed order.
    pub counters: Vec<(String, u64)>,
    pub latencies: Vec<(String, LatencyReport)>,
    pub zones: Vec<ZoneLink>,
    pub copying: CopyProgress,
    /// By bucket, the transactions that have used several hash slots.
    pub cross_slot: BTreeMap<String, u64>,
    /// By ordinary bucket, the transactions over several keys.
    pub non_atomic: BTreeMap<String, u64>,
    pub paused_indexes: Vec<PausedIndex>,
    /// The totals of the transactional buckets whose first shard the node leads. Only clients get this and the rest.
    pub groups: Vec<GroupReport>,
    /// The ordinary buckets in the whole cluster, largest first.
    pub bucket_sizes: Vec<(String, BucketSize)>,
    /// Unless this is zero, the sizes are estimates.
    pub uncounted_partitions: u64,
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct LatencyReport {
    pub count: u64,
    pub p50_us: u64,
    pub p95_us: u64,
    pub p99_us: u64,
    pub max_us: u64,
}

/// One node's view of another zone.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ZoneLink {
    pub zone: String,
    /// `None` while no node of the zone is reachable.
    pub round_trip_us: Option<u64>,
    /// The age of the node's oldest write that the zone has not acknowledged.
    pub lag_ms: u64,
}

/// A node's part in the copying of a rebalance.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct CopyProgress {
    /// The mean size of the partitions that the node has begun to receive.
    pub partition_bytes: u64,
    /// How much it has of those that have not arrived yet.
    pub partial_bytes: u64,
    /// What remains of the Raft snapshots that it is sending.
    pub snapshot_bytes_left: u64,
    /// The recent rate of both.
    pub bytes_per_s: u64,
}

/// A [`StatsReport`] as the protocol carries it, and as `kv-cli stats` and `GET /stats` show it.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct FlatStats {
    pub node: Option<NodeId>,
    pub counters: Vec<(String, u64)>,
    pub latencies: Vec<(String, LatencyReport)>,
}

impl StatsReport {
    /// One of `counters`.
    pub fn value(&self, name: &str) -> Option<u64> {
        self.counters.iter().find(|(own, _)| own == name).map(|(_, value)| *value)
    }

    /// The numbers that are left out while they are zero.
    fn sparse_fields(&mut self) -> [(&'static str, &mut u64); 5] {
        [
            ("copy_partition_bytes", &mut self.copying.partition_bytes),
            ("copy_partial_bytes", &mut self.copying.partial_bytes),
            ("copy_snapshot_bytes_left", &mut self.copying.snapshot_bytes_left),
            ("copy_bytes_per_s", &mut self.copying.bytes_per_s),
            ("uncounted_partitions", &mut self.uncounted_partitions),
        ]
    }

    /// Stores a number in the field that its name stands for. `None` if there is no such field.
    fn decode(&mut self, name: &str, value: u64) -> Option<()> {
        match name.split_once('.') {
            None => *find_field(self.sparse_fields(), name)? = value,
            Some(("cross_slot_transactions", bucket)) => _ = self.cross_slot.insert(bucket.into(), value),
            Some(("non_atomic_transactions", bucket)) => _ = self.non_atomic.insert(bucket.into(), value),
            Some(("paused_index", index)) => {
                let (bucket, name) = index.split_once('/')?;
                self.paused_indexes.push(PausedIndex { bucket: bucket.into(), name: name.into() });
            }
            Some((kind, rest)) => {
                // The name of a zone or a bucket may contain dots.
                let (owner, field) = rest.rsplit_once('.')?;
                *self.field_of(kind, owner, field)? = value;
            }
        }
        Some(())
    }

    /// The numbers of one zone or bucket are consecutive, so only the last entry of a list can be its own.
    fn field_of(&mut self, kind: &str, owner: &str, field: &str) -> Option<&mut u64> {
        match (kind, field) {
            ("zones", "round_trip_us" | "lag_ms") => {
                if self.zones.last().is_none_or(|link| link.zone != owner) {
                    self.zones.push(ZoneLink { zone: owner.into(), ..ZoneLink::default() });
                }
                let link = self.zones.last_mut()?;
                Some(if field == "lag_ms" { &mut link.lag_ms } else { link.round_trip_us.insert(0) })
            }
            ("buckets", "keys" | "bytes") => {
                if self.bucket_sizes.last().is_none_or(|(bucket, _)| bucket != owner) {
                    self.bucket_sizes.push((owner.into(), BucketSize::default()));
                }
                let (_, size) = self.bucket_sizes.last_mut()?;
                Some(if field == "keys" { &mut size.keys } else { &mut size.bytes })
            }
            ("transactions", _) => {
                if self.groups.last().is_none_or(|group| group.bucket != owner) {
                    self.groups.push(GroupReport { bucket: owner.into(), leader: self.node, ..GroupReport::default() });
                }
                find_field(group_fields(self.groups.last_mut()?), field)
            }
            _ => None,
        }
    }
}

fn group_fields(group: &mut GroupReport) -> [(&'static str, &mut u64); 9] {
    [
        ("term", &mut group.term),
        ("voters", &mut group.voters),
        ("replicas", &mut group.replicas),
        ("lag", &mut group.lag),
        ("keys", &mut group.keys),
        ("expiring", &mut group.expiring),
        ("bytes", &mut group.bytes),
        ("log_bytes", &mut group.log_bytes),
        ("evicted", &mut group.evicted),
    ]
}

fn find_field<'a>(fields: impl IntoIterator<Item = (&'static str, &'a mut u64)>, name: &str) -> Option<&'a mut u64> {
    fields.into_iter().find(|(own, _)| *own == name).map(|(_, field)| field)
}

impl From<FlatStats> for StatsReport {
    fn from(FlatStats { node, counters, latencies }: FlatStats) -> StatsReport {
        let mut report = StatsReport { node, latencies, ..StatsReport::default() };
        for (name, value) in counters {
            if report.decode(&name, value).is_none() {
                report.counters.push((name, value));
            }
        }
        report
    }
}

impl From<StatsReport> for FlatStats {
    fn from(mut report: StatsReport) -> FlatStats {
        let mut counters = std::mem::take(&mut report.counters);
        for (name, value) in report.sparse_fields() {
            if *value > 0 {
                counters.push((name.into(), *value));
            }
        }
        for ZoneLink { zone, round_trip_us, lag_ms } in report.zones {
            counters.extend(round_trip_us.map(|us| (format!("zones.{zone}.round_trip_us"), us)));
            counters.push((format!("zones.{zone}.lag_ms"), lag_ms));
        }
        for mut group in report.groups {
            let bucket = std::mem::take(&mut group.bucket);
            for (name, value) in group_fields(&mut group) {
                counters.push((format!("transactions.{bucket}.{name}"), *value));
            }
        }
        for (bucket, count) in report.cross_slot {
            counters.push((format!("cross_slot_transactions.{bucket}"), count));
        }
        for (bucket, count) in report.non_atomic {
            counters.push((format!("non_atomic_transactions.{bucket}"), count));
        }
        for PausedIndex { bucket, name } in report.paused_indexes {
            counters.push((format!("paused_index.{bucket}/{name}"), 1));
        }
        for (bucket, size) in report.bucket_sizes {
            counters.push((format!("buckets.{bucket}.keys"), size.keys));
            counters.push((format!("buckets.{bucket}.bytes"), size.bytes));
        }
        FlatStats { node: report.node, counters, latencies: report.latencies }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame;

    #[test]
    fn the_counters_of_protocol_9_are_decoded_and_encoded() {
        let counters = "reads 1 future.name.x 2 copy_bytes_per_s 3 uncounted_partitions 4 zones.eu.1.round_trip_us 5 \
            zones.eu.1.lag_ms 6 zones.us.lag_ms 7 transactions.a.b.term 8 transactions.a.b.voters 0 \
            transactions.a.b.replicas 0 transactions.a.b.lag 0 transactions.a.b.keys 9 transactions.a.b.expiring 0 \
            transactions.a.b.bytes 0 transactions.a.b.log_bytes 0 transactions.a.b.evicted 0 \
            cross_slot_transactions.a.b 10 non_atomic_transactions.db1 11 paused_index.db2/i/j 1 \
            buckets.z.keys 12 buckets.z.bytes 13";
        let words = Vec::from_iter(counters.split(' '));
        let counters = Vec::from_iter(words.chunks(2).map(|pair| (pair[0], pair[1].parse::<u64>().unwrap())));
        let node = Some(NodeId(2));
        let bytes = frame::to_bytes(&(node, counters, [(); 0]));
        let report = StatsReport {
            node,
            counters: vec![("reads".into(), 1), ("future.name.x".into(), 2)],
            latencies: vec![],
            zones: vec![
                ZoneLink { zone: "eu.1".into(), round_trip_us: Some(5), lag_ms: 6 },
                ZoneLink { zone: "us".into(), round_trip_us: None, lag_ms: 7 },
            ],
            copying: CopyProgress { bytes_per_s: 3, ..CopyProgress::default() },
            cross_slot: [("a.b".into(), 10)].into(),
            non_atomic: [("db1".into(), 11)].into(),
            paused_indexes: vec![PausedIndex { bucket: "db2".into(), name: "i/j".into() }],
            groups: vec![GroupReport { bucket: "a.b".into(), leader: node, term: 8, keys: 9, ..Default::default() }],
            bucket_sizes: vec![("z".into(), BucketSize { keys: 12, bytes: 13 })],
            uncounted_partitions: 4,
        };
        assert_eq!(frame::decode::<StatsReport>(&bytes).unwrap(), report);
        assert_eq!(frame::to_bytes(&report), bytes);
    }
}
