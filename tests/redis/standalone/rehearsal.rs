//! Follows the manual from a Redis server to a cluster, and runs a job queue and an index through faults and a restore.

use std::cell::Cell;
use std::fs::{self, File};
use std::process::Command;
use std::time::Duration;

use kv::testing::free_addresses;
use kv_test_support::redis_server;
use kv_test_support::resp::{Redis, Reply};
use kv_test_support::wait::{until, until_ok, until_true};
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::timeout;

use super::Server;

const OPTIONS: &str = "--databases 1 --requirepass pw";
/// The length of the queue, and the number of jobs after each fault.
const BACKLOG: i64 = 20;
/// A client then tries the next node.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(2);

/// Adds job `ARGV[1]` and runs the oldest one, unless an earlier attempt has.
const STEP: &str = "if redis.call('lindex', 'jobs', 0) + 1 == ARGV[1] + 0 then redis.call('lpush', 'jobs', ARGV[1]) \
                    local job = redis.call('rpop', 'jobs') redis.call('hincrby', 'done:' .. job, 'runs', 1) \
                    redis.call('hset', 'done:' .. job, 'job', job) end return redis.call('lindex', 'jobs', 0) + 0";

struct Application {
    addresses: Vec<String>,
    done: i64,
}

impl Application {
    async fn ask(&mut self, command: &str) -> Reply {
        until(command, async || {
            let ask = async { Redis::dial(&self.addresses[0]).await.ok()?.ask_all(&["AUTH pw", command]).await?.pop() };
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
        let found = self.ask("FT.SEARCH done @runs:[1] SORTBY job DESC LIMIT 0 1 NOCONTENT").await;
        assert_eq!(found.to_string(), format!("[{0}, \"done:{0}\"]", self.done));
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

    async fn restart(&mut self, options: &str) {
        self.signal(Signal::TERM);
        assert!(until("the node stops", async || self.process.as_mut()?.0.try_wait().unwrap()).await.success());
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
    let mut program = Command::new("redis-server");
    program.current_dir(&servers[0].directory);
    let Some(original) = redis_server::spawn(&mut program, &servers[0].address).await else { return };
    let jobs = String::from_iter((1..=BACKLOG).map(|job| format!(" {job}")));
    Redis::connect(&servers[0].address).await.expect(&format!("LPUSH jobs{jobs}; SAVE"), "OK").await;
    drop(original);

    // docs/getting-started/redis-server.md
    let mut application = Application { addresses: vec![servers[0].address.clone()], done: 0 };
    let create = "AUTH pw; FT.CREATE done PREFIX 1 done: SCHEMA job NUMERIC runs NUMERIC";
    servers[0].start(OPTIONS).await.expect(create, "OK").await;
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
