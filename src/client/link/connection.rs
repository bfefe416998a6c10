//! The task behind a link: connects, performs the handshake, carries requests and reconnects.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kv_core::access::Denied;
use kv_core::access::acl::DEFAULT_USER;
use kv_core::backoff::Backoff;
use kv_core::id::{NodeId, StoreId};
use kv_wire::access::Login;
use kv_wire::frame::{self, FrameError, FrameLimits, FrameReader, GREETING};
use kv_wire::handshake::{Hello, Role, VERSION_10, Welcome, check_node_version};
use kv_wire::message::{ToClient, ToNode};
use kv_wire::net::{Destination, Stream};
use kv_wire::progress::ProgressWriter;
use kv_wire::relay::{RelayAnswer, RelayHello};
use kv_wire::stranger;
use kv_wire::tls::Transport;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::io::{AsyncRead, AsyncWriteExt, ReadBuf, ReadHalf, WriteHalf};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use super::health::Health;
use super::in_flight::InFlight;
use super::{LinkResponse, Queued, Relay};
use crate::error;

/// A batch is sent at this size, which bounds how long a small request waits behind large ones.
const BATCH_BYTES: usize = 256 << 10;
/// A batch of this size may take a noticeable time to send.
const LONG_BATCH_BYTES: usize = 32 << 10;
/// A write buffer that has grown beyond this is freed.
const BUFFER_KEPT: usize = 1 << 20;
const RECONNECT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
/// Liveness checks per `dead_after`.
const CHECKS_PER_TIMEOUT: u32 = 5;
/// Idle connections are pinged, so that the node does not close them.
const IDLE_PING: Duration = Duration::from_secs(5);
/// Added to the connect timeout once a secret is sent, because the node may have to compute the hash of a password.
const VERIFICATION_TIME: Duration = Duration::from_secs(4);

/// Settings of a link's connections.
#[derive(Clone)]
pub(crate) struct ConnectOptions {
    /// The client's name in the node's log.
    pub name: String,
    /// The expected cluster. If the application named none, the first ring sets it.
    pub cluster: Arc<OnceLock<String>>,
    /// Covers the TCP connect and the handshake, but not the name lookup.
    pub connect_timeout: Duration,
    pub dead_after: Duration,
    /// Seeds the backoff jitter.
    pub seed: u64,
    pub transport: Transport,
    /// `None` authenticates by certificate, or not at all.
    pub login: Option<Login>,
    pub relay: Option<Relay>,
}

/// Runs until the queue's last sender is dropped.
pub(super) async fn run(
    address: String,
    options: ConnectOptions,
    mut queue: mpsc::Receiver<Queued>,
    health: Arc<Health>,
) {
    let mut rng = SmallRng::seed_from_u64(options.seed);
    let mut backoff = RECONNECT_BACKOFF;
    let mut pause: Option<Duration> = None;
    loop {
        let first = tokio::select! {
            biased;
            call = queue.recv() => match call {
                Some(call) => Some(call),
                None => return,
            },
            () = sleep(jittered(pause.unwrap_or_default(), &mut rng)), if pause.is_some() => None,
        };
        let dialled = match &options.relay {
            // Boxed, so that links without a relay stay small.
            Some(relay) => Box::pin(relay.dial(&address, &options)).await,
            None => dial_with_fallback(DialPath::Direct(&address), &options).await,
        };
        match dialled {
            Ok(connection) => {
                health.up(connection.node);
                backoff.reset();
                let Some(reason) = connection.carry(first, &mut queue, &health, options.dead_after).await else {
                    return;
                };
                health.down();
                log::info!("connection to {address} ended: {reason}");
                refuse_queued(&mut queue, &reason);
            }
            Err(reason) => {
                health.down();
                log::debug!("cannot connect to {address}: {reason}");
                first.into_iter().for_each(|call| call.refuse(&reason));
                refuse_queued(&mut queue, &reason);
            }
        }
        pause = Some(backoff.next_delay());
    }
}

/// Fails unsent requests immediately, so that they move to another node without waiting for a reconnect.
fn refuse_queued(queue: &mut mpsc::Receiver<Queued>, reason: &str) {
    while let Ok(call) = queue.try_recv() {
        call.refuse(reason);
    }
}

