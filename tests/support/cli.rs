//! Runs `kv-cli` against a cluster.

use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::Value;

use crate::nodes::Nodes;
use crate::process::Cluster;
use crate::programs::{self, Outcome, run};

/// Runs `kv-cli` with a fixed server list.
pub struct Cli {
    pub servers: String,
}

impl Cli {
    pub fn of(cluster: &Cluster) -> Cli {
        Cli { servers: cluster.server_list() }
    }

    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(programs::built("kv-cli"));
        command.args(arguments).env("KV_SERVERS", &self.servers).stdin(Stdio::null());
        command
    }

    pub fn run(&self, arguments: &[&str]) -> Outcome {
        run(&mut self.command(arguments))
    }

    /// Asserts that the command succeeds with empty standard error, and returns its standard output.
    pub fn prints(&self, arguments: &[&str]) -> String {
        let (code, stdout, stderr) = self.run(arguments);
        assert_eq!((code, stderr.as_str()), (0, ""), "{arguments:?} printed {stdout}");
        stdout
    }

    /// Runs the command with `--json` and parses its output.
    pub fn json(&self, arguments: &[&str]) -> Value {
        serde_json::from_str(&self.prints(&[arguments, &["--json"]].concat())).unwrap()
    }
}

impl Cluster {
    /// Runs `kv-cli --json` through node 1, and returns its last document.
    pub fn cli(&self, arguments: &str) -> Result<Value, String> {
        let servers = Vec::from_iter(self.addresses.values().cloned()).join(",");
        let mut command = Cli { servers }.command(&Vec::from_iter(arguments.split(' ')));
        let output = command.args(["--json", "--timeout", "30s"]).output().unwrap();
        let last = serde_json::Deserializer::from_slice(&output.stdout).into_iter().last();
        last.filter(|_| output.status.success()).map(Result::unwrap).ok_or_else(|| format!("{output:?}"))
    }
}

impl Nodes {
    /// The `kv-cli` in `KV_BIN` if that is set, otherwise this build's.
    pub fn cli(&self, arguments: &[&str]) -> Command {
        let other = std::env::var_os("KV_BIN").map(|folder| Path::new(&folder).join("kv-cli"));
        self.command(&other.unwrap_or(programs::built("kv-cli")), arguments)
    }

    pub fn command(&self, program: &Path, arguments: &[&str]) -> Command {
        let mut command = Command::new(program);
        command.args(arguments).args(["--timeout", "30s"]).current_dir(self.cluster.path("")).stdin(Stdio::null());
        command.env("KV_SERVERS", self.cluster.server_list()).env_remove("REDISCLI_AUTH");
        command
    }

    /// Asserts that `kv-cli` succeeds, and returns its standard output.
    pub fn prints(&self, arguments: &[&str]) -> String {
        let (code, stdout, stderr) = run(&mut self.cli(arguments));
        assert_eq!(code, 0, "{arguments:?}: {stdout}{stderr}");
        stdout
    }
}

pub fn cli(nodes: &Nodes, command: &str) -> String {
    nodes.prints(&Vec::from_iter(command.split(' ')))
}

pub fn cli_json(nodes: &Nodes, command: &str) -> Value {
    serde_json::from_str(&cli(nodes, &format!("{command} --json"))).unwrap()
}

pub fn assert_reports(nodes: &Nodes, command: &str, succeeds: bool, message: &str) {
    let (code, _, stderr) = run(&mut nodes.cli(&Vec::from_iter(command.split(' '))));
    assert!((code == 0) == succeeds && stderr.contains(message), "{command}: {code}: {stderr}");
}
