//! An authority of a cluster's own: it makes the files that nodes and programs prove themselves with.
//!
//! It is replaced in two steps. First the old one vouches for its [successor](Authority::successor), and files carry that word and believe both:
//! who has an old file and who has a new one take each other. When all have new ones, the old authority is [retired](Authority::retire).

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

/// How a certificate ends in PEM.
const END: &str = "-----END CERTIFICATE-----\n";

/// An authority, in PEM.
pub struct Authority {
    /// What it signs with.
    pub key: String,
    /// Whom to believe: its certificate, and that of its predecessor until that is retired.
    pub believed: String,
    /// Its certificate as its predecessor has signed it; empty if there is none.
    pub vouched: String,
}

impl Authority {
    /// A new one.
    ///
    /// # Errors
    /// If the system has no randomness.
    pub fn new(valid: Range<SystemTime>) -> Result<Authority, Error> {
        let key = draw()?;
        let believed = of_authority(&key, valid).self_signed(&key)?.pem();
        Ok(Authority { key: key.serialize_pem(), believed, vouched: String::new() })
    }

    /// A new one that all believe who believe this one.
    ///
    /// # Errors
    /// If this one is damaged.
    pub fn successor(&self, valid: Range<SystemTime>) -> Result<Authority, Error> {
        let next = Authority::new(valid.clone())?;
        let key = KeyPair::from_pem(&next.key)?;
        let vouched = of_authority(&key, valid).signed_by(&key, &self.issuer()?)?.pem();
        Ok(Authority { key: next.key, believed: next.believed + &self.believed, vouched })
    }

    /// Forgets its predecessor.
    pub fn retire(&mut self) {
        self.believed = self.believed.split_inclusive(END).take(1).collect();
        self.vouched.clear();
    }

    /// Whether the key is that of the first certificate: otherwise nobody would believe what it signs.
    pub fn has_its_key(&self) -> bool {
        let (Ok(key), Ok(believed)) = (KeyPair::from_pem(&self.key), Material::parse(&self.believed)) else {
            return false;
        };
        let own = believed.authorities.first().and_then(|own| parse(own));
        own.is_some_and(|own| own.public_key().subject_public_key.data == key.public_key_raw())
    }

    /// A whole file, with a new key.
    ///
    /// # Errors
    /// If a name cannot stand in a certificate, or the authority is damaged.
    pub fn issue(&self, holder: &Holder, valid: Range<SystemTime>) -> Result<String, Error> {
        let mut parameters = named(&holder.name, valid);
        parameters.subject_alt_names = CertificateParams::new(holder.aliases.clone())?.subject_alt_names;
        parameters.is_ca = IsCa::ExplicitNoCa;
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        parameters.extended_key_usages.extend(holder.is_node(None).then_some(ExtendedKeyUsagePurpose::ServerAuth));
        let key = draw()?;
        let certificate = parameters.signed_by(&key, &self.issuer()?)?;
        Ok(certificate.pem() + &self.vouched + &key.serialize_pem() + &self.believed)
    }

    fn issuer(&self) -> Result<Issuer<'static, KeyPair>, Error> {
        Issuer::from_ca_cert_pem(&self.believed, KeyPair::from_pem(&self.key)?)
    }
}

/// On P-256, which every client knows. A signature on P-384, the default, costs many times as much, and any stranger can ask for one.
fn draw() -> Result<KeyPair, Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

fn of_authority(key: &KeyPair, valid: Range<SystemTime>) -> CertificateParams {
    // Programs look for an authority by its name, so no two have the same.
    let mut parameters = named(&format!("KV authority {:016x}", xxh3_64(key.public_key_raw())), valid);
    // One may stand below it: its successor.
    parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(1));
    parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    parameters
}

fn named(name: &str, valid: Range<SystemTime>) -> CertificateParams {
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name = DistinguishedName::new();
    parameters.distinguished_name.push(DnType::CommonName, name);
    (parameters.not_before, parameters.not_after) = (valid.start.into(), valid.end.into());
    parameters.use_authority_key_identifier_extension = true;
    parameters
}
