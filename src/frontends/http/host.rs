//! Protection against DNS rebinding.
//!
//! A web page can make its own domain resolve to a node's address. The browser then treats the node as the page's own
//! origin, so [`cors`](super::cors) does not apply. Only `Host` gives such a request away. The page has no credentials
//! and no certificate for its domain, so the guard concerns only anonymous requests without TLS.

use std::net::IpAddr;

use actix_web::body::MessageBody;
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::http::StatusCode;
use actix_web::http::header::HOST;
use actix_web::middleware::Next;
use actix_web::{Error, ResponseError, web};
use kv_config::{ClusterConfig, NodeConfig};

use super::auth::Authenticated;
use super::error::{HttpError, HttpResult};

/// Domains that public DNS does not delegate. Kubernetes uses `svc` and `cluster.local`.
const PRIVATE_DOMAINS: [&str; 4] = ["svc", "local", "internal", "home.arpa"];

/// The hosts that an anonymous request may name.
pub struct Hosts {
    configured: Vec<String>,
    /// Whether names that only the local network resolves are allowed. A neighbor can forge those, but gains nothing
    /// if it can reach the port directly.
    allows_private_names: bool,
}

impl Hosts {
    pub fn new(node: &NodeConfig, cluster: &ClusterConfig, bound: IpAddr) -> Hosts {
        let own = [&node.listen, &node.advertise].into_iter().chain(&node.http.listen).chain(&node.resp.advertise);
        let addresses = own.chain(&node.join).chain(cluster.nodes.iter().map(|entry| &entry.address));
        // A page of an allowed origin may use the node anyway, so rebinding its name gains nothing.
        let origins = node.http.cors_origins.iter().map(|origin| origin.split_once("://").map_or(&**origin, |it| it.1));
        let configured = addresses.map(String::as_str).chain(origins).map(|address| host_of(address).into());
        Hosts {
            configured: configured.chain(kv_config::hostname()).collect(),
            allows_private_names: !bound.is_loopback(),
        }
    }

    fn allow(&self, host: &str) -> bool {
        let is_private = || !host.contains('.') || PRIVATE_DOMAINS.iter().any(|domain| is_within(host, domain));
        host.parse::<IpAddr>().is_ok()
            || is_within(host, "localhost")
            || self.configured.iter().any(|allowed| allowed == "*" || allowed.eq_ignore_ascii_case(host))
            || (self.allows_private_names && is_private())
    }

    /// A request without any host passes, because every browser sends one.
    fn first_unknown<'r>(&self, request: &'r ServiceRequest) -> Option<&'r str> {
        let headers = request.headers().get_all(HOST).map(|host| host.to_str().unwrap_or("non-ASCII.invalid"));
        let target = request.uri().authority().map(|authority| authority.as_str());
        headers.chain(target).map(host_of).find(|host| !self.allow(host))
    }
}

/// Removes the port, the brackets of an IPv6 address, and the final dot of an absolute name.
fn host_of(authority: &str) -> &str {
    let (host, _) = match authority.strip_prefix('[') {
        Some(rest) => rest.split_once(']'),
        None => authority.rsplit_once(':'),
    }
    .unwrap_or((authority, ""));
    host.strip_suffix('.').unwrap_or(host)
}

/// Whether `host` is `domain` or one of its subdomains.
fn is_within(host: &str, domain: &str) -> bool {
    let mut labels = host.rsplit('.');
    domain.rsplit('.').all(|expected| labels.next().is_some_and(|label| label.eq_ignore_ascii_case(expected)))
}

/// Middleware that rejects an anonymous, unencrypted request for an unknown host.
pub async fn guard(
    hosts: web::Data<Hosts>,
    mut request: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
) -> Result<ServiceResponse<impl MessageBody>, Error> {
    match check(&hosts, &mut request).await {
        Ok(()) => Ok(next.call(request).await?.map_into_left_body()),
        Err(error) => Ok(request.into_response(error.error_response()).map_into_right_body()),
    }
}

async fn check(hosts: &Hosts, request: &mut ServiceRequest) -> HttpResult<()> {
    let Some(host) = hosts.first_unknown(request).map(String::from) else { return Ok(()) };
    // The connection remembers the caller, so the handler does not verify a password again.
    let Authenticated(caller) = request.extract::<Authenticated>().await?;
    if caller.is_encrypted() || caller.name().is_some() {
        return Ok(());
    }
    let reason = format!(
        "host {host} is not allowed without credentials, as a guard against DNS rebinding; use the node's IP address, \
         authenticate, or add \"http://{host}\" to [http] cors_origins"
    );
    Err(HttpError::new(StatusCode::FORBIDDEN, reason))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns those of `authorities` that a node which is bound to `bound` allows.
    fn allowed<'a>(bound: &str, origin: &str, authorities: &'a str) -> Vec<&'a str> {
        let mut node = NodeConfig::default();
        node.advertise = "db1.shop.example:8000".into();
        node.http.cors_origins = vec![origin.into()];
        let hosts = Hosts::new(&node, &ClusterConfig::default(), bound.parse().unwrap());
        authorities.split(' ').filter(|authority| hosts.allow(host_of(authority))).collect()
    }

    #[test]
    fn only_configured_names_and_those_that_a_page_cannot_rebind_are_allowed() {
        let safe = "10.0.0.1 127.0.0.1:8098 [::1] [2001:db8::1]:8098 localhost LocalHost.:1 a.localhost \
                    DB1.shop.example.:8098 app.example:80";
        let private = "kv-1:8098 kv.default.svc kv.default.svc.cluster.local. host.docker.internal nas.home.arpa";
        let public = "page.example shop.example a.db1.shop.example 127.0.0.1.page.example localhost.page.example \
                      a.notlocalhost kv.svc.example kv.dev a.arpa localhost:1@page.example:1 [page.example]";
        let origin = "https://app.example:8443";
        for bound in ["127.0.0.1", "0.0.0.0"] {
            assert_eq!(allowed(bound, origin, safe).join(" "), safe);
            assert_eq!(allowed(bound, origin, public), [""; 0]);
            assert_eq!(allowed(bound, "*", public).join(" "), public);
        }
        assert_eq!(allowed("::1", origin, private), [""; 0]);
        assert_eq!(allowed("0.0.0.0", origin, private).join(" "), private);
    }
}
