//! Chooses between TLS and plaintext for incoming and outgoing connections.

use std::io;
use std::sync::Arc;

use rustls::ServerConfig;

use super::super::net::{Destination, Stream};
use super::super::proof::Proof;
use super::Tls;

/// The first byte of a TLS handshake.
const HANDSHAKE: u8 = 0x16;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Transport {
    tls: Option<Tls>,
    /// True without a certificate, and while the cluster migrates to TLS.
    allows_plaintext: bool,
    /// For a node that asks for it.
    pub(crate) proof: Option<Arc<Proof>>,
}

impl Default for Transport {
    fn default() -> Transport {
        Transport::new(None, false)
    }
}

impl Transport {
    pub fn new(tls: Option<Tls>, is_insecure: bool) -> Transport {
        let allows_plaintext = is_insecure || tls.is_none();
        Transport { tls, allows_plaintext, proof: None }
    }

    /// Lets a node connect to nodes that have a password.
    pub fn with_proof(self, proof: Proof) -> Transport {
        Transport { proof: (proof != Proof::default()).then(|| proof.into()), ..self }
    }

    /// Whether connections may use TLS, whose handshakes cost CPU time.
    pub fn has_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// Connects to `host:port`. With TLS, verifies that the peer is a node of `cluster`, or of any cluster for `None`.
    pub async fn connect(&self, address: &str, cluster: Option<&str>) -> io::Result<Stream> {
        self.connect_to(&Destination::resolve(address).await?, cluster).await
    }

    /// Like [`Transport::connect`], without the name lookup.
    pub async fn connect_to(&self, destination: &Destination<'_>, cluster: Option<&str>) -> io::Result<Stream> {
        self.secure(destination.connect().await?, destination, cluster).await
    }

    /// Starts TLS, if it is configured, on a new connection to `destination`.
    pub async fn secure(
        &self,
        stream: Stream,
        destination: &Destination<'_>,
        cluster: Option<&str>,
    ) -> io::Result<Stream> {
        let (tls, socket) = match (&self.tls, stream) {
            (Some(tls), Stream::Plain(socket)) => (tls, socket),
            (_, stream) => return Ok(stream),
        };
        match tls.connect(socket, cluster).await {
            // The peer has no certificate yet.
            Err(error) if self.allows_plaintext && speaks_no_tls(&error) => destination.connect().await,
            connected => connected.map_err(super::explain),
        }
    }

    /// Like [`Transport::connect`], inside a connection that another node relays.
    pub async fn connect_through(&self, relayed: Stream, cluster: Option<&str>) -> io::Result<Stream> {
        // The inner connection has no socket of its own, and is private only if it has its own TLS.
        let socket = crate::net::Socket::Simulated(Box::new(relayed));
        match &self.tls {
            Some(tls) => tls.connect(socket, cluster).await.map_err(super::explain),
            None => Ok(Stream::Plain(socket)),
        }
    }

    /// Accepts a connection, with TLS if the client starts a handshake. Fails on an invalid client certificate, but
    /// leaves authentication to the caller.
    pub async fn accept(&self, stream: Stream) -> io::Result<Stream> {
        self.accept_with(Tls::server, stream).await
    }

    /// Like [`Transport::accept`], but presents the public certificate if there is one.
    #[cfg(feature = "server")]
    pub async fn accept_public(&self, stream: Stream) -> io::Result<Stream> {
        self.accept_with(Tls::public_server, stream).await
    }

    async fn accept_with(
        &self,
        server: fn(&Tls) -> io::Result<Arc<ServerConfig>>,
        stream: Stream,
    ) -> io::Result<Stream> {
        match (&self.tls, stream) {
            (Some(tls), Stream::Plain(socket)) => match socket.peek().await? {
                (Some(HANDSHAKE), socket) => super::accept(server(tls)?, socket).await.map_err(super::explain),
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
