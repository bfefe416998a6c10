//! TCP relays that can hold, delay and break connections.
//!
//! Each node listens on a private address and advertises the address of its relay. The relay identifies the caller from
//! the handshake, so it can treat each direction between two parties separately. Held data is not lost: like TCP
//! retransmissions, it arrives in order once the link reopens. Relays need no privileges, only sockets.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kv::testing::free_addresses;
use kv::wire::frame::{GREETING, Splitter, decode};
use kv::wire::handshake::{Hello, Role};
use kv_test_support::process::Site;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::{Carrier, Party, Way, way};
use crate::chaos::schedule::Fault;

/// The size of the read buffer.
const CHUNK: usize = 16 << 10;
/// Chunks in flight per direction of a connection. Beyond this the sender blocks, as with a full TCP window.
const CHUNKS_MAX: usize = 64;

/// The relays of all nodes. They stop accepting connections on drop.
pub struct Relays {
    faults: watch::Sender<Vec<Fault>>,
    sites: BTreeMap<u32, Site>,
    _relays: JoinSet<()>,
}

impl Relays {
    /// Starts relays for `nodes` nodes that are not listening yet.
    pub async fn before(nodes: u32) -> io::Result<Relays> {
        Relays::between((1..).zip(free_addresses(nodes as usize)?).collect()).await
    }

    /// Starts a relay for each node, given its listen address.
    async fn between(nodes: BTreeMap<u32, String>) -> io::Result<Relays> {
        let (mut listeners, mut sites) = (vec![], BTreeMap::new());
        for (node, listen) in nodes {
            let listener = TcpListener::bind("127.0.0.1:0").await?;
            let address = listener.local_addr()?.to_string();
            listeners.push((node, listen.clone(), listener));
            sites.insert(node, Site { listen, address, namespace: None });
        }
        let known: BTreeMap<u32, String> = sites.iter().map(|(node, site)| (*node, site.address.clone())).collect();
        let (faults, known) = (watch::Sender::new(vec![]), Arc::new(known));
        let mut relays = JoinSet::new();
        for (node, target, listener) in listeners {
            let relay = Relay { node, target, known: known.clone(), faults: faults.subscribe() };
            relays.spawn(relay.listen(listener));
        }
        Ok(Relays { faults, sites, _relays: relays })
    }
}

impl Carrier for Relays {
    fn sites(&self) -> &BTreeMap<u32, Site> {
        &self.sites
    }

    fn delays(&self) -> bool {
        true
    }

    fn strike(&self, faults: Vec<Fault>) -> io::Result<()> {
        self.faults.send_replace(faults);
        Ok(())
    }
}

/// The relay in front of one node.
#[derive(Clone)]
struct Relay {
    node: u32,
    target: String,
    /// The advertised addresses of all nodes.
    known: Arc<BTreeMap<u32, String>>,
    faults: watch::Receiver<Vec<Fault>>,
}

impl Relay {
    async fn listen(self, listener: TcpListener) {
        let mut connections = JoinSet::new();
        while let Ok((caller, _)) = listener.accept().await {
            connections.spawn(self.clone().carry(caller));
            // Reap finished tasks.
            while connections.try_join_next().is_some() {}
        }
    }

    /// Forwards a connection until it ends. Any failure closes both sides.
    async fn carry(self, mut caller: TcpStream) {
        let Some((party, greeting)) = self.greeting(&mut caller).await else { return };
        let there = Path { from: party, to: Party::Node(self.node), faults: self.faults.clone() };
        let back = Path { from: there.to, to: there.from, faults: self.faults.clone() };
        there.clone().passable().await;
        if there.is_broken() || back.is_broken() {
            return;
        }
        let Ok(callee) = TcpStream::connect(&self.target).await else { return };
        if caller.set_nodelay(true).is_err() || callee.set_nodelay(true).is_err() {
            return;
        }
        let (from_caller, to_caller) = caller.into_split();
        let (from_callee, to_callee) = callee.into_split();
        let (there_broken, back_broken) = (there.clone().broken(), back.clone().broken());
        tokio::select! {
            biased;
            () = there_broken => {}
            () = back_broken => {}
            () = pipe(greeting, from_caller, to_callee, there.clone(), back.clone()) => {}
            () = pipe(Bytes::new(), from_callee, to_caller, back, there) => {}
        }
    }

