//! TLS for nodes and clients.
//!
//! One PEM file holds the certificate, its key and the trusted CAs. It is reloaded when it changes, so renewing a
//! certificate means replacing the file. A node is identified by a name in its certificate ([`node_name`]) and not by
//! its address: nodes can move, and a client certificate never passes for a node's. Administrators are identified
//! likewise ([`admin_name`]). Any other certificate identifies the user in its common name.
//!
//! Validity is checked against the clock of [`net`], so certificates expire in simulated time too. Authorization
//! happens elsewhere.

#[cfg(feature = "server")]
mod authority;
#[cfg(feature = "server")]
mod certificate;
mod endpoints;
mod errors;
mod files;
#[cfg(feature = "server")]
mod foreign;
#[cfg(feature = "server")]
mod public;
mod reload;
#[cfg(all(test, feature = "server"))]
mod tests;
mod transport;

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

#[cfg(feature = "server")]
pub use authority::Authority;
#[cfg(feature = "server")]
pub use certificate::Holder;
use endpoints::Endpoints;
pub(super) use errors::explain;
pub use errors::is_distrust;
pub use files::{BadFile, read};
#[cfg(feature = "server")]
pub use foreign::{ClientAuthentication, ForeignTls};
use kv_core::sync::lock;
#[cfg(feature = "server")]
use public::PublicCertificate;
use reload::Reloading;
use rustls::ServerConfig;
use rustls::pki_types::ServerName;
use tokio::sync::oneshot;
use tokio_rustls::{TlsAcceptor, TlsConnector};
pub use transport::Transport;
use xxhash_rust::xxh3::xxh3_64;

use super::net::{self, Socket, Stream};
use crate::boxed;

/// The maximum length of a DNS label.
const LABEL_BYTES_MAX: usize = 63;

/// A handle to a PEM file that follows changes to the file. Clones share their state.
#[derive(Clone)]
pub struct Tls(Arc<Inner>);

struct Inner {
    file: Reloading<Endpoints>,
    owner: Mutex<Owner>,
    #[cfg(feature = "server")]
    public: Option<PublicCertificate>,
}

/// Who uses the file, which determines what a new version of it must satisfy.
#[derive(Clone, PartialEq, Eq)]
enum Owner {
    Client,
    /// A joining node does not know its cluster's name yet.
    Node {
        cluster: Option<String>,
    },
}

impl Inner {
    fn new(path: PathBuf) -> Inner {
        Inner {
            file: Reloading::new(path, read),
            owner: Mutex::new(Owner::Client),
            #[cfg(feature = "server")]
            public: None,
        }
    }
}

impl Tls {
    /// `path` is a file or directory, which is read on first use.
    pub fn new(path: impl Into<PathBuf>) -> Tls {
        Tls(Arc::new(Inner::new(path.into())))
    }

    /// A handle to the same file, with the certificate at `public` for the HTTP and Redis ports.
    #[cfg(feature = "server")]
    pub fn with_public(&self, public: PathBuf) -> Tls {
        Tls(Arc::new(Inner { public: Some(PublicCertificate::new(public)), ..Inner::new(self.path().into()) }))
    }

    pub fn path(&self) -> &Path {
        &self.0.file.path
    }

    #[cfg(feature = "server")]
    pub fn public(&self) -> Option<&PublicCertificate> {
        self.0.public.as_ref()
    }

    /// Checks that a client can use the file. A client needs no certificate of its own.
    pub fn check(&self) -> Result<(), BadFile> {
        self.endpoints().map(|_| ())
    }

    /// Checks that a node of this cluster, or of any for `None`, can use the file. Later reloads must pass the same
    /// check.
    pub fn check_node(&self, cluster: Option<&str>) -> Result<(), BadFile> {
        *lock(&self.0.owner) = Owner::Node { cluster: cluster.map(String::from) };
        self.endpoints()?.verify_node(cluster)
    }

