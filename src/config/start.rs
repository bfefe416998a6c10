//! Builds a [`Config`] from files, a server list, `--join` or `--dev`.

use std::env;
use std::io;
use std::net::TcpListener;
use std::path::{Path, PathBuf};

use crate::core::id::NodeId;
use crate::core::ring::REPLICATION_DEFAULT;
use crate::wire::servers::parse_servers;
use crate::wire::tls::Tls;

use super::Config;
use super::cluster::{ClusterConfig, NodeEntry};
use super::complaint::Complaint;
use super::coordination::CoordinationConfig;
use super::node::NodeConfig;
use super::problem::{ConfigError, Place, Problem, Problems};
use super::source::Source;
use super::table::read_file;
use super::text;

const DEV_LISTEN: &str = "127.0.0.1:8000";
const DEV_HTTP: &str = "127.0.0.1:8098";
/// Next to Redis's 6379, which may be in use.
const DEV_RESP: &str = "127.0.0.1:6380";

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
    /// `--tls`.
    pub tls: Option<PathBuf>,
    /// `--insecure`. False leaves the file's value in place.
    pub insecure: bool,
    /// `--new-disk`: replaces the node's previous data directory without waiting for it.
    pub new_disk: bool,
    /// `--join`, `KV_JOIN`.
    pub join: Vec<String>,
}

impl Overrides {
    fn apply(&self, node: &mut NodeConfig, source: &mut Source) {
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
            source.overridden("tls", "--tls");
        }
        node.insecure |= self.insecure;
        node.new_disk |= self.new_disk;
    }
}

impl Config {
    /// Reads a node file and the cluster file that it names, if any.
    pub fn load(path: &Path, overrides: &Overrides) -> Result<Config, ConfigError> {
        let mut problems = Problems::default();
        let file = path.display().to_string();
        let text = match text::read(path) {
            Ok(text) => text,
            Err(reason) => {
                let complaint = Complaint::Unreadable(reason);
                problems.push(Problem { place: Place::File(file), key: String::new(), complaint });
                return problems.into_result(Config::default());
            }
        };
        let mut config = Config::default();
        let mut cluster_file = PathBuf::new();
        let read = read_file(&file, &text, &mut problems, |table| config.node.read(&mut cluster_file, table));
        let Some(mut source) = read else { return problems.into_result(config) };
        if problems.about("nodes") && !source.has("cluster") {
            let mut problems = Problems::default();
            problems.push(Problem { place: Place::File(file), key: String::new(), complaint: Complaint::ClusterFile });
            return problems.into_result(config);
        }
        let folder = path.parent().unwrap_or(Path::new(""));
        config.node.data_dir = resolve(folder, &config.node.data_dir);
        config.node.tls = config.node.tls.map(|tls| Tls::new(resolve(folder, tls.path())));
        overrides.apply(&mut config.node, &mut source);
        config.node.check(&source, &mut problems);
        if source.has("join") {
            config.cluster = ClusterConfig::unknown();
            config.check_joining(&source, &mut problems);
            return problems.into_result(config);
        }
        let usable =
            source.has("cluster") && config.read_cluster(&resolve(folder, &cluster_file), &source, &mut problems);
        // An invalid id has no entry to compare with.
        if usable && !problems.about("id") {
            config.node.complete(&config.cluster, &source);
            config.node.check_membership(&config.cluster, &source, &mut problems);
        }
        problems.into_result(config)
    }

    fn check_joining(&mut self, source: &Source, problems: &mut Problems) {
        self.node.complete(&self.cluster, source);
        // A missing `listen` is already reported, and the other checks depend on it.
        if source.has("listen") {
            self.node.check_joining(source, problems);
        }
    }

    /// Returns whether the cluster file is valid.
    fn read_cluster(&mut self, path: &Path, named_by: &Source, problems: &mut Problems) -> bool {
        let text = match text::read(path) {
            Ok(text) => text,
            Err(reason) => {
                let complaint = Complaint::UnreadableCluster { file: path.display().to_string(), reason };
                problems.push(named_by.problem("cluster", complaint));
                return false;
            }
        };
        let mut own = Problems::default();
        if let Some(source) = read_file(&path.display().to_string(), &text, &mut own, |table| self.cluster.read(table))
        {
            self.cluster.check(&source, &mut own);
        }
        let usable = own.is_empty();
        problems.extend(own);
        usable
    }

