//! An emulated wide-area network between the zones of a cluster on one machine.
//!
//! Each node advertises the address of a relay, which identifies the caller by its handshake. Connections from clients
//! and from the node's own zone pass unchanged. Nodes must not use TLS.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kv_wire::frame::{GREETING, Splitter, decode};
use kv_wire::handshake::{Hello, Role};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::time::{Instant, sleep_until};

const READ_BYTES: usize = 16 << 10;
/// The bytes in transit on one connection, in each direction.
const WINDOW_BYTES: usize = 4 << 20;
/// How far one connection may run ahead of the bandwidth. Others wait no longer for their turn, as with fair queueing.
const QUEUEING: Duration = Duration::from_millis(10);

/// A node behind its relay.
#[derive(Clone, Debug)]
pub struct Site {
    /// The name of its zone.
    pub zone: String,
    /// The relay's address.
    pub advertise: String,
    /// The node's own address.
    pub listen: String,
}

/// The state of the links between zones.
#[derive(Clone, Debug, Default)]
pub struct Conditions {
    /// Each direction adds half of it.
    pub round_trip: Duration,
    /// For each pair of zones, in each direction. `None` is unlimited.
    pub bits_per_s: Option<u64>,
    /// A zone whose traffic with the others is silently lost.
    pub isolated: Option<String>,
}

/// The relays run on their own thread until this is dropped.
pub struct Wan {
    network: Arc<Network>,
    _stop: oneshot::Sender<()>,
}

struct Network {
    sites: Vec<Site>,
    conditions: watch::Sender<Conditions>,
    /// By source and destination zone.
    busy_until: Mutex<BTreeMap<[String; 2], Instant>>,
    bytes: AtomicU64,
}

impl Wan {
    /// `sites` are in the order of the node IDs, from 1.
    ///
    /// # Errors
    /// If an advertised address is in use.
    pub fn start(sites: Vec<Site>, conditions: Conditions) -> io::Result<Wan> {
        let bind = |Site { advertise, .. }: &Site| {
            let named =
                |error: io::Error| io::Error::new(error.kind(), format!("cannot listen on {advertise}: {error}"));
            let listener = std::net::TcpListener::bind(advertise).map_err(named)?;
            listener.set_nonblocking(true).map(|()| listener)
        };
        let listeners = sites.iter().map(bind).collect::<io::Result<Vec<_>>>()?;
        let (conditions, (busy_until, bytes)) = (watch::Sender::new(conditions), Default::default());
        let network = Arc::new(Network { sites, conditions, busy_until, bytes });
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        for (site, listener) in listeners.into_iter().enumerate() {
            runtime.spawn(network.clone().accept(site, listener));
        }
        let (stop, stopped) = oneshot::channel();
        std::thread::Builder::new().name("wan".into()).spawn(move || runtime.block_on(stopped))?;
        Ok(Wan { network, _stop: stop })
    }

    /// Changes the conditions, also for open connections.
    pub fn change(&self, change: impl FnOnce(&mut Conditions)) {
        self.network.conditions.send_modify(change);
    }

    /// The bytes that have crossed between zones.
    pub fn bytes(&self) -> u64 {
        self.network.bytes.load(Ordering::Relaxed)
    }
}

impl Network {
    async fn accept(self: Arc<Self>, site: usize, listener: std::net::TcpListener) -> io::Result<()> {
        let listener = TcpListener::from_std(listener)?;
        loop {
            tokio::spawn(self.clone().relay(site, listener.accept().await?.0));
        }
    }

    async fn relay(self: Arc<Self>, site: usize, mut caller: TcpStream) -> io::Result<()> {
        let (Site { zone, listen, .. }, mut hello) = (&self.sites[site], BytesMut::new());
        let from = loop {
            let is_closed = caller.read_buf(&mut hello).await? == 0;
            match Splitter::new(GREETING).next(&mut hello.clone()) {
                Ok(None) if !is_closed => {}
                message => break message.ok().flatten().and_then(|message| self.caller(decode(&message).ok()?)),
            }
        };
        let mut callee = TcpStream::connect(listen).await?;
        caller.set_nodelay(true).and(callee.set_nodelay(true))?;
        let Some(from) = from.map(|site| &site.zone).filter(|from| *from != zone) else {
            callee.write_all(&hello).await?;
            return copy_bidirectional(&mut caller, &mut callee).await.map(drop);
        };
        let ((mut from_caller, mut to_caller), (mut from_callee, mut to_callee)) =
            (caller.into_split(), callee.into_split());
        let is_cut = |now: &Conditions| now.isolated.as_ref().is_some_and(|cut| cut == from || cut == zone);
        let mut conditions = self.conditions.subscribe();
        tokio::select! {
            biased;
            _ = conditions.wait_for(is_cut) => {}
            result = self.carry([from, zone], hello.freeze(), &mut from_caller, &mut to_callee) => return result,
            result = self.carry([zone, from], Bytes::new(), &mut from_callee, &mut to_caller) => return result,
        }
        // The connection stays open until the caller gives up.
        tokio::io::copy(&mut from_caller, &mut tokio::io::sink()).await.map(drop)
    }

    fn caller(&self, hello: Hello) -> Option<&Site> {
        match hello.role {
            Role::Peer { node, .. } => self.sites.get((node.0 as usize).checked_sub(1)?),
            Role::Keeper(keeper) => self.sites.iter().find(|site| site.advertise == keeper.address),
            Role::Client { .. } | Role::User { .. } => None,
        }
    }

    /// Forwards one direction of a connection, beginning with `packet`.
    async fn carry(
        &self,
        zones: [&String; 2],
        mut packet: Bytes,
        from: &mut OwnedReadHalf,
        to: &mut OwnedWriteHalf,
    ) -> io::Result<()> {
        let ((packets, mut in_transit), window) = (mpsc::unbounded_channel(), &Semaphore::new(WINDOW_BYTES));
        let read = async move {
            let mut buffer = vec![0; READ_BYTES];
            loop {
                let room = window.acquire_many(packet.len() as u32).await.map(|room| room.forget());
                let (sent, arrival) = self.transmit(zones, packet.len());
                if room.is_err() || packets.send((arrival, packet)).is_err() {
                    return Ok(());
                }
                if sent > Instant::now() + QUEUEING {
                    sleep_until(sent - QUEUEING).await;
                }
                let Ok(length @ 1..) = from.read(&mut buffer).await else { return Ok(()) };
                packet = Bytes::copy_from_slice(&buffer[..length]);
            }
        };
        let write = async {
            while let Some((arrival, packet)) = in_transit.recv().await {
                if arrival > Instant::now() {
                    sleep_until(arrival).await;
                }
                to.write_all(&packet).await?;
                window.add_permits(packet.len());
            }
            io::Result::Ok(())
        };
        tokio::try_join!(read, write).map(drop)
    }

    /// Takes a share of the bandwidth. Returns when the last byte leaves, and when it arrives.
    fn transmit(&self, zones: [&String; 2], bytes: usize) -> (Instant, Instant) {
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        let (conditions, mut sent) = (self.conditions.borrow(), Instant::now());
        if let Some(bits_per_s) = conditions.bits_per_s {
            let mut links = self.busy_until.lock().unwrap_or_else(PoisonError::into_inner);
            let busy_until = links.entry(zones.map(String::clone)).or_insert(sent);
            sent = sent.max(*busy_until) + Duration::from_secs_f64(8.0 * bytes as f64 / bits_per_s as f64);
            *busy_until = sent;
        }
        (sent, sent + conditions.round_trip / 2)
    }
}
