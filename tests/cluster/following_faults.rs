//! Follows real servers through faults in a random order. Plain Redis commands compare both sides, without `--verify`.
//!
//! `KV_SEED` selects the faults and the writes. Each of the `KV_FOLLOW_ROUNDS` rounds has every fault once.

mod deployment;

use kv_test_support::cli::cli;
use kv_test_support::nodes::Nodes;
use kv_test_support::numbers::number;
use kv_test_support::programs::run;
use kv_test_support::wait::until_ok;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

use self::deployment::{Contents, Deployment, contents};
use crate::cluster::following::{Follower, log, until_logged};
use crate::cluster::rdb::kv;

/// The first letter of a key is its type. `@` is a random name, and `#` a random number.
const WRITES: &str =
    "SET s@ #; INCR s@; DEL s@; EXPIRE s@ 1000#; RPUSH l@ #; LPOP l@; HSET h@ # #; ZADD z@ # #; DEL z@";
/// Each half of the slots has two of them.
const TAGS: [&str; 4] = ["a", "b", "c", "d"];

#[derive(Clone, Copy, Debug)]
enum Fault {
    RestartWithData,
    RestartWithOlderData,
    RestartEmpty,
    Failover,
    FailoverToEmptyReplica,
    Flush,
    MoveSlot,
}

struct Run {
    follower: Option<Follower>,
    /// Those of the last follower, without `--accept-loss`.
    arguments: String,
    source: Deployment,
    nodes: Nodes,
    rng: StdRng,
}

#[tokio::test]
async fn a_primary_is_followed_through_random_faults() {
    follow_through_faults(false).await;
}

#[tokio::test]
async fn a_cluster_is_followed_through_random_faults() {
    follow_through_faults(true).await;
}

async fn follow_through_faults(is_cluster: bool) {
    use Fault::*;
    let seed = number("KV_SEED").unwrap_or(1);
    let nodes = Nodes::start(1).await;
    let Some(source) = Deployment::start(&nodes.cluster.path(""), is_cluster).await else { return };
    let mut run =
        Run { follower: None, arguments: source.url.clone(), source, nodes, rng: StdRng::seed_from_u64(seed) };
    cli(&run.nodes, &format!("bucket set default transactions={}", run.rng.random::<bool>()));
    let mut faults = vec![RestartWithData, RestartWithOlderData, RestartEmpty, Failover, FailoverToEmptyReplica, Flush];
    faults.extend(is_cluster.then_some(MoveSlot));
    for _ in 0..number("KV_FOLLOW_ROUNDS").unwrap_or(1) {
        faults.shuffle(&mut run.rng);
        for fault in &faults {
            let is_rerun = run.rng.random_ratio(1, 3);
            println!("KV_SEED={seed}: {fault:?}, while no follower runs: {is_rerun}");
            run.inject(*fault, is_rerun).await;
            if run.rng.random_ratio(1, 4) {
                run.cut_over().await;
            }
        }
    }
    run.cut_over().await;
}

impl Run {
    async fn inject(&mut self, fault: Fault, is_rerun: bool) {
        let shard = self.rng.random_range(0..self.source.shards());
        self.source.command(shard, "SAVE");
        // Without the other writes, an older snapshot has all keys and differs only in values.
        let count = *[0, 40].choose(&mut self.rng).unwrap();
        self.write(count);
        self.catch_up().await;
        let before = self.copy();
        if is_rerun {
            self.follower = None;
        }
        match fault {
            Fault::RestartWithData => {
                self.source.command(shard, "SAVE");
                self.source.restart(shard, true).await;
            }
            Fault::RestartWithOlderData => self.source.restart(shard, true).await,
            Fault::RestartEmpty => self.source.restart(shard, false).await,
            Fault::Failover => self.source.fail_over(shard, true).await,
            Fault::FailoverToEmptyReplica => self.source.fail_over(shard, false).await,
            Fault::Flush => self.source.command(shard, "FLUSHALL"),
            Fault::MoveSlot => self.move_slot().await,
        }
        if matches!(fault, Fault::RestartWithOlderData | Fault::RestartEmpty | Fault::FailoverToEmptyReplica) {
            self.assert_copy_is_kept(&before).await;
        } else if matches!(fault, Fault::Flush | Fault::MoveSlot) {
            self.write(40);
        }
        // Its arrival shows that the follower has accepted the servers.
        let marker: u32 = self.rng.random();
        for tag in TAGS {
            self.source.write(&format!("SET s{{{tag}}}marker{marker} 1"));
        }
        self.catch_up().await;
    }

    async fn move_slot(&mut self) {
        let tag = TAGS.choose(&mut self.rng).unwrap();
        self.write(40);
        let migration = self.source.migrate_half(tag);
        self.cut_over().await;
        cli(&self.nodes, &format!("import {} --bucket db1", self.source.url));
        assert_eq!(contents(&mut kv(&self.nodes, 1), false), self.source.contents());
        ::redis::cmd("FLUSHDB").exec(&mut kv(&self.nodes, 1)).unwrap();
        self.write(40);
        self.catch_up().await;
        self.write(40);
        self.source.finish(migration).await;
        // Every shard must have keys for a later loss.
        let back = self.source.migrate_half(tag);
        self.write(40);
        self.source.finish(back).await;
    }

    async fn assert_copy_is_kept(&mut self, before: &Contents) {
        if self.follower.is_some() {
            until_logged(&self.nodes, "only copy").await;
        }
        // The application refills a part of the source.
        self.write(20);
        if let Some(follower) = self.follower.take() {
            follower.terminate();
            assert_eq!(follower.exit_code().await, Some(2), "{}", log(&self.nodes));
        }
        assert_eq!(Follower::spawn(&self.nodes, &self.arguments).exit_code().await, Some(2));
        assert!(log(&self.nodes).contains("only copy"), "{}", log(&self.nodes));
        assert_eq!(self.copy(), *before);
        assert_eq!(run(&mut self.nodes.cli(&["import", &self.source.url, "--verify"])).0, 1);
        self.follower = Some(Follower::spawn(&self.nodes, &format!("{} --accept-loss", self.arguments)));
    }

    /// Also changes one key of each tag to a value that it has never had.
    fn write(&mut self, count: usize) {
        for _ in 0..count {
            let template = *Vec::from_iter(WRITES.split("; ")).choose(&mut self.rng).unwrap();
            let name = format!("{{{}}}{}", TAGS.choose(&mut self.rng).unwrap(), self.rng.random_range(0..3));
            self.source.write(&template.replace('@', &name).replace('#', &self.rng.random_range(0..100).to_string()));
        }
        for tag in TAGS {
            self.source.write(&format!("RPUSH l{{{tag}}}log {}", self.rng.random::<u64>()));
        }
    }

    fn copy(&self) -> Contents {
        contents(&mut kv(&self.nodes, 0), false)
    }

    async fn catch_up(&mut self) {
        self.follower.get_or_insert_with(|| Follower::spawn(&self.nodes, &self.arguments));
        let expected = self.source.contents();
        let compare = async || if self.copy() == expected { Ok(()) } else { Err(log(&self.nodes)) };
        until_ok("both sides are equal", compare).await;
    }

    async fn cut_over(&mut self) {
        self.write(0);
        self.catch_up().await;
        self.write(40);
        let follower = self.follower.take().unwrap();
        follower.terminate();
        assert_eq!(follower.exit_code().await, Some(0), "{}", log(&self.nodes));
        assert_eq!(self.copy(), self.source.contents());
        cli(&self.nodes, &format!("import {} --verify", self.source.url));
        self.arguments = format!("{} --overwrite", self.source.url);
    }
}
