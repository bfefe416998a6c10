//! Reads the identity and expiry time from X.509 certificates, and checks what chain verification leaves out.

use std::net::IpAddr;

use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;

use super::files::Material;
use super::{Tls, admin_name, node_name};
use crate::net::{self, Stream};

const MALFORMED: &str = "its certificate is malformed; copy or issue it again";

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
        let (_, endpoints) = self.0.file.state().loaded.clone()?;
        let chain = endpoints.material.chain.iter().filter_map(|certificate| parse(certificate));
        let end = chain.map(|certificate| expiry(&certificate)).chain(authority_expiry(&endpoints.material)).min()?;
        Some(end - now_s())
    }
}

/// Checks a node certificate for the names that peers and clients require, and for the defects that only HTTP and Redis
/// clients reject.
pub(super) fn check_node(material: &Material, cluster: Option<&str>) -> Result<(), String> {
    let own = material.chain.first().and_then(|own| Some((parse(own)?, Holder::of(own)?)));
    let (certificate, holder) = own.ok_or(MALFORMED)?;
    // Peers compare the names exactly, so a wildcard does not count.
    let is_cluster_name = |name: &String| name.strip_prefix("node.").is_some_and(|rest| rest.ends_with(".kv.internal"));
    let has_cluster = cluster.map_or_else(|| holder.aliases.iter().any(is_cluster_name), |_| holder.is_node(cluster));
    if !(holder.is_node(None) && has_cluster) {
        let specific = cluster.map_or_else(|| "node.CLUSTER.kv.internal".into(), |_| node_name(cluster));
        let found = if holder.aliases.is_empty() { "none".into() } else { holder.aliases.join(", ") };
        return Err(format!(
            "its certificate does not identify a node of this cluster: it needs the DNS names {} and {specific} in \
             subjectAltName, and has {found}; issue one with `kv-cli certs`",
            node_name(None)
        ));
    }
    if authority_expiry(material).is_some_and(|end| end < now_s()) {
        return Err("the certificate of its CA has expired; renew it, or run `kv-cli certs --new-authority`".into());
    }
    check_key_usage(&certificate)
}

/// Checks a certificate that is only presented to HTTP and Redis clients.
pub(super) fn check_server(der: &[u8]) -> Result<(), String> {
    let (certificate, holder) = parse(der).zip(Holder::of(der)).ok_or(MALFORMED)?;
    let purposes = certificate.extended_key_usage().ok().flatten();
    let defect = if expiry(&certificate) < now_s() {
        "has expired; renew it"
    } else if certificate.validity().not_before.timestamp() > now_s() {
        "is not valid yet; check this machine's clock"
    } else if purposes.is_some_and(|purposes| !purposes.value.server_auth) {
        "does not allow server authentication; reissue it with serverAuth in extendedKeyUsage"
    } else if holder.aliases.is_empty() {
        "names no host; reissue it with the names that clients connect to in subjectAltName"
    } else {
        return check_key_usage(&certificate);
    };
    Err(format!("its certificate {defect}"))
}

/// Applies OpenSSL's rule for server certificates.
fn check_key_usage(certificate: &X509Certificate) -> Result<(), String> {
    match certificate.key_usage().ok().flatten().map(|usage| usage.value) {
        Some(usage) if !(usage.digital_signature() || usage.key_encipherment() || usage.key_agreement()) => {
            Err("its certificate does not allow TLS; reissue it with digitalSignature in keyUsage".into())
        }
        _ => Ok(()),
    }
}

/// When the last of the trusted CAs that issued the chain expires.
fn authority_expiry(material: &Material) -> Option<i64> {
    let chain: Vec<_> = material.chain.iter().filter_map(|certificate| parse(certificate)).collect();
    let authorities = material.authorities.iter().filter_map(|authority| parse(authority));
    let issuers = authorities.filter(|authority| chain.iter().any(|own| own.issuer() == authority.subject()));
    issuers.map(|authority| expiry(&authority)).max()
}

fn expiry(certificate: &X509Certificate) -> i64 {
    certificate.validity().not_after.timestamp()
}

fn now_s() -> i64 {
    net::wall().as_secs() as i64
}
