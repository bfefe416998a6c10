//! Computes each node's share of the partitions, in the current ring or after a plan.

use std::collections::BTreeMap;

use kv_core::id::{NodeId, Partition, StoreId};
use kv_core::ring::assign::{Explanation, explain};
use kv_core::ring::change::Action;
use kv_core::ring::{Member, Ring};
use kv_wire::change::PlanReport;

/// For each node, counts the partitions for which it is a primary and those where it is first in the preference list.
pub fn shares(ring: &Ring) -> BTreeMap<NodeId, (u32, u32)> {
    let mut shares = BTreeMap::<NodeId, (u32, u32)>::new();
    for partition in 0..ring.partitions() {
        for (position, owner) in ring.owners(Partition(partition as u16)).enumerate() {
            let share = shares.entry(owner.node).or_default();
            share.0 += 1;
            share.1 += u32::from(position == 0);
        }
    }
    shares
}

/// Explains the ring that `plan` would produce. Returns `None` if no node would have partitions.
pub fn planned(plan: &PlanReport, ring: &Ring) -> Option<Explanation> {
    let owners: Vec<Vec<StoreId>> = ring.slices().iter().map(|slice| stores(ring, &slice.owners)).collect();
    let mut then = owners.clone();
    for node in &plan.nodes {
        node.leaving.iter().for_each(|p| then[p.0 as usize].retain(|store| *store != node.store));
        node.arriving.iter().for_each(|p| then[p.0 as usize].push(node.store));
    }
    let members: Vec<Member> = plan
        .nodes
        .iter()
        .map(|node| Member {
            store: node.store,
            node: node.node,
            address: String::new(),
            zone: node.zone.1.clone(),
            weight: node.weight.1,
            stands_in: Default::default(),
        })
        .collect();
    let replication = plan.actions.iter().find_map(Action::as_replication).unwrap_or(ring.replication);
    explain(replication, &members, Some(&owners), &then).ok()
}

/// Explains the assignment that currently serves reads.
pub fn present(ring: &Ring) -> Option<Explanation> {
    let owners: Vec<Vec<StoreId>> = ring.slices().iter().map(|slice| stores(ring, &slice.owners)).collect();
    // A store without a node is being replaced and must not be assigned partitions.
    let members: Vec<Member> = ring.members().iter().filter(|member| member.node != NodeId::NONE).cloned().collect();
    explain(ring.replication, &members, Some(&owners), &owners).ok()
}

fn stores(ring: &Ring, numbers: &[u16]) -> Vec<StoreId> {
    numbers.iter().map(|&number| ring.members()[number as usize].store).collect()
}

#[cfg(test)]
pub mod tests {
    use kv_core::id::Epoch;
    use kv_core::ring::change::{Action, Party, Situation, Standing, plan};
    use kv_wire::change::{NodePlanReport, RefusalReport};

    use super::*;

    fn store(node: u32) -> StoreId {
        StoreId(u128::from(node))
    }

    /// A ring of 64 partitions on three nodes, plus a fourth node without partitions.
    pub fn ring() -> Ring {
        let member = |node: u32| Member {
            store: store(node),
            node: NodeId(node),
            address: format!("host{node}:1"),
            zone: "default".into(),
            weight: if node == 4 { 0 } else { 100 },
            stands_in: Default::default(),
        };
        Ring::new(Epoch { generation: 0, counter: 5 }, 64, 3, (1..=4).map(member).collect()).unwrap()
    }

    /// Plans `actions` against [`ring`].
    pub fn plan_of(actions: &[Action]) -> PlanReport {
        let ring = ring();
        let party = |member: &Member| Party {
            store: member.store,
            node: member.node,
            zone: member.zone.clone(),
            weight: 100,
            standing: if member.weight == 0 { Standing::Guest } else { Standing::Owner },
            is_live: true,
        };
        let situation = Situation {
            replication: 3,
            owners: ring.slices().iter().map(|slice| stores(&ring, &slice.owners)).collect(),
            parties: ring.members().iter().map(party).collect(),
            heirs: Default::default(),
        };
        let plan = plan(&situation, actions);
        let node = |node: &kv_core::ring::change::NodePlan| NodePlanReport {
            node: node.before.node,
            store: node.before.store,
            is_live: true,
            standing: (node.before.standing, node.after.standing),
            zone: (node.before.zone.clone(), node.after.zone.clone()),
            weight: (node.before.share(), node.after.share()),
            owned: (node.owned, node.to_own()),
            arriving: node.arriving.clone(),
            leaving: node.leaving.clone(),
            arriving_bytes: None,
        };
        PlanReport {
            version: 1,
            epoch: ring.epoch,
            partitions: 64,
            actions: actions.to_vec(),
            nodes: plan.nodes.iter().map(node).collect(),
            moved: plan.moves(&situation.owners).len() as u32,
            replicas: plan.nodes.iter().map(|node| node.arriving.len() as u32).sum(),
            refusals: plan
                .refusals
                .into_iter()
                .map(|refusal| RefusalReport { can_be_forced: refusal.can_be_forced(), refusal })
                .collect(),
            running: None,
        }
    }

    #[test]
    fn a_plan_is_explained_from_what_moves() {
        let plan = plan_of(&[Action::Join { node: NodeId(4) }]);
        let explained = planned(&plan, &ring()).unwrap();
        assert_eq!((explained.moved, explained.fewest.replicas), (48, 48));
        let joined = explained.nodes.iter().find(|node| node.store == store(4)).unwrap();
        assert_eq!((joined.fair, joined.load.after, joined.load.arriving), (48.0, 48, 48));
        assert!(explained.unfairness < 1.0);
    }

    #[test]
    fn the_current_ring_has_no_moves() {
        let explained = present(&ring()).unwrap();
        assert_eq!((explained.moved, explained.fewest.replicas, explained.partitions), (0, 0, 64));
        assert_eq!(ring().owners(Partition(0)).len(), 3);
    }
}
