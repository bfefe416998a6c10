//! Reads the PEM file: the certificate chain, the key, and then the trusted CAs.
//!
//! A directory with `tls.crt`, `tls.key` and `ca.crt`, as Kubernetes mounts a secret, reads as their concatenation.
//! Without the first two, it reads as its `tls.pem`, or else as `ca.crt` alone.

use std::fs;
use std::io;
use std::path::Path;

use rustls::pki_types::pem::{self, PemObject, SectionKind};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

pub(super) const CERTIFICATE: &str = "tls.crt";
pub(super) const KEY: &str = "tls.key";
const AUTHORITIES: &str = "ca.crt";
const COMBINED: &str = "tls.pem";

/// Why a PEM file cannot be used.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BadFile {
    #[error("{0}")]
    Unreadable(String),
    #[error("it has no certificate (-----BEGIN CERTIFICATE-----); a DER or PKCS#12 file must be converted to PEM")]
    Empty,
    /// The key is encrypted with a passphrase.
    #[error(
        "its key is encrypted with a passphrase, which is not supported; decrypt it: openssl pkey -in OLD -out NEW"
    )]
    Locked,
    #[error("it has no key (-----BEGIN PRIVATE KEY-----) for its certificate; append the key")]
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
            // The only error that loading a key reports.
            rustls::Error::General(_) => "its key is damaged or of an unsupported type; use ECDSA P-256 or P-384, \
                Ed25519, or RSA with 2048 to 4096 bits"
                .into(),
            other => super::errors::describe(&other),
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
    let has = |name| fs::symlink_metadata(path.join(name)).is_ok();
    match path.is_dir() {
        false => read_file(path).map_err(BadFile::Unreadable),
        true if has(CERTIFICATE) || has(KEY) => concatenate(path, &[CERTIFICATE, KEY, AUTHORITIES]),
        true if has(COMBINED) => concatenate(path, &[COMBINED]),
        true => concatenate(path, &[AUTHORITIES]),
    }
}

pub(super) fn concatenate(directory: &Path, names: &[&str]) -> Result<String, BadFile> {
    let read = |name: &&str| read_file(&directory.join(name)).map_err(|reason| format!("{name}: {reason}"));
    names.iter().map(read).collect::<Result<_, _>>().map_err(BadFile::Unreadable)
}

fn read_file(path: &Path) -> Result<String, String> {
    fs::read(path).map(|bytes| normalize(&bytes)).map_err(|error| match error.kind() {
        io::ErrorKind::PermissionDenied => {
            "permission denied; make it readable by the user that runs this program, with chown, or chgrp and chmod 640"
                .into()
        }
        _ => error.to_string().split(" (os error").next().unwrap_or_default().to_lowercase(),
    })
}

/// Normalizes line endings and whitespace. PEM is ASCII, so dropping other bytes and NULs also decodes UTF-16.
fn normalize(bytes: &[u8]) -> String {
    let text: String = bytes.iter().filter(|byte| byte.is_ascii() && **byte != 0).copied().map(char::from).collect();
    // `cat` joins these two lines if a file does not end with a newline.
    let text = text.replace("----------BEGIN ", "-----\n-----BEGIN ");
    text.split(['\n', '\r']).map(str::trim).filter(|line| !line.is_empty()).flat_map(|line| [line, "\n"]).collect()
}

/// A file's first key, and the certificates before and after it.
pub(super) struct Sections {
    pub before: Vec<CertificateDer<'static>>,
    pub key: Option<PrivateKeyDer<'static>>,
    pub after: Vec<CertificateDer<'static>>,
}

impl Sections {
    pub fn parse(text: &str) -> Result<Sections, BadFile> {
        // The PKCS#8 label, and the header of OpenSSL's traditional format.
        if text.contains("BEGIN ENCRYPTED PRIVATE KEY") || text.contains("Proc-Type: 4,ENCRYPTED") {
            return Err(BadFile::Locked);
        }
        let (mut before, mut key, mut after) = (vec![], None, vec![]);
        for section in <(SectionKind, Vec<u8>)>::pem_slice_iter(text.as_bytes()) {
            match section.map_err(invalid_pem)? {
                (SectionKind::Certificate, der) if key.is_none() => before.push(CertificateDer::from(der)),
                (SectionKind::Certificate, der) => after.push(CertificateDer::from(der)),
                (kind, der) => key = key.or(PrivateKeyDer::from_pem(kind, der)),
            }
        }
        match key {
            None if before.is_empty() => Err(BadFile::Empty),
            key => Ok(Sections { before, key, after }),
        }
    }
}

fn invalid_pem(error: pem::Error) -> BadFile {
    let reason = match error {
        pem::Error::MissingSectionEnd { .. } => "a section has no -----END line",
        pem::Error::IllegalSectionStart { .. } => "a -----BEGIN line is damaged",
        _ => "a section is not valid base64",
    };
    BadFile::Refused(format!("invalid PEM: {reason}; copy the whole file again, with its line breaks"))
}

impl Material {
    pub(super) fn parse(text: &str) -> Result<Material, BadFile> {
        let Sections { before, key, after } = Sections::parse(text)?;
        match key {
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
            (&KEY.replace("AAAA", "Proc-Type: 4,ENCRYPTED\nAAAA"), BadFile::Locked),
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
            text.replace("-\n-", "--").into(),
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

    #[test]
    fn a_folder_may_have_only_the_cas_or_one_combined_file() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("ca.crt"), CERTIFICATE).unwrap();
        assert_eq!(read(folder.path()), Ok(CERTIFICATE.into()));
        let combined = [CERTIFICATE, KEY, CERTIFICATE].concat();
        fs::write(folder.path().join("tls.pem"), &combined).unwrap();
        assert_eq!(read(folder.path()), Ok(combined));
    }
}
