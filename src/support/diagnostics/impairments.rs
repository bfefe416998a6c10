//! How `kv-cli` and the web console describe slow nodes, cordons and bad links.

use std::collections::BTreeSet;

use kv_core::id::NodeId;
use kv_core::impairment::{Cause, ImpairedNodes, Slowness};
use kv_core::recovery::BrokenLinks;

use crate::advice::Advice;

const EFFECT: &str = "It still stores and votes, but other nodes lead and are asked first.";

/// `cluster` holds the connection options to repeat in suggested commands.
pub fn advise(impaired: &ImpairedNodes, cluster: &str) -> Vec<Advice> {
    let mut advice = vec![];
    let mut links = BTreeSet::new();
    for (node, impairment) in impaired {
        advice.extend(impairment.slow.map(|slowness| for_slow_node(*node, slowness)));
        if impairment.cordoned {
            advice.push(Advice {
                summary: format!("Node {node} is cordoned."),
                details: vec![format!("{EFFECT} After the maintenance:")],
                commands: vec![format!("kv-cli{cluster} cluster uncordon {node}")],
            });
        }
        links.extend(impairment.bad_links.iter().map(|peer| (node.min(peer), node.max(peer))));
    }
    advice.extend(links.into_iter().map(|(one, other)| Advice {
        summary: format!("The link between node {one} and node {other} is cut or slow, or was until recently."),
        details: vec![
            "Other nodes reach both, and lead in their place. Check the routes and firewalls between them.".into(),
        ],
        commands: vec![],
    }));
    advice
}

pub fn advise_on_flapping(links: &BrokenLinks) -> Vec<Advice> {
    let detail =
        "Requests avoid those links until they are stable. Check them for packet loss, and the nodes for pauses.";
    let advise = |summary| Advice { summary, details: vec![detail.into()], commands: vec![] };
    links.describe_flapping().into_iter().map(advise).collect()
}

fn for_slow_node(node: NodeId, slowness: Slowness) -> Advice {
    let remedy = match slowness.cause {
        _ if slowness.recovering => "It gets its share back if it stays fast.",
        Cause::Disk => "Check the disk, its IOPS limit, and what else uses it.",
        Cause::Network => "Check its network interface for packet loss and saturation.",
        Cause::Process => "Check its CPU limit, and its host for swapping and stolen CPU time.",
    };
    Advice {
        summary: format!("Node {node} {} slow: {slowness}.", if slowness.recovering { "was" } else { "is" }),
        details: vec![EFFECT.into(), remedy.into()],
        commands: vec![],
    }
}
