//! Repeatedly kills or pauses the leader of the coordination service during a stream of versioned writes. No
//! acknowledged write may be lost or applied twice, revisions must only increase, and each znode must be linearizable.
//!
//! The simulation injects the same faults with the same checkers. Here real processes fail with work in flight,
//! and return either with their on-disk state or still acting as the leader.
//!
//! `KV_LEADER_KILLS` sets the number of faults. The test prints the time without a leader, measured from each fault to
//! the first acknowledgement of a write sent after it.

mod writing;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use kv_checkers::nookeeper::history::Micros;
use kv_checkers::nookeeper::invariants;
use kv_test_support::inspection::leader;
use kv_test_support::loss::Loss;
use kv_test_support::nookeeper_recorder::Recorder;
use kv_test_support::numbers::number;
use kv_test_support::process::Cluster;
use kv_test_support::wait::until;
use tokio::task::JoinSet;
use writing::Writer;

/// The default for `KV_LEADER_KILLS`.
const FEW: u64 = 5;
const WRITERS: u32 = 6;

#[tokio::test]
async fn acknowledged_writes_survive_the_leaders() {
    lose_leaders(Loss::Killed).await;
}

/// A resumed leader must not answer from its stale state.
#[tokio::test]
async fn a_leader_that_wakes_up_is_none() {
    lose_leaders(Loss::Paused).await;
}

async fn lose_leaders(loss: Loss) {
    let losses = number("KV_LEADER_KILLS").unwrap_or(FEW);
    let mut cluster = Cluster::start().await;
    let (ids, client) = (cluster.ids(), cluster.default_client().await);
    let began = Instant::now();
    let record = Recorder::new(Box::new(move || began.elapsed().as_micros() as Micros));
    let stop = Arc::new(AtomicBool::new(false));
    let mut writers = JoinSet::new();
    for number in 0..WRITERS {
        let writer = Writer::new(cluster.default_client().await, record.clone(), number);
        writers.spawn(writer.run(stop.clone()));
    }

    let mut lost_at = vec![];
    for turn in 0..losses {
        writes_go_on(&record).await;
        let leads = until("a leader that all agree on", async || leader(&client, &ids).await).await;
        lost_at.push(record.now());
        record.note(format!("loss {turn}: node {leads}"));
        loss.take(&mut cluster, &[leads]);
        let others: Vec<u32> = ids.iter().copied().filter(|id| *id != leads).collect();
        until("another leader", async || leader(&client, &others).await.filter(|next| *next != leads)).await;
        writes_go_on(&record).await;
        loss.give_back(&mut cluster, &[leads]);
        cluster.wait_until_linked().await;
    }
    stop.store(true, Ordering::Relaxed);
    let done = writers.join_all().await.into_iter().reduce(|all, one| all + one).expect("writers");
    cluster.wait_until_ready().await;
    Writer::new(cluster.default_client().await, record.clone(), WRITERS).look_at_all().await;

    let history = record.history();
    let mut without: Vec<Micros> = lost_at.iter().filter_map(|at| Some(record.next_write(*at)? - at)).collect();
    assert_eq!(without.len() as u64, losses, "a write after each loss");
    without.sort_unstable();
    let millis = |micros: Option<&Micros>| micros.map_or(0, |micros| micros / 1000);
    println!("{losses} leaders {loss:?} in {:?}: {done}", Duration::from_micros(record.now()));
    println!(
        "without a leader: median {} ms, longest {} ms",
        millis(without.get(without.len() / 2)),
        millis(without.last())
    );
    let violations = invariants::check(&history);
    assert!(violations.is_empty(), "{} violations, the first: {}", violations.len(), violations[0]);
}

/// Waits until a write sent after this call is acknowledged.
async fn writes_go_on(record: &Recorder) {
    let now = record.now();
    until("a further write", async || record.next_write(now)).await;
}
