//! Reads the PEM file: the certificate chain, the key, and then the trusted CAs.
//!
//! A directory with `tls.crt`, `tls.key` and `ca.crt`, as Kubernetes mounts a secret, reads as their concatenation.

use std::fs;
use std::io;
use std::path::Path;

use rustls::pki_types::pem::{PemObject, SectionKind};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

const PARTS: [&str; 3] = ["tls.crt", "tls.key", "ca.crt"];

/// Why a PEM file cannot be used.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BadFile {
    #[error("{0}")]
    Unreadable(String),
    #[error("it has no certificate (-----BEGIN CERTIFICATE-----)")]
    Empty,
    /// The key is encrypted with a passphrase.
    #[error(
        "its key is encrypted with a passphrase, which is not supported; decrypt it: openssl pkey -in OLD -out NEW"
    )]
    Locked,
    #[error("it has no key (-----BEGIN PRIVATE KEY-----) for its certificate")]
    NoKey,
    #[error("no certificate precedes its key; the order is: certificate, key, trusted CAs")]
    NoCertificate,
    #[error("no CA certificate follows its key; the order is: certificate, key, trusted CAs")]
    NoAuthority,
    /// A CA certificate is invalid.
    #[error("it has an invalid CA certificate: {0}")]
    Authority(String),
    /// The file is corrupt, or its certificate is unusable with its key or for its purpose.
    #[error("{0}")]
    Refused(String),
}

impl BadFile {
    pub(super) fn authority(error: impl ToString) -> BadFile {
        BadFile::Authority(error.to_string())
    }

    pub(super) fn refused(error: rustls::Error) -> BadFile {
        BadFile::Refused(match error {
            rustls::Error::InconsistentKeys(_) => "its key does not match its first certificate".into(),
            other => format!("certificate and key cannot be used: {other}"),
        })
    }

    pub(super) fn of(self, path: &Path) -> io::Error {
        io::Error::other(format!("{}: {self}", path.display()))
    }
}

#[derive(Debug)]
pub(super) struct Material {
    /// The file's own certificate, then any intermediates.
    pub chain: Vec<CertificateDer<'static>>,
    /// `None` for a client that authenticates with a secret.
    pub key: Option<PrivateKeyDer<'static>>,
    pub authorities: Vec<CertificateDer<'static>>,
}

/// Reads the file, or concatenates the directory's files.
pub fn read(path: &Path) -> Result<String, BadFile> {
    let read = |path: &Path| fs::read(path).map(|bytes| normalize(&bytes));
    let text = match path.is_dir() {
        true => PARTS.map(|part| read(&path.join(part)).map_err(|error| (part, error))).into_iter().collect(),
        false => read(path).map_err(|error| ("", error)),
    };
    text.map_err(|(part, error)| {
        let reason = error.to_string();
        let reason = reason.split(" (os error").next().unwrap_or_default().to_lowercase();
        BadFile::Unreadable(if part.is_empty() { reason } else { format!("{part}: {reason}") })
    })
}

/// Normalizes line endings and whitespace. PEM is ASCII, so dropping other bytes and NULs also decodes UTF-16.
fn normalize(bytes: &[u8]) -> String {
    let text: String = bytes.iter().filter(|byte| byte.is_ascii() && **byte != 0).copied().map(char::from).collect();
    text.split(['\n', '\r']).map(str::trim).filter(|line| !line.is_empty()).flat_map(|line| [line, "\n"]).collect()
}

impl Material {
    pub(super) fn parse(text: &str) -> Result<Material, BadFile> {
        let (mut before, mut key, mut after) = (vec![], None, vec![]);
        for section in <(SectionKind, Vec<u8>)>::pem_slice_iter(text.as_bytes()) {
            let (kind, der) = section.map_err(|error| BadFile::Refused(format!("invalid PEM: {error}")))?;
            match kind {
                SectionKind::Certificate if key.is_none() => before.push(CertificateDer::from(der)),
                SectionKind::Certificate => after.push(CertificateDer::from(der)),
                kind => key = key.or(PrivateKeyDer::from_pem(kind, der)),
            }
        }
        match key {
            None if text.contains("ENCRYPTED PRIVATE KEY") => Err(BadFile::Locked),
            None if before.is_empty() => Err(BadFile::Empty),
            None => Ok(Material { chain: vec![], key, authorities: before }),
            Some(_) if before.is_empty() => Err(BadFile::NoCertificate),
            Some(_) if after.is_empty() => Err(BadFile::NoAuthority),
            Some(_) => Ok(Material { chain: before, key, authorities: after }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CERTIFICATE: &str = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
    const KEY: &str = "-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----\n";

    fn counts(text: &str) -> Result<(usize, bool, usize), BadFile> {
        let material = Material::parse(text)?;
        Ok((material.chain.len(), material.key.is_some(), material.authorities.len()))
    }

    #[test]
    fn order_separates_chain_from_cas() {
        assert_eq!(counts(&[CERTIFICATE, CERTIFICATE, KEY, CERTIFICATE].concat()), Ok((2, true, 1)));
        assert_eq!(counts(CERTIFICATE), Ok((0, false, 1)));
        for (text, wrong) in [
            ("", BadFile::Empty),
            (KEY, BadFile::NoCertificate),
            (&[KEY, CERTIFICATE].concat(), BadFile::NoCertificate),
            (&[CERTIFICATE, KEY].concat(), BadFile::NoAuthority),
            (&KEY.replace("PRIVATE", "ENCRYPTED PRIVATE"), BadFile::Locked),
        ] {
            assert_eq!(counts(text), Err(wrong), "{text}");
        }
    }

    #[test]
    fn encodings_and_line_endings_are_normalized() {
        let text = [CERTIFICATE, KEY, CERTIFICATE].concat();
        let utf16 = |text: &str| Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
        for saved in [
            text.replace('\n', "\r\n").into(),
            text.replace('\n', "\r").into(),
            format!("\u{feff}{text}").into(),
            text.replace('\n', " \n\n  ").into(),
            utf16(&format!("\u{feff}{text}")),
        ] {
            assert_eq!(normalize(&saved), text);
        }
    }

    #[test]
    fn a_folder_reads_like_a_file() {
        let folder = tempfile::tempdir().unwrap();
        for (name, text) in [("tls.crt", CERTIFICATE), ("tls.key", KEY)] {
            fs::write(folder.path().join(name), text).unwrap();
        }
        assert_eq!(read(folder.path()), Err(BadFile::Unreadable("ca.crt: no such file or directory".into())));
        fs::write(folder.path().join("ca.crt"), CERTIFICATE).unwrap();
        assert_eq!(read(folder.path()), Ok([CERTIFICATE, KEY, CERTIFICATE].concat()));
    }
}
