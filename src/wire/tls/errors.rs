//! Translates TLS errors into messages for operators.

use std::io;

use rustls::{AlertDescription, CertificateError, Error, ExtendedKeyPurpose};

const INVALID: &str = "is invalid; inspect it with `openssl x509 -text`, or issue one with `kv-cli certs`";
const DISTRUSTED: &str =
    "the peer does not trust the CA of our certificate; use a certificate from a CA that it trusts";

/// Whether a handshake failed because the peer expects a certificate from another CA.
pub fn is_distrust(error: &io::Error) -> bool {
    error.to_string() == DISTRUSTED
}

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
        Error::InvalidCertificate(error) => return format!("its certificate {}", defect(error)),
        Error::InconsistentKeys(_) => "its key does not match its first certificate; put that key's certificate first",
        Error::PeerIncompatible(_) => {
            "the peer has no TLS parameters in common with KV, which needs TLS 1.2 or 1.3 with X25519 or P-256"
        }
        Error::AlertReceived(alert) => match alert {
            Alert::CertificateExpired => "the peer rejected our certificate as expired; renew it, or check the clocks",
            Alert::UnknownCA | Alert::DecryptError => DISTRUSTED,
            Alert::CertificateRequired | Alert::NoCertificate => "the peer requires a client certificate",
            Alert::BadCertificate | Alert::UnsupportedCertificate | Alert::CertificateUnknown => {
                "the peer rejected our certificate; its log has the reason"
            }
            other => return format!("the peer aborted the TLS handshake: {other:?}"),
        },
        other => return format!("TLS failed: {other}"),
    };
    message.into()
}

/// What is wrong with a certificate, and how to correct it.
fn defect(error: &CertificateError) -> &'static str {
    match error {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "has expired, or an intermediate has; renew it, for example with `kv-cli certs --renew`"
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "is not valid yet; check the clocks of both machines"
        }
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "was issued by an untrusted CA; add that CA's certificate to the trusted ones, and put any intermediates \
             after the certificate"
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            "does not identify a node of this cluster; check the address and the cluster name"
        }
        CertificateError::InvalidPurposeContext { required: ExtendedKeyPurpose::ClientAuth, .. } => {
            "does not allow client authentication; reissue it with clientAuth in extendedKeyUsage"
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "does not allow server authentication; reissue it with extendedKeyUsage = serverAuth, clientAuth"
        }
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "has an unsupported signature; sign it with SHA-256 or SHA-384, using a CA whose key is ECDSA P-256 or \
             P-384, Ed25519, or RSA with at least 2048 bits"
        }
        CertificateError::BadEncoding => "is malformed; copy or issue it again",
        // rustls passes these on from its verifier, whose error type it does not export.
        CertificateError::Other(other) => match other.0.to_string().as_str() {
            "UnsupportedCertVersion" => {
                "is X.509 version 1; reissue it as version 3 by adding an extension, such as basicConstraints = \
                 CA:FALSE"
            }
            "CaUsedAsEndEntity" => {
                "is a CA certificate (CA:TRUE), as self-signed ones usually are; have a CA issue one with \
                 basicConstraints = CA:FALSE, for example with `kv-cli certs`"
            }
            "EndEntityUsedAsCa" => "has an issuer that is not a CA; reissue the issuer with basicConstraints = CA:TRUE",
            "PathLenConstraintViolated" | "MaximumPathDepthExceeded" => {
                "has more intermediates than its CAs allow; issue it from a CA closer to the root"
            }
            "NameConstraintViolation" => {
                "has a name that its CA may not issue; use a CA whose name constraints permit all its names"
            }
            "UnsupportedCriticalExtension" => "has an unsupported critical extension; reissue it without that one",
            _ => INVALID,
        },
        _ => INVALID,
    }
}
