//! Faults through TCP relays, which need no privileges.

use std::collections::BTreeMap;
use std::io;

use kv_testing::relay::{Relays, Site};

use super::{Carrier, link};
use crate::chaos::schedule::Fault;

pub fn start(nodes: u32) -> Relays {
    Relays::start((1..=nodes).map(|node| (node, Site::relayed(None).unwrap())).collect()).unwrap()
}

impl Carrier for Relays {
    fn sites(&self) -> &BTreeMap<u32, Site> {
        Relays::sites(self)
    }

    fn delays(&self) -> bool {
        true
    }

    fn strike(&self, faults: Vec<Fault>) -> io::Result<()> {
        self.set_all(|from, to| link(&faults, from, to));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use bytes::BytesMut;
    use kv_core::id::{ClusterId, NodeId, Start, StoreId};
    use kv_testing::relay::{Link, Party};
    use kv_wire::frame::{GREETING, encode};
    use kv_wire::handshake::{Hello, Role};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};
    use tokio::time::timeout;

    use super::*;

    /// The timeout for traffic that is not held.
    const PROMPT: Duration = Duration::from_secs(20);
    /// How long to wait when checking that nothing arrives.
    const SILENCE: Duration = Duration::from_millis(200);
    const NODE: u32 = 2;
    const CALLER: u32 = 1;

    /// A network, and the two ends of a connection from node 1 to node 2.
    async fn connection() -> (Relays, TcpStream, TcpStream) {
        let network = start(2);
        let listener = TcpListener::bind(&network.sites()[&NODE].listen).await.unwrap();
        let (mut caller, greeting) = call(&network).await;
        let (mut callee, _) = listener.accept().await.unwrap();
        let mut received = vec![0; greeting.len()];
        callee.read_exact(&mut received).await.unwrap();
        assert_eq!(received, greeting);
        callee.write_all(b"welcome").await.unwrap();
        assert_eq!(heard(&mut caller, 7).await.as_deref(), Some(&b"welcome"[..]));
        (network, caller, callee)
    }

    async fn call(network: &Relays) -> (TcpStream, BytesMut) {
        let start = Start { store: StoreId(1), number: 1, nonce: 1 };
        let (cluster, callee) = (ClusterId(1), StoreId(2));
        let role = Role::Peer { node: NodeId(CALLER), cluster, start, callee, arbiter: 0 };
        let mut greeting = BytesMut::new();
        encode(&Hello::new(None, role), GREETING.frame_bytes_max, &mut greeting);
        let mut caller = TcpStream::connect(&network.sites()[&NODE].address).await.unwrap();
        caller.write_all(&greeting).await.unwrap();
        (caller, greeting)
    }

    /// Reads exactly `bytes` bytes. Returns `None` on an error or a timeout.
    async fn heard(stream: &mut TcpStream, bytes: usize) -> Option<Vec<u8>> {
        let mut received = vec![0; bytes];
        timeout(PROMPT, stream.read_exact(&mut received)).await.ok()?.ok()?;
        Some(received)
    }

    async fn is_silent(stream: &mut TcpStream) -> bool {
        timeout(SILENCE, stream.read_u8()).await.is_err()
    }

    #[tokio::test]
    async fn what_is_held_arrives_later_and_whole() {
        let (network, mut caller, mut callee) = connection().await;
        network.strike(vec![Fault::Split(vec![NODE])]).unwrap();
        caller.write_all(b"one").await.unwrap();
        callee.write_all(b"two").await.unwrap();
        assert!(is_silent(&mut caller).await && is_silent(&mut callee).await);
        drop(caller);
        network.strike(vec![]).unwrap();
        assert_eq!(heard(&mut callee, 3).await.as_deref(), Some(&b"one"[..]));
        assert_eq!(callee.read_u8().await.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    }

    #[tokio::test]
    async fn one_way_may_be_deaf() {
        let (network, mut caller, mut callee) = connection().await;
        network.strike(vec![Fault::Deaf(CALLER, NODE)]).unwrap();
        caller.write_all(b"one").await.unwrap();
        callee.write_all(b"two").await.unwrap();
        assert_eq!(heard(&mut caller, 3).await.as_deref(), Some(&b"two"[..]));
        assert!(is_silent(&mut callee).await);
        // The fault depends on the caller, so other parties still get through.
        assert_eq!(link(&[Fault::Deaf(CALLER, NODE)], Party::Client, Party::Node(NODE)).cut, None);
    }

    #[tokio::test]
    async fn a_slow_way_delays() {
        const DELAY: Duration = Duration::from_millis(300);
        let (network, mut caller, mut callee) = connection().await;
        network.strike(vec![Fault::Slow(CALLER, NODE, DELAY)]).unwrap();
        let said = Instant::now();
        caller.write_all(b"one").await.unwrap();
        assert_eq!(heard(&mut callee, 3).await.as_deref(), Some(&b"one"[..]));
        assert!(said.elapsed() >= DELAY);
    }

    #[tokio::test]
    async fn a_throttled_link_limits_the_rate() {
        let (network, mut caller, mut callee) = connection().await;
        network.set(CALLER, NODE, Link::throttled(100_000));
        let began = Instant::now();
        caller.write_all(&[7; 20_000]).await.unwrap();
        assert_eq!(heard(&mut callee, 20_000).await, Some(vec![7; 20_000]));
        assert!(began.elapsed() >= Duration::from_millis(199));
    }

    #[tokio::test]
    async fn a_cut_breaks_connections_and_refuses_new_ones() {
        let (network, mut caller, mut callee) = connection().await;
        network.strike(vec![Fault::Cut(NODE, CALLER)]).unwrap();
        assert!(timeout(PROMPT, caller.read_u8()).await.unwrap().is_err());
        assert!(timeout(PROMPT, callee.read_u8()).await.unwrap().is_err());
        let (mut again, _) = call(&network).await;
        assert!(timeout(PROMPT, again.read_u8()).await.unwrap().is_err());
    }
}
