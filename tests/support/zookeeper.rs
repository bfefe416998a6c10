//! Real ZooKeeper servers that tests can pause, kill and restart.
//!
//! They need `java` and ZooKeeper's jars: Debian's package `zookeeper`, or a release unpacked at `KV_ZOOKEEPER_HOME`.
//! If either is missing, the tests are skipped, or fail if `KV_REQUIRE_ZOOKEEPER` is set.

mod sessions;

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use kv_testing::free_addresses;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tokio::sync::OnceCell;

pub use self::sessions::{service, until_reconnected};
use crate::skip::skip_unless_required;
use crate::wait::until;

/// ZooKeeper's `tickTime`. A session lasts at least two ticks, and up to one tick longer than its timeout.
const TICK_MS: u32 = 200;
/// Debian's jar, whose manifest lists its dependencies.
const DEBIAN_JAR: &str = "/usr/share/java/zookeeper.jar";
/// A wrapper script that starts a program, prints its process ID, and kills it when standard input closes. That happens
/// however the test process ends.
const LEASH: &str = r#"exec 3<&0; "$@" </dev/null & echo $!; exec >/dev/null; read -r _ <&3; kill -9 $!"#;

pub struct Server {
    directory: TempDir,
    class_path: String,
    address: String,
    /// The wrapper shell and the server's process ID.
    running: Option<(Child, Pid)>,
}

/// Returns ZooKeeper's class path, or the reason why ZooKeeper cannot run.
fn class_path() -> Result<String, String> {
    let java = Command::new("java").arg("-version").stdout(Stdio::null()).stderr(Stdio::null()).status();
    java.map_err(|error| format!("java does not start: {error}"))?;
    match std::env::var_os("KV_ZOOKEEPER_HOME").map(PathBuf::from) {
        Some(home) if home.join("lib").is_dir() => Ok(format!("{0}/lib/*:{0}/*", home.display())),
        Some(home) => Err(format!("KV_ZOOKEEPER_HOME is {}, which has no lib", home.display())),
        None if std::path::Path::new(DEBIAN_JAR).exists() => Ok(DEBIAN_JAR.into()),
        None => Err(format!("{DEBIAN_JAR} is missing (package zookeeper) and KV_ZOOKEEPER_HOME is not set")),
    }
}

impl Server {
    /// Starts a server. Returns `None`, and reports the test as skipped, if ZooKeeper is not installed.
    pub async fn start() -> Option<Server> {
        Some(Server::start_at(&Server::find()?).await)
    }

    /// Like [`Server::start`], but all tests of the process get the same server.
    pub async fn shared() -> Option<&'static Server> {
        static SHARED: OnceCell<Server> = OnceCell::const_new();
        let class_path = Server::find()?;
        Some(SHARED.get_or_init(|| Server::start_at(&class_path)).await)
    }

    async fn start_at(class_path: &str) -> Server {
        let mut server = Server::prepare(class_path, "");
        server.run().await;
        server
    }

    /// Returns ZooKeeper's class path, or reports the test as skipped.
    pub fn find() -> Option<String> {
        class_path().inspect_err(|why| skip_unless_required("KV_REQUIRE_ZOOKEEPER", why)).ok()
    }

    /// Configures a server without starting it. `more_configuration` is appended to `zoo.cfg`.
    pub fn prepare(class_path: &str, more_configuration: &str) -> Server {
        let directory = TempDir::new().expect("a temporary directory");
        let address = free_addresses(1).expect("a free port").remove(0);
        let server = Server { directory, class_path: class_path.into(), address, running: None };
        server.configure(more_configuration);
        server
    }

    fn configure(&self, more: &str) {
        let (host, port) = self.address.rsplit_once(':').expect("host:port");
        let data = self.data();
        let config = format!(
            "tickTime={TICK_MS}\ndataDir={}\nclientPortAddress={host}\nclientPort={port}\nmaxClientCnxns=0\n\
             maxSessionTimeout=600000\nadmin.enableServer=false\n4lw.commands.whitelist=*\n{more}",
            data.display()
        );
        fs::create_dir(&data).expect("a data directory");
        fs::write(self.directory.path().join("zoo.cfg"), config).expect("a configuration");
    }

    /// Starts the server and waits until it serves. After [`Server::kill`], it keeps its data.
    pub async fn run(&mut self) {
        self.launch();
        self.until_serving().await;
    }

    /// Starts the server without waiting.
    pub fn launch(&mut self) {
        let log = File::options().create(true).append(true).open(self.log()).expect("a log file");
        let mut leash = Command::new("sh");
        leash.args(["-c", LEASH, "sh", "java", "-Xmx128m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"]);
        // Keep transaction logs small. Skip fsync, because killing a process does not lose its writes.
        leash.args(["-Dzookeeper.preAllocSize=1024", "-Dzookeeper.forceSync=no", "-Djava.net.preferIPv4Stack=true"]);
        leash.args(["-cp", &self.class_path, "org.apache.zookeeper.server.quorum.QuorumPeerMain"]);
        leash.arg(self.directory.path().join("zoo.cfg"));
        leash.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log);
        let mut leash = leash.spawn().expect("a shell");
        let mut id = String::new();
        BufReader::new(leash.stdout.take().expect("a pipe")).read_line(&mut id).expect("a process id");
        let process = id.trim().parse().ok().and_then(Pid::from_raw).expect("a process id");
        self.running = Some((leash, process));
    }

    pub async fn until_serving(&self) {
        let is_serving = async || self.ask("srvr").filter(|answer| answer.contains("Mode: ")).map(drop);
        until("ZooKeeper serves", is_serving).await;
    }

    /// Kills the server with SIGKILL.
    pub fn kill(&mut self) {
        if let Some((mut leash, _)) = self.running.take() {
            drop(leash.stdin.take());
            leash.wait().expect("the shell ends");
        }
    }

    /// Sends SIGSTOP: connections stay open but get no response.
    pub fn pause(&self) {
        self.signal(Signal::STOP);
        // The threads stop one by one, and the server may answer until the last has.
        let (_, process) = self.running.as_ref().expect("a running server");
        let tasks = format!("/proc/{}/task", process.as_raw_nonzero());
        let runs = |task: std::fs::DirEntry| {
            std::fs::read_to_string(task.path().join("stat")).is_ok_and(|stat| !stat.contains(") T "))
        };
        while std::fs::read_dir(&tasks).is_ok_and(|tasks| tasks.flatten().any(runs)) {
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    pub fn resume(&self) {
        self.signal(Signal::CONT);
    }

    fn signal(&self, signal: Signal) {
        let (_, process) = self.running.as_ref().expect("a running server");
        kill_process(*process, signal).expect("a living process");
    }

    pub fn address(&self) -> &str {
        &self.address
    }

    /// Sends one of ZooKeeper's four-letter commands and returns the response.
    pub fn ask(&self, word: &str) -> Option<String> {
        let mut stream = TcpStream::connect(&self.address).ok()?;
        stream.set_read_timeout(Some(Duration::from_secs(1))).ok()?;
        stream.write_all(word.as_bytes()).ok()?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).ok()?;
        Some(answer)
    }

    pub fn data(&self) -> PathBuf {
        self.directory.path().join("data")
    }

    fn log(&self) -> PathBuf {
        self.directory.path().join("log")
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            eprintln!("ZooKeeper said:\n{}", fs::read_to_string(self.log()).unwrap_or_default());
        }
    }
}
