//! Follows the manual's procedures from a Redis server to a cluster and back, while an application runs a job queue.

use std::cell::Cell;
use std::fs::{self, File};
use std::process::{Command, Stdio};
use std::time::Duration;

use kv_test_support::programs::{Process, Release, built};
use kv_test_support::redis_server;
use kv_test_support::resp::{Redis, Reply};
use kv_test_support::wait::{until, until_ok, until_true};
use kv_testing::free_addresses;
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::timeout;

use super::Server;

const OPTIONS: &str = "--databases 1 --requirepass pw";
/// The length of the queue, and the number of jobs after each fault.
const BACKLOG: i64 = 20;
/// A client then tries the next node.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(2);

/// Adds job `ARGV[1]` and runs the oldest one, unless an earlier attempt has.
const STEP: &str = "if redis.call('lindex', '{q}jobs', 0) + 1 == ARGV[1] + 0 then \
                    redis.call('lpush', '{q}jobs', ARGV[1]) local job = redis.call('rpop', '{q}jobs') \
                    redis.call('hincrby', '{q}done:' .. job, 'runs', 1) \
                    redis.call('hset', '{q}done:' .. job, 'job', job) end \
                    return redis.call('lindex', '{q}jobs', 0) + 0";

struct Application {
    addresses: Vec<String>,
    login: &'static str,
    has_index: bool,
    done: i64,
}

impl Application {
    /// Fills the queue.
    async fn start(server: &Server, login: &'static str) -> Application {
        let mut application = Application { addresses: vec![server.address.clone()], login, has_index: false, done: 0 };
        let jobs = String::from_iter((1..=BACKLOG).map(|job| format!(" {job}")));
        assert_eq!(application.ask(&format!("LPUSH {{q}}jobs{jobs}")).await, Reply::Integer(BACKLOG));
        application
    }

    async fn create_index(&mut self) {
        self.ask("FT.CREATE done PREFIX 1 {q}done: SCHEMA job NUMERIC runs NUMERIC").await;
        self.has_index = true;
    }

    async fn assert_each_job_ran_once(&mut self) {
        let sum = "local sum = 0 for job = 1, ARGV[1] + 0 do sum = sum + redis.call('hget', '{q}done:' .. job, 'runs') \
                   end return sum";
        assert_eq!(self.ask(&format!("EVAL \"{sum}\" 0 {}", self.done)).await, Reply::Integer(self.done));
    }

    async fn ask(&mut self, command: &str) -> Reply {
        until(command, async || {
            let ask =
                async { Redis::dial(&self.addresses[0]).await.ok()?.ask_all(&[self.login, command]).await?.pop() };
            let reply = timeout(CLIENT_TIMEOUT, ask).await.ok().flatten();
            let reply = reply.filter(|reply| !matches!(reply, Reply::Error(_)));
            self.addresses.rotate_left(reply.is_none().into());
            reply
        })
        .await
    }

    async fn run_job(&mut self) {
        self.done += 1;
        let newest = self.done + BACKLOG;
        assert_eq!(self.ask(&format!("EVAL \"{STEP}\" 0 {newest}")).await, Reply::Integer(newest));
        if self.has_index {
            let found = self.ask("FT.SEARCH done @runs:[1] SORTBY job DESC LIMIT 0 1 NOCONTENT").await;
            assert_eq!(found.to_string(), format!("[{0}, \"{{q}}done:{0}\"]", self.done));
        }
    }

    async fn work(&mut self) {
        for _ in 0..BACKLOG {
            self.run_job().await;
        }
    }

    async fn work_during(&mut self, event: impl Future) {
        let has_ended = Cell::new(false);
        let work = async {
            while !has_ended.get() {
                self.run_job().await;
            }
        };
        let event = async {
            event.await;
            has_ended.set(true);
        };
        tokio::join!(work, event);
        self.work().await;
    }
}

