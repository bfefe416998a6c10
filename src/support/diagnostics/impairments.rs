//! Slow nodes, cordons and bad links.

use std::collections::BTreeSet;

use kv_core::id::NodeId;
use kv_core::impairment::{Cause, Slowness};

use crate::Severity::Warning;
use crate::{Facts, Problem};

const EFFECT: &str = "It still stores and votes, but other nodes lead and are asked first.";

pub(crate) fn find(facts: &Facts, problems: &mut Vec<Problem>) {
    let mut links = BTreeSet::new();
    for (node, impairment) in &facts.impaired {
        problems.extend(impairment.slow.map(|slowness| for_slow_node(*node, slowness)));
        if impairment.cordoned {
            let problem = Problem::new(Warning, format!("Node {node} is cordoned."), EFFECT);
            let command = format!("kv-cli{} cluster uncordon {node}", facts.options);
            problems.push(problem.with_detail("After the maintenance:").with_command(command));
        }
        links.extend(impairment.bad_links.iter().map(|peer| (node.min(peer), node.max(peer))));
    }
    for (one, other) in links {
        let summary = format!("The link between node {one} and node {other} is cut or slow, or was until recently.");
        let advice = "Other nodes reach both, and lead in their place. Check the routes and firewalls between them.";
        problems.push(Problem::new(Warning, summary, advice));
    }
    for summary in facts.links.describe_flapping() {
        let advice =
            "Requests avoid those links until they are stable. Check them for packet loss, and the nodes for pauses.";
        problems.push(Problem::new(Warning, summary, advice));
    }
}

fn for_slow_node(node: NodeId, slowness: Slowness) -> Problem {
    let remedy = match slowness.cause {
        _ if slowness.recovering => "It gets its share back if it stays fast.",
        Cause::Disk => "Check the disk, its IOPS limit, and what else uses it.",
        Cause::Network => "Check its network interface for packet loss and saturation.",
        Cause::Process => "Check its CPU limit, and its host for swapping and stolen CPU time.",
    };
    let summary = format!("Node {node} {} slow: {slowness}.", if slowness.recovering { "was" } else { "is" });
    Problem::new(Warning, summary, EFFECT).with_detail(remedy)
}
