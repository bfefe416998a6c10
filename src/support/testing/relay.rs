//! TCP relays that delay, throttle and cut the links of a cluster on one machine.
//!
//! Each node listens on a private address and advertises that of its relay. The relay identifies the caller by its
//! handshake, so each direction between two parties is a separate [`Link`]. With TLS, every caller counts as a client.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::BytesMut;
use kv_core::sync::lock;
use kv_wire::frame::{GREETING, Splitter, decode};
use kv_wire::handshake::{Hello, Role};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::ports::free_address;

const PACKET_BYTES: usize = 16 << 10;
/// The bytes in transit on one connection, in each direction. Beyond this the sender blocks.
const WINDOW_BYTES: usize = 4 << 20;
/// How much unused time a throttled link makes up for, because timers fire late.
const BURST: Duration = Duration::from_millis(10);

/// A node's place in the network.
#[derive(Clone, Debug, Default)]
pub struct Site {
    pub listen: String,
    /// The advertised address, which is the relay's if there is one.
    pub address: String,
    pub zone: Option<String>,
    /// The file of the network namespace that has these addresses.
    pub namespace: Option<PathBuf>,
}

impl Site {
    /// Chooses free ports for a node and its relay.
    pub fn relayed(zone: Option<String>) -> io::Result<Site> {
        Ok(Site { listen: free_address()?, address: free_address()?, zone, namespace: None })
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Party {
    Node(u32),
    Client,
}

/// One direction between two parties. The default has no fault.
#[derive(Clone, Copy, Debug, Default)]
pub struct Link {
    /// Timers round it up by about a millisecond.
    pub delay: Duration,
    /// The link's connections take turns. All links from one zone to another share their bandwidth.
    pub bytes_per_s: Option<u64>,
    pub cut: Option<Cut>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Cut {
    /// Data arrives in order after the cut, like TCP retransmissions. The other direction still works.
    Hold,
    /// Connections stay open, but never again deliver anything in either direction.
    Discard,
    /// Connections are closed.
    Close,
}

impl Link {
    pub fn delayed(delay: Duration) -> Link {
        Link { delay, ..Link::default() }
    }

    pub fn throttled(bytes_per_s: u64) -> Link {
        Link { bytes_per_s: Some(bytes_per_s), ..Link::default() }
    }

    pub fn cut(cut: Cut) -> Link {
        Link { cut: Some(cut), ..Link::default() }
    }
}

/// The source and the destination.
type Direction = [Party; 2];

/// A relay for each site. They run on their own thread until the last clone is dropped.
#[derive(Clone)]
pub struct Relays {
    network: Arc<Network>,
    _stop: Arc<oneshot::Sender<()>>,
}

#[derive(Default)]
struct Network {
    sites: BTreeMap<u32, Site>,
    links: watch::Sender<BTreeMap<Direction, Link>>,
    /// The first node of a zone stands for all its nodes.
    busy_until: Mutex<BTreeMap<Direction, Instant>>,
    bytes: Mutex<BTreeMap<Direction, u64>>,
}

impl Relays {
    /// `sites` are by node ID. A single site has only clients, so it may serve any protocol.
    pub fn start(sites: BTreeMap<u32, Site>) -> io::Result<Relays> {
        let network = Arc::new(Network { sites, ..Network::default() });
        let mut relays = Vec::new();
        for (node, Site { address, .. }) in &network.sites {
            let listener = std::net::TcpListener::bind(address)
                .map_err(|error| io::Error::new(error.kind(), format!("cannot listen on {address}: {error}")))?;
            listener.set_nonblocking(true)?;
            relays.push(network.clone().accept(*node, listener));
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        for relay in relays {
            runtime.spawn(relay);
        }
        let (stop, stopped) = oneshot::channel();
        std::thread::Builder::new().name("relays".into()).spawn(move || runtime.block_on(stopped))?;
        Ok(Relays { network, _stop: Arc::new(stop) })
    }

    /// Starts one relay, and also returns its address.
    pub fn to_server(server: &str) -> io::Result<(Relays, String)> {
        let address = free_address()?;
        let site = Site { listen: server.into(), address: address.clone(), ..Site::default() };
        Ok((Relays::start([(1, site)].into())?, address))
    }

    pub fn sites(&self) -> &BTreeMap<u32, Site> {
        &self.network.sites
    }

    pub fn zone(&self, party: Party) -> Option<&str> {
        self.network.zone(party)
    }

    /// Changes the link from one node to another, also for data in transit.
    pub fn set(&self, from: u32, to: u32, link: Link) {
        self.network.links.send_modify(|links| _ = links.insert([from, to].map(Party::Node), link));
    }

    /// Replaces every link by what `link` returns for its source and destination.
    pub fn set_all(&self, link: impl Fn(Party, Party) -> Link) {
        let directions = self.network.parties().flat_map(|from| self.network.parties().map(move |to| [from, to]));
        self.network.links.send_replace(directions.map(|[from, to]| ([from, to], link(from, to))).collect());
    }

    /// The bytes that were delivered between the sources and destinations that `counts` selects.
    pub fn bytes(&self, counts: impl Fn(Party, Party) -> bool) -> u64 {
        let bytes = lock(&self.network.bytes);
        bytes.iter().filter(|([from, to], _)| counts(*from, *to)).map(|(_, bytes)| bytes).sum()
    }
}

impl Network {
    fn parties(&self) -> impl Iterator<Item = Party> {
        self.sites.keys().copied().map(Party::Node).chain([Party::Client])
    }

    fn zone(&self, party: Party) -> Option<&str> {
        let Party::Node(node) = party else { return None };
        self.sites.get(&node)?.zone.as_deref()
    }

    async fn accept(self: Arc<Self>, node: u32, listener: std::net::TcpListener) -> io::Result<()> {
        let listener = TcpListener::from_std(listener)?;
        loop {
            tokio::spawn(self.clone().relay(node, listener.accept().await?.0));
        }
    }

    async fn relay(self: Arc<Self>, node: u32, mut caller: TcpStream) -> io::Result<()> {
        let mut hello = BytesMut::new();
        let party = self.identify(&mut caller, &mut hello).await.map_or(Party::Client, Party::Node);
        let outward = [party, Party::Node(node)];
        let back = [Party::Node(node), party];
        // Declared here so that the node does not see a discarded connection close.
        let mut callee = None;
        let forward = async {
            // A caller cannot learn through a cut link that the node is down.
            self.until_cut_is(None, &[outward]).await;
            let callee = callee.insert(TcpStream::connect(&self.sites[&node].listen).await?);
            caller.set_nodelay(true)?;
            callee.set_nodelay(true)?;
            let (from_caller, to_caller) = caller.split();
            let (from_callee, to_callee) = callee.split();
            let (sent, received) = tokio::join!(
                self.forward(outward, &hello, from_caller, to_callee),
                self.forward(back, &[], from_callee, to_caller)
            );
            sent.and(received)
        };
        let both = [outward, back];
        tokio::select! {
            biased;
            () = self.until_cut_is(Some(Cut::Close), &both) => return Ok(()),
            () = self.until_cut_is(Some(Cut::Discard), &both) => {}
            result = forward => return result,
        }
        tokio::io::copy(&mut caller, &mut tokio::io::sink()).await.map(drop)
    }

    /// Reads the handshake into `hello`, and returns the calling node. An invalid one is left for the node to reject.
    async fn identify(&self, caller: &mut TcpStream, hello: &mut BytesMut) -> Option<u32> {
        while self.sites.len() > 1 && caller.read_buf(hello).await.ok()? > 0 {
            let Some(message) = Splitter::new(GREETING).next(&mut hello.clone()).ok()? else { continue };
            return match decode::<Hello>(&message).ok()?.role {
                Role::Peer { node, .. } => Some(node.0),
                Role::Keeper(keeper) => self.sites.keys().copied().find(|id| self.sites[id].address == keeper.address),
                Role::Client { .. } | Role::User { .. } => None,
            };
        }
        None
    }

    /// Waits until one of the `directions` is in that state.
    async fn until_cut_is(&self, cut: Option<Cut>, directions: &[Direction]) {
        let mut links = self.links.subscribe();
        _ = links.wait_for(|links| directions.iter().any(|key| links.get(key).and_then(|link| link.cut) == cut)).await;
    }

    /// Forwards `first` and the rest of one direction. Reads ahead of delivery, like a router with a large buffer.
    async fn forward(
        &self,
        direction: Direction,
        first: &[u8],
        from: ReadHalf<'_>,
        mut to: WriteHalf<'_>,
    ) -> io::Result<()> {
        let window = &Semaphore::new(WINDOW_BYTES);
        let (packets, mut in_transit) = mpsc::unbounded_channel();
        let read = async move {
            let mut from = first.chain(from);
            let mut buffer = vec![0; PACKET_BYTES];
            loop {
                // The end of the stream travels as an empty packet, so it is delayed and held like data.
                let length = from.read(&mut buffer).await.unwrap_or(0);
                let room = window.acquire_many(length as u32).await;
                if packets.send((Instant::now(), buffer[..length].to_vec(), room)).is_err() || length == 0 {
                    return Ok(());
                }
            }
        };
        let write = async {
            while let Some((sent, packet, _room)) = in_transit.recv().await {
                self.until_arrival(direction, sent, packet.len()).await;
                to.write_all(&packet).await?;
                let mut bytes = lock(&self.bytes);
                *bytes.entry(direction).or_default() += packet.len() as u64;
            }
            to.shutdown().await
        };
        tokio::try_join!(read, write).map(drop)
    }

    async fn until_arrival(&self, direction: Direction, sent: Instant, bytes: usize) {
        let mut links = self.links.subscribe();
        let link = loop {
            let link = links.borrow_and_update().get(&direction).copied().unwrap_or_default();
            if link.cut.is_some() {
                _ = links.changed().await;
            } else if sent.elapsed() < link.delay {
                _ = timeout_at(sent + link.delay, links.changed()).await;
            } else {
                break link;
            }
        };
        let Some(bytes_per_s) = link.bytes_per_s else { return };
        let earliest = (sent + link.delay).max(Instant::now() - BURST);
        let arrival = self.reserve(direction, earliest, Duration::from_secs_f64(bytes as f64 / bytes_per_s as f64));
        // Even an expired timer can take a millisecond.
        if arrival > Instant::now() {
            sleep_until(arrival).await;
        }
    }

    /// Reserves the link's bandwidth for `duration`. Returns the end of the reservation.
    fn reserve(&self, direction: Direction, earliest: Instant, duration: Duration) -> Instant {
        let first_in = |zone| self.parties().find(|party| self.zone(*party) == Some(zone));
        let shared = direction.map(|party| self.zone(party).and_then(first_in).unwrap_or(party));
        let mut links = lock(&self.busy_until);
        let busy_until = links.entry(shared).or_insert(earliest);
        *busy_until = earliest.max(*busy_until) + duration;
        *busy_until
    }
}