/// Spreads out the reconnects of many clients to a restarted node.
fn jittered(pause: Duration, rng: &mut SmallRng) -> Duration {
    pause.mul_f64(rng.random_range(0.5..1.0))
}

pub(super) struct Connection {
    reader: FrameReader<ActivityReader>,
    writer: WriteHalf<Stream>,
    flight: Arc<InFlight>,
    frame_bytes_max: u32,
    version: u16,
    node: NodeId,
    pub store: StoreId,
}

#[derive(Clone, Copy)]
pub(super) enum DialPath<'a> {
    Direct(&'a str),
    Relayed(&'a Relay),
}

impl DialPath<'_> {
    async fn dial(self, options: &ConnectOptions) -> Result<Connection, String> {
        match self {
            DialPath::Direct(address) => dial(address, None, options).await,
            DialPath::Relayed(relay) => dial_through(relay, options).await,
        }
    }
}

/// Before protocol version 10, a native port without TLS gives anonymous clients every permission, but refuses or
/// limits the default user. A client that has its password must use both kinds of node during a rolling upgrade.
pub(super) async fn dial_with_fallback(path: DialPath<'_>, options: &ConnectOptions) -> Result<Connection, String> {
    let result = path.dial(options).await;
    let is_default = options.login.as_ref().is_some_and(|login| login.user == DEFAULT_USER);
    let may_be_older = match &result {
        Ok(connection) => connection.version < VERSION_10,
        Err(error) => *error == Denied::WrongSecret.told(),
    };
    if !is_default || options.transport.has_tls() || !may_be_older {
        return result;
    }
    match path.dial(&ConnectOptions { login: None, ..options.clone() }).await {
        Ok(connection) if connection.version < VERSION_10 => Ok(connection),
        _ => result,
    }
}

async fn dial_through(relay: &Relay, options: &ConnectOptions) -> Result<Connection, String> {
    let outer = dial(&relay.via, Some(relay.node), options).await?;
    if outer.node == relay.node {
        return Ok(outer);
    }
    let Connection { mut reader, writer, .. } = outer;
    let inner = async {
        let answer: Option<RelayAnswer> = reader.read_one().await?;
        answer.ok_or(io::ErrorKind::UnexpectedEof)?.map_err(io::Error::other)?;
        let (relayed, cluster) = (reader.into_inner()?.read.unsplit(writer), options.cluster.get().map(String::as_str));
        options.transport.connect_through(relayed, cluster).await.map_err(|error| classify(error, options))
    };
    establish(inner, None, options).await
}

/// `target` asks the node at `address` to relay the connection, unless it is that node.
async fn dial(address: &str, target: Option<NodeId>, options: &ConnectOptions) -> Result<Connection, String> {
    let destination = Destination::resolve(address).await.map_err(|error| error.to_string())?;
    let connect = async {
        let stream = options.transport.connect_to(&destination, options.cluster.get().map(String::as_str)).await;
        stream.map_err(|error| classify(error, options))
    };
    establish(connect, target, options).await
}

/// Connects and performs the handshake, within the connect timeout.
async fn establish(
    connect: impl Future<Output = io::Result<Stream>>,
    target: Option<NodeId>,
    options: &ConnectOptions,
) -> Result<Connection, String> {
    let started = Instant::now();
    let stream = within(started, options.connect_timeout, connect).await?;
    let extra = if options.login.is_some() { VERIFICATION_TIME } else { Duration::ZERO };
    within(started, options.connect_timeout.saturating_add(extra), handshake(stream, target, options)).await
}

async fn within<T>(started: Instant, limit: Duration, step: impl Future<Output = io::Result<T>>) -> Result<T, String> {
    match timeout(limit.saturating_sub(started.elapsed()), step).await {
        Ok(result) => result.map_err(|error| error.to_string()),
        Err(_) => Err(format!("no handshake within {} ms", limit.as_millis())),
    }
}

