//! Clusters whose links have limited bandwidth and a long delay, with the default timeouts.
//!
//! The usual clients run while one more writes values that take seconds to transmit. No request may fail, no node may
//! lose its lease or a link, and every primary must receive the large values.

use std::time::Duration;

use kv::client::{BlindWrite, Builder, ClientError};
use kv_checkers::history::{Call, ClientId, Covering, History, Micros, Outcome, Quorums, What, WriteId};
use kv_core::id::NodeId;
use kv_core::key::Key;
use kv_core::mutants::Mutant;
use kv_simulated_net::limit_bandwidth;
use kv_wire::report::{Inspect, Inspection};

use crate::cluster::SimCluster;
use crate::mutants::run_mutant;
use crate::nemesis::Kind;
use crate::plan::Plan;
use crate::recorder::Recorder;
use crate::run::{CLIENTS, run_checked};
use crate::seeds::seeds;
use crate::workload::Character;

/// The properties of each link between two nodes.
#[derive(Clone, Copy, Debug)]
pub struct Links {
    pub round_trip: Duration,
    /// In each direction.
    pub bits_per_s: u64,
    /// The number of large values that a client writes, one after the other.
    pub large_values: u8,
}

impl Links {
    /// For the final phase after large values. Its inspections fetch whole objects, and wait only a second for them.
    pub const FAST: Links = Links { round_trip: Duration::from_millis(2), bits_per_s: 10_000_000_000, large_values: 0 };

    pub fn apply(&self, sim: &turmoil::Sim, cluster: &SimCluster) {
        let names = || cluster.nodes.iter().map(|node| node.machine.name.as_str());
        for (from, to) in names().flat_map(|from| names().map(move |to| (from, to))).filter(|(from, to)| from != to) {
            sim.set_link_latency(from, to, self.round_trip / 2);
            limit_bandwidth(sim.lookup(from), sim.lookup(to), self.bits_per_s);
        }
    }

    /// Writes each large value to all primaries and reads it back. Fails if a node has lost its lease or a link.
    pub async fn write_large_values(self, servers: Builder, nodes: u32, recorder: &Recorder) -> Result<(), String> {
        let client = servers.timeout(Duration::from_secs(20)).connect().await.map_err(|error| error.to_string())?;
        let (id, all) =
            (ClientId(CLIENTS + 1), Quorums { n: 3, r: 3, w: 3, pr: 3, pw: 3, sloppy: false, local: false });
        for number in 0..self.large_values {
            let (key, write) = (Key::bare(format!("large{number}")), recorder.next_write());
            let operation = recorder.invoke(id, &key, all, Call::Put { write, covering: Covering::Nothing });
            let put = client.put(&key.name, write.to_large_value()).blind(BlindWrite::Sibling).w(all.w).pw(all.pw);
            recorder.answer(operation, put.await.map_or_else(unknown, |_| Outcome::Written));
            let operation = recorder.invoke(id, &key, all, Call::Get);
            let read = client.get(&key.name).r(all.r).pr(all.pr).await;
            let writes = read.map(|read| read.values.iter().map(|value| WriteId::of_value(&value.bytes)).collect());
            recorder.answer(operation, writes.map_or_else(unknown, Outcome::Read));
            for node in (1..=nodes).map(NodeId) {
                match client.inspect(node, Inspect::Status).await {
                    Ok(Inspection::Status(status)) if status.leased && status.peers.iter().all(|peer| peer.up) => {}
                    other => return Err(format!("node {node} is not healthy after the write of {key}: {other:?}")),
                }
            }
        }
        Ok(())
    }
}

fn unknown(error: ClientError) -> Outcome {
    Outcome::Unknown(error.to_string())
}

/// The seed selects the round trip and the bandwidth. On even seeds a fourth node, which is no voter, has to join.
fn plan(seed: u64) -> Plan {
    let mut plan = Plan::of(seed);
    let (round_trip_ms, mbit_per_s) = [(400, 4), (20, 3), (240, 10), (400, 100)][seed as usize % 4];
    let round_trip = Duration::from_millis(round_trip_ms);
    plan.links = Some(Links { round_trip, bits_per_s: mbit_per_s * 1_000_000, large_values: 2 });
    (plan.nodes, plan.guests) = (3, u32::from(seed.is_multiple_of(2)));
    plan.set_faults(&[]);
    plan.habits.characters = &[Character::Context, Character::Strict];
    plan.habits.duration = Duration::from_secs(15);
    plan.habits.pause_max = Duration::from_millis(300);
    plan
}

fn outcomes(history: &History) -> impl Iterator<Item = (Micros, &Outcome)> {
    history.events().iter().filter_map(|event| match &event.what {
        What::Answered { outcome, .. } => Some((event.at, outcome)),
        _ => None,
    })
}

fn is_failure(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Failed(_) | Outcome::Unknown(_))
}

#[test]
fn seeds_pass_on_slow_links() {
    for seed in seeds(2) {
        let report = run_checked(plan(seed));
        let (failed, served): (Vec<_>, Vec<_>) = outcomes(&report.history).partition(|(_, it)| is_failure(it));
        assert!(failed.is_empty() && served.len() > 40, "seed {seed}: {} served, but {failed:?}", served.len());
    }
}

#[test]
fn small_requests_fail_if_large_messages_are_sent_whole() {
    let mut reports = (1..9).map(|seed| run_mutant(Mutant::SendLargeMessagesWhole, plan(seed)));
    assert!(reports.any(|report| outcomes(&report.history).any(|(_, outcome)| is_failure(outcome))));
}

/// The leader stays down for longer than a lease lasts, so strict requests continue only if the others elect a new one.
#[test]
fn seeds_pass_when_distant_voters_lose_their_leader() {
    for seed in seeds(1) {
        let mut plan = plan(seed);
        plan.links = Some(Links { round_trip: Duration::from_millis(400), bits_per_s: 100_000_000, large_values: 0 });
        (plan.guests, plan.is_locked) = (0, seed.is_multiple_of(2));
        (plan.temper.faults, plan.temper.rest) = (vec![Kind::KillLeader], Some(Duration::from_secs(60)));
        (plan.temper.fault_min, plan.temper.fault_max) = (Duration::from_secs(30), Duration::from_secs(31));
        (plan.habits.characters, plan.habits.duration) = (&[Character::Strict], Duration::from_secs(18));
        let report = run_checked(plan);
        let killed = report.history.events().iter().find(|event| matches!(event.what, What::Struck(_))).unwrap().at;
        let late = killed + 12_000_000..killed + 17_000_000;
        let is_served = outcomes(&report.history).any(|(at, outcome)| late.contains(&at) && !is_failure(outcome));
        assert!(is_served, "seed {seed}: no strict request was served without the first leader");
    }
}