    /// The short form `ID LISTEN SERVERS`, where `servers` is `1|host:port,2|host:port`.
    ///
    /// The nodes create the cluster if it does not exist. Replication is 3, or the node count if that is lower. The
    /// data directory defaults to `data/node<ID>`. `overrides.id`, `listen` and `join` are ignored.
    pub fn from_servers(id: NodeId, listen: &str, servers: &str, overrides: &Overrides) -> Result<Config, ConfigError> {
        let mut problems = Problems::default();
        let mut source = Source::default();
        for (key, argument) in [("id", "ID"), ("listen", "LISTEN"), ("servers", "SERVERS")] {
            source.overridden(key, argument);
        }
        let servers = match parse_servers(servers) {
            Ok(servers) => servers,
            Err(error) => {
                problems.push(source.problem("servers", error.into()));
                return problems.into_result(Config::default());
            }
        };
        let replication = servers.len().min(REPLICATION_DEFAULT.into()) as u8;
        let nodes = servers.into_iter().map(|(id, address)| NodeEntry::new(id, address)).collect();
        let coordination = CoordinationConfig { bootstrap: true, ..CoordinationConfig::default() };
        let cluster = ClusterConfig { replication, nodes, coordination, ..ClusterConfig::default() };
        let mut config = Config { cluster, ..Config::default() };
        config.node.id = id;
        config.node.listen = listen.into();
        let overrides = Overrides { id: None, listen: None, join: Vec::new(), ..overrides.clone() };
        overrides.apply(&mut config.node, &mut source);
        if overrides.data_dir.is_none() {
            config.node.data_dir = format!("data/node{}", config.node.id).into();
        }
        config.node.complete(&config.cluster, &source);
        config.node.check_membership(&config.cluster, &source, &mut problems);
        problems.into_result(config)
    }

    /// A node without a file that joins through `overrides.join`. The listen address, which is also advertised, and the
    /// data directory are required.
    pub fn join(overrides: &Overrides) -> Result<Config, ConfigError> {
        let mut problems = Problems::default();
        let mut source = Source::new("command line");
        let mut config = Config { cluster: ClusterConfig::unknown(), ..Config::default() };
        overrides.apply(&mut config.node, &mut source);
        config.node.check(&source, &mut problems);
        config.check_joining(&source, &mut problems);
        problems.into_result(config)
    }

    /// A single-node development cluster on ports 8000 (native), 8098 (HTTP) and 6380 (Redis). If `overrides.listen` is
    /// set, HTTP and Redis are off unless they are overridden too.
    pub fn dev(data_dir: &Path, overrides: &Overrides) -> Result<Config, ConfigError> {
        let mut config = Config::default();
        let mut source = Source::default();
        config.node.listen = DEV_LISTEN.into();
        config.node.http.listen = overrides.listen.is_none().then(|| DEV_HTTP.into());
        config.node.resp.listen = overrides.listen.is_none().then(|| DEV_RESP.into());
        config.node.data_dir = data_dir.into();
        let overrides = Overrides { join: Vec::new(), ..overrides.clone() };
        overrides.apply(&mut config.node, &mut source);
        if let Some(port) = config.node.listen.strip_suffix(":0").and_then(|host| free_port(host).ok()) {
            let host_length = config.node.listen.len() - 1;
            config.node.listen.replace_range(host_length.., &port.to_string());
        }
        let nodes = vec![NodeEntry::new(config.node.id, &config.node.listen)];
        let coordination = CoordinationConfig { bootstrap: true, ..CoordinationConfig::default() };
        let name = "dev".into();
        config.cluster = ClusterConfig { name, replication: 1, nodes, coordination, ..ClusterConfig::default() };
        config.node.advertise.clone_from(&config.node.listen);
        let mut problems = Problems::default();
        config.node.check_membership(&config.cluster, &source, &mut problems);
        problems.into_result(config)
    }
}

/// A currently free port. If another process takes it first, the node fails to start with a bind error.
fn free_port(host: &str) -> io::Result<u16> {
    Ok(TcpListener::bind((host.trim_matches(['[', ']']), 0))?.local_addr()?.port())
}

/// Resolves `written` against `folder`. A leading `~` is the home directory, unless the literal path exists.
pub fn resolve(folder: &Path, written: &Path) -> PathBuf {
    let literal = folder.join(written);
    match (written.strip_prefix("~"), env::home_dir()) {
        (Ok(rest), Some(home)) if !literal.exists() => home.join(rest),
        _ => literal,
    }
}
