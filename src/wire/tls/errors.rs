//! Translates TLS errors into messages for operators.

use std::io;

use rustls::{AlertDescription, CertificateError, Error};

/// Rewrites the message of a TLS error. Other errors pass through.
pub fn explain(error: io::Error) -> io::Error {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        Some(inner) => io::Error::new(error.kind(), describe(inner)),
        None => error,
    }
}

pub(super) fn describe(error: &Error) -> String {
    use AlertDescription as Alert;
    let message = match error {
        Error::InvalidMessage(_) => {
            "the peer does not use TLS; a node needs a certificate (`tls` in its configuration)"
        }
        Error::InvalidCertificate(error) => match error {
            CertificateError::Expired | CertificateError::ExpiredContext { .. } => "its certificate has expired",
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
                "its certificate is not valid yet; check the clocks of both machines"
            }
            CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                "its certificate was issued by an untrusted CA"
            }
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
                "its certificate does not identify a node of this cluster"
            }
            CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
                "its certificate has the wrong key usage; a node cannot use a client certificate"
            }
            other => return format!("its certificate is invalid: {other}"),
        },
        Error::AlertReceived(alert) => match alert {
            Alert::CertificateExpired => "the peer rejected our certificate as expired",
            Alert::UnknownCA | Alert::DecryptError => "the peer does not trust the CA of our certificate",
            Alert::CertificateRequired | Alert::NoCertificate => "the peer requires a client certificate",
            Alert::BadCertificate | Alert::UnsupportedCertificate | Alert::CertificateUnknown => {
                "the peer rejected our certificate"
            }
            other => return format!("the peer aborted the TLS handshake: {other:?}"),
        },
        other => return format!("TLS failed: {other}"),
    };
    message.into()
}
