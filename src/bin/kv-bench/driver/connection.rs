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

use crate::BenchError;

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
    address: String,
    reader: FrameReader<Stream>,
    frame_bytes_max: u32,
    frames: Vec<Bytes>,
    out: BytesMut,
}

impl Connection {
    /// Connects and completes the handshake.
    pub async fn open(address: &str, credentials: &Credentials) -> Result<Connection, BenchError> {
        Connection::handshake(address, credentials).await.map_err(BenchError::io(format!("connect to {address}")))
    }

    async fn handshake(address: &str, credentials: &Credentials) -> io::Result<Connection> {
        let name = "kv-bench".into();
        let role = match credentials.login.clone() {
            Some(login) => Role::User { name, login },
            None => Role::Client { name },
        };
        let (welcome, stream) =
            dial(address, &Hello::new(None, role), RESPONSE_TIMEOUT, &credentials.transport).await?;
        let Welcome::Accepted { frame_bytes_max, .. } = welcome else { return Err(io::ErrorKind::InvalidData.into()) };
        let reader = FrameReader::new(stream, FrameLimits::default());
        Ok(Connection { address: address.into(), reader, frame_bytes_max, frames: Vec::new(), out: BytesMut::new() })
    }

    pub async fn send(&mut self, batch: &[ToNode]) -> io::Result<()> {
        frame::encode(batch, self.frame_bytes_max, &mut self.out);
        self.reader.get_mut().write_all_buf(&mut self.out).await?;
        self.reader.get_mut().flush().await
    }

    /// Waits up to [`RESPONSE_TIMEOUT`] for responses and appends all that have arrived. Returns false at end of stream.
    pub async fn receive(&mut self, answers: &mut Vec<ToClient>) -> io::Result<bool> {
        let reading = timeout(RESPONSE_TIMEOUT, self.reader.read(&mut self.frames)).await;
        let open = reading.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))?;
        for frame in self.frames.drain(..) {
            answers.append(&mut frame::decode::<Vec<ToClient>>(&frame)?);
        }
        Ok(open)
    }

    /// Requests a report. The connection must have no requests in flight.
    pub async fn inspect(&mut self, what: Inspect) -> Result<Inspection, BenchError> {
        let asked = format!("ask {} for its {what:?}", self.address);
        let mut answers = Vec::new();
        let exchange = async {
            self.send(&[ToNode::Inspect { id: 0, what }]).await?;
            while answers.is_empty() && self.receive(&mut answers).await? {}
            answers.pop().ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
        };
        match exchange.await {
            Ok(ToClient::Shown { result: Ok(inspection), .. }) => Ok(*inspection),
            Ok(ToClient::Shown { result: Err(failure), .. }) => Err(BenchError::Cluster(format!("{asked}: {failure}"))),
            Ok(other) => Err(BenchError::Cluster(format!("{asked}: unexpected response {other:?}"))),
            Err(source) => Err(BenchError::Io { what: asked, source }),
        }
    }
}
