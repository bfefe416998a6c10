//! Opens a connection to another node: the name lookup, and then TCP, TLS and the handshake.

use std::io;
use std::time::Duration;

use bytes::BytesMut;
use serde::Serialize;
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

use super::frame::{self, FrameReader, GREETING};
use super::handshake::{Hello, Refusal, Role, Welcome, check_node_version};
use super::net::{Destination, Stream};
use super::proof::{PROOF_REQUIRED, Proof};
use super::stranger;
use super::tls::Transport;
use crate::boxed;

#[derive(Debug, thiserror::Error)]
pub enum DialError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The timeout expired.
    #[error("no response within {} ms", .0.as_millis())]
    Silent(Duration),
}

impl From<DialError> for io::Error {
    fn from(error: DialError) -> io::Error {
        match error {
            DialError::Io(error) => error,
            DialError::Refused(refusal) => io::Error::other(refusal),
            DialError::Silent(_) => io::Error::new(io::ErrorKind::TimedOut, error.to_string()),
        }
    }
}

/// Connects to `host:port` and performs the handshake. Never returns [`Welcome::Refused`], and reads nothing past the
/// welcome. `limit` applies separately to TCP, TLS and the handshake, because each takes a round trip.
///
/// A connection between nodes fails if the callee's release is [too old](super::handshake::NodeTooOld).
#[boxed]
pub async fn dial(
    address: &str,
    hello: &Hello,
    limit: Duration,
    transport: &Transport,
) -> Result<(Welcome, Stream), DialError> {
    let destination = Destination::resolve(address).await?;
    let silent = |_| DialError::Silent(limit);
    let stream = timeout(limit, destination.connect()).await.map_err(silent)??;
    let secured = transport.secure(stream, &destination, hello.cluster.as_deref());
    let stream = timeout(limit, secured).await.map_err(silent)??;
    timeout(limit, handshake(stream, hello, transport.proof.as_deref())).await.map_err(silent)?
}

async fn handshake(stream: Stream, hello: &Hello, proof: Option<&Proof>) -> Result<(Welcome, Stream), DialError> {
    let mut reader = FrameReader::new(stream, GREETING);
    let mut answer = ask(&mut reader, hello).await?;
    if let Some(proof) = proof
        && matches!(&answer, Some(Welcome::Refused(Refusal::Unproven { reason })) if reason == PROOF_REQUIRED)
    {
        answer = ask(&mut reader, proof).await?;
    }
    match answer {
        None => Err(io::Error::new(io::ErrorKind::UnexpectedEof, "connection closed during the handshake").into()),
        Some(Welcome::Refused(refusal)) => Err(refusal.into()),
        Some(welcome @ (Welcome::Accepted { version, .. } | Welcome::Keeper { version, .. })) => {
            // The hello offers every version. An old node would log each refusal of its own, without a remedy.
            if matches!(hello.role, Role::Peer { .. } | Role::Keeper(_)) {
                check_node_version(version).map_err(|error| io::Error::new(io::ErrorKind::Unsupported, error))?;
            }
            Ok((welcome, reader.into_inner()?))
        }
    }
}

async fn ask(reader: &mut FrameReader<Stream>, message: &impl Serialize) -> io::Result<Option<Welcome>> {
    send(reader.get_mut(), message).await?;
    reader.read_one().await.map_err(|error| stranger::explain(error, reader.unread()))
}

/// Sends one message of a handshake.
pub async fn send(stream: &mut Stream, message: &impl Serialize) -> io::Result<()> {
    let mut encoded = BytesMut::new();
    frame::encode(message, GREETING.frame_bytes_max, &mut encoded);
    stream.write_all(&encoded).await?;
    stream.flush().await
}
