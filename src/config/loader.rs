//! Combines a file, assignments and overrides into validated [`Settings`], for each way to start a node.

use std::io;
use std::net::TcpListener;
use std::path::Path;

use kv_core::id::NodeId;
use kv_core::ring::REPLICATION_DEFAULT;
use kv_wire::servers::{parse_servers, split_address};
use kv_wire::tls::Tls;

use super::cluster::ClusterConfig;
use super::complaint::Complaint;
use super::layer::{self, Assignment, quoted};
use super::paths::resolve;
use super::problem::{ConfigError, Problems};
use super::source::Source;
use super::{NodeConfig, Overrides, Settings, text};

const COMMAND_LINE: &str = "command line";
const DEV_LISTEN: &str = "127.0.0.1:8000";
const DEV_HTTP: &str = "127.0.0.1:8098";
/// Next to Redis's 6379, which may be in use.
const DEV_RESP: &str = "127.0.0.1:6380";

/// The ways to start a node.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum StartMode<'a> {
    /// From a node file, and the cluster file that it names, if any.
    File(&'a Path),
    /// Without a file, from the nodes that create the cluster, as `1|host:port,2|host:port`. A node that is not among
    /// them joins through them, provided that it has an address to advertise.
    Nodes(&'a str),
    /// The short form `ID LISTEN SERVERS`, where `servers` is `1|host:port,2|host:port`.
    ///
    /// The nodes create the cluster if it does not exist. Replication is 3, or the node count if that is lower. The
    /// data directory defaults to `data/node<ID>`. The overrides `id`, `listen` and `join` are ignored.
    ShortForm { id: NodeId, listen: &'a str, servers: &'a str },
    /// Without a file, through the override `join`. The listen address, which is also advertised, and the data
    /// directory are required.
    Join,
    /// A single-node development cluster with this data directory, on ports 8000 (native), 8098 (HTTP) and 6380
    /// (Redis). If `listen` is overridden, HTTP and Redis are off unless they are overridden too.
    Dev(&'a Path),
}

/// Builds [`Settings`]. Keys that are [set](Loader::set) replace those of a file, and [`Overrides`] replace both.
pub struct Loader {
    overrides: Overrides,
    node_keys: Vec<Assignment>,
    cluster_keys: Vec<Assignment>,
}

impl Loader {
    pub fn new(overrides: &Overrides) -> Loader {
        Loader { overrides: overrides.clone(), node_keys: Vec::new(), cluster_keys: Vec::new() }
    }

    /// Sets a key by its full path, such as `storage.sync`. `value` is TOML, except that a string needs no quotes.
    /// `origin` names the flag in errors.
    pub fn set(&mut self, key: &str, value: &str, origin: &'static str) {
        let assignment = Assignment::new(key, value, origin);
        let keys = if assignment.is_of_cluster() { &mut self.cluster_keys } else { &mut self.node_keys };
        keys.retain(|earlier| earlier.key != key);
        keys.push(assignment);
    }

    /// Like [`Loader::set`], but the value is always a string.
    pub fn set_text(&mut self, key: &str, value: &str, origin: &'static str) {
        self.set(key, &quoted(value), origin);
    }

    /// Reads and validates all keys.
    pub fn load(self, mode: StartMode) -> Result<Settings, ConfigError> {
        let draft = match mode {
            StartMode::File(path) => self.load_file(path),
            StartMode::Nodes(list) => self.load_nodes(list),
            StartMode::ShortForm { id, listen, servers } => self.load_short_form(id, listen, servers),
            StartMode::Join => self.load_join(),
            StartMode::Dev(data_dir) => self.load_dev(data_dir),
        }?;
        if draft.problems.is_empty() { Ok(draft.settings) } else { Err(draft.problems.into()) }
    }

    fn load_file(self, path: &Path) -> Result<Draft, Problems> {
        let mut source = Source::new(path.display().to_string());
        let text = text::read(path).map_err(|reason| source.problem("", Complaint::Unreadable(reason)))?;
        let node = layer::read(&text, &self.node_keys, &mut source);
        if source.has("nodes") && !source.has("cluster") {
            return Err(source.problem("", Complaint::ClusterFile).into());
        }
        let folder = path.parent().unwrap_or(Path::new(""));
        let mut draft = Draft::new(node?, source, folder, &self.overrides);
        draft.check_node();
        draft.refuse(&self.cluster_keys);
        draft.settings.node.check_required(&draft.source, &mut draft.problems);
        if draft.source.has("join") {
            draft.check_joining();
        } else if draft.source.has("cluster") && draft.read_cluster(&resolve(folder, &draft.settings.node.cluster)) {
            draft.check_listed();
        }
        Ok(draft)
    }

    fn without_file(&self) -> Result<Draft, Problems> {
        let mut source = Source::new(COMMAND_LINE);
        let node = layer::read("", &self.node_keys, &mut source)?;
        Ok(Draft::new(node, source, Path::new(""), &self.overrides))
    }

    fn load_nodes(self, list: &str) -> Result<Draft, Problems> {
        let mut draft = self.without_file()?;
        draft.source.overridden("servers", "--nodes (KV_NODES)");
        draft.check_node();
        for (key, expected) in [("id", "--id or --id-from-hostname"), ("data_dir", "--data-dir")] {
            if !draft.source.has(key) {
                draft.problems.push(draft.source.problem(key, Complaint::Missing(expected)));
            }
        }
        if !draft.read_list("kv", list, &self.cluster_keys) || !draft.source.has("id") {
            return Ok(draft);
        }
        let Settings { cluster, node } = &mut draft.settings;
        if cluster.node(node.id).is_some() || !draft.source.has("advertise") {
            draft.check_listed();
            return Ok(draft);
        }
        node.join.extend(cluster.nodes.drain(..).map(|seed| seed.address));
        cluster.coordination.bootstrap = false;
        cluster.coordination.voters.clear();
        if !draft.source.has("listen") {
            node.listen.clone_from(&node.advertise);
        }
        node.check_joining(cluster, &draft.source, &mut draft.problems);
        Ok(draft)
    }

    fn load_short_form(mut self, id: NodeId, listen: &str, servers: &str) -> Result<Draft, Problems> {
        self.overrides.id = Some(id);
        self.overrides.listen = Some(listen.into());
        let mut draft = self.without_file()?;
        if !draft.source.has("data_dir") {
            draft.settings.node.data_dir = format!("data/node{id}").into();
        }
        draft.check_node();
        for (key, argument) in [("id", "ID"), ("listen", "LISTEN"), ("servers", "SERVERS")] {
            draft.source.overridden(key, argument);
        }
        if draft.read_list("kv", servers, &self.cluster_keys) {
            draft.check_listed();
        }
        Ok(draft)
    }

    fn load_join(self) -> Result<Draft, Problems> {
        let mut draft = self.without_file()?;
        draft.check_node();
        draft.refuse(&self.cluster_keys);
        draft.settings.node.check_required(&draft.source, &mut draft.problems);
        draft.check_joining();
        Ok(draft)
    }

    fn load_dev(self, data_dir: &Path) -> Result<Draft, Problems> {
        let mut draft = self.without_file()?;
        let Draft { settings: Settings { node, .. }, source, .. } = &mut draft;
        if !source.has("data_dir") {
            node.data_dir = resolve(Path::new(""), data_dir);
        }
        for (key, listen, default) in
            [("http.listen", &mut node.http.listen, DEV_HTTP), ("resp.listen", &mut node.resp.listen, DEV_RESP)]
        {
            if self.overrides.listen.is_none() && !source.has(key) {
                *listen = Some(default.into());
            }
        }
        if !source.has("listen") {
            node.listen = DEV_LISTEN.into();
            source.overridden("listen", "--dev");
        }
        if let Some(host) = node.listen.strip_suffix(":0")
            && let Ok(port) = free_port(host)
        {
            node.listen = format!("{host}:{port}");
        }
        draft.check_node();
        let node = &draft.settings.node;
        let (key, address) =
            if draft.source.has("advertise") { ("advertise", &node.advertise) } else { ("listen", &node.listen) };
        let list = format!("{}|{address}", node.id);
        if let Err(bad) = split_address(address) {
            draft.problems.push(draft.source.problem(key, bad.into()));
        } else if draft.read_list("dev", &list, &self.cluster_keys) {
            draft.check_listed();
        }
        Ok(draft)
    }
}

/// A configuration that is being assembled, and its problems so far.
struct Draft {
    settings: Settings,
    source: Source,
    problems: Problems,
}

impl Draft {
    /// Resolves the paths, of which those in the file are relative to `folder`, and applies the overrides.
    fn new(mut node: NodeConfig, mut source: Source, folder: &Path, overrides: &Overrides) -> Draft {
        let resolved =
            |key, path: &Path| resolve(if source.is_set_by_flag(key) { Path::new("") } else { folder }, path);
        node.data_dir = resolved("data_dir", &node.data_dir);
        node.tls = node.tls.map(|tls| Tls::new(resolved("tls", tls.path())));
        node.public_tls = node.public_tls.map(|public| resolved("public_tls", &public));
        overrides.apply(&mut node, &mut source);
        if let Some(public) = &node.public_tls {
            node.tls = node.tls.map(|tls| tls.with_public(public.clone()));
        }
        Draft { settings: Settings { cluster: ClusterConfig::unknown(), node }, source, problems: Problems::default() }
    }

    fn check_node(&mut self) {
        self.settings.node.check(&self.source, &mut self.problems);
    }

    /// Reports each key as a cluster setting that has no effect.
    fn refuse(&mut self, cluster_keys: &[Assignment]) {
        let expected = "a node setting; the cluster file or the running cluster has the others, unless you use --nodes";
        for assignment in cluster_keys {
            self.problems.push(assignment.problem(Complaint::unexpected("a cluster setting", expected)));
        }
    }

    /// Returns whether the cluster file is valid.
    fn read_cluster(&mut self, path: &Path) -> bool {
        let file = path.display().to_string();
        match text::read(path) {
            Ok(text) => self.set_cluster(ClusterConfig::read(&text, &[], Source::new(file))),
            Err(reason) => {
                self.problems.push(self.source.problem("cluster", Complaint::UnreadableCluster { file, reason }));
                false
            }
        }
    }

    /// Reads the equivalent of a cluster file that has these nodes and `keys`. Returns whether it is valid.
    fn read_list(&mut self, name: &str, list: &str, keys: &[Assignment]) -> bool {
        let nodes = match parse_servers(list) {
            Ok(nodes) => nodes,
            Err(error) => {
                self.problems.push(self.source.problem("servers", error.into()));
                return false;
            }
        };
        let entries = nodes.iter().map(|(id, address)| format!("{{ id = {id}, address = {} }}", quoted(address)));
        let mut all = vec![
            Assignment::new("name", name, COMMAND_LINE),
            Assignment::new("nodes", &format!("[{}]", Vec::from_iter(entries).join(", ")), COMMAND_LINE),
            Assignment::new("replication", &nodes.len().min(REPLICATION_DEFAULT.into()).to_string(), COMMAND_LINE),
            Assignment::new("coordination.bootstrap", "true", COMMAND_LINE),
        ];
        all.extend_from_slice(keys);
        self.set_cluster(ClusterConfig::read("", &all, Source::new(COMMAND_LINE)))
    }

    fn set_cluster(&mut self, read: Result<ClusterConfig, Problems>) -> bool {
        let is_valid = read.is_ok();
        match read {
            Ok(cluster) => self.settings.cluster = cluster,
            Err(problems) => self.problems.extend(problems),
        }
        is_valid
    }

    fn check_listed(&mut self) {
        let Settings { cluster, node } = &mut self.settings;
        node.join.clear();
        // A missing id has no entry to compare with.
        if !self.problems.about("id") {
            node.complete(cluster, &self.source);
            node.check_membership(cluster, &self.source, &mut self.problems);
        }
    }

    fn check_joining(&mut self) {
        let Settings { cluster, node } = &mut self.settings;
        node.complete(cluster, &self.source);
        // A missing `listen` is already reported, and the other checks depend on it.
        if self.source.has("listen") {
            node.check_joining(cluster, &self.source, &mut self.problems);
        }
    }
}

/// A currently free port. If another process takes it first, the node fails to start with a bind error.
fn free_port(host: &str) -> io::Result<u16> {
    Ok(TcpListener::bind((host.trim_matches(['[', ']']), 0))?.local_addr()?.port())
}
