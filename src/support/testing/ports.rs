//! Finds free loopback ports.

use std::io;
use std::net::TcpListener;
use std::ops::Range;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use rand::rngs::OsRng;
use rand::{Rng, TryRngCore};

/// Below the ephemeral range, so that a port stays free while its node is down.
const RANGE: Range<u16> = 10_000..32_000;
const ATTEMPTS: usize = 1000;

/// Returns `count` distinct loopback addresses (`host:port`) that are currently unused.
///
/// # Errors
/// If no free port is found.
pub fn free_addresses(count: usize) -> io::Result<Vec<String>> {
    // Ports are handed out in order, so that a test never gets the port of a node that another test has stopped.
    static NEXT: LazyLock<AtomicUsize> = LazyLock::new(|| OsRng.unwrap_err().random_range(0..RANGE.len()).into());
    let mut held: Vec<TcpListener> = Vec::with_capacity(count);
    for _ in 0..count + ATTEMPTS {
        if held.len() == count {
            break;
        }
        let port = RANGE.start + (NEXT.fetch_add(1, Ordering::Relaxed) % RANGE.len()) as u16;
        // Keeping the ports bound until the end makes them distinct.
        held.extend(TcpListener::bind(("127.0.0.1", port)));
    }
    if held.len() < count {
        return Err(io::Error::new(io::ErrorKind::AddrInUse, format!("cannot find {count} free ports in {RANGE:?}")));
    }
    held.iter().map(|listener| listener.local_addr().map(|address| address.to_string())).collect()
}

pub(crate) fn free_address() -> io::Result<String> {
    Ok(free_addresses(1)?.remove(0))
}
