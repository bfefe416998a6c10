//! The cluster's certificate authority (CA), which issues node, administrator and user certificates.
//!
//! Rotation has two steps. First the old CA cross-signs its [successor](Authority::successor). Files issued then carry
//! the cross-signed certificate and trust both CAs, so old and new files interoperate. Once every file is replaced, the
//! old CA is [retired](Authority::retire).

use std::ops::Range;
use std::time::SystemTime;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, Error, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose,
};
use xxhash_rust::xxh3::xxh3_64;

use super::Holder;
use super::certificate::parse;
use super::files::Material;

const END: &str = "-----END CERTIFICATE-----\n";

/// A CA. All fields are PEM.
pub struct Authority {
    pub key: String,
    /// The trusted roots: this CA's certificate, then its predecessor's until that is retired.
    pub believed: String,
    /// This CA's certificate, cross-signed by its predecessor; empty if there is none.
    pub vouched: String,
}

impl Authority {
    /// Creates a self-signed CA. Fails if the system has no random source.
    pub fn new(valid: Range<SystemTime>) -> Result<Authority, Error> {
        let key = generate_key()?;
        let believed = ca_parameters(&key, valid).self_signed(&key)?.pem();
        Ok(Authority { key: key.serialize_pem(), believed, vouched: String::new() })
    }

    /// Creates a new CA, cross-signed by this one. Fails if this one is corrupt.
    pub fn successor(&self, valid: Range<SystemTime>) -> Result<Authority, Error> {
        let next = Authority::new(valid.clone())?;
        let key = KeyPair::from_pem(&next.key)?;
        let vouched = ca_parameters(&key, valid).signed_by(&key, &self.issuer()?)?.pem();
        Ok(Authority { key: next.key, believed: next.believed + &self.believed, vouched })
    }

    /// Stops trusting the predecessor.
    pub fn retire(&mut self) {
        self.believed = self.believed.split_inclusive(END).take(1).collect();
        self.vouched.clear();
    }

    /// Whether the key matches the first certificate. If not, nothing that it signs would be trusted.
    pub fn has_its_key(&self) -> bool {
        let (Ok(key), Ok(believed)) = (KeyPair::from_pem(&self.key), Material::parse(&self.believed)) else {
            return false;
        };
        let own = believed.authorities.first().and_then(|own| parse(own));
        own.is_some_and(|own| own.public_key().subject_public_key.data == key.public_key_raw())
    }

    /// Issues a complete PEM file with a new key. Fails if a name is invalid in a certificate or the CA is corrupt.
    pub fn issue(&self, holder: &Holder, valid: Range<SystemTime>) -> Result<String, Error> {
        let mut parameters = base_parameters(&holder.name, valid);
        parameters.subject_alt_names = CertificateParams::new(holder.aliases.clone())?.subject_alt_names;
        parameters.is_ca = IsCa::ExplicitNoCa;
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        parameters.extended_key_usages.extend(holder.is_node(None).then_some(ExtendedKeyUsagePurpose::ServerAuth));
        let key = generate_key()?;
        let certificate = parameters.signed_by(&key, &self.issuer()?)?;
        Ok(certificate.pem() + &self.vouched + &key.serialize_pem() + &self.believed)
    }

    fn issuer(&self) -> Result<Issuer<'static, KeyPair>, Error> {
        Issuer::from_ca_cert_pem(&self.believed, KeyPair::from_pem(&self.key)?)
    }
}

/// Uses P-256, which every client supports. A P-384 signature, the default, costs many times as much, and any
/// unauthenticated client can trigger one.
fn generate_key() -> Result<KeyPair, Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

fn ca_parameters(key: &KeyPair, valid: Range<SystemTime>) -> CertificateParams {
    // Verifiers look up a CA by name, so each name must be unique.
    let mut parameters = base_parameters(&format!("KV authority {:016x}", xxh3_64(key.public_key_raw())), valid);
    // Allows one intermediate: the cross-signed successor.
    parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(1));
    parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    parameters
}

fn base_parameters(name: &str, valid: Range<SystemTime>) -> CertificateParams {
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name = DistinguishedName::new();
    parameters.distinguished_name.push(DnType::CommonName, name);
    (parameters.not_before, parameters.not_after) = (valid.start.into(), valid.end.into());
    parameters.use_authority_key_identifier_extension = true;
    parameters
}
