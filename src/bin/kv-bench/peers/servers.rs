//! Temporary three-server Redis, Kvrocks and etcd clusters on free local ports.

use std::fs::File;
use std::io;
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::BenchError;
use crate::machine;
use crate::nodes::Sync;

const SERVERS: usize = 3;
const READY_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The server processes and their directory. Dropping this kills them and deletes the directory.
pub struct Servers {
    processes: Vec<Child>,
    addresses: Vec<String>,
    directory: TempDir,
}

/// The inner error is the reason for skipping the system.
type Started = Result<Result<Servers, String>, BenchError>;

impl Servers {
    /// Starts a Redis primary, which takes all requests, and two replicas.
    pub async fn redis(sync: Sync, below: Option<&Path>) -> Started {
        let (mut servers, ports) = Servers::empty(below)?;
        for (i, port) in ports.iter().enumerate() {
            let folder = servers.folder(i)?;
            let append = if sync == Sync::Always {
                ["--appendonly", "yes", "--appendfsync", "always"]
            } else {
                ["--appendonly", "no", "--appendfsync", "no"]
            };
            let mut server = Command::new("redis-server");
            server.args(["--port", port, "--bind", "127.0.0.1", "--save", "", "--dir"]).arg(folder).args(append);
            if i > 0 {
                server.args(["--replicaof", "127.0.0.1", &ports[0]]);
            }
            if let Err(missing) = servers.spawn(server, i)? {
                return Ok(Err(missing));
            }
        }
        servers.addresses = vec![format!("127.0.0.1:{}", ports[0])];
        let ask = "INFO replication\r\n";
        servers.wait_until_ready(ask, |answer| answer.matches("state=online").count() == SERVERS - 1).await?;
        Ok(Ok(servers))
    }

    /// Starts a Kvrocks primary, which takes all requests, and two replicas.
    pub async fn kvrocks(sync: Sync, below: Option<&Path>) -> Started {
        let (mut servers, ports) = Servers::empty(below)?;
        for (i, port) in ports.iter().enumerate() {
            let mut server = Command::new("kvrocks");
            server.args(["--port", port, "--bind", "127.0.0.1", "--dir"]).arg(servers.folder(i)?);
            server.args(["--rocksdb.write_options.sync", if sync == Sync::Always { "yes" } else { "no" }]);
            if i > 0 {
                server.args(["--slaveof", &format!("127.0.0.1 {}", ports[0])]);
            }
            if let Err(missing) = servers.spawn(server, i)? {
                return Ok(Err(missing));
            }
        }
        servers.addresses = vec![format!("127.0.0.1:{}", ports[0])];
        let connected = format!("connected_slaves:{}", SERVERS - 1);
        servers.wait_until_ready("INFO replication\r\n", |answer| answer.contains(&connected)).await?;
        Ok(Ok(servers))
    }

    /// Starts three etcd members. Skipped for `Sync::Never`, because etcd always fsyncs.
    pub async fn etcd(sync: Sync, below: Option<&Path>) -> Started {
        if sync == Sync::Never {
            return Ok(Err("it always fsyncs".into()));
        }
        let (mut servers, clients) = Servers::empty(below)?;
        let peers = free_ports().map_err(BenchError::io("find free ports"))?;
        let url = |port: &String| format!("http://127.0.0.1:{port}");
        let all: Vec<String> = peers.iter().enumerate().map(|(i, port)| format!("m{i}={}", url(port))).collect();
        for (i, (client, peer)) in clients.iter().zip(&peers).enumerate() {
            let mut server = Command::new("etcd");
            server.args(["--name", &format!("m{i}"), "--data-dir"]).arg(servers.folder(i)?);
            server.args(["--listen-client-urls", &url(client), "--advertise-client-urls", &url(client)]);
            server.args(["--listen-peer-urls", &url(peer), "--initial-advertise-peer-urls", &url(peer)]);
            server.args(["--initial-cluster", &all.join(","), "--log-level", "error"]);
            if let Err(missing) = servers.spawn(server, i)? {
                return Ok(Err(missing));
            }
        }
        servers.addresses = clients.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        let ask = "GET /health HTTP/1.1\r\nHost: etcd\r\nConnection: close\r\n\r\n";
        servers.wait_until_ready(ask, |answer| answer.contains("\"true\"")).await?;
        Ok(Ok(servers))
    }

    fn empty(below: Option<&Path>) -> Result<(Servers, Vec<String>), BenchError> {
        let made = match below {
            Some(below) => TempDir::with_prefix_in("kv-bench-", below),
            None => TempDir::with_prefix("kv-bench-"),
        };
        let directory = made.map_err(BenchError::io("create a directory for the servers"))?;
        let ports = free_ports().map_err(BenchError::io("find free ports"))?;
        Ok((Servers { processes: vec![], addresses: vec![], directory }, ports))
    }

    fn folder(&self, server: usize) -> Result<std::path::PathBuf, BenchError> {
        let folder = self.directory.path().join(server.to_string());
        std::fs::create_dir_all(&folder).map_err(BenchError::io("create a directory for a server"))?;
        Ok(folder)
    }

    fn spawn(&mut self, mut server: Command, i: usize) -> Result<Result<(), String>, BenchError> {
        let name = server.get_program().display().to_string();
        let log = File::create(self.directory.path().join(format!("{i}.log")))
            .map_err(BenchError::io("create a log file"))?;
        let errors = log.try_clone().map_err(BenchError::io("create a log file"))?;
        match server.stdin(Stdio::null()).stdout(log).stderr(errors).spawn() {
            Ok(process) => {
                self.processes.push(process);
                Ok(Ok(()))
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Err(format!("{name} is not installed"))),
            Err(error) => Err(BenchError::io(format!("start {name}"))(error)),
        }
    }

    async fn wait_until_ready(&self, ask: &str, is_ready: impl Fn(&str) -> bool) -> Result<(), BenchError> {
        for address in &self.addresses {
            poll(address, ask, |answer| is_ready(answer).then_some(())).await?;
        }
        Ok(())
    }

    /// Total CPU time of the servers; `None` without `/proc`.
    pub fn processor_time(&self) -> Option<Duration> {
        self.processes.iter().map(|process| machine::processor_time_of(process.id())).sum()
    }

    pub fn process_ids(&self) -> Vec<u32> {
        self.processes.iter().map(Child::id).collect()
    }

    /// The addresses that accept requests.
    pub fn addresses(&self) -> &[String] {
        &self.addresses
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        for process in &mut self.processes {
            // The process may have exited already.
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

/// Sends `ask` until `parse` accepts the response.
pub async fn poll<T>(address: &str, ask: &str, parse: impl Fn(&str) -> Option<T>) -> Result<T, BenchError> {
    let deadline = Instant::now() + READY_TIMEOUT;
    loop {
        if let Some(parsed) = answer(address, ask).await.ok().and_then(|answer| parse(&answer)) {
            return Ok(parsed);
        }
        if Instant::now() >= deadline {
            return Err(BenchError::Cluster(format!("the server at {address} is not ready")));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Sends `ask` and returns the start of the response.
async fn answer(address: &str, ask: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(ask.as_bytes()).await?;
    let mut bytes = vec![0; 4096];
    let read = stream.read(&mut bytes).await?;
    Ok(String::from_utf8_lossy(&bytes[..read]).into_owned())
}

/// Returns recently free ports.
fn free_ports() -> io::Result<Vec<String>> {
    let listeners: Vec<TcpListener> =
        (0..SERVERS).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<io::Result<_>>()?;
    listeners.iter().map(|listener| listener.local_addr().map(|address| address.port().to_string())).collect()
}
