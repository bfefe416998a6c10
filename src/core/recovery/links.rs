//! Describes the missing links between nodes that are running.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{PendingStep, Step, list};
use crate::id::NodeId;
use crate::impairment::LinkFault;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct BrokenLinks {
    /// The first node cannot connect to the second.
    blocked: BTreeSet<(NodeId, NodeId)>,
    /// The lower ID is first.
    flapping: BTreeSet<(NodeId, NodeId)>,
}

impl BrokenLinks {
    pub fn add(&mut self, observer: NodeId, peer: NodeId, fault: LinkFault) {
        match fault {
            LinkFault::Outgoing => self.blocked.extend([(observer, peer)]),
            LinkFault::Incoming => self.blocked.extend([(peer, observer)]),
            LinkFault::Both => self.blocked.extend([(observer, peer), (peer, observer)]),
            LinkFault::Flapping => self.flapping.extend([(observer.min(peer), observer.max(peer))]),
        }
    }

    pub fn merge(&mut self, other: BrokenLinks) {
        self.blocked.extend(other.blocked);
        self.flapping.extend(other.flapping);
    }

    /// The approximate size in bytes.
    pub fn weight(&self) -> usize {
        (self.blocked.len() + self.flapping.len()) * size_of::<(NodeId, NodeId)>()
    }

    /// Whether the node runs, and so must not be started or replaced.
    pub fn is_running(&self, node: NodeId) -> bool {
        self.blocked.iter().any(|(from, to)| [*from, *to].contains(&node))
    }

    pub fn is_flapping_among(&self, nodes: &BTreeSet<NodeId>) -> bool {
        self.flapping.iter().any(|(one, other)| nodes.contains(one) && nodes.contains(other))
    }

    /// Puts the blocked links first, and removes the steps that take a running node for one that is down.
    pub fn correct(&self, problems: &mut Vec<PendingStep>) {
        problems.retain(|problem| match &problem.step {
            Step::Start { node } => !self.is_running(*node),
            Step::StartVoters { nodes, needed } => {
                nodes.iter().filter(|node| self.is_running(**node)).count() < *needed as usize
            }
            Step::RepairNetwork { .. } => false,
            _ => true,
        });
        let describe = |(from, to): (Vec<NodeId>, Vec<NodeId>)| {
            let summary = format!("N{} cannot connect to {}.", &name(&from)[1..], name(&to));
            PendingStep::new(summary, Step::RepairNetwork { from, to })
        };
        problems.splice(..0, group(self.blocked.clone()).into_iter().map(describe));
    }

    /// One sentence for each node whose links keep breaking.
    pub fn describe_flapping(&self) -> Vec<String> {
        let describe = |(one, other): (Vec<NodeId>, Vec<NodeId>)| {
            format!("Connections between {} and {} keep breaking, or did until recently.", name(&one), name(&other))
        };
        group(self.flapping.clone()).into_iter().map(describe).collect()
    }
}

/// Joins the pairs that share an end, starting with the end that has the most.
fn group(mut pairs: BTreeSet<(NodeId, NodeId)>) -> Vec<(Vec<NodeId>, Vec<NodeId>)> {
    let mut groups = vec![];
    loop {
        let mut counts = BTreeMap::<(bool, NodeId), usize>::new();
        for &(from, to) in &pairs {
            *counts.entry((false, from)).or_default() += 1;
            *counts.entry((true, to)).or_default() += 1;
        }
        let Some(((is_target, node), _)) = counts.into_iter().max_by_key(|(_, count)| *count) else { return groups };
        let joined = pairs.extract_if(.., |(from, to)| node == if is_target { *to } else { *from });
        let (mut from, mut to): (Vec<NodeId>, Vec<NodeId>) = joined.unzip();
        from.dedup();
        to.dedup();
        groups.push((from, to));
    }
}

fn name(nodes: &[NodeId]) -> String {
    match nodes {
        [only] => format!("node {only}"),
        [one, other] => format!("nodes {one} and {other}"),
        _ => format!("nodes {}", list(nodes)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_names_the_direction_and_replaces_the_advice_to_start() {
        let incoming = "Nodes 2 and 3 cannot connect to node 1.";
        let outgoing = "Node 1 cannot connect to nodes 2 and 3.";
        let rows: [(LinkFault, &[&str]); 4] = [
            (LinkFault::Incoming, &[incoming, "4"]),
            (LinkFault::Outgoing, &[outgoing, "4"]),
            (LinkFault::Both, &[incoming, outgoing, "4"]),
            (LinkFault::Flapping, &["1", "4"]),
        ];
        for (fault, expected) in rows {
            let mut links = BrokenLinks::default();
            links.add(NodeId(1), NodeId(2), fault);
            links.add(NodeId(1), NodeId(3), fault);
            let down = |id: u32| PendingStep::new(id.to_string(), Step::Start { node: NodeId(id) });
            let mut problems = vec![down(1), down(4)];
            links.correct(&mut problems);
            assert_eq!(Vec::from_iter(problems.iter().map(|problem| problem.summary.as_str())), expected);
        }
    }
}
