//! Finds the native port and the administrator's certificate of `kv-server redis` in its directory.

use std::fs;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use kv_cli_runtime::CliError;

const NODE_FILE: &str = "node.toml";

/// Such as `dump.kv`.
pub struct NodeDirectory(PathBuf);

impl NodeDirectory {
    /// `given` is that directory, or the server's `dir` around it.
    pub fn find(given: &Path) -> Result<NodeDirectory, CliError> {
        if given.join(NODE_FILE).exists() && given.join("certs").exists() {
            return Ok(NodeDirectory(given.into()));
        }
        let entries = fs::read_dir(given).map_err(|error| CliError::file(given, error))?;
        let paths = entries.flatten().map(|entry| entry.path());
        let found = Vec::from_iter(paths.filter(|path| path.extension() == Some("kv".as_ref()) && path.is_dir()));
        match &found[..] {
            [only] => Ok(NodeDirectory(only.clone())),
            [] => Err(CliError::file(given, "it has no dump.kv; pass the dir of `kv-server redis`, as its user")),
            [first, ..] => {
                Err(CliError::file(given, format!("several servers use it; name one, such as {}", first.display())))
            }
        }
    }

    pub fn address(&self) -> Result<String, CliError> {
        let file = self.0.join(NODE_FILE);
        let table = read_toml(&file)?;
        let listen = table.get("listen").and_then(toml::Value::as_str);
        let listen = listen.ok_or_else(|| CliError::file(&file, "it has no listen address; restart the server"))?;
        Ok(match listen.parse() {
            Ok(SocketAddr::V4(any)) if any.ip().is_unspecified() => format!("{}:{}", Ipv4Addr::LOCALHOST, any.port()),
            Ok(SocketAddr::V6(any)) if any.ip().is_unspecified() => format!("[{}]:{}", Ipv6Addr::LOCALHOST, any.port()),
            _ => listen.into(),
        })
    }

    pub fn certificate(&self) -> Result<PathBuf, CliError> {
        let file = self.0.join("certs/admin.pem");
        match fs::exists(&file) {
            Ok(false) => Err(CliError::file(&file, "it is missing; it appears once the server has loaded its dump")),
            _ => Ok(file),
        }
    }
}

pub fn read_toml(path: &Path) -> Result<toml::Table, CliError> {
    let text = kv_config::read_text(path).map_err(|error| CliError::file(path, error))?;
    text.parse().map_err(|error: toml::de::Error| CliError::file(path, error))
}
