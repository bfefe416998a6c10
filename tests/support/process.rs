//! A cluster of real `kv-server` processes that tests can kill, pause and restart.
//!
//! Each node gets a configuration file, a free port, a data directory and a log file in a temporary directory. The end
//! of each log is printed when a test fails. Dropping the cluster kills the processes and deletes the files. The
//! methods that wait for nodes are in `story.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io;
#[cfg(target_os = "linux")]
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;

use kv::testing::free_addresses;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
#[cfg(target_os = "linux")]
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use tempfile::TempDir;

/// The number of lines printed from each log when a test fails.
const LAST_WORDS: usize = 15;

pub struct Setup {
    /// The number of nodes. IDs start at 1.
    pub nodes: u32,
    /// TOML tables, such as `[timing]`, appended to each node's configuration.
    pub own: String,
    /// `storage.sync`.
    pub sync: &'static str,
    /// Extra keys for the `[coordination]` table, which already has `bootstrap = true`.
    pub coordination: String,
    pub partitions: u32,
    /// Network placement by node. Other nodes get a free port.
    pub sites: BTreeMap<u32, Site>,
    /// Parent directories for the data of nodes that need their own disk.
    pub disks: BTreeMap<u32, PathBuf>,
}

#[derive(Clone, Debug)]
pub struct Site {
    pub listen: String,
    /// The advertised address, which may be a relay.
    pub address: String,
    /// The file of the network namespace to run in. `None` is the test's namespace.
    pub namespace: Option<PathBuf>,
}

/// Makes nodes find stray copies within a second instead of a minute, unless `own` configures `[transfer]`.
fn sweeping(own: &str) -> &'static str {
    if own.contains("[transfer]") { "" } else { "[transfer]\nsweep_interval_ms = 1000\n" }
}

impl Default for Setup {
    fn default() -> Setup {
        Setup {
            nodes: 3,
            own: String::new(),
            sync: "always",
            coordination: String::new(),
            partitions: 64,
            sites: BTreeMap::new(),
            disks: BTreeMap::new(),
        }
    }
}

pub struct Cluster {
    directory: TempDir,
    /// The advertised address of each node.
    pub addresses: BTreeMap<u32, String>,
    /// Nodes that have no configuration file, with their `--join` addresses.
    pub joined: BTreeMap<u32, String>,
    /// Started processes, including any that have since exited on their own.
    pub running: BTreeMap<u32, Child>,
    /// Nodes stopped by SIGSTOP.
    pub paused: BTreeSet<u32>,
    sites: BTreeMap<u32, Site>,
    disks: BTreeMap<u32, PathBuf>,
    /// Extra environment variables for the processes.
    pub environment: Vec<(&'static str, OsString)>,
}

impl Cluster {
    /// Writes the configuration files without starting any node.
    pub fn prepare(setup: Setup) -> Cluster {
        let directory = TempDir::with_prefix("kv-cluster-").unwrap();
        let mut addresses: BTreeMap<u32, String> = (1..).zip(free_addresses(setup.nodes as usize).unwrap()).collect();
        addresses.extend(setup.sites.iter().map(|(id, site)| (*id, site.address.clone())));
        let nodes = addresses.iter().map(|(id, address)| format!("[[nodes]]\nid = {id}\naddress = \"{address}\"\n"));
        let replication = setup.nodes.min(3);
        // A disk that a test wipes never comes back, so replace it immediately.
        let replace = if setup.coordination.contains("replace_after") { "" } else { "replace_after = \"0s\"\n" };
        let session =
            if setup.coordination.contains("session_timeout_ms") { "" } else { "session_timeout_ms = 4000\n" };
        let shared = format!(
            "name = \"test\"\npartitions = {}\nreplication = {replication}\n[coordination]\nbootstrap = true\n{replace}{session}{}{}",
            setup.partitions,
            setup.coordination,
            nodes.collect::<String>()
        );
        let cluster = Cluster {
            directory,
            addresses,
            joined: BTreeMap::new(),
            running: BTreeMap::new(),
            paused: BTreeSet::new(),
            sites: setup.sites,
            disks: setup.disks,
            environment: Vec::new(),
        };
        fs::create_dir(cluster.root()).unwrap();
        fs::write(cluster.path("cluster.toml"), shared).unwrap();
        for id in cluster.ids() {
            // Two arbiters, so that a key can be pinned to a different thread than the connection.
            let data = cluster.data(id);
            let top =
                format!("cluster = \"cluster.toml\"\nid = {id}\ndata_dir = \"{}\"\narbiters = 2\n", data.display());
            let listen = cluster.sites.get(&id).map_or(String::new(), |site| {
                // `insecure` is safe here: the namespace is isolated.
                format!("listen = \"{}\"\ninsecure = {}\n", site.listen, site.namespace.is_some())
            });
            let own =
                format!("{top}{listen}[storage]\nsync = \"{}\"\n{}{}", setup.sync, sweeping(&setup.own), setup.own);
            fs::write(cluster.config(id), own).unwrap();
        }
        cluster
    }

    /// The IDs of all nodes, running or not.
    pub fn ids(&self) -> Vec<u32> {
        self.addresses.keys().copied().collect()
    }

    /// A path in the cluster's temporary directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// The parent of the nodes' data directories.
    pub fn root(&self) -> PathBuf {
        self.path("data")
    }

