//! The faults of real networks that turmoil's partitions lack. None of them resets a connection.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use kv_wire::net::Simulated;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

const MTU_BYTES: usize = 1400;
const RETRANSMISSION_INTERVAL: Duration = Duration::from_millis(100);

thread_local! {
    static FAULTS: RefCell<BTreeMap<(IpAddr, IpAddr), LinkFault>> = RefCell::default();
}

/// A fault on the way from one host to another.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LinkFault {
    /// All connections between the hosts hang.
    Drop,
    /// Like `Drop`, for the connections that the first host has opened or opens.
    Firewall,
    /// Like `Firewall`, but open connections continue.
    StatefulFirewall,
    /// The first host cannot resolve the name of the second.
    UnknownName,
    /// A connection hangs from the first large packet on.
    SmallMtu,
    /// Like `Drop`, for a part of each period.
    Flapping { up_ms: u32, down_ms: u32 },
}

pub fn set_fault(from: IpAddr, to: IpAddr, fault: Option<LinkFault>) {
    FAULTS.with_borrow_mut(|faults| match fault {
        Some(fault) => faults.insert((from, to), fault),
        None => faults.remove(&(from, to)),
    });
}

pub fn clear_faults() {
    FAULTS.take();
}

fn fault(from: IpAddr, to: IpAddr) -> Option<LinkFault> {
    FAULTS.with_borrow(|faults| faults.get(&(from, to)).copied())
}

fn drops_all(from: IpAddr, to: IpAddr) -> bool {
    match fault(from, to) {
        Some(LinkFault::Flapping { up_ms, down_ms }) => {
            let now_ms = turmoil::sim_elapsed().unwrap_or_default().as_millis() as u32;
            now_ms % (up_ms + down_ms) >= up_ms
        }
        other => other == Some(LinkFault::Drop),
    }
}

/// One end of a connection. Dropped packets arrive once their fault has ended, as if TCP had sent them again.
#[derive(Debug)]
pub(crate) struct FaultyStream {
    stream: Box<dyn Simulated>,
    local: IpAddr,
    remote: IpAddr,
    is_caller: bool,
    has_lost_packet: bool,
    pause: Option<Pin<Box<Sleep>>>,
}

impl FaultyStream {
    pub fn new(stream: Box<dyn Simulated>, local: IpAddr, remote: IpAddr) -> FaultyStream {
        FaultyStream { stream, local, remote, is_caller: false, has_lost_packet: false, pause: None }
    }

    /// Applies the faults of connecting afterwards, because turmoil tells a host its address only through a socket.
    pub async fn connected(mut self) -> io::Result<FaultyStream> {
        self.is_caller = true;
        if fault(self.local, self.remote) == Some(LinkFault::UnknownName) {
            return Err(io::Error::new(io::ErrorKind::NotFound, "cannot resolve the name"));
        }
        while self.hangs() || fault(self.local, self.remote) == Some(LinkFault::StatefulFirewall) {
            sleep(RETRANSMISSION_INTERVAL).await;
        }
        Ok(self)
    }

    fn hangs(&self) -> bool {
        let from_caller = if self.is_caller { fault(self.local, self.remote) } else { fault(self.remote, self.local) };
        from_caller == Some(LinkFault::Firewall)
            || drops_all(self.local, self.remote)
            || drops_all(self.remote, self.local)
    }
}

impl AsyncRead for FaultyStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        while self.hangs() {
            ready!(self.pause.get_or_insert_with(|| Box::pin(sleep(RETRANSMISSION_INTERVAL))).as_mut().poll(cx));
            self.pause = None;
        }
        Pin::new(&mut self.stream).poll_read(cx, into)
    }
}

impl AsyncWrite for FaultyStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.has_lost_packet |= bytes.len() > MTU_BYTES && fault(self.local, self.remote) == Some(LinkFault::SmallMtu);
        if self.has_lost_packet {
            return Poll::Ready(Ok(bytes.len()));
        }
        match Pin::new(&mut self.stream).poll_write(cx, bytes) {
            // The other end's reset has been dropped.
            Poll::Ready(Err(_)) if self.hangs() => Poll::Ready(Ok(bytes.len())),
            written => written,
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
