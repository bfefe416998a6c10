//! Temporary Redis, Kvrocks and etcd servers on free local ports.

use std::fs::File;
use std::io;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::machine::Process;
use crate::nodes::Sync;
use crate::setup::temporary_directory;
use crate::{BenchError, require};

const SERVERS: usize = 3;
const READY_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The server processes and their directory. Dropping this kills them and deletes the directory.
pub struct Servers {
    processes: Vec<Process>,
    /// The addresses that accept requests.
    pub addresses: Vec<String>,
    directory: TempDir,
}

impl Servers {
    pub async fn redis(sync: Sync, below: Option<&Path>) -> Result<Servers, BenchError> {
        let options = match sync {
            Sync::Always => ["--save", "", "--appendonly", "yes", "--appendfsync", "always"],
            Sync::Never => ["--save", "", "--appendonly", "no", "--appendfsync", "no"],
        };
        let follow = |port: &str| vec!["--replicaof".into(), "127.0.0.1".into(), port.into()];
        let servers = Servers::replicated("redis-server", &options, follow, below)?;
        servers.when_ready("INFO replication\r\n", &|info| info.matches("state=online").count() == SERVERS - 1).await
    }

    pub async fn kvrocks(sync: Sync, below: Option<&Path>) -> Result<Servers, BenchError> {
        let options = ["--rocksdb.write_options.sync", if sync == Sync::Always { "yes" } else { "no" }];
        let follow = |port: &str| vec!["--slaveof".into(), format!("127.0.0.1 {port}")];
        let servers = Servers::replicated("kvrocks", &options, follow, below)?;
        let connected = format!("connected_slaves:{}", SERVERS - 1);
        servers.when_ready("INFO replication\r\n", &|info| info.contains(&connected)).await
    }

    /// Starts one server that takes the flags of `redis-server`.
    pub async fn single(mut server: Command, below: Option<&Path>) -> Result<Servers, BenchError> {
        let addresses = free_addresses()?;
        let mut servers = Servers::empty(&addresses[..1], below)?;
        server.args(["--bind", "127.0.0.1", "--port"]).args(addresses[0].rsplit(':').next());
        servers.spawn(server, "--dir")?;
        servers.when_ready("SET ready 1\r\n", &|reply| reply.starts_with("+OK")).await
    }

    /// Starts a primary, which takes all requests, and two replicas. `follow` maps its port to their arguments.
    fn replicated(
        program: &str,
        options: &[&str],
        follow: fn(&str) -> Vec<String>,
        below: Option<&Path>,
    ) -> Result<Servers, BenchError> {
        let addresses = free_addresses()?;
        let ports = Vec::from_iter(addresses.iter().filter_map(|address| address.rsplit(':').next()));
        let mut servers = Servers::empty(&addresses[..1], below)?;
        for (i, port) in ports.iter().enumerate() {
            let mut server = Command::new(program);
            server.args(["--port", port, "--bind", "127.0.0.1"]).args(options);
            if i > 0 {
                server.args(follow(ports[0]));
            }
            servers.spawn(server, "--dir")?;
        }
        Ok(servers)
    }

    pub async fn etcd(sync: Sync, below: Option<&Path>) -> Result<Servers, BenchError> {
        if sync == Sync::Never {
            return Err(BenchError::Unavailable("it always fsyncs".into()));
        }
        let clients = free_addresses()?;
        let peers = free_addresses()?;
        let mut servers = Servers::empty(&clients, below)?;
        let url = |address: &String| format!("http://{address}");
        let all: Vec<String> = peers.iter().enumerate().map(|(i, peer)| format!("m{i}={}", url(peer))).collect();
        for (i, (client, peer)) in clients.iter().zip(&peers).enumerate() {
            let mut server = Command::new("etcd");
            server.args(["--name", &format!("m{i}"), "--initial-cluster", &all.join(","), "--log-level", "error"]);
            server.args(["--listen-client-urls", &url(client), "--advertise-client-urls", &url(client)]);
            server.args(["--listen-peer-urls", &url(peer), "--initial-advertise-peer-urls", &url(peer)]);
            servers.spawn(server, "--data-dir")?;
        }
        let ask = "GET /health HTTP/1.1\r\nHost: etcd\r\nConnection: close\r\n\r\n";
        servers.when_ready(ask, &|answer| answer.contains("\"true\"")).await
    }

    fn empty(addresses: &[String], below: Option<&Path>) -> Result<Servers, BenchError> {
        Ok(Servers { processes: vec![], addresses: addresses.to_vec(), directory: temporary_directory(below)? })
    }

    fn spawn(&mut self, mut server: Command, directory_flag: &str) -> Result<(), BenchError> {
        let name = server.get_program().display().to_string();
        let folder = self.directory.path().join(self.processes.len().to_string());
        std::fs::create_dir(&folder).map_err(BenchError::io("create a directory for a server"))?;
        let log = File::create(folder.with_extension("log")).map_err(BenchError::io("create a log file"))?;
        let errors = log.try_clone().map_err(BenchError::io("create a log file"))?;
        server.arg(directory_flag).arg(folder).stdin(Stdio::null()).stdout(log).stderr(errors);
        let child = server.spawn().map_err(|source| match source.kind() {
            io::ErrorKind::NotFound => BenchError::Unavailable(format!("{name} is not installed")),
            _ => BenchError::Io { what: format!("start {name}"), source },
        })?;
        self.processes.push(Process(child));
        Ok(())
    }

    async fn when_ready(self, ask: &str, is_ready: &dyn Fn(&str) -> bool) -> Result<Servers, BenchError> {
        for address in &self.addresses {
            poll(address, ask, is_ready).await?;
        }
        Ok(self)
    }

    pub fn process_ids(&self) -> Vec<u32> {
        self.processes.iter().map(|process| process.0.id()).collect()
    }
}

/// Sends `ask` until `is_ready` accepts the response, and returns that response.
pub async fn poll(address: &str, ask: &str, is_ready: &dyn Fn(&str) -> bool) -> Result<String, BenchError> {
    let deadline = Instant::now() + READY_TIMEOUT;
    loop {
        if let Some(answer) = answer(address, ask).await.ok().filter(|answer| is_ready(answer)) {
            return Ok(answer);
        }
        require(Instant::now() < deadline, || format!("the server at {address} is not ready"))?;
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

fn free_addresses() -> Result<Vec<String>, BenchError> {
    kv_testing::free_addresses(SERVERS).map_err(BenchError::io("find free ports"))
}
