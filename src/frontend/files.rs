//! How many clients the limit on open files allows. Each connection uses one file descriptor.

use rustix::process::{Resource, getrlimit};

/// Descriptors for the storage engine, plus a margin for the log, the coordination service and peer connections.
pub const RESERVED_FILES: u64 = 1200;

/// The current limit of this process.
pub fn limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// For all ports together.
pub fn connections_max(file_limit: u64) -> u64 {
    file_limit - RESERVED_FILES.min(file_limit / 2)
}