    fn endpoints(&self) -> Result<Arc<Endpoints>, BadFile> {
        self.0.file.get(|text, before| {
            let (next, owner) = (Endpoints::new(text)?, lock(&self.0.owner).clone());
            match (before, owner) {
                (Some(before), Owner::Node { cluster }) => before.verify_successor(&next, cluster.as_deref())?,
                // A partly copied file looks like one that has only CA certificates.
                (Some(before), _) if before.server.is_some() && next.server.is_none() => return Err(BadFile::NoKey),
                _ => {}
            }
            Ok(next)
        })
    }

    /// Runs the client handshake, verifying that the peer is a node of `cluster`, or of any cluster for `None`.
    #[boxed]
    async fn connect(&self, socket: Socket, cluster: Option<&str>) -> io::Result<Stream> {
        let (name, tls) = (ServerName::try_from(node_name(cluster)).map_err(io::Error::other)?, self.clone());
        let handshake = async move {
            let endpoints = tls.endpoints().map_err(|error| error.of(tls.path()))?;
            let stream = TlsConnector::from(endpoints.client.clone()).connect(name, socket).await?;
            Ok(Stream::Encrypted(Box::new(stream.into())))
        };
        let is_on_an_arbiter = *lock(&self.0.owner) != Owner::Client && net::simulated().is_none();
        if is_on_an_arbiter { off_event_loop(handshake).await } else { handshake.await }
    }

    /// The server that presents the node's certificate.
    fn server(&self) -> io::Result<Arc<ServerConfig>> {
        let server = self.endpoints().and_then(|endpoints| endpoints.server.clone().ok_or(BadFile::NoKey));
        server.map_err(|error| error.of(self.path()))
    }

    /// The server of the HTTP and Redis ports.
    #[cfg(feature = "server")]
    fn public_server(&self) -> io::Result<Arc<ServerConfig>> {
        let server = self.server()?;
        let Some(public) = self.public() else { return Ok(server) };
        public.presented_by(&server).map_err(|error| error.of(public.path()))
    }
}

/// Runs the server handshake, verifying the client's certificate if it presents one.
#[boxed]
async fn accept(server: Arc<ServerConfig>, socket: Socket) -> io::Result<Stream> {
    match TlsAcceptor::from(server).accept(socket).into_fallible().await {
        Ok(stream) => Ok(Stream::Encrypted(Box::new(stream.into()))),
        Err((error, mut socket)) => {
            // Let the client read the alert.
            net::hang_up(&mut socket).await;
            Err(error)
        }
    }
}

/// Runs a handshake off the event loop, which has requests to serve. Dropping the future cancels it.
async fn off_event_loop(handshake: impl Future<Output = io::Result<Stream>> + Send + 'static) -> io::Result<Stream> {
    let (mut sender, receiver) = oneshot::channel();
    let run = async move {
        tokio::select! {
            stream = handshake => drop(sender.send(stream)),
            () = sender.closed() => {}
        }
    };
    tokio::task::spawn_blocking(|| tokio::runtime::Handle::current().block_on(run));
    receiver.await.map_err(io::Error::other)?
}

impl PartialEq for Tls {
    fn eq(&self, other: &Tls) -> bool {
        self.path() == other.path()
    }
}

impl Eq for Tls {}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.debug_tuple("Tls").field(&self.path()).finish()
    }
}

/// The DNS name in the certificates of a cluster's nodes; for `None`, the name that all node certificates share.
pub fn node_name(cluster: Option<&str>) -> String {
    cluster.map_or_else(|| "node.kv.internal".into(), |cluster| format!("node.{}.kv.internal", label(cluster)))
}

/// The DNS name in the certificates of a cluster's administrators.
pub fn admin_name(cluster: &str) -> String {
    format!("admin.{}.kv.internal", label(cluster))
}

/// A cluster name as a DNS label. An unsuitable name is replaced by its hash.
fn label(name: &str) -> String {
    let is_plain = name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-');
    let is_label = is_plain
        && (1..=LABEL_BYTES_MAX).contains(&name.len())
        && !name.starts_with(['-', 'x'])
        && !name.ends_with('-');
    if is_label { name.into() } else { format!("x{:016x}", xxh3_64(name.as_bytes())) }
}
