//! Runs programs as if each were in a container: with its own loopback address, its own volumes and a simulated DNS.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use kv_test_support::powerloss::{Skip, compile};
use kv_test_support::skip::skip_unless_required;
use kv_test_support::wait::{until, until_ok, until_true};
use kv_testing::free_addresses;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

/// The native, HTTP and Redis ports in the shipped files.
const PORTS: [&str; 3] = ["8000", "8098", "6380"];

pub fn skip(reason: &str) {
    skip_unless_required("KV_REQUIRE_DEPLOYMENT", reason);
}

#[derive(Clone, Default)]
pub struct Container {
    pub name: String,
    pub ip: String,
    /// The name of the hosts file that it uses.
    pub dns: String,
    pub environment: BTreeMap<String, String>,
    /// Mount points, and the directories that stand in for them.
    pub mounts: Vec<(String, PathBuf)>,
}

pub struct Network {
    directory: TempDir,
    /// Free ports that stand in for [`PORTS`].
    pub ports: [u16; 3],
    running: BTreeMap<String, Child>,
}

impl Network {
    /// `None` if the test was skipped.
    pub fn new() -> Option<Network> {
        let directory = TempDir::with_prefix("kv-deployed-").unwrap();
        if let Err(Skip(reason)) = compile(&["container/container.c"], &directory.path().join("container.so")) {
            skip(&reason);
            return None;
        }
        let free = free_addresses(3).unwrap();
        let ports = [0, 1, 2].map(|i| free[i].rsplit(':').next().unwrap().parse().unwrap());
        Some(Network { directory, ports, running: BTreeMap::new() })
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// A loopback address that no other test uses.
    pub fn ip(&self, host: usize) -> String {
        format!("127.{}.{}.{host}", self.ports[0] / 256, self.ports[0] % 256)
    }

    pub fn container(&self, name: &str, host: usize) -> Container {
        Container { name: name.into(), ip: self.ip(host), dns: "hosts".into(), ..Container::default() }
    }

    /// A mount of the named volume, which is created if necessary.
    pub fn mount(&self, volume: &str, point: &str) -> (String, PathBuf) {
        fs::create_dir_all(self.path(volume)).unwrap();
        (point.into(), self.path(volume))
    }

    /// Replaces a hosts file.
    pub fn publish(&self, dns: &str, records: &[(String, String)], delay_ms: u32) {
        let lines: String = records.iter().map(|(name, ip)| format!("{name} {ip} {delay_ms}\n")).collect();
        fs::write(self.path("hosts.new"), lines).unwrap();
        fs::rename(self.path("hosts.new"), self.path(dns)).unwrap();
    }

    /// A file in `config/`, with free ports.
    pub fn shipped(&self, name: &str) -> String {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("config").join(name);
        self.with_free_ports(&fs::read_to_string(path).unwrap())
    }

    pub fn with_free_ports(&self, text: &str) -> String {
        let runs = text.as_bytes().chunk_by(|one, next| one.is_ascii_digit() == next.is_ascii_digit());
        let replace = |run: &str| PORTS.iter().position(|port| *port == run).map(|i| self.ports[i].to_string());
        runs.map(|run| str::from_utf8(run).unwrap()).map(|run| replace(run).unwrap_or_else(|| run.into())).collect()
    }

    /// The documents of a YAML file in `config/`. `None` if the test was skipped.
    pub fn documents(&self, name: &str) -> Option<Vec<Value>> {
        Network::parse(&self.shipped(name))
    }

    /// `None` if the test was skipped.
    pub fn parse(yaml: &str) -> Option<Vec<Value>> {
        let script = "import json, sys, yaml; print(json.dumps(list(yaml.safe_load_all(sys.stdin))))";
        let has_yaml = |python: &&str| {
            Command::new(python).args(["-c", "import yaml"]).output().is_ok_and(|ran| ran.status.success())
        };
        let Some(python) = ["/usr/bin/python3", "python3"].into_iter().find(has_yaml) else {
            skip("Python with PyYAML is not installed");
            return None;
        };
        let mut command = Command::new(python);
        let mut child = command.args(["-c", script]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(yaml.as_bytes()).unwrap();
        Some(serde_json::from_slice(&child.wait_with_output().unwrap().stdout).expect("valid YAML"))
    }

    fn command(&self, container: &Container, words: &[impl AsRef<str>]) -> Command {
        let mounted = |text: &str| {
            let replace = |text: String, (point, at): &(String, PathBuf)| text.replace(point, at.to_str().unwrap());
            container.mounts.iter().fold(text.into(), replace)
        };
        let programs = Path::new(env!("CARGO_BIN_EXE_kv-server")).parent().unwrap();
        let mut command = Command::new(programs.join(words[0].as_ref()));
        command.args(words[1..].iter().map(|word| mounted(word.as_ref()))).current_dir(&self.directory);
        command.env_clear().envs(container.environment.iter().map(|(name, value)| (name, mounted(value))));
        command.env("HOSTNAME", &container.name).env("LD_PRELOAD", self.path("container.so")).stdin(Stdio::null());
        command.env("CONTAINER_IP", &container.ip).env("CONTAINER_HOSTS", self.path(&container.dns));
        command
    }

    /// Runs a command to its end. Returns its output, as an error if it failed.
    pub fn exec(&self, container: &Container, words: &[impl AsRef<str>]) -> Result<String, String> {
        let ran = self.command(container, words).output().unwrap();
        let output = String::from_utf8_lossy(&[ran.stdout, ran.stderr].concat()).into_owned();
        if ran.status.success() { Ok(output) } else { Err(format!("{}: {output}", ran.status)) }
    }

    /// Repeats a `kv-cli` command until it succeeds and `is_expected` accepts its output.
    pub async fn cli(&self, container: &Container, line: &str, is_expected: impl Fn(&str) -> bool) {
        let words: Vec<&str> = ["kv-cli"].into_iter().chain(line.split(' ')).collect();
        until_ok(line, async || {
            self.exec(container, &words).and_then(|out| is_expected(&out).then_some(()).ok_or(out))
        })
        .await;
    }

    pub fn start(&mut self, container: &Container, words: &[impl AsRef<str>]) {
        let mut command = self.command(container, words);
        self.spawn(&container.name, &mut command);
    }

    /// Starts a process that is killed with the network.
    pub fn spawn(&mut self, name: &str, command: &mut Command) {
        let log = File::create(self.path(&format!("{name}.log"))).unwrap();
        let child = command.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap();
        assert!(self.running.insert(name.into(), child).is_none(), "{name} is running");
    }

    /// Sends SIGTERM, and expects a clean exit.
    pub async fn stop(&mut self, name: &str) {
        kill_process(Pid::from_child(&self.running[name]), Signal::TERM).unwrap();
        self.exits(name).await;
    }

    pub async fn exits(&mut self, name: &str) {
        let child = self.running.get_mut(name).unwrap();
        assert!(until("the process exits", async || child.try_wait().unwrap()).await.success());
        self.running.remove(name);
    }

    /// Waits until the output of the process's latest start contains `text`.
    pub async fn logs(&self, name: &str, text: &str) {
        until_true(&format!("{name} logs '{text}'"), async || self.log(name).contains(text)).await;
    }

    pub fn log(&self, name: &str) -> String {
        fs::read_to_string(self.path(&format!("{name}.log"))).unwrap()
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for (name, mut child) in std::mem::take(&mut self.running) {
            // The process may have exited already.
            _ = child.kill();
            _ = child.wait();
            if std::thread::panicking() {
                let log = self.log(&name);
                let lines: Vec<&str> = log.lines().collect();
                println!("--- the end of {name}'s log\n{}", lines[lines.len().saturating_sub(12)..].join("\n"));
            }
        }
    }
}
