//! The public certificate: an optional second server certificate for the HTTP and Redis ports.
//!
//! It replaces only the certificate that those ports present. Client certificates are still verified against the CAs of
//! the node's own file, so a public CA cannot issue logins.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::sign::{CertifiedKey, SingleCertAndKey};

use super::certificate::check_server;
use super::endpoints::provider;
use super::files::{self, BadFile, Sections};
use super::reload::Reloading;

/// The files in a directory of certbot's.
const CERTBOT: [&str; 2] = ["fullchain.pem", "privkey.pem"];

pub struct PublicCertificate(pub(super) Reloading<CertifiedKey>);

impl PublicCertificate {
    pub(super) fn new(path: PathBuf) -> PublicCertificate {
        PublicCertificate(Reloading::new(path, read))
    }

    pub fn path(&self) -> &Path {
        &self.0.path
    }

    /// Checks that the certificate can be served now. Its issuer is not verified, because only the clients know which
    /// CAs they trust.
    pub fn check(&self) -> Result<(), BadFile> {
        verify(&*self.key()?)
    }

    /// A copy of `server` that presents this certificate.
    pub(super) fn presented_by(&self, server: &ServerConfig) -> Result<Arc<ServerConfig>, BadFile> {
        let mut server = server.clone();
        server.cert_resolver = Arc::new(SingleCertAndKey::from(self.key()?));
        Ok(Arc::new(server))
    }

    fn key(&self) -> Result<Arc<CertifiedKey>, BadFile> {
        self.0.get(|text, _| {
            let Sections { before, key, after } = Sections::parse(text)?;
            let (chain, key) = ([before, after].concat(), key.ok_or(BadFile::NoKey)?);
            if chain.is_empty() {
                return Err(BadFile::Empty);
            }
            let key = CertifiedKey::from_der(chain, key, &provider()).map_err(BadFile::refused)?;
            verify(&key).map(|()| key)
        })
    }
}

fn verify(key: &CertifiedKey) -> Result<(), BadFile> {
    check_server(key.end_entity_cert().map_err(BadFile::refused)?).map_err(BadFile::Refused)
}

fn read(path: &Path) -> Result<String, BadFile> {
    match (path.is_dir(), fs::symlink_metadata(path.join(CERTBOT[0])).is_ok()) {
        (false, _) => files::read(path),
        (true, true) => files::concatenate(path, &CERTBOT),
        (true, false) => files::concatenate(path, &[files::CERTIFICATE, files::KEY]),
    }
}
