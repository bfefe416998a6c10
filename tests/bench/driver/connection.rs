//! A native protocol connection to one node.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kv_wire::access::Login;
use kv_wire::dial::dial;
use kv_wire::frame::{self, FrameLimits, FrameReader};
use kv_wire::handshake::{Hello, Role, Welcome};
use kv_wire::message::{ToClient, ToNode};
use kv_wire::net::Stream;
use kv_wire::report::{Inspect, Inspection};
use kv_wire::tls::{Tls, Transport};
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

/// Timeout for a handshake or a response.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// How to connect and authenticate. The default is plaintext and anonymous.
#[derive(Clone, Debug, Default)]
pub struct Credentials {
    pub transport: Transport,
    /// `None` for an anonymous client, or one that authenticates by certificate.
    pub login: Option<Login>,
}

impl Credentials {
    pub fn new(tls: Option<PathBuf>, login: Option<Login>) -> Credentials {
        Credentials { transport: Transport::new(tls.map(Tls::new), false), login }
    }
}

#[derive(Debug)]
pub struct Connection {
    reader: FrameReader<Stream>,
    frame_bytes_max: u32,
    frames: Vec<Bytes>,
    out: BytesMut,
    /// The requests for the next exchange.
    pub queued: Vec<ToNode>,
}

impl Connection {
    /// Connects and completes the handshake.
    pub async fn open(address: &str, credentials: &Credentials) -> io::Result<Connection> {
        let name = "kv-bench".into();
        let role = match credentials.login.clone() {
            Some(login) => Role::User { name, login },
            None => Role::Client { name },
        };
        let (welcome, stream) =
            dial(address, &Hello::new(None, role), RESPONSE_TIMEOUT, &credentials.transport).await?;
        let Welcome::Accepted { frame_bytes_max, .. } = welcome else { return Err(io::ErrorKind::InvalidData.into()) };
        let reader = FrameReader::new(stream, FrameLimits::default());
        Ok(Connection { reader, frame_bytes_max, frames: Vec::new(), out: BytesMut::new(), queued: Vec::new() })
    }

    /// Sends the queued requests, waits for responses and returns all that have arrived.
    pub async fn exchange(&mut self) -> io::Result<Vec<ToClient>> {
        if !self.queued.is_empty() {
            frame::encode(&self.queued, self.frame_bytes_max, &mut self.out);
            self.queued.clear();
            self.reader.get_mut().write_all_buf(&mut self.out).await?;
            self.reader.get_mut().flush().await?;
        }
        let is_open = timeout(RESPONSE_TIMEOUT, self.reader.read(&mut self.frames)).await??;
        let mut answers = Vec::new();
        for frame in self.frames.drain(..) {
            answers.append(&mut frame::decode::<Vec<ToClient>>(&frame)?);
        }
        if is_open || !answers.is_empty() { Ok(answers) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }
}

/// Requests a report on a new connection.
pub async fn inspect(address: &str, credentials: &Credentials, what: Inspect) -> io::Result<Inspection> {
    let mut connection = Connection::open(address, credentials).await?;
    connection.queued.push(ToNode::Inspect { id: 0, what });
    loop {
        if let Some(ToClient::Shown { result, .. }) = connection.exchange().await?.pop() {
            return result.map(|inspection| *inspection).map_err(io::Error::other);
        }
    }
}
