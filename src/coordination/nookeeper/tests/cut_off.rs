//! Network partitions that isolate one replica and then heal.

use std::time::Duration;

use bytes::Bytes;

use super::simulated::{host, simulate};
use super::support::{id, timing, until};
use crate::api::{Service, Session, SessionState};
use crate::conformance::path;
use crate::nookeeper::{Nookeeper, Timing};
use crate::tree::CreateMode;

/// The timeout of the continuously renewed session.
const SHORT: Duration = Duration::from_secs(2);
const LONG: Duration = Duration::from_secs(60);

/// What a client of the isolated replica observed.
#[derive(PartialEq, Eq, Debug)]
struct Observation {
    /// A sync succeeded although the replica was stale.
    stale_after_sync: bool,
    /// The replica expired a live session.
    ended_a_session: bool,
    /// The completion time of each step, in milliseconds.
    times_ms: Vec<u128>,
}

/// Isolates the leader or a follower while the others continue, and then heals the partition.
fn cut_off(seed: u64, the_leader: bool) -> Observation {
    let timing = Timing { call_timeout_ms: 3000, ..timing() };
    simulate(seed, timing, async move |nodes| {
        let leader = led(&nodes, &[1, 2, 3]).await;
        let alone = if the_leader { leader } else { leader % 3 + 1 };
        let others = Vec::from_iter([1, 2, 3].into_iter().filter(|store| *store != alone));
        let there = nodes[others[0] as usize - 1].open(SHORT).await.unwrap();
        there.create(&path("/a"), Bytes::from_static(b"old"), CreateMode::Persistent).await.unwrap();
        tokio::select! {
            biased;
            () = keep_alive(&*there) => unreachable!("it goes on for ever"),
            seen = go_through(&nodes, alone, &others, &*there) => seen,
        }
    })
}

async fn keep_alive(session: &dyn Session) {
    loop {
        // The effect is observed on the isolated replica.
        let _ = session.renew().await;
        tokio::time::sleep(SHORT / 4).await;
    }
}

async fn go_through(nodes: &[Nookeeper], alone: u128, others: &[u128], there: &dyn Session) -> Observation {
    let node = |store: u128| &nodes[store as usize - 1];
    let mut seen = Observation { stale_after_sync: false, ended_a_session: false, times_ms: vec![] };
    let here = node(alone).open(LONG).await.unwrap();
    until("the node to be everywhere", || nodes.iter().all(|node| data(node) == Some("old".into()))).await;
    note(&mut seen);

    others.iter().for_each(|other| turmoil::partition(host(alone), host(*other)));
    led(nodes, others).await;
    there.set(&path("/a"), Bytes::from_static(b"new"), None).await.unwrap();
    note(&mut seen);
    tokio::time::sleep(SHORT * 2).await;
    state_is(&*here, SessionState::Suspended).await;
    seen.stale_after_sync = here.sync().await.is_ok() && data(node(alone)) != Some("new".into());
    seen.ended_a_session = !node(alone).with_state(|state| state.is_open(there.id()));
    note(&mut seen);

    others.iter().for_each(|other| turmoil::repair(host(alone), host(*other)));
    state_is(&*here, SessionState::Connected).await;
    here.renew().await.unwrap();
    here.sync().await.unwrap();
    seen.stale_after_sync |= data(node(alone)) != Some("new".into());
    assert!(node(others[0]).with_state(|state| state.is_open(there.id())), "it was renewed all the time");
    note(&mut seen);
    seen
}

fn note(seen: &mut Observation) {
    seen.times_ms.push(turmoil::sim_elapsed().expect("it runs in a simulation").as_millis());
}

fn data(node: &Nookeeper) -> Option<Bytes> {
    node.with_state(|state| Some(state.tree().get(&path("/a")).ok()?.data.clone()))
}

async fn state_is(session: &dyn Session, wanted: SessionState) {
    session.state().wait_for(|state| *state == wanted).await.unwrap();
}

/// Waits until these replicas agree on a leader among them, and returns it.
async fn led(nodes: &[Nookeeper], among: &[u128]) -> u128 {
    let leader = |store: &u128| nodes[*store as usize - 1].status().leader;
    let leads = |candidate: u128| among.iter().all(|store| leader(store) == Some(id(candidate)));
    until("a leader", || among.iter().any(|candidate| leads(*candidate))).await;
    *among.iter().find(|candidate| leads(**candidate)).expect("it was found")
}

#[test]
fn isolated_replica_fails_sync_and_expires_no_sessions() {
    for (seed, the_leader) in [(1, false), (2, true), (3, false), (4, true)] {
        let seen = cut_off(seed, the_leader);
        assert!(!seen.stale_after_sync && !seen.ended_a_session, "seed {seed}: {seen:?}");
    }
}

/// The time that two followers need to elect a new leader when one of them lacks the last entry.
fn without_a_leader(seed: u64) -> Duration {
    simulate(seed, timing(), async move |nodes| {
        let leader = led(&nodes, &[1, 2, 3]).await;
        let others = [leader % 3 + 1, (leader + 1) % 3 + 1];
        let session = nodes[leader as usize - 1].open(LONG).await.unwrap();
        until("the session to be everywhere", || {
            nodes.iter().all(|node| node.with_state(|state| state.is_open(session.id())))
        })
        .await;
        turmoil::partition(host(leader), host(others[0]));
        session.create(&path("/last"), Bytes::new(), CreateMode::Persistent).await.unwrap();
        turmoil::partition(host(leader), host(others[1]));
        let began = tokio::time::Instant::now();
        led(&nodes, &others).await;
        began.elapsed()
    })
}

#[test]
fn a_vote_that_was_split_is_soon_repeated() {
    let took: Vec<Duration> = (0..30).map(without_a_leader).collect();
    let longest = took.iter().max().unwrap();
    // Each runs within one election timeout, after which both know whose log is longer.
    assert!(*longest <= Duration::from_millis(timing().election_max_ms * 3 / 2), "{took:?}");
}

#[test]
fn runs_are_reproducible() {
    assert_eq!(cut_off(5, true), cut_off(5, true));
    assert_ne!(cut_off(5, true).times_ms, cut_off(6, true).times_ms);
}

#[cfg(feature = "mutants")]
mod mutants {
    use kv_core::mutants::{Mutant, activate};

    use super::{Observation, cut_off};

    fn with(mutant: Mutant) -> Observation {
        activate(Some(mutant));
        let seen = cut_off(1, false);
        activate(None);
        seen
    }

    #[test]
    fn stale_sync_mutant_is_caught() {
        assert!(with(Mutant::LearnerReadAsCurrent).stale_after_sync);
    }

    #[test]
    fn a_replica_that_ends_sessions_by_its_own_clock_is_caught() {
        let seen = with(Mutant::SessionExpiryByLocalClock);
        assert!(seen.ended_a_session, "{seen:?}");
    }
}
