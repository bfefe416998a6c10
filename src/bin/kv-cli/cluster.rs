//! Which cluster to talk to, and how to name it again in what is to be typed next.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use kv::client::{Client, servers};
use kv::config::resolve;

use crate::exit::CliError;
use crate::options::{duration, path};
use crate::text;

/// The environment variable that names servers.
const KV_SERVERS: &str = "KV_SERVERS";
/// The one with a user's secret. It is no option: everybody on a machine sees the arguments of a process.
const KV_SECRET: &str = "KV_SECRET";
/// What `make cluster` starts.
const LOCAL: &str = "localhost:8000,localhost:8001,localhost:8002";

/// Where the cluster is and how long to try.
#[derive(Args, Debug)]
pub struct Where {
    /// Nodes of the cluster: host:port,host:port or 1|host:port,2|host:port
    #[arg(long = "servers", value_name = "LIST", global = true)]
    list: Option<String>,
    /// A cluster.toml or node.toml that lists the nodes
    #[arg(long, value_name = "FILE", global = true, value_parser = path())]
    config: Option<PathBuf>,
    /// Certificate, key and trusted authorities in one PEM file, or only the authorities: the connection is encrypted
    #[arg(long, value_name = "FILE", global = true, value_parser = path(), env = "KV_TLS", hide_env_values = true)]
    tls: Option<PathBuf>,
    /// Come as this user, whose secret is in the environment's KV_SECRET
    #[arg(long = "user", value_name = "NAME", global = true, env = "KV_USER", hide_env_values = true)]
    login: Option<String>,
    /// How long to try, such as 500ms or 2s
    #[arg(long, value_name = "TIME", global = true, value_parser = duration, default_value = "5s")]
    timeout: Duration,
}

/// A cluster by its file.
pub struct Named {
    /// What it is called.
    pub name: String,
    /// Its nodes by their numbers, and where they are.
    pub nodes: Vec<(i64, String)>,
}

impl Where {
    /// Connects; `position` is the SERVERS of the command itself and comes before everything else.
    pub async fn connect(&self, position: Option<&str>) -> Result<Client, CliError> {
        let environment = std::env::var(KV_SERVERS).ok();
        let addresses = self.addresses(position, environment)?;
        let mut client = Client::builder()
            .servers(addresses)
            .name(concat!("kv-cli ", env!("CARGO_PKG_VERSION")))
            .timeout(self.timeout)
            .connect_timeout(self.timeout.min(Duration::from_secs(1)))
            .retries(1);
        if let Some(file) = self.tls() {
            client = client.tls(file);
        }
        if let Some(user) = self.login.as_ref().filter(|user| !user.is_empty()) {
            let missing = || CliError::Usage(format!("put the secret of user {user} into {KV_SECRET}"));
            client = client
                .user(user, std::env::var(KV_SECRET).ok().filter(|secret| !secret.is_empty()).ok_or_else(missing)?);
        }
        Ok(client.connect().await?)
    }

    /// The file of certificates, if one is named.
    pub fn tls(&self) -> Option<&Path> {
        self.tls.as_deref().filter(|file| !file.as_os_str().is_empty())
    }

