//! Chooses between TLS and plaintext for incoming and outgoing connections.

use std::io;

use super::super::net::{self, Stream};
use super::Tls;

/// The first byte of a TLS handshake.
const HANDSHAKE: u8 = 0x16;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Transport {
    tls: Option<Tls>,
    /// True without a certificate, and while the cluster migrates to TLS.
    allows_plaintext: bool,
}

impl Default for Transport {
    fn default() -> Transport {
        Transport::new(None, false)
    }
}

impl Transport {
    pub fn new(tls: Option<Tls>, is_insecure: bool) -> Transport {
        let allows_plaintext = is_insecure || tls.is_none();
        Transport { tls, allows_plaintext }
    }

    /// Whether connections may use TLS, whose handshakes cost CPU time.
    pub fn has_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// Connects to `host:port`. With TLS, verifies that the peer is a node of `cluster`, or of any cluster for `None`.
    pub async fn connect(&self, address: &str, cluster: Option<&str>) -> io::Result<Stream> {
        let (tls, socket) = match (&self.tls, net::connect(address).await?) {
            (Some(tls), Stream::Plain(socket)) => (tls, socket),
            (_, stream) => return Ok(stream),
        };
        match tls.connect(socket, cluster).await {
            // The peer has no certificate yet.
            Err(error) if self.allows_plaintext && speaks_no_tls(&error) => net::connect(address).await,
            connected => connected.map_err(super::explain),
        }
    }

    /// Accepts a connection, with TLS if the client starts a handshake. Fails on an invalid client certificate, but
    /// leaves authentication to the caller.
    pub async fn accept(&self, stream: Stream) -> io::Result<Stream> {
        match (&self.tls, stream) {
            (Some(tls), Stream::Plain(socket)) => match socket.peek().await? {
                (Some(HANDSHAKE), socket) => tls.accept(socket).await.map_err(super::explain),
                (_, socket) => Ok(Stream::Plain(socket)),
            },
            (_, stream) => Ok(stream),
        }
    }
}

fn speaks_no_tls(error: &io::Error) -> bool {
    let error = error.get_ref().and_then(|inner| inner.downcast_ref());
    matches!(error, Some(rustls::Error::InvalidMessage(_)))
}
