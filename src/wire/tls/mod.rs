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
mod errors;
mod files;
#[cfg(all(test, feature = "server"))]
mod tests;
mod transport;

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rustls::client::danger::ServerCertVerifier;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::{ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::time_provider::TimeProvider;
use rustls::{CipherSuite, ClientConfig, RootCertStore, ServerConfig};
use tokio::sync::oneshot;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use xxhash_rust::xxh3::xxh3_64;

#[cfg(feature = "server")]
pub use authority::Authority;
#[cfg(feature = "server")]
pub use certificate::Holder;
pub(super) use errors::explain;
pub use files::{BadFile, read};
pub use transport::Transport;

use files::Material;

use super::net::{self, Socket, Stream};

/// The minimum interval between checks of the file.
const RELOAD_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum length of a DNS label.
const LABEL_BYTES_MAX: usize = 63;

/// A handle to a PEM file that follows changes to the file. Clones share their state.
#[derive(Clone)]
pub struct Tls(Arc<Inner>);

struct Inner {
    path: PathBuf,
    state: Mutex<ReloadState>,
}

#[derive(Default)]
struct ReloadState {
    /// Time since 1970.
    checked_at: Duration,
    /// From the file's last valid contents.
    endpoints: Option<Arc<Endpoints>>,
    /// The error logged last, so that it is not logged again.
    last_error: Option<BadFile>,
    /// The name that the certificate must have, if this is a node's file.
    node: Option<String>,
}

/// The TLS server and client built from one version of the file.
struct Endpoints {
    /// The file's contents, to detect changes.
    text: String,
    material: Material,
    trusted: Arc<RootCertStore>,
    /// `None` if the file has no key.
    acceptor: Option<TlsAcceptor>,
    connector: TlsConnector,
}

#[derive(Debug)]
struct Clock;

impl TimeProvider for Clock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(net::wall()))
    }
}

impl Tls {
    /// `path` is a file or directory, which is read on first use.
    pub fn new(path: impl Into<PathBuf>) -> Tls {
        Tls(Arc::new(Inner { path: path.into(), state: Mutex::default() }))
    }

    pub fn path(&self) -> &Path {
        &self.0.path
    }

    /// Checks that a client can use the file. A client needs no certificate of its own.
    pub fn check(&self) -> Result<(), BadFile> {
        self.endpoints().map(|_| ())
    }

    /// Checks that a node of this cluster, or of any for `None`, can use the file. Later reloads must pass the same
    /// check.
    pub fn check_node(&self, cluster: Option<&str>) -> Result<(), BadFile> {
        let name = node_name(cluster);
        self.state().node = Some(name.clone());
        self.endpoints()?.verify_node(&name)
    }

    /// Reloads the file if a check is due. An invalid file leaves the previous contents in use.
    fn endpoints(&self) -> Result<Arc<Endpoints>, BadFile> {
        let (before, node) = {
            let (mut state, now) = (self.state(), net::wall());
            if let Some(endpoints) =
                state.endpoints.as_ref().filter(|_| now.abs_diff(state.checked_at) < RELOAD_INTERVAL)
            {
                return Ok(endpoints.clone());
            }
            state.checked_at = now;
            (state.endpoints.clone(), state.node.clone())
        };
        // Read without the lock, so that other threads do not wait for the disk.
        let text = files::read(&self.0.path);
        let Some(before) = before else {
            let endpoints = Arc::new(Endpoints::new(text?)?);
            return Ok(self.state().endpoints.insert(endpoints).clone());
        };
        let next = text.and_then(|text| before.reload(text, node.as_deref()));
        let (mut state, path) = (self.state(), self.0.path.display());
        let logged = std::mem::replace(&mut state.last_error, next.as_ref().err().cloned());
        match next {
            Ok(Some(next)) => {
                log::info!("reloaded TLS certificates from {path}");
                return Ok(state.endpoints.insert(Arc::new(next)).clone());
            }
            Err(error) if logged.as_ref() != Some(&error) => {
                log::error!("cannot reload {path}, keeping the previous certificates: {error}");
            }
            _ => {}
        }
        Ok(before)
    }

    fn state(&self) -> MutexGuard<'_, ReloadState> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs the client handshake, verifying that the peer is a node of `cluster`, or of any cluster for `None`.
    async fn connect(&self, socket: Socket, cluster: Option<&str>) -> io::Result<Stream> {
        let (name, tls) = (ServerName::try_from(node_name(cluster)).map_err(io::Error::other)?, self.clone());
        let handshake = async move {
            let endpoints = tls.endpoints().map_err(|error| error.of(tls.path()))?;
            Ok(Stream::Encrypted(Box::new(endpoints.connector.connect(name, socket).await?.into())))
        };
        let is_on_an_arbiter = self.state().node.is_some() && net::simulated().is_none();
        if is_on_an_arbiter { off_event_loop(handshake).await } else { handshake.await }
    }