    /// The options that name the same cluster and the same caller again, for commands that are suggested.
    pub fn as_arguments(&self, position: Option<&str>) -> String {
        let mut arguments = match (position.or(self.list.as_deref()), &self.config) {
            (Some(list), _) => format!(" --servers {}", quoted(list)),
            (None, Some(file)) => format!(" --config {}", quoted(file.as_os_str().as_bytes())),
            (None, None) => String::new(),
        };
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

    /// The cluster as its file, which must be given, says it.
    pub fn named(&self) -> Result<Named, CliError> {
        let file = self.config.as_ref().ok_or_else(|| {
            CliError::Usage("say which cluster: --config cluster.toml, the file that lists its nodes".into())
        })?;
        let (file, table) = shared(file)?;
        let name = table.get("name").and_then(toml::Value::as_str);
        let name = name.ok_or_else(|| wrong(&file, "the cluster has no name = \"...\""))?.into();
        let ids = table["nodes"].as_array().into_iter().flatten().map(|node| {
            let id = node.get("id").and_then(toml::Value::as_integer);
            id.ok_or_else(|| wrong(&file, "each of [[nodes]] needs an id"))
        });
        let ids: Vec<i64> = ids.collect::<Result<_, _>>()?;
        Ok(Named { name, nodes: ids.into_iter().zip(nodes(&file, &table)?.unwrap_or_default()).collect() })
    }

    fn addresses(&self, position: Option<&str>, environment: Option<String>) -> Result<Vec<String>, CliError> {
        let list = match (position.or(self.list.as_deref()), &self.config, environment) {
            // Another cluster than the one that was meant is worse than none.
            (Some(list), _, _) if list.trim().is_empty() => {
                return Err(CliError::Usage(
                    "the list of servers is empty; give host:port,host:port, or leave it out".into(),
                ));
            }
            (Some(list), _, _) => list.to_string(),
            (None, Some(file), _) => return from_file(file),
            (None, None, Some(list)) if !list.trim().is_empty() => list,
            _ => LOCAL.into(),
        };
        Ok(servers::parse(&list)?.into_iter().map(|server| server.address).collect())
    }
}

/// An argument as a shell takes it back. All that is printed to be typed goes through here.
pub fn quoted(argument: impl AsRef<[u8]>) -> String {
    let argument = argument.as_ref();
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_./:,@%+".contains(byte);
    match std::str::from_utf8(argument) {
        Ok(text) if !text.is_empty() && argument.iter().all(is_plain) => text.into(),
        Ok(text) if !text.contains(text::is_obeyed) => format!("'{}'", text.replace('\'', r"'\''")),
        _ => format!("$'{}'", argument.escape_ascii()),
    }
}

/// The addresses in a configuration.
fn from_file(path: &Path) -> Result<Vec<String>, CliError> {
    let (file, table) = shared(path)?;
    Ok(nodes(&file, &table)?.unwrap_or_default())
}

/// The file with `[[nodes]]`: this one, or the one that its `cluster` names. Everything else is the node's business.
fn shared(path: &Path) -> Result<(PathBuf, toml::Table), CliError> {
    let table = parsed(path)?;
    if nodes(path, &table)?.is_some() {
        return Ok((path.into(), table));
    }
    let cluster = table.get("cluster").and_then(toml::Value::as_str);
    if let Some(shared) = cluster.map(|cluster| resolve(path.parent().unwrap_or(path), Path::new(cluster))) {
        let table = parsed(&shared)?;
        if nodes(&shared, &table)?.is_some() {
            return Ok((shared, table));
        }
    }
    Err(wrong(path, "there are no [[nodes]], nor a cluster = \"path\" to a file that has them"))
}

fn parsed(path: &Path) -> Result<toml::Table, CliError> {
    let text = kv::config::read_text(path).map_err(|error| wrong(path, error))?;
    text.parse().map_err(|error: toml::de::Error| wrong(path, error))
}

/// The addresses of `[[nodes]]`, if there are nodes.
fn nodes(path: &Path, table: &toml::Table) -> Result<Option<Vec<String>>, CliError> {
    let nodes = table.get("nodes").and_then(toml::Value::as_array).filter(|nodes| !nodes.is_empty());
    let address = |node: &toml::Value| match node.get("address").and_then(toml::Value::as_str) {
        Some(address) => Ok(address.to_string()),
        None => Err(wrong(path, "each of [[nodes]] needs an address = \"host:port\"")),
    };
    nodes.map(|nodes| nodes.iter().map(address).collect()).transpose()
}

fn wrong(path: &Path, reason: impl ToString) -> CliError {
    CliError::File { path: path.display().to_string(), reason: reason.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(list: Option<&str>, config: Option<&str>) -> Where {
        Where {
            list: list.map(Into::into),
            config: config.map(Into::into),
            tls: None,
            login: None,
            timeout: Duration::from_secs(1),
        }
    }

    #[test]
    fn the_nearest_list_wins() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("node1.toml");
        std::fs::write(&file, "id = 1\ncluster = \"cluster.toml\"\n").unwrap();
        let shared = "name = \"c\"\n[[nodes]]\nid = 1\naddress = \"c:3\"\n[[nodes]]\nid = 2\naddress = \"d:3\"\n";
        std::fs::write(directory.path().join("cluster.toml"), shared).unwrap();
        let file = file.to_str().unwrap();
        let environment = || Some("e:4".to_string());
        assert_eq!(at(Some("b:2"), Some(file)).addresses(Some("1|a:1"), environment()).unwrap(), ["a:1"]);
        assert_eq!(at(Some("b:2"), Some(file)).addresses(None, environment()).unwrap(), ["b:2"]);
        assert_eq!(at(None, Some(file)).addresses(None, environment()).unwrap(), ["c:3", "d:3"]);
        assert_eq!(at(None, None).addresses(None, environment()).unwrap(), ["e:4"]);
        for unset in [None, Some("".into()), Some(" ".into())] {
            assert_eq!(at(None, None).addresses(None, unset).unwrap().len(), 3);
        }
        for empty in ["", " "] {
            assert!(at(Some(empty), None).addresses(None, environment()).is_err(), "it may not be another cluster");
        }
    }

    #[test]
    fn a_file_without_nodes_is_named() {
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

    #[test]
    fn arguments_are_quoted_for_a_shell() {
        assert_eq!(quoted("localhost:8000"), "localhost:8000");
        assert_eq!(quoted("1|a:1"), "'1|a:1'");
        assert_eq!(quoted("it's"), r"'it'\''s'");
        assert_eq!(quoted(""), "''");
        assert_eq!(quoted("grün !$HOME `ls`"), "'grün !$HOME `ls`'");
        assert_eq!(quoted(b"it's\n\xff\\"), r"$'it\'s\n\xff\\'");
    }
}