    pub fn data(&self, id: u32) -> PathBuf {
        self.disks.get(&id).unwrap_or(&self.root()).join(format!("node{id}"))
    }

    pub fn config(&self, id: u32) -> PathBuf {
        self.path(&format!("node{id}.toml"))
    }

    /// The node's output since its first start.
    pub fn log(&self, id: u32) -> String {
        fs::read_to_string(self.log_path(id)).unwrap_or_default()
    }

    /// Starts a node without waiting until it serves.
    pub fn run(&mut self, id: u32) {
        assert!(!self.running.contains_key(&id), "node {id} runs");
        let log = OpenOptions::new().create(true).append(true).open(self.log_path(id)).unwrap();
        let mut command = self.server(&log);
        match self.joined.get(&id) {
            Some(seed) => self.joining(&mut command, seed, id),
            None => _ = command.arg("--config").arg(self.config(id)),
        }
        command.envs(self.environment.iter().cloned());
        let namespace = self.sites.get(&id).and_then(|site| site.namespace.as_deref());
        let started = match namespace {
            Some(namespace) => spawn_within(namespace, &mut command),
            None => command.spawn(),
        };
        self.running.insert(id, started.unwrap());
    }

    /// Adds the arguments for a node that joins without a configuration file.
    fn joining(&self, command: &mut Command, seed: &str, id: u32) {
        command.args(["--join", seed, "--listen", &self.addresses[&id]]).arg("--data-dir").arg(self.data(id));
    }

    /// A `kv-server` command without arguments that writes to `log`. Uses the binary in `KV_BIN` if set, otherwise this
    /// build's.
    pub fn server(&self, log: &File) -> Command {
        let built = crate::programs::built("kv-server");
        let other = std::env::var_os("KV_BIN").map(|folder| Path::new(&folder).join("kv-server"));
        let mut command = Command::new(other.unwrap_or(built));
        for variable in ["KV_CONFIG", "KV_ID", "KV_LISTEN", "KV_HTTP", "KV_RESP", "KV_DATA_DIR", "KV_JOIN", "RUST_LOG"]
        {
            command.env_remove(variable);
        }
        // An ignored signal is inherited, and a node that inherits an ignored SIGHUP (from `nohup`) does not handle it.
        let reset_hangup = || {
            // SAFETY: the default disposition runs no handler.
            unsafe { libc::signal(libc::SIGHUP, libc::SIG_DFL) };
            Ok(())
        };
        // SAFETY: `signal` is async-signal-safe.
        unsafe { command.pre_exec(reset_hangup) };
        command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log.try_clone().unwrap());
        command
    }

    /// Sends SIGKILL and waits for the processes to exit.
    pub fn kill(&mut self, ids: &[u32]) {
        ids.iter().for_each(|id| self.signal(*id, Signal::KILL));
        for id in ids {
            self.paused.remove(id);
            self.running.remove(id).unwrap().wait().unwrap();
        }
    }

    /// Sends SIGSTOP. The kernel keeps the node's sockets open, but the node does not respond.
    pub fn pause(&mut self, id: u32) {
        self.signal(id, Signal::STOP);
        // The other threads keep serving until the one that got the signal is scheduled.
        let options = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        waitid(WaitId::Pid(Pid::from_child(&self.running[&id])), options).unwrap();
        self.paused.insert(id);
    }

    pub fn resume(&mut self, id: u32) {
        self.signal(id, Signal::CONT);
        self.paused.remove(&id);
    }

    pub fn wipe(&self, id: u32) {
        fs::remove_dir_all(self.data(id)).unwrap();
    }

    /// Returns a node whose process has exited on its own, if any.
    pub fn ended(&mut self) -> Option<(u32, ExitStatus)> {
        self.running.iter_mut().find_map(|(id, child)| Some((*id, child.try_wait().unwrap()?)))
    }

    pub fn signal(&self, id: u32, signal: Signal) {
        kill_process(Pid::from_child(&self.running[&id]), signal).unwrap();
    }

    pub fn log_path(&self, id: u32) -> PathBuf {
        self.path(&format!("node{id}.log"))
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for child in self.running.values_mut() {
            // The process may have exited already.
            let _ = child.kill();
            let _ = child.wait();
        }
        if thread::panicking() {
            for id in self.ids() {
                println!("--- the end of node {id}'s log\n{}", last_words(&self.log(id)));
            }
        }
    }
}

/// Starts a process in a network namespace. A child inherits the namespace of the thread that spawns it.
fn spawn_within(namespace: &Path, command: &mut Command) -> io::Result<Child> {
    let start = || enter(namespace).and_then(|()| command.spawn());
    thread::scope(|scope| scope.spawn(start).join().expect("it only starts a process"))
}

/// Moves this thread into a network namespace, which applies to the sockets that it creates afterwards.
#[cfg(target_os = "linux")]
pub fn enter(namespace: &Path) -> io::Result<()> {
    let namespace = File::open(namespace)?;
    Ok(move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?)
}

/// Network namespaces exist only on Linux.
#[cfg(not(target_os = "linux"))]
pub fn enter(_: &Path) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

fn last_words(log: &str) -> String {
    let lines: Vec<&str> = log.lines().collect();
    lines[lines.len().saturating_sub(LAST_WORDS)..].join("\n")
}
