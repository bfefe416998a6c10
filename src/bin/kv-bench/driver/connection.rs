//! One connection to a node, greeted.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kv::wire::access::Login;
use kv::wire::dial::dial;
use kv::wire::frame::{self, FrameLimits, FrameReader};
use kv::wire::handshake::{Hello, Role, Welcome};
use kv::wire::message::{ToClient, ToNode};
use kv::wire::net::Stream;
use kv::wire::report::{Inspect, Inspection};
use kv::wire::tls::{Tls, Transport};
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

use crate::BenchError;

/// How long a node may take to greet or to show something, and how long a loop waits for any answer at all.
pub const PATIENCE: Duration = Duration::from_secs(30);

/// What it takes to be let in; by default nothing.
#[derive(Clone, Debug, Default)]
pub struct Pass {
    /// Encrypted or not.
    pub transport: Transport,
    /// As which user, if not by a certificate.
    pub login: Option<Login>,
}

impl Pass {
    /// With this file of certificates, if any.
    pub fn new(tls: Option<PathBuf>, login: Option<Login>) -> Pass {
        Pass { transport: Transport::new(tls.map(Tls::new), false), login }
    }
}

/// A connection in the role of a client.
#[derive(Debug)]
pub struct Connection {
    address: String,
    reader: FrameReader<Stream>,
    frame_bytes_max: u32,
    frames: Vec<Bytes>,
    out: BytesMut,
}

impl Connection {
    /// Connects and greets.
    pub async fn open(address: &str, pass: &Pass) -> Result<Connection, BenchError> {
        Connection::greet(address, pass).await.map_err(BenchError::io(format!("connect to {address}")))
    }

    async fn greet(address: &str, pass: &Pass) -> io::Result<Connection> {
        let name = "kv-bench".into();
        let role = match pass.login.clone() {
            Some(login) => Role::User { name, login },
            None => Role::Client { name },
        };
        let (welcome, stream) = dial(address, &Hello::new(None, role), PATIENCE, &pass.transport).await?;
        let Welcome::Accepted { frame_bytes_max, .. } = welcome else { return Err(io::ErrorKind::InvalidData.into()) };
        let reader = FrameReader::new(stream, FrameLimits::default());
        Ok(Connection { address: address.into(), reader, frame_bytes_max, frames: Vec::new(), out: BytesMut::new() })
    }

    /// Sends a batch as one message.
    pub async fn send(&mut self, batch: &[ToNode]) -> io::Result<()> {
        frame::encode(batch, self.frame_bytes_max, &mut self.out);
        self.reader.get_mut().write_all_buf(&mut self.out).await?;
        self.reader.get_mut().flush().await
    }

    /// Waits for answers, for up to [`PATIENCE`], and takes all that have come. `false`: the connection ended.
    pub async fn receive(&mut self, answers: &mut Vec<ToClient>) -> io::Result<bool> {
        let reading = timeout(PATIENCE, self.reader.read(&mut self.frames)).await;
        let open = reading.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))?;
        for frame in self.frames.drain(..) {
            answers.append(&mut frame::decode::<Vec<ToClient>>(&frame)?);
        }
        Ok(open)
    }

    /// Asks the node to show something, on a connection that has no calls in flight.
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
            Ok(other) => Err(BenchError::Cluster(format!("{asked}: it said {other:?}"))),
            Err(source) => Err(BenchError::Io { what: asked, source }),
        }
    }
}
