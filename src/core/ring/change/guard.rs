//! Safety checks for the automatic removal of a node that is down.
//!
//! A failure alone never moves data; only a membership change does. A node is removed automatically only if it has been
//! down long enough, the other replicas of its data are live and in sync, its zone has no outage, and no
//! rebalance is running.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Action, Plan, Refusal, Situation, Standing, plan};
use crate::id::{NodeId, StoreId};
use crate::recovery::{Copies, Obstacle};

/// A member that is down.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Suspect {
    pub node: NodeId,
    pub down_ms: u64,
}

/// Why a node that is down has not been removed automatically.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Hold {
    #[error("it will be removed if it stays down for another {left_ms} ms")]
    NotYet { left_ms: u64 },
    #[error("rebalance {number} is in progress")]
    ChangeRuns { number: u64 },
    /// Data that only those primaries hold could not be copied, or the node's zone has an outage.
    #[error("other primaries of its partitions or in its zone are down: nodes {}", list(.nodes))]
    OthersDown { nodes: Vec<NodeId> },
    /// Those primaries may lack data that only this node holds.
    #[error("other primaries of its partitions need repair: nodes {}", list(.nodes))]
    NotInSync { nodes: Vec<NodeId> },
    #[error("{0}")]
    Refused(Refusal),
    #[error("it has no partitions, so there is nothing to rebalance")]
    Idle,
}

fn list(nodes: &[NodeId]) -> String {
    nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ")
}

/// Returns the plan that removes `suspect`, or the reason to wait. `after_ms` is the required downtime, and `running`
/// the current rebalance.
pub fn plan_removal(
    situation: &Situation,
    suspect: Suspect,
    copies: impl FnOnce() -> Copies,
    running: Option<u64>,
    after_ms: u64,
) -> Result<Plan, Hold> {
    let of_node = || situation.parties.iter().filter(|party| party.node == suspect.node);
    let stores: BTreeSet<StoreId> = of_node().map(|party| party.store).collect();
    // A node that the running rebalance removes has no partitions in its target, but is not idle until it ends.
    let goes = || of_node().any(|party| matches!(party.standing, Standing::Leaving | Standing::Removed));
    match running {
        Some(number) if goes() => return Err(Hold::ChangeRuns { number }),
        _ if !situation.owners.iter().flatten().any(|store| stores.contains(store)) => return Err(Hold::Idle),
        Some(number) => return Err(Hold::ChangeRuns { number }),
        None => {}
    }
    let stay = situation.parties.iter().filter(|party| party.share() > 0 && !stores.contains(&party.store)).count();
    let owners = situation.owners.iter().map(Vec::len).min().unwrap_or(0);
    if stay < owners.min(situation.replication.into()) {
        // Waiting does not help, and this check is much cheaper than a plan.
        let (before, after, replication) = (owners as u8, stay as u8, situation.replication);
        return Err(Hold::Refused(Refusal::FewerOwners { before, after, replication }));
    }
    if let Some(nodes) = zone_outage(situation, suspect.node) {
        return Err(Hold::OthersDown { nodes });
    }
    if suspect.down_ms < after_ms {
        return Err(Hold::NotYet { left_ms: after_ms - suspect.down_ms });
    }
    let copies = copies();
    for store in stores {
        copies.check_others(store).map_err(|obstacle| match obstacle {
            Obstacle::Down(nodes) => Hold::OthersDown { nodes },
            Obstacle::Repairing(nodes) => Hold::NotInSync { nodes },
            Obstacle::OnlyCopy(_) => {
                let unreplicated = copies.sets_of(store).filter(|set| set.replicas.len() == 1);
                Hold::Refused(Refusal::NoSource { partitions: unreplicated.count() as u32 })
            }
        })?;
    }
    let plan = plan(situation, &[Action::Remove { node: suspect.node }]);
    match plan.refusals.first() {
        Some(refusal) => Err(Hold::Refused(refusal.clone())),
        None => Ok(plan),
    }
}

/// The other nodes that are down in the zone of `node`, if the cluster has several zones and at least half of this one
/// is down. They need not share a partition with it.
fn zone_outage(situation: &Situation, node: NodeId) -> Option<Vec<NodeId>> {
    let owners = || situation.parties.iter().filter(|party| party.share() > 0);
    let zone = &owners().find(|party| party.node == node)?.zone;
    let (inside, outside): (Vec<_>, Vec<_>) = owners().partition(|party| party.zone == *zone);
    let others = inside.iter().filter(|party| !party.is_live && party.node != node);
    let others: BTreeSet<NodeId> = others.map(|party| party.node).collect();
    let is_outage = !outside.is_empty() && !others.is_empty() && 2 * (others.len() + 1) >= inside.len();
    is_outage.then(|| others.into_iter().collect())
}
