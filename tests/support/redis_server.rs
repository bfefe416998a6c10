//! Real `redis-server` processes.

use std::process::{Command, Stdio};
use std::{fs, io};

use kv_testing::free_addresses;
use tempfile::TempDir;

use crate::programs::{Process, named_by};
use crate::resp::Redis;
use crate::skip::skip_unless_required;
use crate::wait::{until_listening, until_true};

/// An empty `redis-server` on a loopback port, killed on drop.
pub struct RedisServer {
    pub address: String,
    _process: Process,
    directory: TempDir,
}

impl RedisServer {
    /// Returns `None`, and reports the test as skipped, if Redis is not installed.
    pub async fn start() -> Option<RedisServer> {
        RedisServer::run("redis-server").await
    }

    /// Likewise for Redis 7.4.
    pub async fn start_newer() -> Option<RedisServer> {
        RedisServer::start_named("KV_NEWER_REDIS").await
    }

    /// Likewise for a Redis Cluster whose only node has all slots.
    pub async fn start_cluster() -> Option<RedisServer> {
        let bus = free_addresses(1).unwrap().remove(0);
        let options = ["--cluster-enabled", "yes", "--cluster-port", bus.rsplit_once(':').unwrap().1];
        let server = RedisServer::run_in(TempDir::new().unwrap(), &named_by("KV_NEWER_REDIS")?, &options).await?;
        let mut redis = Redis::connect(&server.address).await;
        redis.expect("CLUSTER ADDSLOTSRANGE 0 16383", "OK").await;
        until_true("the cluster is up", async || redis.ask("GET a").await == "nil").await;
        Some(server)
    }

    /// Likewise for the program that an environment variable names.
    pub async fn start_named(variable: &str) -> Option<RedisServer> {
        RedisServer::run(&named_by(variable)?).await
    }

    pub async fn start_with_options(variable: &str, options: &[&str]) -> Option<RedisServer> {
        RedisServer::run_in(TempDir::new().unwrap(), &named_by(variable)?, options).await
    }

    /// Likewise for a server that needs over a minute to load its data.
    pub async fn start_loading() -> Option<RedisServer> {
        let source = RedisServer::start().await?;
        let fill = r#"EVAL "for i = 1, 10000 do redis.call('setrange', i, 1024, 'x') end" 0"#;
        Redis::connect(&source.address).await.pipeline(&[fill, "CONFIG SET rdbcompression no", "SAVE"]).await;
        let directory = TempDir::new().unwrap();
        fs::rename(source.directory.path().join("dump.rdb"), directory.path().join("dump.rdb")).unwrap();
        let slowly = ["--key-load-delay", "10000", "--loading-process-events-interval-bytes", "1024"];
        RedisServer::run_in(directory, "redis-server", &slowly).await
    }

    async fn run(program: &str) -> Option<RedisServer> {
        RedisServer::run_in(TempDir::new().unwrap(), program, &[]).await
    }

    async fn run_in(directory: TempDir, program: &str, options: &[&str]) -> Option<RedisServer> {
        let address = free_addresses(1).unwrap().remove(0);
        let mut command = Command::new(program);
        // `SORT ALPHA` follows the locale.
        command.env("LC_ALL", "C").current_dir(&directory);
        // KV's default `limits.value_bytes_max`.
        command.args(["--proto-max-bulk-len", "1048576"]);
        // Redis checks the timeouts of blocking commands this many times a second.
        command.args(["--hz", "500"]).args(options);
        Some(RedisServer { _process: spawn(&mut command, &address).await?, address, directory })
    }
}

/// Runs a `redis-server` command and waits until it listens. Reports the test as skipped if the program is missing.
pub async fn spawn(command: &mut Command, address: &str) -> Option<Process> {
    let (host, port) = address.rsplit_once(':').unwrap();
    command.args(["--bind", host, "--port", port, "--save", ""]).stdout(Stdio::null());
    let process = match command.spawn() {
        Ok(process) => Process(process),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            skip_unless_required("KV_REQUIRE_REDIS", "redis-server is not installed");
            return None;
        }
        Err(error) => panic!("cannot start redis-server: {error}"),
    };
    until_listening(address).await;
    Some(process)
}
