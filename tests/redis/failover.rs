//! Clients that are set up for Sentinel or Cluster.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use kv_test_support::files;
use kv_test_support::libraries::{SCRIPTS, command, libraries};
use kv_test_support::nodes::{GATEWAY, Nodes};
use kv_test_support::wait::{SOON, patient, until, until_ok, until_true, within};
use rustix::process::Signal;
use tempfile::NamedTempFile;

const PAUSE_MAX: Duration = Duration::from_secs(5);

/// The node that node `id` names as the master.
async fn master(nodes: &Nodes, id: u32) -> u32 {
    let reply = nodes.connect(id).await.last_reply("SENTINEL GET-MASTER-ADDR-BY-NAME shop").await;
    let is_named = |id: &u32| reply == format!("[{}]", nodes.address(*id).replace(':', ", "));
    nodes.cluster.ids().into_iter().find(is_named).unwrap_or_else(|| panic!("{reply}"))
}

/// Waits until each of the `live` nodes assigns these slot ranges to them.
async fn until_slots(nodes: &Nodes, live: &[u32], ranges: &[&str]) {
    let mut expected = vec![];
    for (id, range) in live.iter().zip(ranges) {
        let name = nodes.connect(*id).await.last_reply("CLUSTER MYID").await;
        expected.push(format!("[{range}, [{}, {name}, []]]", nodes.address(*id).replace(':', ", ")));
    }
    for id in live {
        until_ok("the slots are divided among the live nodes", async || {
            let slots = nodes.connect(*id).await.last_reply("CLUSTER SLOTS").await;
            if slots == format!("[{}]", expected.join(", ")) { Ok(()) } else { Err(slots) }
        })
        .await;
    }
}

#[tokio::test]
async fn nodes_agree_on_the_topology_and_announce_a_new_master() {
    const THIRDS: [&str; 3] = ["0, 5460", "5461, 10921", "10922, 16383"];
    let mut nodes = Nodes::start(3).await;
    until_slots(&nodes, &[1, 2, 3], &THIRDS).await;
    let old = master(&nodes, 1).await;
    let others = Vec::from_iter((1..=3).filter(|id| *id != old));
    // This is not node 1, so no client has told it the name.
    let mut subscriber = nodes.connect(others[1]).await;
    let info = subscriber.last_reply("INFO").await;
    assert!(info.contains("redis_mode:standalone") && info.contains("cluster_enabled:0"), "{info}");
    subscriber.expect("SUBSCRIBE +switch-master", "[subscribe, +switch-master, 1]").await;

    nodes.cluster.stop(old).await;
    let new = master(&nodes, others[0]).await;
    let change = format!("{} {}", nodes.address(old), nodes.address(new)).replace(':', " ");
    for name in ["mymaster", "shop"] {
        subscriber.expect_next(&format!("[message, +switch-master, {name} {change}]")).await;
    }
    until_slots(&nodes, &others, &["0, 8191", "8192, 16383"]).await;

    nodes.run_all().await;
    until_slots(&nodes, &[1, 2, 3], &THIRDS).await;
    for id in 1..=3 {
        assert_eq!(master(&nodes, id).await, new, "a node that returns does not take over");
    }

    nodes.cluster.pause(3);
    until_slots(&nodes, &[1, 2], &["0, 8191", "8192, 16383"]).await;
    nodes.cluster.kill(&[2, 3]);
    let mut redis = nodes.connect(1).await;
    until_true("a node without a quorum sends clients elsewhere", async || {
        redis.last_reply("SENTINEL MASTERS").await.starts_with("-CLUSTERDOWN")
    })
    .await;
}

