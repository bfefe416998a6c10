//! A cluster of `kv-server` processes, for the end-to-end tests, `kv-bench`, `kv-server demo` and `make cluster`.
//!
//! A directory has `nodeN.toml` and `nodeN.log` for each node. [`ProcessCluster::prepare`] generates the configuration,
//! and [`ProcessCluster::open`] uses existing files. While the nodes run, [`ProcessCluster::relays`] impairs their
//! links and [`ProcessCluster::delay_fsync`] their disks.

mod disk;
mod setup;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

pub use disk::{Failing, compile_preload};
use rustix::process::{Pid, Signal, kill_process};
pub use setup::{CLUSTER_NAME, Setup};
use tempfile::TempDir;

use crate::relay::Relays;

/// Dropping this kills the processes, and deletes a prepared directory.
#[derive(Default)]
pub struct ProcessCluster {
    directory: PathBuf,
    setup: Setup,
    /// The advertised address of each prepared node.
    pub addresses: BTreeMap<u32, String>,
    /// Empty without [`Setup::all_protocols`], like `http_addresses`.
    pub redis_addresses: BTreeMap<u32, String>,
    pub http_addresses: BTreeMap<u32, String>,
    /// Nodes that have no configuration file, with their `--join` addresses.
    pub joined: BTreeMap<u32, String>,
    /// Started processes, including any that have since exited on their own.
    pub running: BTreeMap<u32, Child>,
    /// Extra environment variables for the processes.
    pub environment: Vec<(&'static str, OsString)>,
    relays: Option<Relays>,
    disk_library: Option<PathBuf>,
    _temporary: Option<TempDir>,
}

/// A command that does not inherit the `KV_` variables, which would override the files of all nodes.
pub fn server_command(program: &Path) -> Command {
    let mut command = Command::new(program);
    for (variable, _) in std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"KV_")) {
        command.env_remove(variable);
    }
    command
}

impl ProcessCluster {
    pub fn open(directory: &Path) -> ProcessCluster {
        let mut cluster = ProcessCluster::default();
        cluster.directory.push(directory);
        cluster
    }

    /// The IDs of all prepared nodes, running or not.
    pub fn ids(&self) -> Vec<u32> {
        self.addresses.keys().copied().collect()
    }

    /// A path in the cluster's directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    pub fn config(&self, id: u32) -> PathBuf {
        self.path(&format!("node{id}.toml"))
    }

    pub fn log_path(&self, id: u32) -> PathBuf {
        self.path(&format!("node{id}.log"))
    }

    pub fn log(&self, id: u32) -> String {
        fs::read_to_string(self.log_path(id)).unwrap_or_default()
    }

    /// The last `count` lines of the node's log.
    pub fn log_tail(&self, id: u32, count: usize) -> String {
        let log = self.log(id);
        let lines = Vec::from_iter(log.lines());
        lines[lines.len().saturating_sub(count)..].join("\n")
    }

    /// Adds the node's arguments to `server` and starts it, appending to its log. Does not wait until it serves.
    pub fn spawn(&mut self, id: u32, server: Command) -> io::Result<()> {
        let log = File::options().create(true).append(true).open(self.log_path(id))?;
        self.spawn_with_output(id, server, log.into())
    }

    pub fn spawn_with_output(&mut self, id: u32, mut server: Command, output: OwnedFd) -> io::Result<()> {
        assert!(!self.running.contains_key(&id), "node {id} is already running");
        match self.joined.get(&id) {
            Some(seed) => {
                server.args(["--join", seed, "--listen", &self.addresses[&id], "--data-dir"]).arg(self.data(id))
            }
            None => server.arg("--config").arg(self.config(id)),
        };
        self.preload_disk_library(id, &mut server);
        server.envs(self.environment.iter().cloned());
        server.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output);
        self.running.insert(id, server.spawn()?);
        Ok(())
    }

    /// Removes a node whose process has exited from the running ones, and returns it.
    pub fn take_exited(&mut self) -> Option<(u32, ExitStatus)> {
        let (id, status) = self.ended()?;
        self.running.remove(&id);
        Some((id, status))
    }

    /// Returns a node whose process has exited, if any.
    pub fn ended(&mut self) -> Option<(u32, ExitStatus)> {
        self.running.iter_mut().find_map(|(id, child)| Some((*id, child.try_wait().ok()??)))
    }

    /// Signals all nodes and waits until they have exited.
    pub fn stop_all(&mut self, signal: Signal) {
        // The ID of a process that has exited may be in use again.
        while self.take_exited().is_some() {}
        for child in self.running.values() {
            _ = kill_process(Pid::from_child(child), signal);
        }
        while let Some((_, mut child)) = self.running.pop_first() {
            _ = child.wait();
        }
    }
}

impl Drop for ProcessCluster {
    fn drop(&mut self) {
        self.stop_all(Signal::KILL);
    }
}
