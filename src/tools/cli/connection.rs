//! The global connection options: which cluster to contact, and with which credentials.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use clap::builder::{OsStringValueParser, TypedValueParser};
use kv_cli_runtime::duration::duration;
use kv_cli_runtime::{CliError, quoted};
use kv_client::{Builder, Client, servers};
use kv_config::resolve;
use kv_core::access::acl::DEFAULT_USER;
use kv_wire::tls::Tls;

use crate::node_directory::{NodeDirectory, read_toml};
use crate::options::path;

const KV_SERVERS: &str = "KV_SERVERS";
const KV_NODE_DIR: &str = "KV_NODE_DIR";
/// The secret has no command-line option, because process arguments are visible to every local user.
const KV_SECRET: &str = "KV_SECRET";
/// The nodes that `make cluster` starts.
const LOCAL: &str = "localhost:8000,localhost:8001,localhost:8002";

#[derive(Args, Clone, Debug)]
pub struct ConnectOptions {
    /// Cluster nodes: host:port,host:port or 1|host:port,2|host:port
    #[arg(long = "servers", value_name = "LIST", global = true)]
    list: Option<String>,
    /// Read the node list from a cluster.toml or node.toml
    #[arg(long, value_name = "FILE", global = true, value_parser = path())]
    config: Option<PathBuf>,
    /// Use the port and the certificate of the `kv-server redis` that has this dir [env: KV_NODE_DIR]
    #[arg(long, value_name = "FOLDER", global = true, value_parser = path_or_empty())]
    node_dir: Option<PathBuf>,
    /// Connect with TLS. The PEM file holds a certificate, its key and the trusted CAs, or only the CAs. A directory
    /// holds tls.crt, tls.key and ca.crt, or only ca.crt
    #[arg(long, value_name = "FILE", global = true, value_parser = path_or_empty())]
    #[arg(env = "KV_TLS", hide_env_values = true)]
    tls: Option<PathBuf>,
    /// Authenticate as this user, with the secret in the KV_SECRET environment variable [default: the user `default`,
    /// if KV_SECRET is set and there is no client certificate]
    #[arg(long = "user", value_name = "NAME", global = true, env = "KV_USER", hide_env_values = true)]
    login: Option<String>,
    /// Request timeout, such as 500ms or 2s
    #[arg(long, value_name = "TIME", global = true, value_parser = duration, default_value = "5s")]
    timeout: Duration,
}

/// An empty variable counts as unset, but clap's parser for paths rejects it.
fn path_or_empty() -> impl TypedValueParser<Value = PathBuf> {
    OsStringValueParser::new().map(|path| resolve(Path::new(""), Path::new(&path)))
}

/// The parts of a cluster configuration file that `kv-cli certs` needs.
pub struct ClusterFile {
    pub name: String,
    /// The ID and address of each node.
    pub nodes: Vec<(i64, String)>,
}

impl ConnectOptions {
    /// `position` is the command's positional SERVERS argument, which overrides every other source.
    pub async fn connect(&self, position: Option<&str>) -> Result<Client, CliError> {
        let list = position.map(str::to_owned).or(self.list.clone());
        let options = ConnectOptions { list, ..self.clone() };
        options.connect_with(options.builder(None)?).await
    }

    /// Adds the credentials to a [`ConnectOptions::builder`] and connects.
    pub async fn connect_with(&self, mut client: Builder) -> Result<Client, CliError> {
        if let Some(file) = self.tls() {
            client = client.tls(file);
        } else if let Some(directory) = self.node_dir() {
            client = client.tls(NodeDirectory::find(&directory)?.certificate()?);
        }
        let user = self.login.as_ref().filter(|user| !user.is_empty());
        let secret = std::env::var(KV_SECRET).ok().filter(|secret| !secret.is_empty());
        match (user, secret) {
            (Some(user), Some(secret)) => client = client.user(user, secret),
            (Some(user), None) => return Err(CliError::Usage(format!("set {KV_SECRET} to the secret of user {user}"))),
            (None, Some(secret)) if !self.has_certificate() => client = client.user(DEFAULT_USER, secret),
            (None, _) => {}
        }
        Ok(client.connect().await?)
    }