async fn handshake(stream: Stream, target: Option<NodeId>, options: &ConnectOptions) -> io::Result<Connection> {
    let (cluster, name) = (options.cluster.get().cloned(), options.name.clone());
    let classify = |error| classify(error, options);
    let role = match options.login.clone() {
        None => Role::Client { name },
        // The default user's password exists to protect nodes without TLS.
        Some(login) if stream.is_private() || login.user == DEFAULT_USER => Role::User { name, login },
        Some(_) => {
            return Err(tls_failure("sending a secret to another machine requires TLS; set the CA certificate"));
        }
    };
    let ((read, mut writer), hello) = (tokio::io::split(stream), RelayHello::new(Hello::new(cluster, role), target));
    let mut out = BytesMut::new();
    frame::encode(&hello, GREETING.frame_bytes_max, &mut out);
    writer.write_all(&out).await.map_err(classify)?;
    writer.flush().await.map_err(classify)?;
    let flight = Arc::new(InFlight::new());
    let mut reader = FrameReader::new(ActivityReader { read, flight: flight.clone() }, GREETING);
    // With TLS 1.3, the node's rejection of the client certificate arrives with the first read.
    match reader.read_one().await.map_err(|error| stranger::explain(classify(error), reader.unread()))? {
        None => Err(io::Error::other("the node closed the connection during the handshake")),
        Some(Welcome::Refused(refusal)) => Err(io::Error::other(refusal)),
        Some(Welcome::Keeper { .. }) => Err(io::Error::other("the node replied with a node-to-node handshake")),
        Some(Welcome::Accepted { frame_bytes_max, in_flight_max, version, node, store, .. }) => {
            check_node_version(version).map_err(io::Error::other)?;
            let limits = FrameLimits::default();
            reader.set_limits(FrameLimits { frame_bytes_max: frame_bytes_max.max(limits.frame_bytes_max), ..limits });
            flight.open(in_flight_max);
            Ok(Connection { reader, writer, flight, frame_bytes_max: frame_bytes_max.max(1), version, node, store })
        }
    }
}

/// Marks an error that TLS caused.
fn classify(error: io::Error, options: &ConnectOptions) -> io::Error {
    if options.transport.has_tls() && is_from_tls(&error) { tls_failure(error) } else { error }
}

/// Whether an error on a TLS transport comes from TLS itself, not from the socket or the framing. rustls reports
/// `InvalidData`, and an unusable certificate file is `Other`.
fn is_from_tls(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::Other)
        && error.get_ref().is_some_and(|source| !source.is::<FrameError>())
}

fn tls_failure(reason: impl std::fmt::Display) -> io::Error {
    io::Error::other(error::tls_failure(reason))
}

impl Connection {
    /// Runs until the connection breaks and returns why, or `None` if the link was dropped.
    async fn carry(
        self,
        first: Option<Queued>,
        queue: &mut mpsc::Receiver<Queued>,
        health: &Health,
        dead_after: Duration,
    ) -> Option<String> {
        let Connection { reader, writer, flight, frame_bytes_max, .. } = self;
        let reason = tokio::select! {
            biased;
            end = read(reader, &flight, health) => Some(end),
            silence = watch(&flight, dead_after) => Some(silence),
            end = write(writer, frame_bytes_max, first, queue, &flight) => end,
        };
        flight.lose_all(reason.as_deref().unwrap_or("the client closed"));
        reason
    }
}

async fn read(mut reader: FrameReader<ActivityReader>, flight: &InFlight, health: &Health) -> String {
    let mut frames: Vec<Bytes> = Vec::new();
    loop {
        match reader.read(&mut frames).await {
            Ok(true) => {}
            Ok(false) => return flight.goodbye().unwrap_or_else(|| "the node closed the connection".into()),
            Err(error) => return error.to_string(),
        }
        for frame in frames.drain(..) {
            let messages: Vec<ToClient> = match frame::decode(&frame) {
                Ok(messages) => messages,
                Err(error) => return error.to_string(),
            };
            for message in messages {
                match message {
                    ToClient::Answer { id, epoch, result } => {
                        flight.complete(id, LinkResponse::Answer { epoch, result })
                    }
                    ToClient::Shown { id, result } => flight.complete(id, LinkResponse::Report(result)),
                    ToClient::Tree { id, result } => flight.complete(id, LinkResponse::Tree(result)),
                    ToClient::Listed { id, epoch, result } => {
                        flight.complete(id, LinkResponse::Listed { epoch, result })
                    }
                    ToClient::Access { id, result } => flight.complete(id, LinkResponse::Access(result)),
                    ToClient::Extension { id, result } => flight.complete(id, LinkResponse::Extension(result)),
                    ToClient::Pong(_) => flight.pong(),
                    ToClient::Goodbye(reason) => {
                        health.down();
                        flight.say_goodbye(reason);
                    }
                }
            }
        }
    }
}