#[tokio::test]
async fn a_transactional_database_is_one_shard_whose_primary_is_the_leader() {
    let mut nodes = Nodes::start_transactional(&[0]).await;
    let (leader, mut redis) = (nodes.healthy_leader(0).await, nodes.connect(GATEWAY).await);
    let lines = until("all nodes are listed", async || {
        Some(redis.last_reply("CLUSTER NODES").await).filter(|lines| lines.matches("connected").count() == 4)
    })
    .await;
    assert!(lines.contains(&format!("{}@0 master", nodes.address(leader))), "{lines}");
    assert_eq!(lines.matches("slave").count(), 3, "{lines}");
    redis.expect("CLUSTER MYSHARDID", &nodes.connect(leader).await.last_reply("CLUSTER MYSHARDID").await).await;

    // Two nodes remain, but only one of the three voters.
    nodes.cluster.kill(&[1, 2]);
    until("no node is offered", async || redis.last_reply("CLUSTER SLOTS").await.find("-CLUSTERDOWN")).await;
}

#[tokio::test]
async fn every_primary_accepts_a_change_of_the_functions_once() {
    const LOAD: &str = "FUNCTION LOAD \"#!lua name=shop\nredis.register_function('one', function() return 1 end)\"";
    let nodes = Nodes::start(3).await;
    let mut primaries = join_all([1, 2, 3].map(|id| nodes.connect(id))).await;
    for concurrency in [1, 3] {
        for (command, reply) in [(LOAD, "shop"), ("FUNCTION DELETE shop", "OK")] {
            for expected in [reply, "-ERR Library"] {
                for some in primaries.chunks_mut(concurrency) {
                    join_all(some.iter_mut().map(|redis| redis.expect(command, expected))).await;
                }
            }
        }
    }
}

#[tokio::test]
async fn a_node_that_is_cut_off_sends_its_clients_elsewhere() {
    let mut nodes = Nodes::start(3).await;
    let (mut redis, mut subscriber) = (nodes.connect(1).await, nodes.connect(1).await);
    let mut waiter = nodes.block(1, "BLPOP jobs 0").await;
    subscriber.expect("SUBSCRIBE news", "[subscribe, news, 1]").await;
    nodes.cluster.kill(&[2, 3]);
    redis.expect("GET key", "-NOREPLICAS").await;

    until("the node is cut off", async || redis.last_reply("CLUSTER SLOTS").await.find("-CLUSTERDOWN")).await;
    redis.expect("KV.GET key R 1; PING", "PONG").await;
    for command in ["SET key 1", "INCR key", "MGET a b", "MULTI; SET a 1; SET b 1; EXEC"] {
        let mut redis = nodes.connect(1).await;
        let reply = redis.last_reply(command).await;
        assert!(reply.contains("-CLUSTERDOWN"), "{command}: {reply}");
        assert_eq!(within(SOON, "the connection closes", redis.reply()).await, None);
    }
    assert!(waiter.next().await.to_string().starts_with("-CLUSTERDOWN"));
    assert_eq!(within(SOON, "the subscriber is disconnected", subscriber.reply()).await, None);
}

#[tokio::test]
async fn cluster_commands_can_be_refused() {
    let mut nodes = Nodes::prepare(1, "");
    files::replace(&nodes.cluster.config(1), "[resp]", "[resp]\ncluster_commands = false");
    nodes.run_all().await;
    let mut redis = nodes.connect(1).await;
    for command in ["CLUSTER INFO", "CLUSTER KEYSLOT a", "CLUSTER MYID", "READONLY", "READWRITE", "ASKING"] {
        redis.expect(command, "-ERR This instance has cluster support disabled").await;
    }
    assert_eq!(master(&nodes, 1).await, 1);
}

