//! Why a handshake failed, in words that say what to look at.

use std::io;

use rustls::{AlertDescription, CertificateError, Error};

/// Puts what went wrong in TLS into words; other errors stay as they are.
pub fn explain(error: io::Error) -> io::Error {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        Some(inner) => io::Error::new(error.kind(), words(inner)),
        None => error,
    }
}

pub(super) fn words(error: &Error) -> String {
    use AlertDescription as Alert;
    let told = match error {
        Error::InvalidMessage(_) => "it speaks no TLS: a node does once its file names a certificate (tls)",
        Error::InvalidCertificate(error) => match error {
            CertificateError::Expired | CertificateError::ExpiredContext { .. } => "its certificate has expired",
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
                "its certificate is not valid yet; look at the clocks of both machines"
            }
            CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                "its certificate is of an authority that is not believed here"
            }
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
                "its certificate is not that of a node of this cluster"
            }
            CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
                "its certificate is for another purpose: an application's is none for a node"
            }
            other => return format!("its certificate is not believed: {other}"),
        },
        Error::AlertReceived(alert) => match alert {
            Alert::CertificateExpired => "it says that the certificate shown to it has expired",
            Alert::UnknownCA | Alert::DecryptError => {
                "it does not believe the authority of the certificate shown to it"
            }
            Alert::CertificateRequired | Alert::NoCertificate => "it wants a certificate",
            Alert::BadCertificate | Alert::UnsupportedCertificate | Alert::CertificateUnknown => {
                "it does not believe the certificate shown to it"
            }
            other => return format!("it ended the handshake: {other:?}"),
        },
        other => return format!("TLS failed: {other}"),
    };
    told.into()
}
