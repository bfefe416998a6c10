//! A cluster of real `kv-server` processes that tests can kill, pause and restart.
//!
//! It adds the tests' defaults to a [`ProcessCluster`], panics instead of returning errors, and prints the end of each
//! log when a test fails. The methods that wait for nodes are in `story.rs`.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::ops::{Deref, DerefMut};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::thread;

pub use kv_testing::process::Setup;
use kv_testing::process::{ProcessCluster, server_command};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use tempfile::TempDir;

use crate::powerloss::Skip;
use crate::skip::skip;

/// The number of lines printed from each log when a test fails.
const LOG_TAIL_LINES: usize = 15;

pub struct Cluster {
    processes: ProcessCluster,
    /// Nodes stopped by SIGSTOP.
    pub paused: BTreeSet<u32>,
}

impl Deref for Cluster {
    type Target = ProcessCluster;

    fn deref(&self) -> &ProcessCluster {
        &self.processes
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut ProcessCluster {
        &mut self.processes
    }
}

impl Cluster {
    /// Writes the configuration files without starting any node.
    pub fn prepare(mut setup: Setup) -> Cluster {
        // A disk that a test wipes never comes back, so replace it immediately.
        for (key, value) in [("session_timeout_ms", "4000"), ("replace_after", "\"0s\"")] {
            if !setup.coordination.contains(key) {
                setup.coordination.insert_str(0, &format!("{key} = {value}\n"));
            }
        }
        // Find stray copies within a second instead of a minute.
        if !setup.own.contains("[transfer]") {
            setup.own.insert_str(0, "[transfer]\nsweep_interval_ms = 1000\n");
        }
        let processes = ProcessCluster::prepare(setup, TempDir::with_prefix("kv-cluster-").unwrap()).unwrap();
        Cluster { processes, paused: BTreeSet::new() }
    }

    /// Returns false if this machine cannot inject disk faults, and reports the test as skipped.
    pub fn enable_disk_faults_or_skip(&mut self) -> bool {
        self.enable_disk_faults().map_err(|error| skip(&Skip::if_unsupported(error).0)).is_ok()
    }

    /// Starts a node without waiting until it serves.
    pub fn run(&mut self, id: u32) {
        let namespace = self.sites().get(&id).and_then(|site| site.namespace.clone());
        // A child inherits the namespace of the thread that spawns it.
        let start = || {
            namespace.as_deref().map_or(Ok(()), enter)?;
            self.spawn(id, Cluster::server())
        };
        thread::scope(|scope| scope.spawn(start).join()).unwrap().unwrap();
    }

    /// Starts a node as with `--new-disk`.
    pub fn run_on_new_disk(&mut self, id: u32) {
        let mut server = Cluster::server();
        server.env("KV_NEW_DISK", "true");
        self.spawn(id, server).unwrap();
    }

    /// A `kv-server` command without arguments. Uses the binary in `KV_BIN` if set, otherwise this build's.
    pub fn server() -> Command {
        let built = crate::programs::built("kv-server");
        let other = std::env::var_os("KV_BIN").map(|folder| Path::new(&folder).join("kv-server"));
        let mut command = server_command(&other.unwrap_or(built));
        command.env_remove("RUST_LOG");
        // An ignored signal is inherited, and a node that inherits an ignored SIGHUP (from `nohup`) does not handle it.
        let reset_hangup = || {
            // SAFETY: the default disposition runs no handler.
            unsafe { libc::signal(libc::SIGHUP, libc::SIG_DFL) };
            Ok(())
        };
        // SAFETY: `signal` is async-signal-safe.
        unsafe { command.pre_exec(reset_hangup) };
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

    pub fn signal(&self, id: u32, signal: Signal) {
        kill_process(Pid::from_child(&self.running[&id]), signal).unwrap();
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if thread::panicking() {
            for id in self.ids() {
                println!("--- the end of node {id}'s log\n{}", self.log_tail(id, LOG_TAIL_LINES));
            }
        }
    }
}

/// Moves this thread into a network namespace, which applies to the sockets that it creates afterwards.
pub fn enter(namespace: &Path) -> io::Result<()> {
    let namespace = File::open(namespace)?;
    Ok(move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?)
}