impl Server {
    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.process.as_ref().unwrap().0), signal).unwrap();
    }

    /// Runs Redis in the server's directory and on its port. `None` if the test was skipped.
    async fn start_redis(&self, options: &str) -> Option<Process> {
        let mut program = Command::new("redis-server");
        program.args(options.split_whitespace()).current_dir(&self.directory);
        redis_server::spawn(&mut program, &self.address).await
    }

    async fn stop(&mut self) {
        self.signal(Signal::TERM);
        assert!(self.wait_for_exit().await.success());
    }

    async fn restart(&mut self, options: &str) {
        self.stop().await;
        self.start(options).await;
    }

    async fn until_healthy(&self) {
        until_ok("the cluster is healthy", async || {
            let text = self.admin("status --json")?;
            let status: serde_json::Value = serde_json::from_str(&text).map_err(|_| &text)?;
            let bucket = &status["transactional_buckets"][0];
            let is_healthy = bucket["voters"] == 3 && bucket["lag"] == 0 && status["recovery"][0].is_null();
            if is_healthy { Ok(()) } else { Err(text) }
        })
        .await;
    }

    /// Removes the last batches, of which most were fsynced.
    fn damage_journal(&self) {
        let files = fs::read_dir(self.path("dump.kv/data/engine")).unwrap().map(|entry| entry.unwrap().path());
        let path = files.filter(|path| path.extension().is_some_and(|ending| ending == "jnl")).max().unwrap();
        let journal = fs::read(&path).unwrap();
        let (end, _) = journal.windows(3).enumerate().filter(|(_, bytes)| bytes == b"FJL").nth_back(10).unwrap();
        File::options().write(true).open(path).unwrap().set_len(end as u64).unwrap();
    }
}

#[tokio::test]
async fn a_redis_becomes_a_cluster_that_survives_faults_and_a_restore() {
    let mut servers = [Server::new(), Server::new(), Server::new()];
    let Some(original) = servers[0].start_redis(OPTIONS).await else { return };
    let mut application = Application::start(&servers[0], "AUTH pw").await;
    application.ask("SAVE").await;
    drop(original);

    // docs/getting-started/redis-server.md
    servers[0].start(OPTIONS).await;
    application.create_index().await;
    let native = free_addresses(3).unwrap();
    let options = [0, 1, 2].map(|at| format!("{OPTIONS} --kv-listen {} --kv-join {}", native[at], native.join(" ")));
    application.work_during(servers[0].restart(&format!("{OPTIONS} --kv-listen {}", native[0]))).await;
    for index in [1, 2] {
        servers[index].copy_certificates(&servers[0]);
        application.work_during(servers[index].start(&options[index])).await;
    }
    for step in ["join 2", "join 3", "replication 3", "commit --yes", "watch", "voters 1 2 3"] {
        servers[0].admin(&format!("cluster {step}")).unwrap();
        application.work().await;
    }
    application.addresses = servers.iter().map(|server| server.address.clone()).collect();

    for (server, options) in servers.iter_mut().zip(&options) {
        application.work_during(server.restart(options)).await;
        server.until_healthy().await;
    }

    let info = application.ask("INFO transactions").await.to_string();
    let leader = (0..3).find(|at| info.contains(&format!("leader={}", at + 1))).expect(&info);
    servers[leader].signal(Signal::STOP);
    application.work().await;
    servers[leader].signal(Signal::CONT);
    servers[0].until_healthy().await;

    // docs/operations/recovery.md
    let [first, second, third] = &mut servers;
    for server in [&mut *second, &mut *third] {
        server.process = None;
        server.damage_journal();
    }
    application.work_during(async { tokio::join!(second.start(&options[1]), third.start(&options[2])) }).await;
    for record in ["/kv/loss-node-2", "/kv/loss-node-3"] {
        let dismiss = format!("coord delete {record} --force");
        until_true("status reports the damage", async || first.admin("status").unwrap().contains(&dismiss)).await;
        first.admin(&dismiss).unwrap();
    }
    first.until_healthy().await;

    // docs/operations/backup.md
    first.admin("backup saved").unwrap();
    let mut replacement = Server::new();
    replacement.start(OPTIONS).await;
    replacement.admin(&format!("restore {}", first.path("saved").display())).unwrap();
    application.addresses = vec![replacement.address.clone()];
    application.work().await;
    until_true("the index is built", async || replacement.admin("status").unwrap().contains("ready")).await;
    application.work().await;
}

