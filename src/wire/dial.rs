//! Opens a connection to another node: the name lookup, and then TCP, TLS and the handshake under one timeout.

use std::io;
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

use super::frame::{self, FrameReader, GREETING};
use super::handshake::{Hello, Refusal, Welcome};
use super::net::{Destination, Stream};
use super::stranger;
use super::tls::Transport;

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
/// welcome.
pub async fn dial(
    address: &str,
    hello: &Hello,
    limit: Duration,
    transport: &Transport,
) -> Result<(Welcome, Stream), DialError> {
    let destination = Destination::resolve(address).await?;
    timeout(limit, handshake(&destination, hello, transport)).await.unwrap_or(Err(DialError::Silent(limit)))
}

async fn handshake(
    destination: &Destination<'_>,
    hello: &Hello,
    transport: &Transport,
) -> Result<(Welcome, Stream), DialError> {
    let mut frame_bytes = BytesMut::new();
    frame::encode(hello, GREETING.frame_bytes_max, &mut frame_bytes);
    let mut stream = transport.connect_to(destination, hello.cluster.as_deref()).await?;
    stream.write_all(&frame_bytes).await?;
    stream.flush().await?;
    let mut reader = FrameReader::new(stream, GREETING);
    match reader.read_one().await.map_err(|error| stranger::explain(error, reader.unread()))? {
        None => Err(io::Error::new(io::ErrorKind::UnexpectedEof, "connection closed during the handshake").into()),
        Some(Welcome::Refused(refusal)) => Err(refusal.into()),
        Some(welcome) => Ok((welcome, reader.into_inner()?)),
    }
}