    /// Whether a certificate names the user.
    fn has_certificate(&self) -> bool {
        match self.tls() {
            Some(file) => Tls::new(file).holder().is_some(),
            None => self.node_dir().is_some(),
        }
    }

    /// A client of the selected cluster, without credentials.
    pub fn builder(&self, position: Option<&str>) -> Result<Builder, CliError> {
        // A longer timeout also allows for a slower network, but leaves time to try other nodes.
        let connect_timeout = (self.timeout / 5).clamp(Duration::from_secs(1), Duration::from_secs(4));
        Ok(Client::builder()
            .servers(self.addresses(position, std::env::var(KV_SERVERS).ok())?)
            .name(concat!("kv-cli ", env!("CARGO_PKG_VERSION")))
            .timeout(self.timeout)
            .connect_timeout(connect_timeout.min(self.timeout))
            .retries(1)
            .relay(true))
    }

    /// Reads the files that name the addresses anew.
    pub fn servers(&self) -> Result<Vec<String>, CliError> {
        self.addresses(None, std::env::var(KV_SERVERS).ok())
    }

    pub fn tls(&self) -> Option<&Path> {
        self.tls.as_deref().filter(|file| !file.as_os_str().is_empty())
    }

    /// Servers on the command line may belong to another cluster, so only the option applies to them.
    fn node_dir(&self) -> Option<PathBuf> {
        let has_servers = self.list.is_some() || self.config.is_some();
        let variable = std::env::var_os(KV_NODE_DIR).filter(|_| !has_servers);
        let directory = self.node_dir.clone().or(variable.map(|path| resolve(Path::new(""), Path::new(&path))));
        directory.filter(|directory| !directory.as_os_str().is_empty())
    }

    /// Returns the options that select the same cluster and credentials, for use in suggested commands.
    pub fn as_arguments(&self, position: Option<&str>) -> String {
        let mut arguments = match (position.or(self.list.as_deref()), &self.config) {
            (Some(list), _) => format!(" --servers {}", quoted(list)),
            (None, Some(file)) => format!(" --config {}", quoted(file.as_os_str().as_bytes())),
            (None, None) => String::new(),
        };
        if let Some(directory) = &self.node_dir {
            arguments += &format!(" --node-dir {}", quoted(directory.as_os_str().as_bytes()));
        }
        let who = [
            ("tls", "KV_TLS", self.tls().map(Path::as_os_str)),
            ("user", "KV_USER", self.login.as_ref().map(OsStr::new)),
        ];
        for (option, variable, value) in who {
            if let Some(value) = value.filter(|value| std::env::var_os(variable).as_deref() != Some(value)) {
                arguments += &format!(" --{option} {}", quoted(value.as_bytes()));
            }
        }
        arguments
    }

    /// Reads the file given with `--config`, if any.
    pub fn cluster_file(&self) -> Result<Option<ClusterFile>, CliError> {
        let Some(file) = &self.config else { return Ok(None) };
        let (file, table, addresses) = shared(file)?;
        let name = table.get("name").and_then(toml::Value::as_str);
        let name = name.ok_or_else(|| CliError::file(&file, "the cluster name is missing; add name = \"...\""))?.into();
        let ids = table["nodes"].as_array().into_iter().flatten().map(|node| {
            let id = node.get("id").and_then(toml::Value::as_integer);
            id.ok_or_else(|| CliError::file(&file, "each [[nodes]] entry needs an id"))
        });
        let ids: Vec<i64> = ids.collect::<Result<_, _>>()?;
        Ok(Some(ClusterFile { name, nodes: ids.into_iter().zip(addresses).collect() }))
    }

    fn addresses(&self, position: Option<&str>, environment: Option<String>) -> Result<Vec<String>, CliError> {
        let list = match (position.or(self.list.as_deref()), &self.config, environment) {
            // Falling back to a default could send the command to the wrong cluster.
            (Some(list), _, _) if list.trim().is_empty() => {
                return Err(CliError::Usage("the server list is empty; use host:port,host:port or omit it".into()));
            }
            (Some(list), _, _) => list.to_string(),
            (None, Some(file), _) => return from_file(file),
            (None, None, _) if let Some(directory) = self.node_dir() => NodeDirectory::find(&directory)?.address()?,
            (None, None, Some(list)) if !list.trim().is_empty() => list,
            _ => LOCAL.into(),
        };
        Ok(servers::parse(&list)?.into_iter().map(|server| server.address).collect())
    }
}

