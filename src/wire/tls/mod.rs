//! TLS: what a node or an application proves itself with, and whom it believes.
//!
//! Both stand in one file (`files`), which is read again when it has changed: a certificate is renewed by replacing that file. A node is told by
//! a name in its certificate that says which cluster it belongs to ([`node_name`]), not by its address, so nodes may move, and an application's
//! certificate never passes for a node's. An administrator is told likewise ([`admin_name`]); any other certificate is that of the user whose name it has.
//!
//! Certificates are judged by the clock of [`net`], so they end in a simulation's time. Who may come in is not decided here.

#[cfg(feature = "server")]
mod authority;
#[cfg(feature = "server")]
mod certificate;
mod files;
#[cfg(all(test, feature = "server"))]
mod tests;
mod transport;
mod words;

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
pub use files::{BadFile, read};
pub use transport::Transport;
pub(super) use words::explain;

use files::Material;

use super::net::{self, Socket, Stream};

/// How old what was read may be before the file is looked at again.
const LOOK_AGAIN: Duration = Duration::from_millis(500);
/// Bytes of a cluster's name that can stand in a certificate as they are.
const LABEL_BYTES_MAX: usize = 63;

/// A file with a certificate, its key and the authorities to believe, as it is at the time. Clones are one.
#[derive(Clone)]
pub struct Tls(Arc<Inner>);

struct Inner {
    path: PathBuf,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    /// When the file was looked at last, since 1970.
    looked: Duration,
    /// What it held when it was good last.
    sides: Option<Arc<Sides>>,
    /// What the log has said to be wrong with it since.
    complaint: Option<BadFile>,
    /// The name that its certificate must have, if it is a node's.
    node: Option<String>,
}

/// Ready to take and to make connections.
struct Sides {
    /// What it was made of.
    text: String,
    material: Material,
    trusted: Arc<RootCertStore>,
    /// None of a file without a key.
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
    /// Of this file, or folder. It is read when it is needed first.
    pub fn new(path: impl Into<PathBuf>) -> Tls {
        Tls(Arc::new(Inner { path: path.into(), known: Mutex::default() }))
    }

    /// Where it is.
    pub fn path(&self) -> &Path {
        &self.0.path
    }

    /// Whether an application can use it now. It may do without a certificate of its own.
    ///
    /// # Errors
    /// [`BadFile`].
    pub fn check(&self) -> Result<(), BadFile> {
        self.sides().map(|_| ())
    }

    /// Whether a node of this cluster, or of any, can use it now. From now on a file that could not be used so changes nothing.
    ///
    /// # Errors
    /// [`BadFile`].
    pub fn check_node(&self, cluster: Option<&str>) -> Result<(), BadFile> {
        let name = node_name(cluster);
        self.known().node = Some(name.clone());
        self.sides()?.prove(&name)
    }

    /// What the file says now. One that went bad changes nothing.
    fn sides(&self) -> Result<Arc<Sides>, BadFile> {
        let (before, node) = {
            let (mut known, now) = (self.known(), net::wall());
            if let Some(sides) = known.sides.as_ref().filter(|_| now.abs_diff(known.looked) < LOOK_AGAIN) {
                return Ok(sides.clone());
            }
            known.looked = now;
            (known.sides.clone(), known.node.clone())
        };
        // Without the lock: nobody else waits for the disk.
        let text = files::read(&self.0.path);
        let Some(before) = before else {
            let sides = Arc::new(Sides::new(text?)?);
            return Ok(self.known().sides.insert(sides).clone());
        };
        let next = text.and_then(|text| before.successor(text, node.as_deref()));
        let (mut known, path) = (self.known(), self.0.path.display());
        let told = std::mem::replace(&mut known.complaint, next.as_ref().err().cloned());
        match next {
            Ok(Some(next)) => {
                log::info!("certificates were read again from {path}");
                return Ok(known.sides.insert(Arc::new(next)).clone());
            }
            Err(error) if told.as_ref() != Some(&error) => {
                log::error!("{path} has changed and cannot be used, what it held before goes on: {error}");
            }
            _ => {}
        }
        Ok(before)
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes sure that a node of the cluster is at the other end, of any cluster if none is named, and encrypts what follows.
    async fn connect(&self, socket: Socket, cluster: Option<&str>) -> io::Result<Stream> {
        let (name, tls) = (ServerName::try_from(node_name(cluster)).map_err(io::Error::other)?, self.clone());
        let handshake = async move {
            let sides = tls.sides().map_err(|error| error.of(tls.path()))?;
            Ok(Stream::Encrypted(Box::new(sides.connector.connect(name, socket).await?.into())))
        };
        let is_on_an_arbiter = self.known().node.is_some() && net::simulated().is_none();
        if is_on_an_arbiter { aside(handshake).await } else { handshake.await }
    }

    /// Encrypts what follows, and judges the caller's certificate, if there is one.
    async fn accept(&self, socket: Socket) -> io::Result<Stream> {
        let sides = self.sides().map_err(|error| error.of(&self.0.path))?;
        let acceptor = sides.acceptor.as_ref().ok_or_else(|| BadFile::NoKey.of(&self.0.path))?;
        match acceptor.accept(socket).into_fallible().await {
            Ok(stream) => Ok(Stream::Encrypted(Box::new(stream.into()))),
            Err((error, mut socket)) => {
                // The alert says why.
                net::hang_up(&mut socket).await;
                Err(error)
            }
        }
    }
}

/// Shakes hands on another thread than the caller's, which has requests to serve. Dropping this gives the handshake up.
async fn aside(handshake: impl Future<Output = io::Result<Stream>> + Send + 'static) -> io::Result<Stream> {
    let (mut tell, told) = oneshot::channel();
    let shaken = async move {
        tokio::select! {
            stream = handshake => drop(tell.send(stream)),
            () = tell.closed() => {}
        }
    };
    tokio::task::spawn_blocking(|| tokio::runtime::Handle::current().block_on(shaken));
    told.await.map_err(io::Error::other)?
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

impl Sides {
    fn new(text: String) -> Result<Sides, BadFile> {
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
                let server = server.with_client_cert_verifier(callers(&trusted)?);
                let mut server = server.with_single_cert(chain.clone(), key.clone_key()).map_err(BadFile::refused)?;
                server.ignore_client_order = true;
                // Who comes again proves himself again: his certificate may have ended since.
                server.session_storage = Arc::new(NoServerSessionStorage {});
                server.send_tls13_tickets = 0;
                (client.with_client_auth_cert(chain.clone(), key.clone_key()).map_err(BadFile::refused)?, Some(server))
            }
        };
        client.resumption = Resumption::disabled();
        // The name is no host's: nobody on the way needs it.
        client.enable_sni = false;
        let acceptor = server.map(|server| TlsAcceptor::from(Arc::new(server)));
        Ok(Sides { text, material, trusted, acceptor, connector: TlsConnector::from(Arc::new(client)) })
    }

