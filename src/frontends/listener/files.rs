//! How many clients the limit on open files allows. Each connection uses one file descriptor.

use rustix::process::{Resource, getrlimit};

/// Descriptors for the storage engine, the log and some pending connections.
pub const RESERVED_FILES: u64 = 1200;
/// What a full port leaves to the others, so that operators can still connect.
pub const SPARE_CONNECTIONS: u64 = 64;

/// The current limit of this process.
pub fn limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// A link in each direction for every event loop, and likewise for the coordination service.
pub fn for_peers(members: usize, arbiters: usize) -> u64 {
    2 * (members.saturating_sub(1) * (arbiters + 1)) as u64
}

/// Each event loop has descriptors for polling, waking and signals.
pub fn for_event_loops(count: usize) -> u64 {
    4 * count as u64
}

/// [Pending connections](super::pending) may use what the `clients` leave, and a part of the reserve. Peers can
/// therefore connect to a node that is full.
pub fn pending_max(file_limit: u64, clients: u64) -> u64 {
    connections_max(file_limit).saturating_sub(clients) + (file_limit / 16).clamp(1, 64)
}

pub fn port_connections_max(file_limit: u64) -> u64 {
    connections_max(file_limit).saturating_sub(SPARE_CONNECTIONS).max(1)
}

/// For all ports together.
pub fn connections_max(file_limit: u64) -> u64 {
    file_limit - RESERVED_FILES.min(file_limit / 2)
}
