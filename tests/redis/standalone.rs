//! `kv-server redis`.

mod access;
mod cache;
mod commands;
mod copies;
mod directives;
mod dumps;
mod migration;
mod monitoring;
mod operations;
mod rehearsal;
mod shortcuts;

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};

use kv_test_support::assertions::assert_contains;
use kv_test_support::libraries::{SCRIPTS, command, has, libraries};
use kv_test_support::process::Cluster;
use kv_test_support::programs::{Process, built};
use kv_test_support::resp::Redis;
use kv_test_support::wait::{until, until_ok, until_true};
use kv_testing::free_addresses;
use tempfile::TempDir;

use super::job_queues::Queue;

struct Server {
    process: Option<Process>,
    directory: TempDir,
    address: String,
    /// Replaces this build's `kv-server`.
    program: Option<PathBuf>,
}

fn free_address() -> String {
    free_addresses(1).unwrap().remove(0)
}

fn port_of(address: &str) -> &str {
    address.rsplit_once(':').unwrap().1
}

/// Both streams, as an error unless the program succeeds.
fn output(command: &mut Command) -> Result<String, String> {
    let output = command.output().unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() { Ok(text) } else { Err(text) }
}

impl Server {
    fn new() -> Server {
        Server { process: None, directory: TempDir::new().unwrap(), address: free_address(), program: None }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn command(&self, options: &str) -> Command {
        let mut command = self.program.as_ref().map_or_else(Cluster::server, Command::new);
        command.args(["redis", "--bind", "127.0.0.1", "--logfile", "log", "--port", port_of(&self.address)]);
        command.args(options.split_whitespace()).current_dir(&self.directory).env_remove("RUST_LOG");
        command
    }

    /// Kills the previous process.
    async fn start(&mut self, options: &str) -> Redis {
        self.process = None;
        let log = self.path("log");
        fs::write(&log, "").unwrap();
        let process = self.process.insert(Process(self.command(options).spawn().unwrap()));
        until_ok("the server is ready", async || {
            let log = fs::read_to_string(&log).unwrap();
            assert!(process.0.try_wait().unwrap().is_none(), "{log}");
            if log.contains("Ready to accept connections") { Ok(()) } else { Err(log) }
        })
        .await;
        Redis::connect(&self.address).await
    }

    /// The output of a start that must fail. The previous process keeps running.
    async fn refusal(&self, options: &str) -> String {
        let (reader, writer) = io::pipe().unwrap();
        let child = self.command(options).stdout(writer.try_clone().unwrap()).stderr(writer).spawn().unwrap();
        let mut process = Process(child);
        let status = until("the server refuses to start", async || process.0.try_wait().unwrap()).await;
        assert!(!status.success(), "{options}");
        io::read_to_string(reader).unwrap()
    }

    async fn wait_for_exit(&mut self) -> ExitStatus {
        let mut process = self.process.take().unwrap();
        until("the server stops", async || process.0.try_wait().unwrap()).await
    }

    fn log(&self) -> String {
        fs::read_to_string(self.path("log")).unwrap()
    }

    fn run(&self, program: impl AsRef<Path>, arguments: &str) -> Result<String, String> {
        output(Command::new(program.as_ref()).args(arguments.split(' ')).current_dir(&self.directory))
    }

    fn copy_certificates(&self, from: &Server) {
        fs::create_dir_all(self.path("dump.kv/certs")).unwrap();
        for file in ["dump.kv/certs/node1.pem", "dump.kv/certs/admin.pem"] {
            fs::copy(from.path(file), self.path(file)).unwrap();
        }
    }

    fn admin(&self, arguments: &str) -> Result<String, String> {
        self.run(built("kv-cli"), &format!("--node-dir . {arguments}"))
    }
}

async fn info(redis: &mut Redis) -> BTreeMap<String, String> {
    let text = redis.last_reply("INFO").await;
    let fields = text.split("\\r\\n").filter_map(|line| line.split_once(':'));
    fields.map(|(name, value)| (name.into(), value.into())).collect()
}

/// Starts three nodes, and returns them with their options.
async fn grow(options: &str) -> ([Server; 3], [String; 3]) {
    grow_from(Server::new(), options).await
}

async fn grow_from(first: Server, options: &str) -> ([Server; 3], [String; 3]) {
    let mut servers = [first, Server::new(), Server::new()];
    let native = free_addresses(3).unwrap();
    let joining =
        [0, 1, 2].map(|index| format!("{options} --kv-listen {} --kv-join {}", native[index], native.join(" ")));
    servers[0].start(&format!("{options} --kv-listen {}", native[0])).await;
    for index in [1, 2] {
        servers[index].copy_certificates(&servers[0]);
        servers[index].start(&joining[index]).await;
    }
    servers[0].admin("cluster grow --yes").unwrap();
    (servers, joining)
}

#[tokio::test]
async fn directives_apply_to_every_database_and_follow_changes() {
    let mut server = Server::new();
    let mut redis = server.start("--databases 2 --maxmemory 1kb --notify-keyspace-events Ex --requirepass pw").await;
    redis.expect("GET a", "-NOAUTH").await;
    redis.expect("AUTH pw; SELECT 1; EVAL \"redis.call('mset', 'a', 1, 'b', 2)\" 0; GET b", "2").await;
    redis.expect("SETRANGE c 2000 x; SET d 1", "-OOM").await;
    redis.expect("CONFIG GET notify*", "[notify-keyspace-events, xE]").await;
    for tls in ["", " --tls dump.kv/certs/ca.crt"] {
        server.run(built("kv-cli"), &format!("--config dump.kv/node.toml{tls} read a --bucket db1")).unwrap_err();
    }
    server.admin("read a --bucket db1").unwrap();
    assert_contains(&server.refusal("--port 0 --unixsocket s").await, &["another server uses"]);

    server.start("--databases 1").await.expect("SELECT 1", "-ERR").await;
    let mut redis = server.start("--databases 3 --timeout 2 --pidfile pid").await;
    redis.expect("SELECT 1; SET d 3; MGET b d", "[2, 3]").await;
    redis.expect("CONFIG GET notify*", "[notify-keyspace-events, ]").await;
    redis.expect("SELECT 2; EVAL return(1) 2 a b", "1").await;
    redis.expect("SUBSCRIBE news", "[subscribe, news, 1]").await;
    Redis::connect(&server.address).await.expect_closed().await;
    assert!(server.path("pid").exists());
    redis.expect("RESET", "RESET").await;
    assert!(redis.ask_all(&["SHUTDOWN NOSAVE"]).await.is_none());
    assert!(!server.path("pid").exists());
    assert!(server.wait_for_exit().await.success());
}

#[tokio::test]
async fn only_the_first_complete_start_loads_the_dump() {
    let dump = |name: &[u8]| [b"REDIS0009\xfe\x01\x00\x01a\x03old\x00", name, b"\x011\xff\0\0\0\0\0\0\0\0"].concat();
    let mut server = Server::new();
    fs::create_dir_all(server.path("dump.kv/data/lost+found")).unwrap();
    // KV cannot store a key with an empty name.
    fs::write(server.path("dump.rdb"), dump(b"\x01x\x011\x00\x00")).unwrap();
    assert_contains(&server.refusal("--databases 2 --daemonize yes").await, &["not loaded completely"]);
    assert!(!server.path("dump.kv/certs/admin.pem").exists());
    fs::write(server.path("dump.rdb"), dump(b"\x01b")).unwrap();
    assert_contains(&server.refusal("--databases 1").await, &["database 1"]);
    fs::write(server.path("appendonly.aof"), "*").unwrap();
    assert_contains(&server.refusal("").await, &["AOF", "appendonly yes"]);
    fs::remove_file(server.path("appendonly.aof")).unwrap();

    let mut redis = server.start("--databases 2").await;
    redis.expect("SELECT 1; MGET a b x", "[old, 1, nil]").await;
    server.admin("read a --bucket db1").unwrap();
    redis.expect("SET a new; DEL b", "1").await;
    server.start("--databases 2").await.expect("SELECT 1; MGET a b", "[new, nil]").await;
    assert_eq!(fs::read(server.path("dump.rdb")).unwrap(), dump(b"\x01b"));

    server.process = None;
    fs::write(server.path("dump.kv/loading"), "").unwrap();
    assert_contains(&server.refusal("").await, &["To keep the data"]);
    fs::remove_file(server.path("dump.kv/loading")).unwrap();
    fs::remove_dir_all(server.path("dump.kv/data")).unwrap();
    assert_contains(&server.refusal("").await, &["data is missing"]);
    server.start("--databases 2 --new-disk").await.expect("SELECT 1; DBSIZE", "0").await;
    server.process = None;
    fs::remove_dir_all(server.path("dump.kv")).unwrap();
    server.start("--databases 2 --new-disk").await.expect("SELECT 1; DBSIZE", "0").await;
}

#[tokio::test]
async fn a_lost_certificate_costs_no_data() {
    let mut server = Server::new();
    server.start("--databases 1").await.expect("SET a 1", "OK").await;
    server.process = None;
    fs::remove_file(server.path("dump.kv/certs/node1.pem")).unwrap();
    assert_contains(&server.refusal("").await, &["dump.kv/certs away"]);
    fs::rename(server.path("dump.kv/certs"), server.path("old")).unwrap();
    server.start("--databases 1").await.expect("GET a", "1").await;
    server.admin("read a").unwrap();
}

#[tokio::test]
async fn each_listener_has_its_own_protection() {
    if !has("redis-cli", &["--version"]) {
        return;
    }
    let mut server = Server::new();
    server.run(built("kv-cli"), "certs --cluster-name redis --node localhost").unwrap();
    let address = free_address();
    let port = port_of(&address);
    let files =
        "--tls-cert-file certs/localhost.pem --tls-key-file certs/localhost.pem --tls-ca-cert-file certs/ca.crt";
    let options = format!("--tls-port {port} {files} --tls-replication yes --unixsocket s --unixsocketperm 600");
    let mut redis = server.start(&format!("{options} --requirepass pw")).await;
    redis.expect("AUTH pw; SENTINEL GET-MASTER-ADDR-BY-NAME any", &format!("[127.0.0.1, {port}]")).await;
    assert_eq!(fs::metadata(server.path("s")).unwrap().permissions().mode() & 0o777, 0o600);
    let tls = format!("-p {port} --tls --cacert certs/ca.crt");
    let mutual = format!("{tls} --cert certs/admin.pem --key certs/admin.pem");
    let answers =
        |options: &str| server.run("redis-cli", &format!("{options} ping")).is_ok_and(|it| it.contains("PONG"));
    for (options, is_admitted) in [("-s s", true), (&mutual, true), (&tls, false), (&format!("-p {port}"), false)] {
        assert_eq!(answers(&format!("{options} -a pw")), is_admitted, "{options}");
        assert!(!answers(options), "{options}");
    }
}

#[tokio::test]
async fn one_node_grows_to_three() {
    let mut servers = [Server::new(), Server::new(), Server::new()];
    let common = "--databases 2 --requirepass pw";
    servers[0].start(common).await.expect("AUTH pw; SELECT 1; RPUSH jobs a b", "2").await;
    let native = free_addresses(3).unwrap();
    let joining = |index: usize| format!("{common} --kv-listen {} --kv-join {}", native[index], native.join(" "));
    servers[0].start(&joining(0)).await;
    assert_contains(&servers[0].admin("cluster grow --yes").unwrap_err(), &["1 of the 3 nodes"]);
    for index in [1, 2] {
        servers[index].copy_certificates(&servers[0]);
    }
    servers[1].start(&joining(1)).await;
    // The command waits for a node that is still starting.
    let mut grow = Command::new(built("kv-cli"));
    grow.args(["--node-dir", ".", "cluster", "grow", "--yes"]).current_dir(&servers[0].directory);
    let growing = tokio::task::spawn_blocking(move || output(&mut grow));
    servers[2].start(&joining(2)).await;
    for result in [growing.await.unwrap(), servers[0].admin("cluster grow --yes")] {
        assert_contains(&result.unwrap(), &["3 nodes hold 3 copies"]);
    }
    servers[0].process = None;
    let mut redis = Redis::connect(&servers[2].address).await;
    redis.expect("AUTH pw; SELECT 1", "OK").await;
    until_true("another node leads", async || redis.last_reply("LLEN jobs").await == "2").await;
    redis.expect("LPOP jobs", "a").await;
    servers[0].start(&joining(0)).await.expect("AUTH pw; SELECT 1; LPOP jobs", "b").await;
    servers[2].admin("cluster status").unwrap();
    servers[2].admin(&format!("cluster status --servers {}", native[1])).unwrap();
    servers[2].process = None;
    assert_contains(&servers[2].refusal(common).await, &["--kv-join"]);
}

#[tokio::test]
async fn the_first_node_starts_no_second_cluster_after_losing_its_disk() {
    let (mut servers, restarts) = grow("").await;
    let (without_join, _) = restarts[0].split_once("--kv-join").unwrap();
    Redis::connect(&servers[0].address).await.expect("SET balance 100", "OK").await;
    servers[0].process = None;
    fs::remove_dir_all(servers[0].path("dump.kv")).unwrap();
    fs::write(servers[0].path("log"), "").unwrap();
    servers[0].process = Some(Process(servers[0].command(without_join).spawn().unwrap()));
    until_true("it hears the others", async || servers[0].log().contains("creates no cluster")).await;
    assert!(!servers[0].log().contains("Ready to accept"));

    // With the certificates it rejoins, and leaves an old dump alone.
    servers[0].process = None;
    fs::remove_dir_all(servers[0].path("dump.kv")).unwrap();
    servers[0].copy_certificates(&servers[1]);
    fs::write(servers[0].path("dump.rdb"), b"REDIS0009\x00\x07balance\x03old\xff\0\0\0\0\0\0\0\0").unwrap();
    let mut redis = servers[0].start(&format!("{without_join} --new-disk")).await;
    until_true("it has the key", async || redis.last_reply("GET balance").await == "100").await;
}

#[tokio::test]
async fn libraries_need_no_setup() {
    let Some(libraries) = libraries() else { return };
    let mut server = Server::new();
    server.start("").await;
    let url = format!("redis://{}", server.address);
    for script in ["redis_bullmq.cjs", "redis_celery.py"] {
        let queue = Queue::start(script, &libraries, &url);
        queue.allow_to_finish();
        queue.finish().await;
    }
    if has("ruby", &["-rsidekiq", "-e", ""]) {
        server.run("ruby", &format!("{SCRIPTS}/redis_sidekiq.rb {url} {url} 20")).unwrap();
    }
    symlink(built("kv-server"), server.path("redis-server")).unwrap();
    fs::write(server.path("test_it.py"), "def test_it(redisdb):\n    assert redisdb.incr('a') == 1\n").unwrap();
    let mut pytest = command("python3", &libraries);
    pytest.args(["-m", "pytest", "-p", "no:schemathesis", "--redis-exec"]).arg(server.path("redis-server"));
    assert_contains(&output(pytest.current_dir(&server.directory)).unwrap(), &["1 passed"]);
}