/// Returns when a response is due and nothing has arrived for `dead_after`.
async fn watch(flight: &InFlight, dead_after: Duration) -> String {
    loop {
        sleep(dead_after / CHECKS_PER_TIMEOUT).await;
        if flight.silence() >= dead_after {
            return format!("no response for {} ms", dead_after.as_millis());
        }
        flight.want_ping(IDLE_PING);
    }
}

/// Writes queued requests in batches. Returns `None` if the link was dropped.
async fn write(
    writer: WriteHalf<Stream>,
    frame_bytes_max: u32,
    first: Option<Queued>,
    queue: &mut mpsc::Receiver<Queued>,
    flight: &InFlight,
) -> Option<String> {
    let mut writer = ProgressWriter::new(writer, || flight.heard());
    let (mut next, mut has_keepalive) = (first, false);
    let mut out = BytesMut::new();
    loop {
        if let Some(reason) = flight.goodbye() {
            // The EOF tells the node that it has read every request. If the node is gone, the reader notices.
            let _ = writer.shutdown().await;
            // The reader ends this connection. Until then, new requests go to other nodes.
            next.take().into_iter().for_each(|call| call.refuse(&reason));
            while let Some(call) = queue.recv().await {
                call.refuse(&reason);
            }
            return None;
        }
        let mut batch: Vec<ToNode> = flight.take_ping().into_iter().collect();
        let mut bytes = 0;
        while bytes < BATCH_BYTES && flight.has_room() {
            let Some(call) = next.take().or_else(|| queue.try_recv().ok()) else { break };
            bytes += call.ask.weight();
            batch.extend(flight.admit(call));
        }
        if bytes >= LONG_BATCH_BYTES && !batch.is_empty() && !std::mem::replace(&mut has_keepalive, true) {
            // Once it has seen a ping, the node sends signs of life while it receives a long message.
            frame::encode(&[ToNode::Ping(0)][..], frame_bytes_max, &mut out);
        }
        if !batch.is_empty() {
            frame::encode(&batch, frame_bytes_max, &mut out);
            let written = async {
                writer.write_all(&out).await?;
                writer.flush().await
            };
            if let Err(error) = written.await {
                return Some(error.to_string());
            }
            out.clear();
            if out.capacity() > BUFFER_KEPT {
                out = BytesMut::new();
            }
            continue;
        }
        tokio::select! {
            biased;
            () = flight.changed.notified() => {}
            call = queue.recv(), if flight.has_room() => next = Some(call?),
        }
    }
}

/// Records the arrival of any bytes as a sign of life.
struct ActivityReader {
    read: ReadHalf<Stream>,
    flight: Arc<InFlight>,
}

impl AsyncRead for ActivityReader {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = into.filled().len();
        let polled = Pin::new(&mut self.read).poll_read(cx, into);
        if into.filled().len() > before {
            self.flight.heard();
        }
        polled
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ClientError;

    #[test]
    fn socket_and_frame_errors_are_not_tls_failures() {
        assert!(is_from_tls(&io::Error::new(io::ErrorKind::InvalidData, "unknown issuer")));
        assert!(!is_from_tls(&io::ErrorKind::ConnectionRefused.into()));
        assert!(!is_from_tls(&FrameError::Truncated.into()));

        let connect = |reason: String| ClientError::Connect { tried: vec![("a:1".into(), reason)] };
        assert!(connect(tls_failure("expired").to_string()).is_tls_failure());
        assert!(!connect("this node belongs to cluster 'certificate'".into()).is_tls_failure());
    }
}
