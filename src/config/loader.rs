//! Combines a file, assignments and overrides into validated [`Settings`], for each way to start a node.

use std::io;
use std::net::TcpListener;
use std::path::Path;

use kv_core::id::NodeId;
use kv_core::ring::REPLICATION_DEFAULT;
use kv_wire::servers::{parse_servers, split_address};
use kv_wire::tls::Tls;

use super::assignments::{Assignments, quoted};
use super::cluster::ClusterConfig;
use super::complaint::Complaint;
use super::memory::MemoryConfig;
use super::node::FilePaths;
use super::paths::resolve;
use super::problem::{ConfigError, Place, Problem, Problems};
use super::source::Source;
use super::table::read_file;
use super::{Config, Overrides, Settings, text};

const COMMAND_LINE: &str = "command line";
const DEV_LISTEN: &str = "127.0.0.1:8000";
const DEV_HTTP: &str = "127.0.0.1:8098";
/// Next to Redis's 6379, which may be in use.
const DEV_RESP: &str = "127.0.0.1:6380";

type Loaded = Result<Settings, ConfigError>;

/// The ways to start a node.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum StartMode<'a> {
    /// From a node file.
    File(&'a Path),
    /// See [`Loader::nodes`].
    Nodes(&'a str),
    /// See [`Config::from_servers`].
    ShortForm { id: NodeId, listen: &'a str, servers: &'a str },
    /// See [`Config::join`].
    Join,
    /// See [`Config::dev`].
    Dev(&'a Path),
}

/// Builds [`Settings`]. Keys that are [set](Loader::set) replace those of a file, and [`Overrides`] replace both.
pub struct Loader {
    overrides: Overrides,
    keys: Assignments,
}

impl Loader {
    pub fn new(overrides: &Overrides) -> Loader {
        Loader { overrides: overrides.clone(), keys: Assignments::default() }
    }

    /// Sets a key by its full path, such as `storage.sync`. `value` is TOML, except that a string needs no quotes.
    /// `origin` names the flag in errors.
    pub fn set(&mut self, key: &str, value: &str, origin: &'static str) {
        self.keys.set(key, value, origin);
    }

    /// Like [`Loader::set`], but the value is always a string.
    pub fn set_text(&mut self, key: &str, value: &str, origin: &'static str) {
        self.keys.set(key, &quoted(value), origin);
    }

    /// Reads and validates all keys.
    pub fn load(self, mode: StartMode) -> Result<Settings, ConfigError> {
        match mode {
            StartMode::File(path) => self.load_file(path),
            StartMode::Nodes(list) => self.load_nodes(list),
            StartMode::ShortForm { id, listen, servers } => self.load_short_form(id, listen, servers),
            StartMode::Join => self.load_join(),
            StartMode::Dev(data_dir) => self.load_dev(data_dir),
        }
    }

    fn load_file(self, path: &Path) -> Loaded {
        let file = path.display().to_string();
        let whole_file = |complaint| {
            let problem = Problem { place: Place::File(file.clone()), key: String::new(), complaint };
            ConfigError { problems: vec![problem] }
        };
        let text = text::read(path).map_err(|reason| whole_file(Complaint::Unreadable(reason)))?;
        let (mut draft, folder) = (Draft::new(), path.parent().unwrap_or(Path::new("")));
        let Draft { settings, paths, problems, .. } = &mut draft;
        let Some(source) = read_file(&file, &text, problems, |table| settings.read_node(paths, table)) else {
            return draft.finish();
        };
        if problems.about("nodes") && !source.has("cluster") {
            return Err(whole_file(Complaint::ClusterFile));
        }
        draft.source = source;
        draft.resolve_paths(folder);
        draft.apply(&self).refuse(&mut draft.problems);
        draft.settings.config.node.check_required(&draft.source, &mut draft.problems);
        if draft.source.has("join") {
            draft.settings.config.cluster = ClusterConfig::unknown();
            draft.check_joining();
        } else if draft.source.has("cluster") && draft.read_cluster(&resolve(folder, &draft.paths.cluster)) {
            draft.check_listed();
        }
        draft.finish()
    }

    fn load_nodes(self, list: &str) -> Loaded {
        let mut draft = Draft::new();
        draft.source.overridden("servers", "--nodes (KV_NODES)");
        let keys = draft.apply(&self);
        for (key, expected) in [("id", "--id or --id-from-hostname"), ("data_dir", "--data-dir")] {
            if !draft.source.has(key) {
                draft.problems.push(draft.source.problem(key, Complaint::Missing(expected)));
            }
        }
        if !draft.read_list(list, keys) || draft.problems.about("id") {
            return draft.finish();
        }
        let Config { cluster, node } = &mut draft.settings.config;
        if cluster.node(node.id).is_some() || !draft.source.has("advertise") {
            draft.check_listed();
            return draft.finish();
        }
        node.join.extend(cluster.nodes.drain(..).map(|seed| seed.address));
        cluster.coordination.bootstrap = false;
        cluster.coordination.voters.clear();
        if !draft.source.has("listen") {
            node.listen.clone_from(&node.advertise);
        }
        node.check_joining(cluster, &draft.source, &mut draft.problems);
        draft.finish()
    }

    fn load_short_form(mut self, id: NodeId, listen: &str, servers: &str) -> Loaded {
        (self.overrides.id, self.overrides.listen) = (Some(id), Some(listen.into()));
        let mut draft = Draft::new();
        draft.settings.config.node.data_dir = format!("data/node{id}").into();
        let keys = draft.apply(&self);
        for (key, argument) in [("id", "ID"), ("listen", "LISTEN"), ("servers", "SERVERS")] {
            draft.source.overridden(key, argument);
        }
        if draft.read_list(servers, keys) {
            draft.check_listed();
        }
        draft.finish()
    }

    fn load_join(self) -> Loaded {
        let mut draft = Draft::new();
        draft.settings.config.cluster = ClusterConfig::unknown();
        draft.apply(&self).refuse(&mut draft.problems);
        draft.settings.config.node.check_required(&draft.source, &mut draft.problems);
        draft.check_joining();
        draft.finish()
    }

    fn load_dev(self, data_dir: &Path) -> Loaded {
        let mut draft = Draft::new();
        let (node, has_default_ports) = (&mut draft.settings.config.node, self.overrides.listen.is_none());
        (node.listen, node.data_dir) = (DEV_LISTEN.into(), data_dir.into());
        node.http.listen = has_default_ports.then(|| DEV_HTTP.into());
        node.resp.listen = has_default_ports.then(|| DEV_RESP.into());
        let mut keys = Assignments::default();
        keys.set("name", "dev", COMMAND_LINE);
        keys.extend(draft.apply(&self));
        let Draft { settings: Settings { config: Config { node, .. }, .. }, source, problems, .. } = &mut draft;
        if let Some(host) = node.listen.strip_suffix(":0")
            && let Ok(port) = free_port(host)
        {
            node.listen = format!("{host}:{port}");
        }
        if !source.has("listen") {
            source.overridden("listen", "--dev");
        }
        let (key, address) =
            if source.has("advertise") { ("advertise", &node.advertise) } else { ("listen", &node.listen) };
        let list = format!("{}|{address}", node.id);
        if let Err(bad) = split_address(address) {
            problems.push(source.problem(key, bad.into()));
        } else if draft.read_list(&list, keys) {
            draft.check_listed();
        }
        draft.finish()
    }
}

/// A configuration that is being assembled, and its problems so far.
struct Draft {
    settings: Settings,
    paths: FilePaths,
    source: Source,
    problems: Problems,
}

impl Draft {
    fn new() -> Draft {
        let settings = Settings { memory: MemoryConfig::AUTO, is_value_limit_auto: true, ..Settings::default() };
        Draft {
            settings,
            paths: FilePaths::default(),
            source: Source::new(COMMAND_LINE),
            problems: Problems::default(),
        }
    }

    fn resolve_paths(&mut self, folder: &Path) {
        let node = &mut self.settings.config.node;
        node.data_dir = resolve(folder, &node.data_dir);
        node.tls = node.tls.take().map(|tls| Tls::new(resolve(folder, tls.path())));
        self.paths.public_tls = self.paths.public_tls.take().map(|public| resolve(folder, &public));
    }

    /// Applies the node's keys and the overrides. Returns the cluster's keys.
    fn apply(&mut self, loader: &Loader) -> Assignments {
        let (of_cluster, of_node) = loader.keys.split();
        of_node.read(&mut self.source, &mut self.problems, |table| self.settings.read_node(&mut self.paths, table));
        self.resolve_paths(Path::new(""));
        let node = &mut self.settings.config.node;
        loader.overrides.apply(node, &mut self.source);
        if let Some(public) = self.paths.public_tls.take() {
            node.tls = node.tls.as_ref().map(|tls| tls.with_public(public));
            if node.tls.is_none() {
                let expected = "the node's own certificate, which public_tls does not replace (or --tls)";
                self.problems.push(self.source.problem("tls", Complaint::Missing(expected)));
            }
        }
        node.check(&self.source, &mut self.problems);
        self.settings.redis_port.check(node, &self.source, &mut self.problems);
        self.settings.failover.check(&self.source, &mut self.problems);
        self.settings.memory.check(&node.storage, &self.source, &mut self.problems);
        of_cluster
    }

    /// Returns whether the cluster file is valid.
    fn read_cluster(&mut self, path: &Path) -> bool {
        let file = path.display().to_string();
        let text = match text::read(path) {
            Ok(text) => text,
            Err(reason) => {
                self.problems.push(self.source.problem("cluster", Complaint::UnreadableCluster { file, reason }));
                return false;
            }
        };
        let (cluster, mut own) = (&mut self.settings.config.cluster, Problems::default());
        if let Some(source) = read_file(&file, &text, &mut own, |table| cluster.read(&mut self.settings.buckets, table))
        {
            cluster.check(&self.settings.buckets, &source, &mut own);
        }
        self.problems.extend(own)
    }

    /// Reads the equivalent of a cluster file that has these nodes and `keys`. Returns whether it is valid.
    fn read_list(&mut self, list: &str, keys: Assignments) -> bool {
        let nodes = match parse_servers(list) {
            Ok(nodes) => nodes,
            Err(error) => {
                self.problems.push(self.source.problem("servers", error.into()));
                return false;
            }
        };
        let entries = nodes.iter().map(|(id, address)| format!("{{ id = {id}, address = {} }}", quoted(address)));
        let mut all = Assignments::default();
        all.set("name", &self.settings.config.cluster.name, COMMAND_LINE);
        all.set("nodes", &format!("[{}]", entries.collect::<Vec<_>>().join(", ")), COMMAND_LINE);
        all.set("replication", &nodes.len().min(REPLICATION_DEFAULT.into()).to_string(), COMMAND_LINE);
        all.set("coordination.bootstrap", "true", COMMAND_LINE);
        all.extend(keys);
        let (cluster, mut source, mut own) =
            (&mut self.settings.config.cluster, Source::new(COMMAND_LINE), Problems::default());
        all.read(&mut source, &mut own, |table| cluster.read(&mut self.settings.buckets, table));
        cluster.check(&self.settings.buckets, &source, &mut own);
        self.problems.extend(own)
    }

    fn check_listed(&mut self) {
        let Config { cluster, node } = &mut self.settings.config;
        node.join.clear();
        // An invalid id has no entry to compare with.
        if !self.problems.about("id") {
            node.complete(cluster, &self.source);
            node.check_membership(cluster, &self.source, &mut self.problems);
        }
    }

    fn check_joining(&mut self) {
        let Config { cluster, node } = &mut self.settings.config;
        node.complete(cluster, &self.source);
        // A missing `listen` is already reported, and the other checks depend on it.
        if self.source.has("listen") {
            node.check_joining(cluster, &self.source, &mut self.problems);
        }
    }

    fn finish(self) -> Loaded {
        self.problems.into_result(self.settings)
    }
}

/// A currently free port. If another process takes it first, the node fails to start with a bind error.
fn free_port(host: &str) -> io::Result<u16> {
    Ok(TcpListener::bind((host.trim_matches(['[', ']']), 0))?.local_addr()?.port())
}