    /// What is to take its place, if the file holds something else now.
    fn successor(&self, text: String, node: Option<&str>) -> Result<Option<Sides>, BadFile> {
        if text == self.text {
            return Ok(None);
        }
        let next = Sides::new(text)?;
        // A file that is half copied looks like one with nothing but authorities.
        if self.acceptor.is_some() && next.acceptor.is_none() {
            return Err(BadFile::NoKey);
        }
        node.map_or(Ok(()), |name| next.prove(name))?;
        Ok(Some(next))
    }

    /// Whether who believes the same authorities takes it for a node of this name now, when it calls and when it is called.
    fn prove(&self, name: &str) -> Result<(), BadFile> {
        let (own, between) = self.material.chain.split_first().ok_or(BadFile::NoKey)?;
        let (name, now) =
            (ServerName::try_from(name).map_err(BadFile::authority)?, UnixTime::since_unix_epoch(net::wall()));
        let called = WebPkiServerVerifier::builder_with_provider(self.trusted.clone(), provider());
        let called = called.build().map_err(BadFile::authority)?.verify_server_cert(own, between, &name, &[], now);
        let calling = callers(&self.trusted)?.verify_client_cert(own, between, now);
        called.and(calling).map(drop).map_err(|error| BadFile::Refused(words::words(&error)))
    }
}

/// Judges the certificates of callers, who need not show one.
fn callers(trusted: &Arc<RootCertStore>) -> Result<Arc<dyn ClientCertVerifier>, BadFile> {
    let verifier = WebPkiClientVerifier::builder_with_provider(trusted.clone(), provider());
    verifier.allow_unauthenticated().build().map_err(BadFile::authority)
}

#[expect(deprecated, reason = "the other provider wants cmake and another compiler to be built")]
fn provider() -> Arc<CryptoProvider> {
    // Without P-384: the caller chooses, and with that one a handshake takes milliseconds.
    let kx_groups = vec![ring::kx_group::X25519, ring::kx_group::SECP256R1];
    let mut provider = CryptoProvider { kx_groups, ..ring::default_provider() };
    // As strong as those groups, and processors have instructions for its hash.
    provider.cipher_suites.sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    Arc::new(provider)
}

/// The name that certificates of a cluster's nodes have; without a cluster the one that those of all clusters have.
pub fn node_name(cluster: Option<&str>) -> String {
    cluster.map_or_else(|| "node.kv.internal".into(), |cluster| format!("node.{}.kv.internal", label(cluster)))
}

/// The name that certificates of a cluster's administrators have.
pub fn admin_name(cluster: &str) -> String {
    format!("admin.{}.kv.internal", label(cluster))
}

/// A cluster's name as a part of a name of the internet. What cannot stand there is told by its digest.
fn label(name: &str) -> String {
    let is_plain = name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-');
    let is_label = is_plain
        && (1..=LABEL_BYTES_MAX).contains(&name.len())
        && !name.starts_with(['-', 'x'])
        && !name.ends_with('-');
    if is_label { name.into() } else { format!("x{:016x}", xxh3_64(name.as_bytes())) }
}
