//! The door for Redis's clients.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rustix::net::sockopt::{set_socket_keepalive, set_tcp_keepidle};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::watch;

use super::connection::Connection;
use super::lobby::{Unread, until_logged_in, until_served};
use super::session::{Session, Shared};
use crate::api::door::Door;
use crate::config::{ListenError, Port};
use crate::node::access::Caller;
use crate::node::admission::Admission;
use crate::node::stats::Counter;
use crate::wire::net::{self, Listener, Socket, Stream};

/// What the door is called in logs and reports.
const NAME: &str = "resp";
/// After so long without a word the system asks whether a client is still there, as Redis has it.
const SILENCE: Duration = Duration::from_secs(300);

/// Takes the port, if one is configured.
///
/// # Errors
/// [`ListenError`].
pub async fn listen(address: Option<&String>) -> Result<Option<Listener>, ListenError> {
    let Some(address) = address else { return Ok(None) };
    let listener = Listener::bind(address).await.map_err(|error| ListenError::new(Port::Resp, address, error))?;
    Ok(Some(listener))
}

/// Accepts connections and spreads them over the arbiters, until `stop` says so. They hold on to `stop` until all that
/// they asked is answered.
pub fn open(door: &Door, listener: Listener, stop: watch::Receiver<bool>) {
    let permits = Admission::new(door.config.limits.connections_max);
    let (shared, mut id) = (Arc::new(Shared::default()), 0);
    door.open(NAME, listener, stop.clone(), move |door, stream, from| {
        id += 1;
        let arrival = Arrival {
            door: door.clone(),
            shared: shared.clone(),
            permits: permits.clone(),
            id,
            from,
            stop: stop.clone(),
        };
        async move { arrival.receive(stream).await.unwrap_or_else(|error| door.lost(NAME, from, &error)) }
    });
}

/// Clients may be silent for as long as they like: the system notices who is gone.
fn watch_over(stream: &TcpStream) -> io::Result<()> {
    set_socket_keepalive(stream, true)?;
    Ok(set_tcp_keepidle(stream, SILENCE)?)
}

/// Says why, and waits a moment for the client to read it.
async fn refuse(mut stream: Stream, why: &str) -> io::Result<()> {
    stream.write_all(why.as_bytes()).await?;
    net::hang_up(&mut stream).await;
    Ok(())
}

/// A connection at its beginning.
struct Arrival {
    door: Door,
    shared: Arc<Shared>,
    permits: Arc<Admission>,
    /// Its number.
    id: u64,
    from: SocketAddr,
    stop: watch::Receiver<bool>,
}

impl Arrival {
    async fn receive(self, stream: Stream) -> io::Result<()> {
        let mut stop = self.stop.clone();
        let received = tokio::select! {
            biased;
            // It has asked for nothing yet that would be done.
            _ = stop.changed() => None,
            received = self.let_in(stream) => received?,
        };
        let Some((stream, session, unread)) = received else { return Ok(()) };
        let Some(permit) = self.permits.admit() else {
            return refuse(stream, "-ERR max number of clients reached\r\n").await;
        };
        let Arrival { door: Door { env, stats, .. }, id, from, .. } = self;
        let (stream, arbiter) = (net::detach(stream)?, id as usize % env.arbiters());
        env.spawn(arbiter, move || async move {
            // Taken for as long as the connection is open.
            let _permit = permit;
            let served = async { Connection::new(session, arbiter, unread).serve(stream.attach()?, stop).await };
            if let Err(error) = served.await {
                stats.count(Counter::ConnectionErrors);
                log::info!("Redis client {from} closed: {error}");
            }
        });
        Ok(())
    }

    /// `None` if the connection ends before the node serves, or before a locked one knows who is there.
    async fn let_in(&self, stream: Stream) -> io::Result<Option<(Stream, Session, Unread)>> {
        let Arrival { door, from, .. } = self;
        if let Stream::Plain(Socket::Real(stream)) = &stream {
            watch_over(stream).unwrap_or_else(|error| log::debug!("{from} is not watched over: {error}"));
        }
        let mut stream = door.secure(stream).await?;
        let caller = Caller::new(&door.guard, NAME, *from, &stream);
        if caller.is_heard().is_err() {
            refuse(stream, "-ERR This port takes only TLS: rediss:// in an address, or redis-cli --tls.\r\n").await?;
            return Ok(None);
        }
        let Some((node, mut unread)) = until_served(door, &mut stream).await? else { return Ok(None) };
        let mut session = Session::new(node, self.shared.clone(), self.id, caller);
        let is_in = !door.config.is_locked() || until_logged_in(door, &mut stream, &mut session, &mut unread).await?;
        Ok(is_in.then_some((stream, session, unread)))
    }
}
