//! What a certificate says: whose it is, and until when.

use std::net::IpAddr;

use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;

use super::{Tls, admin_name, node_name};
use crate::wire::net::{self, Stream};

/// Whose a certificate is.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Holder {
    /// Its common name: that of a user.
    pub name: String,
    /// Its alternative names: hosts, addresses, and what makes it a node's or an administrator's.
    pub aliases: Vec<String>,
}

impl Holder {
    /// A node of a cluster, which browsers and foreign clients reach by these names and addresses.
    pub fn node(cluster: &str, hosts: &[String]) -> Holder {
        let own = node_name(Some(cluster));
        Holder { name: hosts.first().unwrap_or(&own).clone(), aliases: [&[node_name(None), own], hosts].concat() }
    }

    /// Who may do everything in a cluster.
    pub fn admin(cluster: &str) -> Holder {
        Holder { name: "admin".into(), aliases: vec![admin_name(cluster)] }
    }

    /// A user.
    pub fn user(name: &str) -> Holder {
        Holder { name: name.into(), aliases: vec![] }
    }

    /// Whether it is a node of this cluster; of any, if none is named.
    pub fn is_node(&self, cluster: Option<&str>) -> bool {
        self.aliases.contains(&node_name(cluster))
    }

    /// Whether it may do everything in this cluster. A node may: its links reach all data anyway.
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
    /// Who is at the other end, if it has shown a certificate. The handshake has verified that.
    pub fn holder(&self) -> Option<Holder> {
        let Stream::Encrypted(encrypted) = self else { return None };
        Holder::of(encrypted.get_ref().1.peer_certificates()?.first()?)
    }
}

impl Tls {
    /// Whose the file is, if it has a certificate of its own.
    pub fn holder(&self) -> Option<Holder> {
        Holder::of(self.sides().ok()?.material.chain.first()?)
    }

    /// Seconds until the certificate that was read last ends, or one that vouches for it; negative afterwards. Asks no disk.
    pub fn left_s(&self) -> Option<i64> {
        let sides = self.known().sides.clone()?;
        let ends = |certificate: &X509Certificate| certificate.validity().not_after.timestamp();
        let chain: Vec<_> = sides.material.chain.iter().filter_map(|certificate| parse(certificate)).collect();
        let authorities = sides.material.authorities.iter().filter_map(|authority| parse(authority));
        let vouching = authorities.filter(|authority| chain.iter().any(|own| own.issuer() == authority.subject()));
        let end = chain.iter().map(ends).chain(vouching.map(|authority| ends(&authority)).max()).min()?;
        Some(end - net::wall().as_secs() as i64)
    }
}
