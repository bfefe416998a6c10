//! What stands high or low, beside what [`crate::node::stats`] keeps.

use super::figures::Figures;
use crate::wire::report::ServiceReport;

/// A figure that rises and falls.
pub struct Plain {
    /// Its name.
    pub name: &'static str,
    /// What it is, in a sentence.
    pub help: &'static str,
    /// How high it stands; `None` if that is not known.
    pub value: fn(&Figures) -> Option<f64>,
}

const fn plain(name: &'static str, help: &'static str, value: fn(&Figures) -> Option<f64>) -> Plain {
    Plain { name, help, value }
}

fn number(of: impl Into<u64>) -> Option<f64> {
    Some(of.into() as f64)
}

/// In the order in which they are served.
pub const GAUGES: [Plain; 20] = [
    plain("kv_uptime_seconds", "Since the node's start.", |f| number(f.status.uptime_s)),
    plain("kv_requests_in_flight", "Requests that wait for their answer.", |f| number(f.in_flight)),
    plain("kv_ring_epoch", "The counter of the ring's epoch.", |f| number(f.status.epoch.counter)),
    plain("kv_ring_generation", "How often the coordination service was recovered by force.", |f| {
        number(f.status.epoch.generation)
    }),
    plain("kv_ring_members", "Nodes in the ring.", |f| number(f.cluster.members.len() as u64)),
    plain("kv_partitions_owned", "Partitions that this node owns.", |f| {
        let own = f.cluster.members.iter().find(|member| member.store == f.status.store)?;
        number(own.partitions)
    }),
    plain("kv_partitions_under_replicated", "Partitions with an owner that cannot be reached.", |f| {
        number(f.cluster.under_replicated.partitions)
    }),
    plain("kv_partitions_without_owner", "Partitions of which no owner can be reached.", |f| {
        number(f.cluster.under_replicated.without_owner)
    }),
    plain("kv_change_running", "Whether the ring is changing.", |f| number(f.cluster.change.is_some())),
    plain("kv_lease_remaining_seconds", "For how long strict requests are served without another sign of life.", |f| {
        Some(f.cluster.lease.left_ms as f64 / 1e3)
    }),
    plain("kv_coordination_leader_known", "Whether the coordination service has a leader.", |f| {
        let ServiceReport::Nookeeper(service) = f.cluster.service.as_ref()? else { return None };
        number(service.leader.is_some())
    }),
    plain("kv_coordination_revision", "The newest revision of the coordination service's tree.", |f| {
        let ServiceReport::Nookeeper(service) = f.cluster.service.as_ref()? else { return None };
        number(service.revision)
    }),
    plain("kv_coordination_sessions", "Sessions that the coordination service keeps open.", |f| {
        let ServiceReport::Nookeeper(service) = f.cluster.service.as_ref()? else { return None };
        number(service.sessions_open)
    }),
    plain("kv_storage_writable", "Whether the disk takes writes.", |f| number(f.status.read_only.is_none())),
    plain("kv_storage_bytes", "Bytes of the data directory, as the engine estimates them.", |f| {
        number(f.status.disk_bytes)
    }),
    plain("kv_storage_free_bytes", "Bytes free on the disk.", |f| number(f.status.disk_free_bytes?)),
    plain("kv_hint_bytes_max", "What hints may weigh together.", |f| number(f.hints.bytes_max)),
    plain(
        "kv_certificate_remaining_seconds",
        "Until the node's certificate ends, or its authority; only with tls.",
        |f| Some(f.certificate_left_s? as f64),
    ),
    plain("process_resident_memory_bytes", "Memory that the process occupies.", |_| resident_bytes()),
    plain("process_open_fds", "File descriptors that are open.", |_| {
        number(std::fs::read_dir("/proc/self/fd").ok()?.count() as u64)
    }),
];

/// Memory that the process occupies, as Linux tells it; elsewhere it is not known.
pub fn resident_bytes() -> Option<f64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let kilobytes = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    number(kilobytes.trim().trim_end_matches("kB").trim().parse::<u64>().ok()? * 1024)
}
