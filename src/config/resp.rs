//! The `[resp]` section.

use std::fmt;

use kv_wire::servers::split_address;

use super::complaint::Complaint;
use super::network::is_loopback;
use super::node::NodeConfig;
use super::problem::Problems;
use super::source::Source;
use super::table::Table;

/// For the address and the password.
const TEXT_BYTES_MAX: usize = 255;

/// Settings of the Redis protocol listener.
#[derive(Clone, PartialEq, Eq)]
pub struct RespConfig {
    /// `host:port`; `None` disables the listener.
    pub listen: Option<String>,
    /// The password that clients must send with `AUTH`, if any.
    pub password: Option<String>,
    /// Databases available to `SELECT`. Each is a bucket.
    pub databases: u32,
}

impl Default for RespConfig {
    fn default() -> Self {
        RespConfig { listen: None, password: None, databases: 16 }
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
            .finish()
    }
}

impl RespConfig {
    /// Whether it listens on an address other than loopback.
    pub(super) fn is_exposed(&self) -> bool {
        let host = self.listen.as_ref().and_then(|listen| split_address(listen).ok()).map(|(host, _)| host);
        host.is_some_and(|host| !is_loopback(host))
    }

    pub(super) fn read(&mut self, table: &mut Table) {
        let text =
            |value: &toml::de::DeValue| value.as_str().filter(|text| text.len() <= TEXT_BYTES_MAX).map(String::from);
        table.value("listen", &mut self.listen, "\"none\" or host:port, as in \"127.0.0.1:6380\"", |value| {
            text(value).filter(|listen| !listen.is_empty()).map(|listen| (listen != "none").then_some(listen))
        });
        table.value("password", &mut self.password, "a string of up to 255 bytes, empty for none", |value| {
            text(value).map(|password| (!password.is_empty()).then_some(password))
        });
        table.number("databases", &mut self.databases, 1..=kv_core::database::DATABASES_MAX.into(), "a number");
    }
}

/// The keys about connections that the released [`RespConfig`] cannot hold.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct RedisPortConfig {
    pub plaintext: bool,
    /// Zero disables it.
    pub tcp_keepalive_s: u32,
    /// Zero disables it.
    pub idle_timeout_s: u32,
}

impl Default for RedisPortConfig {
    fn default() -> Self {
        RedisPortConfig { plaintext: false, tcp_keepalive_s: 300, idle_timeout_s: 0 }
    }
}

impl RedisPortConfig {
    pub(super) fn read(&mut self, table: &mut Table) {
        table.flag("plaintext", &mut self.plaintext);
        table.number("tcp_keepalive_s", &mut self.tcp_keepalive_s, 0..=32_767, "a number of seconds");
        table.number("idle_timeout_s", &mut self.idle_timeout_s, 0..=i32::MAX.into(), "a number of seconds");
    }

    pub(super) fn check(&self, node: &NodeConfig, source: &Source, problems: &mut Problems) {
        let Some(listen) = &node.resp.listen else { return };
        if let Err(bad) = split_address(listen) {
            problems.push(source.problem("resp.listen", bad.into()));
        } else if self.plaintext && node.tls.is_none() && node.resp.password.is_none() {
            let expected = "a password, because resp.plaintext requires authentication and users need tls";
            problems.push(source.problem("resp.password", Complaint::Missing(expected)));
        } else if !self.plaintext && !node.allows_remote_clients() && node.resp.is_exposed() {
            let complaint = match node.resp.password {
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
