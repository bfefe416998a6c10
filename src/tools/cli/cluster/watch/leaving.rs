//! Reports the hints that leaving nodes must still hand off.

use kv_admin::members::ask_briefly;
use kv_client::Client;
use kv_core::id::NodeId;
use kv_wire::change::ChangeReport;
use kv_wire::report::{HintReport, HintsReport, Inspect, Inspection};

use crate::table::hint_target;

/// Explains why a rebalance is still running after all partitions have moved: a leaving node has not yet confirmed that
/// its data directory can be discarded.
pub async fn reasons(client: &Client, change: &ChangeReport) -> Vec<String> {
    let mut reasons = vec![];
    for leaving in change.stores.iter().filter(|progress| change.leaving.contains(&progress.store)) {
        let node = leaving.node;
        if !leaving.is_live {
            reasons.push(format!(
                "node {node} is down and may still have data to hand off: start it, or remove and forget it if it is lost"
            ));
        } else if let Some((_, Inspection::Hints(report))) = ask_briefly(client, [node], Inspect::Hints).await.pop() {
            reasons.extend(kept(node, &report));
        }
    }
    reasons
}

fn kept(node: NodeId, report: &HintsReport) -> Vec<String> {
    let kept = |hint: &HintReport| {
        let HintReport { keys, waiting, .. } = hint;
        let target = hint_target(hint);
        let why = waiting.as_deref().map_or_else(String::new, |why| format!(": {why}"));
        match keys {
            0 => format!("node {node} has yet to hand off the list of partitions that {target} missed{why}"),
            _ => format!("node {node} has {keys} hints for {target}{why}"),
        }
    };
    match &report.targets[..] {
        [] => vec![format!("node {node} is checking for remaining data")],
        targets => targets.iter().map(kept).collect(),
    }
}

#[cfg(test)]
mod tests {
    use kv_core::id::StoreId;

    use super::*;

    #[test]
    fn remaining_hints_are_listed_by_target() {
        let hint = |node, keys, waiting: Option<&str>| HintReport {
            store: StoreId(7 << 96),
            node: NodeId(node),
            keys,
            bytes: 2048,
            oldest_s: 61,
            missed_partitions: 0,
            bytes_per_s: None,
            waiting: waiting.map(Into::into),
        };
        let message = |targets| kept(NodeId(4), &HintsReport { targets, ..HintsReport::default() });
        let waiting =
            vec![hint(2, 312, Some("node 2 is down")), hint(0, 5, Some("a current primary is down")), hint(3, 0, None)];
        assert_eq!(
            message(waiting),
            [
                "node 4 has 312 hints for node 2: node 2 is down",
                "node 4 has 5 hints for store 00000007: a current primary is down",
                "node 4 has yet to hand off the list of partitions that node 3 missed",
            ]
        );
        assert_eq!(message(vec![]), ["node 4 is checking for remaining data"]);
    }
}
