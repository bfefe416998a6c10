//! The TLS server and client that one version of a certificate file configures, and the validation of a node's file.

use std::sync::Arc;

use kv_core::sort::ColdSort;
use rustls::client::danger::ServerCertVerifier;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::{ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::time_provider::TimeProvider;
use rustls::{CipherSuite, ClientConfig, RootCertStore, ServerConfig};

use super::files::{BadFile, Material};
use super::node_name;
use crate::net;

pub(super) struct Endpoints {
    pub material: Material,
    trusted: Arc<RootCertStore>,
    /// `None` if the file has no key.
    pub server: Option<Arc<ServerConfig>>,
    pub client: Arc<ClientConfig>,
}

#[derive(Debug)]
struct Clock;

impl TimeProvider for Clock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(now())
    }
}

impl Endpoints {
    pub fn new(text: &str) -> Result<Endpoints, BadFile> {
        let material = Material::parse(text)?;
        let Material { chain, key, authorities } = &material;
        let mut trusted = RootCertStore::empty();
        for authority in authorities {
            trusted.add(authority.clone()).map_err(|_| BadFile::authority("it is malformed; copy it again"))?;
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
        Ok(Endpoints { material, trusted, server: server.map(Arc::new), client: Arc::new(client) })
    }

    /// Checks that peers and clients with the same CAs would accept this certificate as a node of `cluster`, or of some
    /// cluster for `None`. `kv-server check`, startup, reloading and readiness all use this check.
    pub fn verify_node(&self, cluster: Option<&str>) -> Result<(), BadFile> {
        let (own, intermediates) = self.material.chain.split_first().ok_or(BadFile::NoKey)?;
        #[cfg(feature = "server")]
        super::certificate::check_node(&self.material, cluster).map_err(BadFile::Refused)?;
        let name = ServerName::try_from(node_name(cluster)).map_err(BadFile::authority)?;
        let as_server = WebPkiServerVerifier::builder_with_provider(self.trusted.clone(), provider());
        let as_server = as_server.build().map_err(BadFile::authority)?;
        as_server.verify_server_cert(own, intermediates, &name, &[], now()).map_err(BadFile::refused)?;
        self.verify_client(self)
    }

    /// Checks that a running node can switch from this file to `next`. Peers and clients still trust the CAs of this
    /// file, so the two must accept each other, unless this one no longer works anyway.
    pub fn verify_successor(&self, next: &Endpoints, cluster: Option<&str>) -> Result<(), BadFile> {
        next.verify_node(cluster)?;
        if self.verify_client(next).and(next.verify_client(self)).is_err() && self.verify_node(cluster).is_ok() {
            return Err(BadFile::Refused(
                "it changes the CA in one step, so peers and clients would reject this node; rotate the CA with \
                 `kv-cli certs --new-authority`, or restart the node to use the file anyway"
                    .into(),
            ));
        }
        Ok(())
    }

    fn verify_client(&self, client: &Endpoints) -> Result<(), BadFile> {
        let (own, intermediates) = client.material.chain.split_first().ok_or(BadFile::NoKey)?;
        let verified = client_verifier(&self.trusted)?.verify_client_cert(own, intermediates, now());
        verified.map(drop).map_err(BadFile::refused)
    }
}

fn now() -> UnixTime {
    UnixTime::since_unix_epoch(net::wall())
}

/// Verifies client certificates, which are optional.
fn client_verifier(trusted: &Arc<RootCertStore>) -> Result<Arc<dyn ClientCertVerifier>, BadFile> {
    let verifier = WebPkiClientVerifier::builder_with_provider(trusted.clone(), provider());
    verifier.allow_unauthenticated().build().map_err(BadFile::authority)
}

#[expect(deprecated, reason = "building the other provider needs cmake and a second compiler")]
pub(super) fn provider() -> Arc<CryptoProvider> {
    // No P-384: the client chooses the group, and that one takes milliseconds per handshake.
    let kx_groups = vec![ring::kx_group::X25519, ring::kx_group::SECP256R1];
    let mut provider = CryptoProvider { kx_groups, ..ring::default_provider() };
    // Prefer AES-128 with SHA-256: it is as strong as those groups, and CPUs accelerate its hash.
    provider.cipher_suites.cold_sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    Arc::new(provider)
}
