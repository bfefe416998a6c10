//! Unmodified job queue libraries on a transactional bucket whose leader fails. Clients connect to the [`GATEWAY`].

use std::cell::Cell;
use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use kv_test_support::libraries::{SCRIPTS, command, libraries};
use kv_test_support::nodes::{GATEWAY, Nodes};
use kv_test_support::numbers::number;
use kv_test_support::wait::until;
use rustix::process::{Pid, Signal, kill_process_group};
use tempfile::TempDir;

const LIBRARIES: [&str; 6] =
    ["redis_celery.py", "redis_arq.py", "redis_dramatiq.py", "redis_rq.py", "redis_bull.cjs", "redis_bullmq.cjs"];

fn jobs() -> usize {
    number("KV_JOBS").unwrap_or(20) as usize
}

fn is_full_size() -> bool {
    jobs() >= 2000
}

fn failovers() -> usize {
    if is_full_size() { 5 } else { 1 }
}

/// Ends the leader with `signal`, and restarts it once another node leads. Returns the restarted node.
async fn fail_over(nodes: &mut Nodes, signal: Signal) -> u32 {
    let leader = nodes.healthy_leader(0).await;
    nodes.cluster.signal(leader, signal);
    assert_eq!(nodes.cluster.wait_for_end(leader).await.success(), signal == Signal::TERM);
    nodes.wait_for_group(0, |group| ![0, leader].contains(&group.leader)).await;
    nodes.run_all().await;
    nodes.healthy_leader(0).await;
    leader
}

#[tokio::test]
async fn libraries_run_each_job_once_while_leaders_are_killed() {
    let Some(libraries) = libraries() else { return };
    let mut nodes = Nodes::start_transactional(&[0]).await;
    let url = format!("redis://{}/0", nodes.address(GATEWAY));
    for script in LIBRARIES {
        let mut queue = Queue::start(script, &libraries, &url);
        for failover in 1..=failovers() {
            queue.advance_to(jobs() * failover / (failovers() + 1)).await;
            fail_over(&mut nodes, Signal::KILL).await;
        }
        queue.allow_to_finish();
        queue.finish().await;
    }
}

#[tokio::test]
async fn writes_resume_soon_after_the_leader_ends() {
    measure_failovers(Nodes::start_transactional(&[0]).await, 2000).await;
}

#[tokio::test]
async fn writes_resume_soon_after_a_leader_with_a_read_lease_ends() {
    let nodes = Nodes::start_transactional(&[0]).await;
    nodes.set_bucket("default", "read_lease", "true").await;
    measure_failovers(nodes, 2500).await;
}

async fn measure_failovers(mut nodes: Nodes, kill_limit_ms: u64) {
    let mut redis = nodes.connect(GATEWAY).await;
    let mut count = 0;
    let mut too_slow = vec![];
    for (event, signal, limit_ms) in [("kill", Signal::KILL, kill_limit_ms), ("graceful stop", Signal::TERM, 200)] {
        for _ in 0..failovers() {
            let has_recovered = Cell::new(false);
            let write = async {
                let mut longest = Duration::ZERO;
                while !has_recovered.get() {
                    let start = Instant::now();
                    count += 1;
                    redis.expect("INCR counter", &count.to_string()).await;
                    longest = longest.max(start.elapsed());
                }
                longest
            };
            let fail = async {
                let restarted = fail_over(&mut nodes, signal).await;
                // For 500 ms after its start, a replica cannot take over: it may have promised a lease before.
                let mut node = nodes.connect(restarted).await;
                until("the restarted node has run for a second", async || {
                    let info = node.ask("INFO server").await;
                    (!info.split_once("uptime_in_seconds:").unwrap().1.starts_with('0')).then_some(())
                })
                .await;
                has_recovered.set(true);
            };
            let (longest, ()) = tokio::join!(write, fail);
            println!("{event} and restart of the leader: the slowest write took {longest:.0?}, limit {limit_ms}ms");
            if longest > Duration::from_millis(limit_ms) {
                too_slow.push((event, longest));
            }
        }
    }
    // A small run shares the machine with other tests.
    assert!(too_slow.is_empty() || !is_full_size(), "{too_slow:?}");
}

/// A script with its producer and worker, which are killed on drop. `redis_jobs.py` describes the directory.
pub struct Queue {
    script: &'static str,
    process: Child,
    directory: TempDir,
}

impl Queue {
    pub fn start(script: &'static str, libraries: &Path, url: &str) -> Queue {
        let directory = TempDir::new().unwrap();
        let [_, _, output, errors] =
            ["continue", "done", "output", "errors"].map(|name| File::create(directory.path().join(name)).unwrap());
        let mut command = command(if script.ends_with(".py") { "python3" } else { "node" }, libraries);
        if script == "redis_arq.py" {
            command.env("PYTHONPATH", libraries.join("arq"));
        }
        command.arg(Path::new(SCRIPTS).join(script)).args([url, url, &jobs().to_string()]);
        command.env("JOB_DIRECTORY", directory.path()).stdin(Stdio::null()).stdout(output).stderr(errors);
        Queue { script, process: command.process_group(0).spawn().unwrap(), directory }
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.directory.path().join(name)).unwrap()
    }

    pub fn done(&self) -> usize {
        self.read("done").lines().count()
    }

    /// Waits until another job has run. Returns false if the script has exited instead.
    async fn advance(&mut self) -> bool {
        let before = self.done();
        until(&format!("{} continues after {before} jobs", self.script), async || {
            let has_exited = self.process.try_wait().unwrap().is_some();
            // Workers log a failed command and carry on.
            assert!(self.read("errors").is_empty(), "{} reported an error", self.script);
            (has_exited || self.done() > before).then_some(!has_exited)
        })
        .await
    }

    /// Waits for at least one more job, and for `total` jobs in all.
    pub async fn advance_to(&mut self, total: usize) {
        let total = total.max(self.done() + 1);
        while self.done() < total {
            assert!(self.advance().await, "{} has exited", self.script);
        }
    }

    pub fn allow_to_finish(&self) {
        fs::remove_file(self.directory.path().join("continue")).unwrap();
    }

    pub async fn finish(mut self) {
        while self.advance().await {}
        assert!(self.process.wait().unwrap().success() && self.read("output").ends_with("ok\n"), "{}", self.script);
    }
}

impl Drop for Queue {
    fn drop(&mut self) {
        // The processes may have exited already.
        let _ = kill_process_group(Pid::from_child(&self.process), Signal::KILL);
        let _ = self.process.wait();
        print!("--- {}\n{}{}", self.script, self.read("output"), self.read("errors"));
    }
}
