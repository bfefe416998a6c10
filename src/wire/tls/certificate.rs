//! Reads the identity and expiry time from X.509 certificates.

use std::net::IpAddr;

use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;

use super::{Tls, admin_name, node_name};
use crate::wire::net::{self, Stream};

/// The subject of a certificate.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Holder {
    /// The common name, which is the user name.
    pub name: String,
    /// Subject alternative names: hosts, IP addresses, and the names that mark a node or administrator.
    pub aliases: Vec<String>,
}

impl Holder {
    /// A node. `hosts` are the names and addresses that browsers and third-party clients verify.
    pub fn node(cluster: &str, hosts: &[String]) -> Holder {
        let own = node_name(Some(cluster));
        Holder { name: hosts.first().unwrap_or(&own).clone(), aliases: [&[node_name(None), own], hosts].concat() }
    }

    pub fn admin(cluster: &str) -> Holder {
        Holder { name: "admin".into(), aliases: vec![admin_name(cluster)] }
    }

    pub fn user(name: &str) -> Holder {
        Holder { name: name.into(), aliases: vec![] }
    }

    /// Whether the subject is a node of this cluster, or of any cluster for `None`.
    pub fn is_node(&self, cluster: Option<&str>) -> bool {
        self.aliases.contains(&node_name(cluster))
    }

    /// Whether the subject has every permission in this cluster. Nodes do, because their links reach all data anyway.
    pub fn is_admin(&self, cluster: &str) -> bool {
        self.aliases.contains(&admin_name(cluster)) || self.is_node(Some(cluster))
    }

    fn of(certificate: &[u8]) -> Option<Holder> {
        let certificate = parse(certificate)?;
        let name = certificate.subject().iter_common_name().last().and_then(|name| name.as_str().ok());
        let aliases = certificate.subject_alternative_name().ok()?;
        let aliases =
            aliases.iter().flat_map(|aliases| &aliases.value.general_names).filter_map(|alias| match *alias {
                GeneralName::DNSName(host) => Some(host.to_ascii_lowercase()),
                GeneralName::IPAddress(&[a, b, c, d]) => Some(IpAddr::from([a, b, c, d]).to_string()),
                GeneralName::IPAddress(bytes) => Some(IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?).to_string()),
                _ => None,
            });
        Some(Holder { name: name.unwrap_or_default().into(), aliases: aliases.collect() })
    }
}

pub(super) fn parse(certificate: &[u8]) -> Option<X509Certificate<'_>> {
    x509_parser::parse_x509_certificate(certificate).ok().map(|(_, certificate)| certificate)
}

impl Stream {
    /// The subject of the peer's certificate, if it presented one. The TLS handshake has verified it.
    pub fn holder(&self) -> Option<Holder> {
        let Stream::Encrypted(encrypted) = self else { return None };
        Holder::of(encrypted.get_ref().1.peer_certificates()?.first()?)
    }
}

impl Tls {
    /// The subject of the file's own certificate, if it has one.
    pub fn holder(&self) -> Option<Holder> {
        Holder::of(self.endpoints().ok()?.material.chain.first()?)
    }

    /// Seconds until the loaded certificate or one of its issuers expires; negative afterwards. Does no I/O.
    pub fn left_s(&self) -> Option<i64> {
        let endpoints = self.state().endpoints.clone()?;
        let ends = |certificate: &X509Certificate| certificate.validity().not_after.timestamp();
        let chain: Vec<_> = endpoints.material.chain.iter().filter_map(|certificate| parse(certificate)).collect();
        let authorities = endpoints.material.authorities.iter().filter_map(|authority| parse(authority));
        let issuers = authorities.filter(|authority| chain.iter().any(|own| own.issuer() == authority.subject()));
        let end = chain.iter().map(ends).chain(issuers.map(|authority| ends(&authority)).max()).min()?;
        Some(end - net::wall().as_secs() as i64)
    }
}
