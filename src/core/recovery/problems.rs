//! Derives the steps that lead from any state to a healthy cluster.
//!
//! The order matters. The coordination service comes first, because every other step needs it. Stores that may return
//! come before any step that gives up data, and the records of past losses come last.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::elections::voters_of_deadlock;
use super::{
    Availability, Copies, CopyState, ElectionReport, Losses, PendingStep, Step, StoreFacts, StoreReport, list,
};
use crate::id::{NodeId, StoreId};
use crate::shard::HeldShards;

/// The facts besides the copies.
#[derive(Clone, Debug, Default)]
pub struct Circumstances {
    /// Whether the reporting node has a working session with the coordination service.
    pub is_connected: bool,
    /// The old and the new voters then each need a majority.
    pub are_voters_changing: bool,
    /// From the running replicas of the coordination service. Only needed without a session.
    pub elections: Vec<ElectionReport>,
    pub is_rebalancing: bool,
    pub replication: u8,
    /// The running members without partitions.
    pub fallbacks: Vec<NodeId>,
    /// The stores that were rejected as old copies.
    pub rolled_back: BTreeSet<StoreId>,
    pub damage: BTreeMap<NodeId, DamageReport>,
    /// The description of each possible loss that an operator has not dismissed, by the path of its record.
    pub past_losses: BTreeMap<String, String>,
}

/// Says why a node has not rebuilt its damaged store yet.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct DamageReport {
    pub damage: String,
    pub obstacle: String,
    /// `None` from an older release.
    #[serde(default)]
    pub step: Option<Step>,
}

/// Empty if the cluster is healthy.
pub fn problems(copies: &Copies, circumstances: &Circumstances) -> Vec<PendingStep> {
    if !circumstances.is_connected {
        return vec![of_coordination(copies, circumstances)];
    }
    let losses = copies.losses();
    let stores = copies.inventory.stores.iter().filter(|(_, facts)| facts.availability != Availability::Gone);
    let stores = BTreeMap::from_iter(stores.map(|(store, facts)| ((facts.node, *store), facts)));
    let mut problems = vec![];
    let mut snapshots = vec![];
    let mut damaged = vec![];
    for ((node, store), facts) in stores {
        match (circumstances.damage.get(&node), &facts.report) {
            (Some(report), _) => damaged.push(of_damage(node, report)),
            (None, _) if facts.availability == Availability::Down => {
                let problem = of_down(store, facts, &losses);
                let is_needed = circumstances.rolled_back.contains(&store) && !copies.is_old_copy_redundant(store);
                if is_needed { snapshots.push(of_old_copy(node, problem)) } else { problems.push(problem) }
            }
            (None, Some(report)) if report.is_damaged => {
                damaged.push(PendingStep::new(format!("Node {node} is rebuilding its damaged store."), Step::Wait));
            }
            (None, _) => {}
        }
        let is_waiting = circumstances.damage.contains_key(&node);
        problems.extend(facts.report.as_ref().and_then(|report| of_disk(node, report, is_waiting)));
    }
    problems.extend(snapshots);
    // Repairs and rebalances wait for the groups of a held bucket.
    problems.extend(copies.inventory.buckets.held().iter().map(|(bucket, held)| of_hold(copies, bucket, held)));
    let has_damage = !damaged.is_empty();
    problems.extend(damaged);
    if !losses.is_empty() {
        problems.push(PendingStep::new(format!("No healthy store has a whole copy of {losses}."), Step::AcceptLoss));
    }
    match of_progress(copies, circumstances) {
        Some(progress) => problems.push(progress),
        // A new rebalance would delay the rebuild.
        None if has_damage => {}
        None => problems.extend(of_missing_primaries(copies, circumstances)),
    }
    for (path, description) in &circumstances.past_losses {
        problems.push(PendingStep::new(format!("{description}."), Step::Dismiss { path: path.clone() }));
    }
    problems
}

fn of_coordination(copies: &Copies, circumstances: &Circumstances) -> PendingStep {
    let are_changing = circumstances.are_voters_changing;
    let down = Vec::from_iter(copies.voters.iter().filter(|voter| !voter.is_up()).map(|voter| voter.node));
    let up = copies.voters.len() - down.len();
    let needed = (copies.voters.len() / 2 + 1).max(if are_changing { up + 1 } else { 0 });
    if up >= needed || down.is_empty() {
        let summary = "The queried node is not connected to the coordination service.";
        return of_deadlock(copies, &circumstances.elections).unwrap_or(PendingStep::new(summary.into(), Step::Wait));
    }
    let nodes = BTreeSet::from_iter(down).into_iter().collect();
    PendingStep {
        summary: "The coordination service lacks a majority of its voters.".into(),
        step: Step::StartVoters { nodes, needed: (needed - up) as u32 },
        if_lost: Some(Step::RecoverCoordination),
    }
}

