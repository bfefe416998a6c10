//! Gauges that are computed at scrape time, in addition to those in [`kv_node::stats`].

use kv_diagnostics::advice::has_leader;
use kv_node::stats::storage::resident_bytes;
use kv_wire::list::KeyCount;
use kv_wire::report::ServiceReport;

use super::snapshot::Snapshot;

pub struct DerivedGauge {
    pub name: &'static str,
    pub help: &'static str,
    /// `None` omits the gauge.
    pub value: fn(&Snapshot) -> Option<f64>,
}

const fn gauge(name: &'static str, help: &'static str, value: fn(&Snapshot) -> Option<f64>) -> DerivedGauge {
    DerivedGauge { name, help, value }
}

fn number(of: impl Into<u64>) -> Option<f64> {
    Some(of.into() as f64)
}

/// Not a number while no partition can be counted.
fn keys(snapshot: &Snapshot, of: fn(&KeyCount) -> u64) -> Option<f64> {
    Some(snapshot.keyspace.as_ref().map_or(f64::NAN, |buckets| buckets.values().map(of).sum::<u64>() as f64))
}

/// In output order.
pub const GAUGES: [DerivedGauge; 26] = [
    gauge("kv_keys", "Keys in the whole cluster that have a value; every node reports the total.", |s| {
        keys(s, |count| count.keys)
    }),
    gauge("kv_keys_expiring", "Keys in the whole cluster whose values all have a TTL.", |s| {
        keys(s, |count| count.expiring)
    }),
    gauge("kv_uptime_seconds", "Time since the node started.", |s| number(s.status.uptime_s)),
    gauge("kv_requests_in_flight", "Requests in flight.", |s| number(s.in_flight)),
    gauge("kv_client_connections_max", "Limit on the client connections of each API.", |s| number(s.connections_max)),
    gauge("kv_ring_epoch", "Ring version within the current generation.", |s| number(s.status.epoch.counter)),
    gauge("kv_ring_generation", "Forced recoveries of the coordination service.", |s| {
        number(s.status.epoch.generation)
    }),
    gauge("kv_ring_members", "Nodes in the ring.", |s| number(s.cluster.members.len() as u64)),
    gauge("kv_partitions_owned", "Partitions for which this node is a primary.", |s| {
        let own = s.cluster.members.iter().find(|member| member.store == s.status.store)?;
        number(own.partitions)
    }),
    gauge("kv_partitions_under_replicated", "Partitions with an unreachable primary.", |s| {
        number(s.cluster.under_replicated.partitions)
    }),
    gauge("kv_partitions_without_owner", "Partitions with no reachable primary.", |s| {
        number(s.cluster.under_replicated.without_owner)
    }),
    gauge("kv_partitions_without_majority", "Partitions without a reachable majority of their primaries.", |s| {
        number(s.without_majority as u64)
    }),
    gauge("kv_change_running", "Whether a rebalance is running.", |s| number(s.cluster.change.is_some())),
    gauge("kv_lease_remaining_seconds", "Time left on the lease that strict requests need.", |s| {
        Some(s.cluster.lease.left_ms as f64 / 1e3)
    }),
    gauge("kv_coordination_leader_known", "Whether the coordination service has a leader.", |s| {
        let ServiceReport::Nookeeper(_) = s.cluster.service.as_ref()? else { return None };
        number(has_leader(&s.cluster))
    }),
    gauge("kv_coordination_revision", "Latest revision of the coordination service.", |s| {
        let ServiceReport::Nookeeper(service) = s.cluster.service.as_ref()? else { return None };
        number(service.revision)
    }),
    gauge("kv_coordination_sessions", "Open sessions of the coordination service.", |s| {
        let ServiceReport::Nookeeper(service) = s.cluster.service.as_ref()? else { return None };
        number(service.sessions_open)
    }),
    gauge("kv_storage_writable", "Whether storage accepts writes.", |s| number(s.status.read_only.is_none())),
    gauge("kv_storage_bytes", "Estimated size of the data directory.", |s| number(s.status.disk_bytes)),
    gauge("kv_storage_free_bytes", "Free space on the data directory's disk.", |s| number(s.status.disk_free_bytes?)),
    gauge("kv_hint_bytes_max", "Configured limit on the total size of hints.", |s| number(s.hints.bytes_max)),
    gauge(
        "kv_certificate_remaining_seconds",
        "Time until the node's certificate or its CA expires; only with TLS.",
        |s| Some(s.certificate_left_s? as f64),
    ),
    gauge("kv_certificates_valid", "Whether the node's own and public certificates are valid; only with TLS.", |s| {
        s.certificate_left_s.and(number(s.are_certificates_valid))
    }),
    gauge("kv_backup_age_seconds", "Age of the newest complete backup, or of the cluster if it has none.", |s| {
        number(s.backup_age_s?)
    }),
    gauge("process_resident_memory_bytes", "Resident memory of the process.", |_| Some(resident_bytes()? as f64)),
    gauge("process_open_fds", "Open file descriptors.", |_| {
        number(std::fs::read_dir("/proc/self/fd").ok()?.count() as u64)
    }),
];
