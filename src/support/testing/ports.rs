//! Finds free loopback ports.

use std::collections::VecDeque;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::ops::Range;
use std::sync::{LazyLock, Mutex, PoisonError};

use tokio::net::TcpSocket;

/// Below the ephemeral range, so that a port stays free while its node is down.
const RANGE: Range<u16> = 10_000..32_000;
const BLOCK_PORTS: u16 = 100;
const RESERVED_BLOCKS_MAX: usize = 20;
const ATTEMPTS: usize = 1000;

/// Hands out ports in order, so that a test never gets the port of a node that another test has stopped.
struct Allocator {
    /// The unused ports of the current block.
    block: Range<u16>,
    /// A UDP socket on the first port of a block keeps other test processes out of it.
    reservations: VecDeque<UdpSocket>,
}

impl Allocator {
    fn new() -> Allocator {
        let start = rand::random_range(RANGE) / BLOCK_PORTS * BLOCK_PORTS;
        Allocator { block: start..start, reservations: VecDeque::new() }
    }

    /// `None` if another process has reserved the next block.
    fn next_port(&mut self) -> Option<u16> {
        if self.block.is_empty() {
            let start = if self.block.end < RANGE.end { self.block.end } else { RANGE.start };
            let end = start + BLOCK_PORTS;
            self.block = end..end;
            self.reservations.push_front(UdpSocket::bind((Ipv4Addr::LOCALHOST, start)).ok()?);
            self.reservations.truncate(RESERVED_BLOCKS_MAX);
            self.block = start..end;
        }
        self.block.next()
    }
}

/// The socket does not listen. A child process that another thread is starting has a copy of it for a moment, and a
/// listening copy would keep the node from binding the port.
fn probe(address: SocketAddr) -> io::Result<()> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)
}

/// Returns `count` distinct loopback addresses (`host:port`) that are currently unused.
///
/// # Errors
/// If no free port is found.
pub fn free_addresses(count: usize) -> io::Result<Vec<String>> {
    static ALLOCATOR: LazyLock<Mutex<Allocator>> = LazyLock::new(|| Mutex::new(Allocator::new()));
    let mut allocator = ALLOCATOR.lock().unwrap_or_else(PoisonError::into_inner);
    let ports = (0..RANGE.len().min(count + ATTEMPTS)).filter_map(|_| allocator.next_port());
    let addresses = ports.map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
    let free = Vec::from_iter(addresses.filter(|address| probe(*address).is_ok()).take(count));
    if free.len() < count {
        return Err(io::Error::new(io::ErrorKind::AddrInUse, format!("cannot find {count} free ports in {RANGE:?}")));
    }
    Ok(free.iter().map(SocketAddr::to_string).collect())
}

pub(crate) fn free_address() -> io::Result<String> {
    Ok(free_addresses(1)?.remove(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_allocators_that_start_at_the_same_port_share_none() {
        let mut first = Allocator::new();
        let mut second = Allocator { block: first.block.clone(), reservations: VecDeque::new() };
        let mut ports = vec![];
        for _ in 0..3 * BLOCK_PORTS {
            ports.extend(first.next_port());
            ports.extend(second.next_port());
        }
        assert!(ports.len() > usize::from(BLOCK_PORTS));
        assert_eq!(std::collections::BTreeSet::from_iter(&ports).len(), ports.len());
    }
}
