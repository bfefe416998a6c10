//! Runs the networking and wall clock of nodes and clients on turmoil.

mod faults;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use kv_wire::net::{self, Accept, Simulated, Soon, World};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};
use turmoil::net::{TcpListener, TcpStream};

use self::faults::FaultyStream;
pub use self::faults::{LinkFault, clear_faults, set_fault};

/// A connection gets this many bytes of a limited link before the others have their turn.
const PACKET_BYTES: usize = 4096;

thread_local! {
    /// The links with limited bandwidth, by sender and receiver. A simulation runs on one thread.
    static LIMITED: RefCell<BTreeMap<(IpAddr, IpAddr), Bandwidth>> = RefCell::default();
}

struct Bandwidth {
    bits_per_s: u64,
    /// The wall time until which the link is busy.
    busy_until: Duration,
}

struct Turmoil;

struct Port(TcpListener);

/// Starts building a simulation in which [`net`] connects turmoil's hosts.
pub fn builder() -> turmoil::Builder {
    net::simulate(&Turmoil);
    LIMITED.take();
    clear_faults();
    turmoil::Builder::new()
}

/// Limits the bandwidth that all future connections from one host to another share.
pub fn limit_bandwidth(from: IpAddr, to: IpAddr, bits_per_s: u64) {
    LIMITED.with_borrow_mut(|links| links.insert((from, to), Bandwidth { bits_per_s, busy_until: Duration::ZERO }));
}

impl World for Turmoil {
    fn wall(&self) -> Option<Duration> {
        turmoil::since_epoch()
    }

    fn connect<'a>(&self, address: &'a str) -> Soon<'a, Box<dyn Simulated>> {
        Box::pin(async move {
            let stream = wrap(TcpStream::connect(address).await?)?;
            Ok(Box::new(stream.connected().await?) as Box<dyn Simulated>)
        })
    }

    fn bind<'a>(&self, address: &'a str) -> Soon<'a, Box<dyn Accept>> {
        Box::pin(async move { Ok(Box::new(Port(TcpListener::bind(address).await?)) as Box<dyn Accept>) })
    }
}

impl Accept for Port {
    fn accept(&self) -> Soon<'_, (Box<dyn Simulated>, SocketAddr)> {
        Box::pin(async {
            let (stream, from) = self.0.accept().await?;
            Ok((Box::new(wrap(stream)?) as Box<dyn Simulated>, from))
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }
}

fn wrap(stream: TcpStream) -> io::Result<FaultyStream> {
    let local = stream.local_addr()?.ip();
    let remote = stream.peer_addr()?.ip();
    let link = (remote, local);
    let stream: Box<dyn Simulated> = match LIMITED.with_borrow(|links| links.contains_key(&link)) {
        true => Box::new(Limited { stream, link, pause: None }),
        false => Box::new(stream),
    };
    Ok(FaultyStream::new(stream, local, remote))
}

/// A stream that is read no faster than its link's bandwidth. Writes are not slowed, as with very large socket buffers.
#[derive(Debug)]
struct Limited {
    stream: TcpStream,
    link: (IpAddr, IpAddr),
    pause: Option<Pin<Box<Sleep>>>,
}

impl AsyncRead for Limited {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if let Some(pause) = &mut self.pause {
            ready!(pause.as_mut().poll(cx));
        }
        let mut packet = ReadBuf::new(into.initialize_unfilled_to(into.remaining().min(PACKET_BYTES)));
        ready!(Pin::new(&mut self.stream).poll_read(cx, &mut packet))?;
        let bytes = packet.filled().len();
        into.advance(bytes);
        let now = turmoil::since_epoch().expect("a host reads");
        let busy_until = LIMITED.with_borrow_mut(|links| {
            let link = links.get_mut(&self.link).expect("the link is limited");
            let duration = Duration::from_micros(8_000_000 * bytes as u64 / link.bits_per_s);
            link.busy_until = link.busy_until.max(now) + duration;
            link.busy_until
        });
        self.pause = Some(Box::pin(sleep(busy_until - now)));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Limited {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