#[tokio::test]
async fn a_redis_with_an_aof_and_users_grows_is_resharded_and_returns() {
    let options = "--databases 2 --appendonly yes --aclfile users.acl";
    let users = "user default on >pw ~* &* +@all\nuser app on >secret ~{q}* +@all -@dangerous\n";
    let mut servers = [Server::new(), Server::new(), Server::new()];
    servers.iter().for_each(|server| fs::write(server.path("users.acl"), users).unwrap());
    let Some(original) = servers[0].start_redis(options).await else { return };
    servers[0].process = Some(original);
    let mut application = Application::start(&servers[0], "AUTH app secret").await;
    let sessions = String::from_iter((0..100).map(|number| format!("SET session:{number} {number} EXAT 4100000000; ")));
    let fill = format!("AUTH pw; {sessions}SELECT 1; XADD events 1-1 a b");
    Redis::connect(&servers[0].address).await.expect(&fill, "1-1").await;
    let check = async |application: &mut Application, server: &Server| {
        application.assert_each_job_ran_once().await;
        let mut redis = Redis::connect(&server.address).await;
        redis.expect("AUTH app secret; GET session:7", "-NOPERM").await;
        redis.expect("FLUSHDB", "-NOPERM").await;
        redis.expect("AUTH pw; EXPIRETIME session:7", "4100000000").await;
        redis.expect("DBSIZE", &(101 + application.done).to_string()).await;
        redis.expect("SELECT 1; XLEN events", "1").await;
    };
    application.work().await;

    // docs/getting-started/redis-server.md
    let native = free_addresses(3).unwrap();
    application.work_during(servers[0].restart(&format!("{options} --kv-listen {}", native[0]))).await;
    check(&mut application, &servers[0]).await;
    for index in [1, 2] {
        servers[index].copy_certificates(&servers[0]);
        let joining = format!("{options} --kv-listen {} --kv-join {}", native[index], native.join(" "));
        application.work_during(servers[index].start(&joining)).await;
    }
    let spawn_admin = |arguments: &str| {
        let mut command = Command::new(built("kv-cli"));
        command.args(["--node-dir", "."]).args(arguments.split(' ')).current_dir(&servers[0].directory);
        Process(command.stdout(Stdio::null()).spawn().unwrap())
    };
    // docs/concepts/shards.md
    for arguments in ["cluster grow --yes", "bucket set default shards=3"] {
        let mut command = spawn_admin(arguments);
        let succeed = async { assert!(until(arguments, async || command.0.try_wait().unwrap()).await.success()) };
        application.work_during(succeed).await;
        check(&mut application, &servers[2]).await;
    }

    // docs/operations/point-in-time.md
    let archiver = spawn_admin("backup archive --follow");
    let has_window = async || servers[0].admin("status").is_ok_and(|status| status.contains("window of"));
    application.work_during(until_true("the archive has a window", has_window)).await;
    Redis::connect(&servers[1].address).await.expect("AUTH pw; FLUSHALL; DBSIZE", "0").await;
    servers[0].admin("restore archive --before-flush").unwrap();
    application.work().await;
    check(&mut application, &servers[1]).await;
    drop(archiver);

    // docs/operations/dumps.md
    let mut redis = Redis::connect(&servers[0].address).await;
    assert!(redis.ask_all(&["AUTH pw", "SHUTDOWN SAVE"]).await.is_none());
    assert!(servers[0].wait_for_exit().await.success());
    let _returned = servers[0].start_redis(options).await;
    application.work().await;
    check(&mut application, &servers[0]).await;
}

#[tokio::test]
async fn a_single_node_of_the_previous_release_is_upgraded_under_load() {
    let Some(program) = Release::PREVIOUS.require("kv-server") else { return };
    let mut server = Server { program: Some(program), ..Server::new() };
    server.start(OPTIONS).await;
    let mut application = Application::start(&server, "AUTH pw").await;
    application.create_index().await;
    application.work().await;

    // docs/operations/compatibility.md
    server.program = None;
    application.work_during(server.restart(OPTIONS)).await;
    application.ask("SAVE").await;
    assert!(server.path("dump.rdb").exists());
    application.assert_each_job_ran_once().await;
}
