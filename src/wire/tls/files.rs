//! The file that everything stands in: certificates, the key, and then the authorities to believe.
//!
//! Or a folder with `tls.crt`, `tls.key` and `ca.crt`, as Kubernetes mounts a secret. Together they read like that file.

use std::fs;
use std::io;
use std::path::Path;

use rustls::pki_types::pem::{PemObject, SectionKind};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// The parts of a folder, in the order of a file.
const PARTS: [&str; 3] = ["tls.crt", "tls.key", "ca.crt"];

/// Why a file of certificates cannot be used.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BadFile {
    /// It cannot be read.
    #[error("{0}")]
    Unreadable(String),
    /// It holds no certificate at all.
    #[error("it has no certificate (-----BEGIN CERTIFICATE-----)")]
    Empty,
    /// A key that only opens with a passphrase.
    #[error(
        "its key is locked by a passphrase, which nobody could type; write it without one: openssl pkey -in OLD -out NEW"
    )]
    Locked,
    /// A node must prove itself.
    #[error("it has no key (-----BEGIN PRIVATE KEY-----), without which it proves nothing")]
    NoKey,
    /// The order tells what a certificate is for.
    #[error("no certificate stands before its key; the order is: own certificate, key, authorities to believe")]
    NoCertificate,
    /// Nobody could be believed.
    #[error("no authority stands behind its key; the order is: own certificate, key, authorities to believe")]
    NoAuthority,
    /// A certificate behind the key that is none of an authority.
    #[error("an authority in it cannot be used: {0}")]
    Authority(String),
    /// Certificate and key are of no use together.
    #[error("{0}")]
    Refused(String),
}

impl BadFile {
    pub(super) fn authority(error: impl ToString) -> BadFile {
        BadFile::Authority(error.to_string())
    }

    pub(super) fn refused(error: rustls::Error) -> BadFile {
        BadFile::Refused(match error {
            rustls::Error::InconsistentKeys(_) => "its key belongs to another certificate than the first one".into(),
            other => format!("certificate and key cannot be used: {other}"),
        })
    }

    pub(super) fn of(self, path: &Path) -> io::Error {
        io::Error::other(format!("{}: {self}", path.display()))
    }
}

/// What a file holds.
#[derive(Debug)]
pub(super) struct Material {
    /// The own certificate, and those between it and its authority.
    pub chain: Vec<CertificateDer<'static>>,
    /// None for an application that names itself otherwise.
    pub key: Option<PrivateKeyDer<'static>>,
    /// Whose certificates are believed.
    pub authorities: Vec<CertificateDer<'static>>,
}

/// Reads the file, or the parts of the folder.
pub fn read(path: &Path) -> Result<String, BadFile> {
    let read = |path: &Path| fs::read(path).map(|bytes| plain(&bytes));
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

/// The lines of a file, however an editor saved them: what belongs there is ASCII, in UTF-16 with zeros between.
fn plain(bytes: &[u8]) -> String {
    let text: String = bytes.iter().filter(|byte| byte.is_ascii() && **byte != 0).copied().map(char::from).collect();
    text.split(['\n', '\r']).map(str::trim).filter(|line| !line.is_empty()).flat_map(|line| [line, "\n"]).collect()
}

impl Material {
    pub(super) fn parse(text: &str) -> Result<Material, BadFile> {
        let (mut before, mut key, mut behind) = (vec![], None, vec![]);
        for section in <(SectionKind, Vec<u8>)>::pem_slice_iter(text.as_bytes()) {
            let (kind, der) = section.map_err(|error| BadFile::Refused(format!("it is damaged: {error}")))?;
            match kind {
                SectionKind::Certificate if key.is_none() => before.push(CertificateDer::from(der)),
                SectionKind::Certificate => behind.push(CertificateDer::from(der)),
                kind => key = key.or(PrivateKeyDer::from_pem(kind, der)),
            }
        }
        match key {
            None if text.contains("ENCRYPTED PRIVATE KEY") => Err(BadFile::Locked),
            None if before.is_empty() => Err(BadFile::Empty),
            None => Ok(Material { chain: vec![], key, authorities: before }),
            Some(_) if before.is_empty() => Err(BadFile::NoCertificate),
            Some(_) if behind.is_empty() => Err(BadFile::NoAuthority),
            Some(_) => Ok(Material { chain: before, key, authorities: behind }),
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
    fn the_order_tells_what_a_certificate_is_for() {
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
    fn editors_and_mail_change_nothing() {
        let text = [CERTIFICATE, KEY, CERTIFICATE].concat();
        let utf16 = |text: &str| Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
        for saved in [
            text.replace('\n', "\r\n").into(),
            text.replace('\n', "\r").into(),
            format!("\u{feff}{text}").into(),
            text.replace('\n', " \n\n  ").into(),
            utf16(&format!("\u{feff}{text}")),
        ] {
            assert_eq!(plain(&saved), text);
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