    /// Runs the server handshake, verifying the client's certificate if it presents one.
    async fn accept(&self, socket: Socket) -> io::Result<Stream> {
        let endpoints = self.endpoints().map_err(|error| error.of(&self.0.path))?;
        let acceptor = endpoints.acceptor.as_ref().ok_or_else(|| BadFile::NoKey.of(&self.0.path))?;
        match acceptor.accept(socket).into_fallible().await {
            Ok(stream) => Ok(Stream::Encrypted(Box::new(stream.into()))),
            Err((error, mut socket)) => {
                // Let the client read the alert.
                net::hang_up(&mut socket).await;
                Err(error)
            }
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
        self.0.path == other.0.path
    }
}

impl Eq for Tls {}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.debug_tuple("Tls").field(&self.0.path).finish()
    }
}

impl Endpoints {
    fn new(text: String) -> Result<Endpoints, BadFile> {
        let material = Material::parse(&text)?;
        let Material { chain, key, authorities } = &material;
        let mut trusted = RootCertStore::empty();
        for authority in authorities {
            trusted.add(authority.clone()).map_err(BadFile::authority)?;
        }
        let trusted = Arc::new(trusted);
        let client = ClientConfig::builder_with_details(provider(), Arc::new(Clock));
        let client = client.with_safe_default_protocol_versions().map_err(BadFile::refused)?;
        let client = client.with_root_certificates(trusted.clone());
        let (mut client, server) = match key {
            None => (client.with_no_client_auth(), None),
            Some(key) => {
                let server = ServerConfig::builder_with_details(provider(), Arc::new(Clock));
                let server = server.with_safe_default_protocol_versions().map_err(BadFile::refused)?;
                let server = server.with_client_cert_verifier(client_verifier(&trusted)?);
                let mut server = server.with_single_cert(chain.clone(), key.clone_key()).map_err(BadFile::refused)?;
                server.ignore_client_order = true;
                // No session resumption: the client's certificate may have expired since.
                server.session_storage = Arc::new(NoServerSessionStorage {});
                server.send_tls13_tickets = 0;
                (client.with_client_auth_cert(chain.clone(), key.clone_key()).map_err(BadFile::refused)?, Some(server))
            }
        };
        client.resumption = Resumption::disabled();
        // The name is not a host name, so nothing routes by it.
        client.enable_sni = false;
        let acceptor = server.map(|server| TlsAcceptor::from(Arc::new(server)));
        Ok(Endpoints { text, material, trusted, acceptor, connector: TlsConnector::from(Arc::new(client)) })
    }

    /// Validates new file contents; `None` if they are unchanged.
    fn reload(&self, text: String, node: Option<&str>) -> Result<Option<Endpoints>, BadFile> {
        if text == self.text {
            return Ok(None);
        }
        let next = Endpoints::new(text)?;
        // A partly copied file looks like one that has only CA certificates.
        if self.acceptor.is_some() && next.acceptor.is_none() {
            return Err(BadFile::NoKey);
        }
        node.map_or(Ok(()), |name| next.verify_node(name))?;
        Ok(Some(next))
    }

    /// Checks that a peer with the same CAs would accept this certificate as node `name`, as both server and client.
    fn verify_node(&self, name: &str) -> Result<(), BadFile> {
        let (own, intermediates) = self.material.chain.split_first().ok_or(BadFile::NoKey)?;
        let (name, now) =
            (ServerName::try_from(name).map_err(BadFile::authority)?, UnixTime::since_unix_epoch(net::wall()));
        let as_server = WebPkiServerVerifier::builder_with_provider(self.trusted.clone(), provider());
        let as_server =
            as_server.build().map_err(BadFile::authority)?.verify_server_cert(own, intermediates, &name, &[], now);
        let as_client = client_verifier(&self.trusted)?.verify_client_cert(own, intermediates, now);
        as_server.and(as_client).map(drop).map_err(|error| BadFile::Refused(errors::describe(&error)))
    }
}

/// Verifies client certificates, which are optional.
fn client_verifier(trusted: &Arc<RootCertStore>) -> Result<Arc<dyn ClientCertVerifier>, BadFile> {
    let verifier = WebPkiClientVerifier::builder_with_provider(trusted.clone(), provider());
    verifier.allow_unauthenticated().build().map_err(BadFile::authority)
}

#[expect(deprecated, reason = "building the other provider needs cmake and a second compiler")]
fn provider() -> Arc<CryptoProvider> {
    // No P-384: the client chooses the group, and that one takes milliseconds per handshake.
    let kx_groups = vec![ring::kx_group::X25519, ring::kx_group::SECP256R1];
    let mut provider = CryptoProvider { kx_groups, ..ring::default_provider() };
    // Prefer AES-128 with SHA-256: it is as strong as those groups, and CPUs accelerate its hash.
    provider.cipher_suites.sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    Arc::new(provider)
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
