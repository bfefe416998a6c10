//! What a port takes, and how others are called: encrypted, plain, or as the other side can.

use std::io;

use super::super::net::{self, Stream};
use super::Tls;

/// First byte of whoever speaks TLS.
const HANDSHAKE: u8 = 0x16;

/// How connections are made and taken.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Transport {
    tls: Option<Tls>,
    /// Whether it is done without TLS, too: there is no file, or the cluster is on its way to one.
    takes_anybody: bool,
}

impl Default for Transport {
    fn default() -> Transport {
        Transport::new(None, false)
    }
}

impl Transport {
    /// For whom has this file, or none.
    pub fn new(tls: Option<Tls>, is_insecure: bool) -> Transport {
        let takes_anybody = is_insecure || tls.is_none();
        Transport { tls, takes_anybody }
    }

    /// Whether connections may be encrypted, which takes a moment of a processor each.
    pub fn has_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// Connects to a node of the cluster at `host:port`, of any cluster if none is named.
    ///
    /// # Errors
    /// If nobody answers, or not who should.
    pub async fn connect(&self, address: &str, cluster: Option<&str>) -> io::Result<Stream> {
        let (tls, socket) = match (&self.tls, net::connect(address).await?) {
            (Some(tls), Stream::Plain(socket)) => (tls, socket),
            (_, stream) => return Ok(stream),
        };
        match tls.connect(socket, cluster).await {
            // It has no certificate yet.
            Err(error) if self.takes_anybody && speaks_no_tls(&error) => net::connect(address).await,
            connected => connected.map_err(super::explain),
        }
    }

    /// Takes a connection, encrypted if the caller begins so. Whether the caller is let in is to be asked next.
    ///
    /// # Errors
    /// If it breaks, or the caller's certificate is none that counts.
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