    /// Reads the handshake. Returns the caller and the bytes read.
    async fn greeting(&self, caller: &mut TcpStream) -> Option<(Party, Bytes)> {
        let mut said = BytesMut::new();
        loop {
            if caller.read_buf(&mut said).await.ok()? == 0 {
                return None;
            }
            // An invalid handshake is forwarded for the node to reject.
            let message = match Splitter::new(GREETING).next(&mut said.clone()) {
                Ok(None) => continue,
                Ok(Some(message)) => message,
                Err(_) => return Some((Party::Client, said.freeze())),
            };
            let party = decode::<Hello>(&message).map_or(Party::Client, |hello| self.party(hello.role));
            return Some((party, said.freeze()));
        }
    }

    fn party(&self, role: Role) -> Party {
        let at = |address: &str| self.known.iter().find(|(_, known)| *known == address).map(|(node, _)| *node);
        match role {
            Role::Client { .. } | Role::User { .. } => Party::Client,
            Role::Peer { node, .. } => Party::Node(node.0),
            Role::Keeper(keeper) => at(&keeper.address).map_or(Party::Client, Party::Node),
        }
    }
}

/// One direction between two parties.
#[derive(Clone)]
struct Path {
    from: Party,
    to: Party,
    faults: watch::Receiver<Vec<Fault>>,
}

impl Path {
    fn is_broken(&self) -> bool {
        way(&self.faults.borrow(), self.from, self.to) == Way::Broken
    }

    fn delay(&self) -> Duration {
        match way(&self.faults.borrow(), self.from, self.to) {
            Way::Late(delay) => delay,
            Way::Open | Way::Held | Way::Broken => Duration::ZERO,
        }
    }

    /// Waits until the link is not held.
    async fn passable(mut self) {
        // An error means that the network was dropped, and all connections with it.
        let _ = self.faults.wait_for(|faults| way(faults, self.from, self.to) != Way::Held).await;
    }

    /// Waits until the link is broken.
    async fn broken(mut self) {
        let _ = self.faults.wait_for(|faults| way(faults, self.from, self.to) == Way::Broken).await;
    }
}

/// Forwards one direction until EOF. The EOF is held back like data.
async fn pipe(first: Bytes, mut input: OwnedReadHalf, mut output: OwnedWriteHalf, way: Path, back: Path) {
    let (sender, mut under_way) = mpsc::channel::<(Instant, Bytes)>(CHUNKS_MAX);
    let read = async move {
        let mut chunk = first;
        while sender.send((Instant::now(), chunk)).await.is_ok() {
            let mut buffer = BytesMut::with_capacity(CHUNK);
            match input.read_buf(&mut buffer).await {
                Ok(0) | Err(_) => break,
                Ok(_) => chunk = buffer.freeze(),
            }
        }
        // Data in flight is still delivered.
        drop(sender);
        std::future::pending().await
    };
    let write = async {
        while let Some((said, chunk)) = under_way.recv().await {
            sleep_until(said + way.delay()).await;
            way.clone().passable().await;
            if output.write_all(&chunk).await.is_err() {
                // The sender can only learn of the failure through the reverse direction.
                return back.passable().await;
            }
        }
        way.clone().passable().await;
    };
    tokio::select! {
        biased;
        () = write => {}
        () = read => {}
    }
}

#[cfg(test)]
mod tests {
    use kv::core::id::{ClusterId, NodeId, Start, StoreId};
    use kv::wire::frame::encode;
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
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let target = listener.local_addr().unwrap().to_string();
        let network = Relays::between(BTreeMap::from([(NODE, target)])).await.unwrap();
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
        let mut caller = TcpStream::connect(&network.sites[&NODE].address).await.unwrap();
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
        assert_eq!(way(&network.faults.borrow(), Party::Client, Party::Node(NODE)), Way::Open);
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
    async fn a_cut_breaks_connections_and_refuses_new_ones() {
        let (network, mut caller, mut callee) = connection().await;
        network.strike(vec![Fault::Cut(NODE, CALLER)]).unwrap();
        assert!(timeout(PROMPT, caller.read_u8()).await.unwrap().is_err());
        assert!(timeout(PROMPT, callee.read_u8()).await.unwrap().is_err());
        let (mut again, _) = call(&network).await;
        assert!(timeout(PROMPT, again.read_u8()).await.unwrap().is_err());
    }
}