/// A majority of the voters is running, which does not help if none of them can be elected.
fn of_deadlock(copies: &Copies, reports: &[ElectionReport]) -> Option<PendingStep> {
    let mut voters = voters_of_deadlock(reports)?;
    voters.extend(copies.voters.iter().map(|voter| voter.store));
    let mut nodes = BTreeSet::new();
    for store in voters.into_iter().filter(|store| reports.iter().all(|report| report.store != *store)) {
        // A voter that may be running, but has not answered, may also be able to win.
        let down = copies.voters.iter().find(|voter| voter.store == store && !voter.is_up())?;
        nodes.insert(down.node);
    }
    let summary = "The coordination service cannot elect a leader, because its running voters lack log entries that \
                   other nodes have.";
    if nodes.is_empty() {
        return Some(PendingStep::new(summary.into(), Step::RecoverCoordination));
    }
    Some(PendingStep {
        summary: summary.into(),
        step: Step::StartVoters { nodes: nodes.into_iter().collect(), needed: 1 },
        if_lost: Some(Step::RecoverCoordination),
    })
}

fn of_down(store: StoreId, facts: &StoreFacts, losses: &Losses) -> PendingStep {
    let node = facts.node;
    let step = Step::Start { node };
    if !facts.is_departing {
        return PendingStep {
            summary: format!("Node {node} is down."),
            step,
            if_lost: Some(Step::ReplaceDisk { node }),
        };
    }
    let if_lost = if losses.stores.contains(&store) { Step::AcceptLoss } else { Step::Forget { node, store } };
    let summary = format!("Node {node} was removed, and its store may have data that the others lack.");
    PendingStep { summary, step, if_lost: Some(if_lost) }
}

/// A damaged store that is not waiting needs no writes for its rebuild.
fn of_disk(node: NodeId, report: &StoreReport, is_waiting: bool) -> Option<PendingStep> {
    let fault = report.disk_fault.as_ref().filter(|_| is_waiting || !report.is_damaged)?;
    let mut problem = PendingStep::new(format!("Node {node} refuses writes: {fault}."), Step::RepairDisk { node });
    if report.is_damaged {
        problem.summary += " If that outlasts a restart and no other step is left, its damaged store counts as lost.";
        problem.if_lost = Some(Step::ReplaceDisk { node });
    }
    Some(problem)
}

fn of_old_copy(node: NodeId, down: PendingStep) -> PendingStep {
    let summary =
        format!("Node {node} has quarantined an old copy of its store, which may have the last copy of writes.");
    PendingStep { summary, step: Step::UseSnapshot { node }, ..down }
}

fn of_hold(copies: &Copies, bucket: &str, held: &HeldShards) -> PendingStep {
    let witnesses = held.witnesses.iter().filter_map(|store| copies.inventory.stores.get(store));
    let nodes = BTreeSet::from_iter(witnesses.map(|facts| facts.node));
    let reporter = if nodes.is_empty() { "a former member".into() } else { format!("node {}", list(nodes)) };
    let mut summary = format!(
        "Bucket {} is held, because the coordination service has returned to a state without its newer shards \
         (shards={}, reported by {reporter}).",
        bucket.escape_debug(),
        held.shards.len()
    );
    let unconfirmed = held.unconfirmed_slots();
    if !unconfirmed.is_empty() {
        summary += &format!(" No replica of slots {} has reported them, so those may be lost.", list(unconfirmed));
    }
    let step = Step::AdoptShards { bucket: bucket.into() };
    PendingStep { summary, step, if_lost: Some(Step::DiscardShards { bucket: bucket.into() }) }
}

fn of_damage(node: NodeId, DamageReport { damage, obstacle, step }: &DamageReport) -> PendingStep {
    let summary = format!("Node {node} has a damaged store ({damage}). It cannot rebuild its store yet: {obstacle}.");
    PendingStep::new(summary, step.clone().unwrap_or(Step::Wait))
}

fn of_progress(copies: &Copies, circumstances: &Circumstances) -> Option<PendingStep> {
    let mut nodes = copies.recovering_nodes();
    let of_shards = copies.sets.iter().filter(|set| !set.is_partition()).flat_map(|set| &set.replicas);
    nodes.extend(of_shards.filter(|replica| replica.state == CopyState::Damaged).map(|replica| replica.node));
    if !nodes.is_empty() {
        return Some(PendingStep::new(format!("Data is being copied to node {}.", list(nodes)), Step::Wait));
    }
    if circumstances.is_rebalancing {
        return Some(PendingStep::new("A rebalance is running.".into(), Step::Wait));
    }
    let mut stores = copies.inventory.stores.values();
    let node = stores.find(|facts| facts.report.as_ref().is_some_and(|report| report.has_leftovers))?.node;
    Some(PendingStep::new(format!("Node {node} is handing off the keys of its former partitions."), Step::Wait))
}

/// A forced removal can leave fewer nodes than the replication factor, and write quorums may then be out of reach.
fn of_missing_primaries(copies: &Copies, circumstances: &Circumstances) -> Option<PendingStep> {
    let replication = circumstances.replication;
    let primaries = copies.inventory.partitions.iter().map(|slice| slice.owners.len()).min()? as u8;
    if primaries >= replication {
        return None;
    }
    let summary =
        format!("Partitions have only {primaries} of {replication} primaries, because too few nodes have any.");
    let step = Step::JoinNodes { needed: replication - primaries, fallbacks: circumstances.fallbacks.clone() };
    Some(PendingStep::new(summary, step))
}
