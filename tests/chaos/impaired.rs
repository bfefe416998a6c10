//! Impairs the leader of a transactional bucket, while clients increment counters through another node.
//!
//! The cluster must name the cause, return to about its earlier latency, count each increment once, and clear the mark
//! after the fault.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use kv_test_support::nodes::Nodes;
use kv_test_support::process::Setup;
use kv_test_support::wait::{until_ok, until_true};
use kv_testing::relay::{Cut, Link, Party};
use rustix::process::Signal;
use tokio::time::{Instant, sleep};

const ROUND_TRIP: Duration = Duration::from_millis(10);
const DELAY: Duration = Duration::from_millis(300);
const KEYS: usize = 12;

#[derive(Clone, Copy, PartialEq, Debug)]
enum Fault {
    SlowNetwork,
    Starved,
    CutLink,
    SlowDisk,
    HungDisk,
}

const FAULTS: [Fault; 5] = [Fault::SlowNetwork, Fault::Starved, Fault::CutLink, Fault::SlowDisk, Fault::HungDisk];

/// Tries the faults in turn, and at least one.
pub async fn run(seed: u64, length: Duration) {
    let began = Instant::now();
    let faults = FAULTS.into_iter().cycle().skip(seed as usize % FAULTS.len());
    for fault in faults.take_while(|_| began.elapsed() < length) {
        let buckets = "[buckets.db1]\ntransactions = true\n";
        // The shorter lease of other tests can expire while a slow disk leads the coordination service.
        let coordination = "session_timeout_ms = 10000\n".into();
        let setup = Setup { buckets, coordination, relayed: true, all_protocols: true, ..Setup::default() };
        let mut nodes = Nodes::prepare_setup(setup);
        if !nodes.cluster.enable_disk_faults_or_skip() {
            return;
        }
        nodes.cluster.relays().set_all(|_, _| Link::delayed(ROUND_TRIP / 2));
        nodes.run_all().await;
        let impaired = nodes.healthy_leader(1).await;
        let trial = Trial {
            nodes,
            fault,
            impaired,
            used: impaired % 3 + 1,
            latencies: Default::default(),
            may_fail: Cell::new(false),
        };
        tokio::select! {
            () = trial.increment(0) => {}
            () = trial.increment(1) => {}
            () = trial.run() => {}
        }
    }
}

struct Trial {
    nodes: Nodes,
    fault: Fault,
    impaired: u32,
    used: u32,
    /// By database.
    latencies: RefCell<[Vec<Duration>; 2]>,
    /// Whether an ordinary write may have been forwarded to a node that then seems dead.
    may_fail: Cell<bool>,
}

impl Trial {
    async fn run(&self) {
        let healthy = self.p90().await;
        self.may_fail.set(matches!(self.fault, Fault::Starved | Fault::CutLink | Fault::HungDisk));
        tokio::select! {
            () = self.inject() => {}
            () = self.await_adaptation(healthy) => {}
        }
        let cluster = &self.nodes.cluster;
        cluster.signal(self.impaired, Signal::CONT);
        cluster.heal_disk(self.impaired).unwrap();
        cluster.relays().set_all(|_, _| Link::delayed(ROUND_TRIP / 2));
        until_true("the mark is cleared", async || !self.is_marked().await).await;
        self.may_fail.set(false);
        self.nodes.wait_for_group(1, |group| group.leader == self.impaired).await;
        self.p90().await;
    }

    /// Runs until it is cancelled.
    async fn inject(&self) {
        let cluster = &self.nodes.cluster;
        match self.fault {
            Fault::SlowDisk => cluster.delay_fsync(self.impaired, DELAY).unwrap(),
            Fault::HungDisk => cluster.delay_fsync(self.impaired, Duration::from_secs(3600)).unwrap(),
            Fault::SlowNetwork => cluster.relays().set_all(|from, _| {
                Link::delayed(if from == Party::Node(self.impaired) { DELAY } else { ROUND_TRIP / 2 })
            }),
            Fault::CutLink => cluster.relays().set(self.impaired, self.used, Link::cut(Cut::Hold)),
            Fault::Starved => loop {
                cluster.signal(self.impaired, Signal::STOP);
                sleep(DELAY).await;
                cluster.signal(self.impaired, Signal::CONT);
                sleep(DELAY / 3).await;
            },
        }
        std::future::pending().await
    }

    async fn await_adaptation(&self, healthy: [Duration; 2]) {
        let began = Instant::now();
        until_true("the cause is named", async || self.is_marked().await).await;
        let marked_after = began.elapsed();
        let impaired = until_ok("the latency is back", async || {
            let impaired = self.p90().await;
            let is_back = impaired.iter().zip(healthy).all(|(now, before)| *now <= before * 5 / 2 + ROUND_TRIP);
            if is_back { Ok(impaired) } else { Err(format!("{:?}: {healthy:?}, now {impaired:?}", self.fault)) }
        })
        .await;
        println!("chaos: {:?} is named after {marked_after:.1?}; p90 {healthy:.0?}, then {impaired:.0?}", self.fault);
    }

    async fn is_marked(&self) -> bool {
        let metric = match self.fault {
            Fault::SlowDisk | Fault::HungDisk => "kv_slow{cause=\"disk\"} 1".into(),
            Fault::SlowNetwork => "kv_slow{cause=\"network\"} 1".into(),
            Fault::Starved => "kv_slow{cause=\"process\"} 1".into(),
            Fault::CutLink => format!("kv_bad_link{{peer=\"{}\"}} 1", self.used),
        };
        sleep(DELAY).await;
        self.nodes.http(self.impaired).get("/metrics").await.text().contains(&metric)
    }

    /// Of the next increments in each database.
    async fn p90(&self) -> [Duration; 2] {
        self.latencies.take();
        until_true("the clients continue", async || self.latencies.borrow().iter().all(|all| all.len() > 5 * KEYS))
            .await;
        self.latencies.take().map(|mut latencies| {
            latencies.sort_unstable();
            latencies[latencies.len() * 9 / 10]
        })
    }

    /// Runs until it is cancelled.
    async fn increment(&self, database: usize) {
        let mut redis = self.nodes.connect_to(self.used, database as u32).await;
        let mut possible = vec![1..=1; KEYS];
        for key in (0..KEYS).cycle() {
            let began = Instant::now();
            let reply = redis.ask(&format!("INCR {key}")).await;
            self.latencies.borrow_mut()[database].push(began.elapsed());
            let expected = &mut possible[key];
            *expected = match reply.parse::<u64>() {
                Ok(count) if expected.contains(&count) => count + 1..=count + 1,
                Err(_) if database == 0 && self.may_fail.get() => *expected.start()..=expected.end() + 1,
                _ => panic!("{:?}, database {database}: expected {expected:?}, got {reply}", self.fault),
            };
            sleep(ROUND_TRIP).await;
        }
    }
}