#[tokio::test]
async fn settings_change_what_a_node_reports() {
    let mut nodes = Nodes::prepare(1, "");
    for bad in ["resp.advertise=0.0.0.0:7000", "resp.advertise=host", "resp.master_names=[\"a b\"]"] {
        let (code, output) = nodes.cluster.run_to_its_end(1, &["check", "--set", bad]).await;
        assert!(code == Some(2) && output.contains(bad.split_once('=').unwrap().0), "{output}");
    }
    let settings = "[resp]\nadvertise = '[::1]:7000'\ncluster_mode = true\nmaster_names = ['shop']\npassword = 'pw'";
    files::replace(&nodes.cluster.config(1), "[resp]", settings);
    nodes.cluster.run(1);
    nodes.until_healthy().await;
    let mut redis = nodes.connect(1).await;
    redis.expect("SENTINEL MASTERS", "-NOAUTH").await;
    redis.expect("AUTH pw; ROLE", "[master, 0, []]").await;
    redis.expect("SENTINEL MASTER \"a b\"", "-ERR a master name").await;
    for (command, part) in [
        ("SENTINEL MASTERS", "[[name, shop, ip, ::1, port, 7000,"),
        ("CLUSTER NODES", " ::1:7000@0 myself,master - 0 0 1 connected 0-16383"),
        ("CLUSTER SHARDS", "[[slots, [0, 16383], nodes, [[id,"),
        ("INFO", "redis_mode:cluster"),
        ("INFO cluster", "cluster_enabled:1"),
        ("HELLO", "mode, cluster"),
        ("HELLO", "server, redis, version, 8.8.0,"),
        ("INFO", "redis_version:8.8.0"),
    ] {
        let reply = redis.last_reply(command).await;
        assert!(reply.contains(part), "{command}: {reply}");
    }
}

#[tokio::test]
async fn libraries_continue_after_their_node_is_killed() {
    let Some(libraries) = libraries() else { return };
    kill_master(Nodes::start(3).await, &libraries, "ordinary").await;
}

#[tokio::test]
async fn libraries_continue_after_the_leader_is_killed() {
    let Some(libraries) = libraries() else { return };
    let nodes = Nodes::start_transactional(&[0]).await;
    assert_eq!(master(&nodes, GATEWAY).await, nodes.healthy_leader(0).await);
    kill_master(nodes, &libraries, "transactional").await;
}

async fn kill_master(mut nodes: Nodes, libraries: &Path, bucket: &str) {
    let victim = master(&nodes, 1).await;
    // The clients also lose the first address that they were given.
    let mut addresses = nodes.addresses.clone();
    addresses.swap(0, victim as usize - 1);
    let mut clients = vec![];
    for script in [("python3", "redis_failover.py"), ("node", "redis_failover.cjs")] {
        for mode in ["sentinel", "cluster"] {
            clients.push(Workload::start(script, mode, libraries, &addresses));
        }
    }
    for client in &mut clients {
        client.until_rounds(1).await;
    }
    nodes.cluster.signal(victim, Signal::KILL);
    let killed = Instant::now();
    nodes.cluster.wait_for_end(victim).await;
    let recoveries = clients.iter_mut().map(async |client| {
        // The first of them may have begun before the kill.
        client.until_rounds(client.rounds() + 2).await;
        let pause = killed.elapsed();
        println!("{}, {bucket} bucket: continued after {pause:.2?}", client.name);
        pause
    });
    let pauses = join_all(recoveries).await;
    assert!(pauses.iter().all(|pause| *pause < patient(PAUSE_MAX)), "{pauses:?}");
}

/// A script that prints `ok` each time that it has written and read keys in all slot ranges. Killed on drop.
struct Workload {
    name: String,
    process: Child,
    output: NamedTempFile,
}

impl Workload {
    fn start((program, script): (&str, &str), mode: &str, libraries: &Path, addresses: &[String]) -> Workload {
        let (output, mut command) = (NamedTempFile::new().unwrap(), command(program, libraries));
        let append = || File::options().append(true).open(&output).unwrap();
        command.arg(Path::new(SCRIPTS).join(script)).arg(mode).args(addresses);
        let process = command.stdin(Stdio::null()).stdout(append()).stderr(append()).spawn().unwrap();
        Workload { name: format!("{script} {mode}"), process, output }
    }

    fn output(&self) -> String {
        fs::read_to_string(&self.output).unwrap()
    }

    fn rounds(&self) -> usize {
        self.output().lines().filter(|line| *line == "ok").count()
    }

    async fn until_rounds(&mut self, rounds: usize) {
        until_true(&format!("{} completes {rounds} rounds", self.name), async || {
            assert!(self.process.try_wait().unwrap().is_none(), "{} has exited", self.name);
            self.rounds() >= rounds
        })
        .await;
    }
}

impl Drop for Workload {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
        self.output().lines().filter(|line| *line != "ok").for_each(|line| println!("{}: {line}", self.name));
    }
}
