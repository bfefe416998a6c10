//! The `[resp]` section.

use std::fmt;

use kv_core::database::DATABASES_MAX;
use kv_wire::peer::is_master_name;
use kv_wire::servers::split_address;
use serde::de::Error;
use serde::{Deserialize, Deserializer};

use super::complaint::Complaint;
use super::network::{is_loopback, is_unspecified};
use super::node::NodeConfig;
use super::problem::Problems;
use super::source::Source;
use super::values::{TEXT_BYTES_MAX, checked, optional, optional_address, strings, within};

/// Settings of the Redis protocol listener.
#[derive(Clone, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a table")]
pub struct RespConfig {
    /// `host:port`; `None` disables the listener.
    #[serde(deserialize_with = "optional_address")]
    pub listen: Option<String>,
    /// The password that clients must send with `AUTH`, if any.
    #[serde(deserialize_with = "password")]
    pub password: Option<String>,
    /// Whether clients may connect without TLS, also from other machines.
    pub plaintext: bool,
    /// Zero disables it.
    #[serde(deserialize_with = "within::<_, _, 0, { i32::MAX as u64 }>")]
    pub idle_timeout_s: u32,
    /// Databases available to `SELECT`. Each is a bucket.
    #[serde(deserialize_with = "within::<_, _, 1, { DATABASES_MAX as u64 }>")]
    pub databases: u32,
    /// Zero disables it.
    #[serde(deserialize_with = "within::<_, _, 0, 32_767>")]
    pub tcp_keepalive_s: u32,
    /// The `host:port` at which Sentinel and Cluster clients reach the port.
    #[serde(deserialize_with = "advertise")]
    pub advertise: Option<String>,
    /// Whether `INFO` and `HELLO` report a Redis Cluster.
    pub cluster_mode: bool,
    /// If false, the commands of Redis Cluster are refused, and `cluster_mode` has no effect.
    pub cluster_commands: bool,
    /// Whether a node replies `MOVED` for the slots of another, and lists only its own.
    pub redirects: bool,
    /// What `SENTINEL MASTERS` lists.
    #[serde(deserialize_with = "master_names")]
    pub master_names: Vec<String>,
}

impl Default for RespConfig {
    fn default() -> Self {
        RespConfig {
            listen: None,
            password: None,
            plaintext: false,
            idle_timeout_s: 0,
            databases: 16,
            tcp_keepalive_s: 300,
            advertise: None,
            cluster_mode: false,
            cluster_commands: true,
            redirects: false,
            master_names: vec!["mymaster".into()],
        }
    }
}

impl fmt::Debug for RespConfig {
    /// Omits the password, because configurations are logged.
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let has_password = self.password.is_some();
        f.debug_struct("RespConfig")
            .field("listen", &self.listen)
            .field("has_password", &has_password)
            .field("databases", &self.databases)
            .finish_non_exhaustive()
    }
}

impl NodeConfig {
    /// The host and port to give to Redis clients. As in Redis, an IPv6 address has no brackets.
    pub fn redis_address(&self, bound_port: u16) -> Option<(String, u16)> {
        let (host, port) = match (&self.resp.advertise, self.resp.listen.as_ref()?.rsplit_once(':')?.0) {
            (Some(address), _) => split_address(address).ok()?,
            (None, host) if is_unspecified(host) => (self.advertise.rsplit_once(':')?.0, bound_port),
            (None, host) => (host, bound_port),
        };
        Some((host.trim_matches(['[', ']']).into(), port))
    }
}

impl RespConfig {
    pub fn is_cluster_mode(&self) -> bool {
        (self.cluster_mode || self.redirects) && self.cluster_commands
    }

    /// Whether it listens on an address other than loopback.
    pub(super) fn is_exposed(&self) -> bool {
        let host = self.listen.as_ref().and_then(|listen| split_address(listen).ok()).map(|(host, _)| host);
        host.is_some_and(|host| !is_loopback(host))
    }

    pub(super) fn check(&self, node: &NodeConfig, source: &Source, problems: &mut Problems) {
        if self.redirects && !self.cluster_commands {
            let complaint = Complaint::unexpected("true", "false, unless resp.cluster_commands is true");
            problems.push(source.problem("resp.redirects", complaint));
        }
        let Some(listen) = &self.listen else { return };
        if let Err(bad) = split_address(listen) {
            problems.push(source.problem("resp.listen", bad.into()));
        } else if self.plaintext && node.tls.is_none() && self.password.is_none() {
            let expected = "a password, because resp.plaintext requires authentication and users need tls";
            problems.push(source.problem("resp.password", Complaint::Missing(expected)));
        } else if !self.plaintext && !node.allows_remote_clients() && self.is_exposed() {
            let complaint = match self.password {
                Some(_) => {
                    let expected = "a loopback address, unless tls or resp.plaintext = true is set";
                    Complaint::unexpected(format!("{listen:?}"), expected)
                }
                None => Complaint::BeyondLoopback(listen.clone()),
            };
            problems.push(source.problem("resp.listen", complaint));
        }
    }
}

/// The error reaches the log, so it does not quote the value.
fn password<'de, D: Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    match String::deserialize(from) {
        Ok(password) if password.is_empty() => Ok(None),
        Ok(password) if password.len() <= TEXT_BYTES_MAX => Ok(Some(password)),
        _ => Err(D::Error::custom("expected a string in quotes of up to 255 bytes, empty for none")),
    }
}

fn advertise<'de, D: Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    optional(from, "auto", "a host:port that clients can reach, as in \"10.0.0.1:6380\"", |value| {
        let address = value.as_str()?;
        let (host, _) = split_address(address).ok()?;
        (!is_unspecified(host)).then(|| address.into())
    })
}

fn master_names<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    let expected = "a list of names of up to 255 ASCII characters without spaces, as in [\"mymaster\"]";
    checked(from, expected, |value| strings(value, is_master_name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_listener_advertises_the_host_of_the_node() {
        for (listen, host) in [("0.0.0.0:7", "kv-0"), ("[::]:7", "kv-0"), ("[::1]:7", "::1"), ("other:0", "other")] {
            let mut node = NodeConfig { advertise: "kv-0:8000".into(), ..NodeConfig::default() };
            node.resp.listen = Some(listen.into());
            assert_eq!(node.redis_address(7), Some((host.into(), 7)));
        }
    }
}
