//! The flags that override a file.

use std::path::{Path, PathBuf};

use kv_core::id::NodeId;
use kv_wire::tls::Tls;

use super::node::NodeConfig;
use super::paths::resolve;
use super::source::Source;

/// Flags and environment variables that override the file. Paths are relative to the working directory.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Overrides {
    /// `--id`, `KV_ID`.
    pub id: Option<NodeId>,
    /// `--listen`, `KV_LISTEN`.
    pub listen: Option<String>,
    /// `--http`, `KV_HTTP`: an address or `none`.
    pub http: Option<String>,
    /// `--resp`, `KV_RESP`: an address or `none`.
    pub resp: Option<String>,
    /// `--data-dir`, `KV_DATA_DIR`.
    pub data_dir: Option<PathBuf>,
    /// `--tls`, `KV_NODE_TLS`.
    pub tls: Option<PathBuf>,
    /// `--insecure`, `KV_INSECURE`. False leaves the file's value in place.
    pub insecure: bool,
    /// `--new-disk`, `KV_NEW_DISK`: replaces the node's previous data directory without waiting for it.
    pub new_disk: bool,
    /// `--join`, `KV_JOIN`.
    pub join: Vec<String>,
}

impl Overrides {
    pub(super) fn apply(&self, node: &mut NodeConfig, source: &mut Source) {
        if let Some(id) = self.id {
            node.id = id;
            source.overridden("id", "--id (KV_ID)");
        }
        if let Some(listen) = &self.listen {
            node.listen.clone_from(listen);
            source.overridden("listen", "--listen (KV_LISTEN)");
        }
        if let Some(http) = &self.http {
            node.http.listen = (http != "none").then(|| http.clone());
            source.overridden("http.listen", "--http (KV_HTTP)");
        }
        if let Some(resp) = &self.resp {
            node.resp.listen = (resp != "none").then(|| resp.clone());
            source.overridden("resp.listen", "--resp (KV_RESP)");
        }
        if let Some(data_dir) = &self.data_dir {
            node.data_dir = resolve(Path::new(""), data_dir);
            source.overridden("data_dir", "--data-dir (KV_DATA_DIR)");
        }
        if !self.join.is_empty() {
            node.join.clone_from(&self.join);
            source.overridden("join", "--join (KV_JOIN)");
        }
        if let Some(tls) = &self.tls {
            node.tls = Some(Tls::new(resolve(Path::new(""), tls)));
            source.overridden("tls", "--tls (KV_NODE_TLS)");
        }
        node.insecure |= self.insecure;
        node.new_disk |= self.new_disk;
    }
}