fn from_file(path: &Path) -> Result<Vec<String>, CliError> {
    let seeds = read_toml(path)?.remove("join").and_then(|seeds| seeds.try_into::<Vec<String>>().ok());
    match shared(path) {
        Ok((.., addresses)) => Ok(addresses),
        Err(error) => seeds.filter(|seeds| !seeds.is_empty()).ok_or(error),
    }
}

/// Finds the file with `[[nodes]]`: `path` itself, or the file that its `cluster` key names. Also returns their
/// addresses. Other keys are not validated.
fn shared(path: &Path) -> Result<(PathBuf, toml::Table, Vec<String>), CliError> {
    let table = read_toml(path)?;
    if let Some(addresses) = nodes(path, &table)? {
        return Ok((path.into(), table, addresses));
    }
    let cluster = table.get("cluster").and_then(toml::Value::as_str);
    if let Some(shared) = cluster.map(|cluster| resolve(path.parent().unwrap_or(path), Path::new(cluster))) {
        let table = read_toml(&shared)?;
        if let Some(addresses) = nodes(&shared, &table)? {
            return Ok((shared, table, addresses));
        }
    }
    Err(CliError::file(path, "expected [[nodes]] entries, or cluster = \"path\" naming a file that has them"))
}

fn nodes(path: &Path, table: &toml::Table) -> Result<Option<Vec<String>>, CliError> {
    let nodes = table.get("nodes").and_then(toml::Value::as_array).filter(|nodes| !nodes.is_empty());
    let address = |node: &toml::Value| match node.get("address").and_then(toml::Value::as_str) {
        Some(address) => Ok(address.to_string()),
        None => Err(CliError::file(path, "each [[nodes]] entry needs an address = \"host:port\"")),
    };
    nodes.map(|nodes| nodes.iter().map(address).collect()).transpose()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connection(list: Option<&str>, config: Option<&str>) -> ConnectOptions {
        ConnectOptions {
            list: list.map(Into::into),
            config: config.map(Into::into),
            node_dir: None,
            tls: None,
            login: None,
            timeout: Duration::from_secs(1),
        }
    }

    #[test]
    fn the_most_specific_server_list_wins() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("node1.toml");
        std::fs::write(&file, "id = 1\ncluster = \"cluster.toml\"\n").unwrap();
        let shared = "name = \"c\"\n[[nodes]]\nid = 1\naddress = \"c:3\"\n[[nodes]]\nid = 2\naddress = \"d:3\"\n";
        std::fs::write(directory.path().join("cluster.toml"), shared).unwrap();
        let file = file.to_str().unwrap();
        let environment = || Some("e:4".to_string());
        assert_eq!(connection(Some("b:2"), Some(file)).addresses(Some("1|a:1"), environment()).unwrap(), ["a:1"]);
        assert_eq!(connection(Some("b:2"), Some(file)).addresses(None, environment()).unwrap(), ["b:2"]);
        assert_eq!(connection(None, Some(file)).addresses(None, environment()).unwrap(), ["c:3", "d:3"]);
        assert_eq!(connection(None, None).addresses(None, environment()).unwrap(), ["e:4"]);
        for unset in [None, Some("".into()), Some(" ".into())] {
            assert_eq!(connection(None, None).addresses(None, unset).unwrap().len(), 3);
        }
        for empty in ["", " "] {
            assert!(
                connection(Some(empty), None).addresses(None, environment()).is_err(),
                "an empty list must not select a default cluster"
            );
        }
    }

    #[test]
    fn a_file_without_nodes_is_an_error_that_names_it() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("empty.toml");
        for text in
            ["", "cluster = \"empty.toml\"", "cluster = \"missing.toml\"", "nodes = []", "[[nodes]]\nid = 1", "="]
        {
            std::fs::write(&file, text).unwrap();
            let error = from_file(&file).unwrap_err().to_string();
            assert!(error.contains(".toml: "), "{text}: {error}");
        }
    }
}
