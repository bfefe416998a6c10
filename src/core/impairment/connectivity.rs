//! Combines a node's judgements of its [links](super::links) with those of its peers.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::links::{LinkFault, LinkHistory};
use super::{HealthReport, Measurements};
use crate::id::StoreId;
use crate::mutant;

/// A node changes its verdict on itself after this many rounds in a row, because its peers' reports lag.
const VERDICT_ROUNDS: u32 = 3;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Connectivity {
    #[default]
    Trusted,
    /// The observer's own link to the node has a [`LinkFault`]. Other observers may disagree.
    Unreliable,
    /// The node belongs to no majority of the running nodes whose links to each other are trusted.
    Isolated,
}

/// The part of a [`HealthReport`] that is new in version 8.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(super) struct LinkReport {
    /// Only what the sender has seen itself, so that two nodes cannot keep confirming each other.
    pub faults: BTreeMap<StoreId, LinkFault>,
    /// The nodes that have told the sender that they are isolated. It may be one of them.
    pub isolated: BTreeSet<StoreId>,
    pub rejects_writes: bool,
}

impl LinkReport {
    pub fn is_empty(&self) -> bool {
        self.faults.is_empty() && self.isolated.is_empty() && !self.rejects_writes
    }
}

#[derive(Default)]
pub(super) struct LinkJudge {
    histories: BTreeMap<StoreId, LinkHistory>,
    pub faults: BTreeMap<StoreId, LinkFault>,
    /// The peers whose link has a fault according to either end.
    pub unreliable: BTreeSet<StoreId>,
    pub is_isolated: bool,
    /// The rounds in a row that have contradicted `is_isolated`.
    contrary_rounds: u32,
}

impl LinkJudge {
    /// Also changes `round`, so that an unreliable link counts as cut.
    pub fn on_round(&mut self, own: StoreId, round: &mut Measurements, reports: &BTreeMap<StoreId, &HealthReport>) {
        self.histories.retain(|peer, _| round.links.contains_key(peer));
        self.faults.clear();
        self.unreliable.clear();
        for (&peer, round_trip) in &mut round.round_trips {
            let Some(&sample) = round.links.get(&peer) else { continue };
            let fault = self.histories.entry(peer).or_default().record(sample, round_trip.is_some());
            let fault = fault.filter(|fault| match fault {
                LinkFault::Flapping => !mutant!(TrustBreakingLinks),
                _ => !mutant!(TrustOneWayLinks),
            });
            self.faults.extend(fault.map(|fault| (peer, fault)));
            if fault.is_some() || reports.get(&peer).is_some_and(|report| report.links.faults.contains_key(&own)) {
                self.unreliable.insert(peer);
                *round_trip = None;
            }
        }
        let is_isolated = self.lacks_majority(round, reports);
        self.contrary_rounds = if is_isolated == self.is_isolated { 0 } else { self.contrary_rounds + 1 };
        if self.contrary_rounds == VERDICT_ROUNDS {
            self.is_isolated = is_isolated;
            self.contrary_rounds = 0;
        }
    }

    /// Never true for a node in a majority whose links to each other are trusted.
    fn lacks_majority(&self, round: &Measurements, reports: &BTreeMap<StoreId, &HealthReport>) -> bool {
        let (trusted, lost): (Vec<StoreId>, Vec<StoreId>) =
            round.links.keys().partition(|peer| matches!(round.round_trips.get(peer), Some(Some(_))));
        let is_running = |peer: &&StoreId| {
            self.unreliable.contains(peer)
                || reports.iter().any(|(from, report)| from != *peer && report.trusts(**peer))
        };
        let running_elsewhere = lost.iter().filter(is_running).count();
        let is_majority = |peers: usize| 2 * (peers + 1) > 1 + trusted.len() + running_elsewhere;
        // A peer counts if it shares enough trusted peers with this node.
        let is_well_connected = |peer: &&StoreId| {
            reports.get(peer).is_none_or(|report| is_majority(trusted.iter().filter(|it| report.trusts(**it)).count()))
        };
        running_elsewhere > 0 && !is_majority(trusted.iter().filter(is_well_connected).count())
    }
}
