//! A majority of the coordination service's voters goes down under load and later returns.
//!
//! Sloppy requests continue, because they never wait for the service and fallbacks replace the missing nodes. Strict
//! requests continue until the remaining nodes' leases expire, and are then refused with that reason. The cluster
//! recovers on its own when the voters return.
//!
//! `KV_MAJORITY_DOWN_S` sets the length of the outage in seconds.

mod strict;

use std::ops::Range;
use std::time::{Duration, Instant};

use kv_test_support::inspection::{hints, leader};
use kv_test_support::load::{Done, Load, lost};
use kv_test_support::loss::Loss;
use kv_test_support::numbers::number;
use kv_test_support::process::{Cluster, Setup};
use kv_test_support::wait::{until, until_true};
use strict::Strict;

/// The voters that go down. Nodes 1 to 3 are the voters.
const GOING: [u32; 2] = [1, 2];
const SESSION: Duration = Duration::from_secs(4);
/// The default outage, which is longer than a lease.
const DOWN: Duration = Duration::from_secs(6);
/// Primaries per key.
const OWNERS: u8 = 3;
const TASKS: usize = 8;

/// Each key has three primaries among five nodes. With two of them down, the third and the fallbacks form the quorum.
#[tokio::test]
async fn five_nodes_go_on_at_a_quorum_of_two() {
    go_on(5, 2, Loss::Killed).await;
}

/// The paused nodes' sockets stay open but silent.
#[tokio::test]
async fn five_nodes_go_on_while_two_are_asleep() {
    go_on(5, 2, Loss::Paused).await;
}

/// No node is left to act as a fallback.
#[tokio::test]
async fn three_nodes_go_on_at_a_quorum_of_one() {
    go_on(3, 1, Loss::Killed).await;
}

/// The outage.
struct Gone {
    loss: Loss,
    /// Whether read and write quorums overlap while all nodes are up.
    overlapping: bool,
    time: Range<Instant>,
}

impl Gone {
    /// Whether the outage may still be undetected at `at`. A node and then the client each wait a second for a paused
    /// node.
    fn is_unnoticed(&self, at: Instant) -> bool {
        let noticed_within = match self.loss {
            Loss::Killed => Duration::from_secs(1),
            Loss::Paused => Duration::from_millis(2500),
        };
        at >= self.time.start && at < self.time.start + noticed_within
    }
}

async fn go_on(nodes: u32, quorum: u8, loss: Loss) {
    let coordination = format!("session_timeout_ms = {}\n", SESSION.as_millis());
    let mut cluster = Cluster::start_with(Setup { nodes, coordination, ..Setup::default() }).await;
    let client = cluster.default_client().await;
    let load = Load::start_at(quorum, &client, TASKS);
    let strict = Strict::start(&client, quorum, &GOING);
    load.goes_on().await;

    let lost_at = Instant::now();
    loss.take(&mut cluster, &GOING);
    load.goes_on_after(lost_at + number("KV_MAJORITY_DOWN_S").map_or(DOWN, Duration::from_secs)).await;
    let back_at = Instant::now();
    loss.give_back(&mut cluster, &GOING);
    until_true("strict requests are served again", async || strict.is_served_since(back_at)).await;
    let strict_again = back_at.elapsed();
    cluster.wait_until_ready().await;
    let ready = back_at.elapsed();
    load.goes_on().await;
    let (done, strict) = (load.stop().await, strict.stop().await);

    let gone = Gone { loss, overlapping: 2 * quorum > OWNERS, time: lost_at..back_at };
    println!("{nodes} nodes, r = w = {quorum}, voters {GOING:?} {loss:?} for {:?}", back_at - lost_at);
    judge_sloppy(&done, &gone);
    strict::judge(&strict, &gone);
    println!("back: strict requests work after {strict_again:?}, all nodes have leases after {ready:?}");

    let ids = cluster.ids();
    until("a leader that all agree on", async || leader(&client, &ids).await).await;
    until_true("the hints are delivered", async || hints(&client, &ids).await == 0).await;
    println!("hints are delivered after {:?}", back_at.elapsed());
    assert_eq!(lost(&client, &done.acknowledged, OWNERS).await, [""; 0], "lost");
}

/// Asserts that no request failed, except for writes in flight on a lost node, whose outcome is unknown.
fn judge_sloppy(done: &Done, gone: &Gone) {
    let (in_flight, failed): (Vec<_>, Vec<_>) =
        done.failures.iter().partition(|(at, _, error)| gone.is_unnoticed(*at) && error.outcome_unknown());
    println!(
        "sloppy: {} requests, {} writes acknowledged; {} in flight at the loss have an unknown outcome; {} failed",
        done.requests,
        done.acknowledged.len(),
        in_flight.len(),
        failed.len(),
    );
    for (at, what, error) in in_flight.iter().chain(&failed) {
        println!("  {what} at {:?}: {error}", at.checked_duration_since(gone.time.start));
    }
    // Stale reads are allowed once the outage begins. The two lost nodes may be the ones that acknowledged a write, and
    // after they return they lack newer writes until the hints are delivered.
    let behind = |when: &dyn Fn(&Instant) -> bool| done.behind.iter().filter(|(at, _)| when(at)).count();
    let (before, meanwhile) = (behind(&|at| *at < gone.time.start), behind(&|at| gone.time.contains(at)));
    println!(
        "  reads that were behind: {meanwhile} while they were gone, {} after that",
        done.behind.len() - meanwhile
    );
    assert!(before == 0 || !gone.overlapping, "{before} reads were behind though all owners were there");
    assert!(failed.is_empty(), "{} sloppy requests failed", failed.len());
    // Each task has one request in flight, but may hit each paused node in turn.
    assert!(in_flight.len() <= TASKS * GOING.len(), "{} writes have an unknown outcome", in_flight.len());
}
