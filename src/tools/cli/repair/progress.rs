//! Polls and summarizes the progress of a repair.

use std::collections::BTreeMap;

use kv_admin::members::failure_reason;
use kv_client::Client;
use kv_core::id::NodeId;
use kv_wire::report::{Inspect, Inspection, RepairReport};
use serde_json::{Value, json};

use crate::table::{bytes, uptime};

#[derive(Clone, PartialEq, Debug)]
pub struct RepairProgress {
    nodes: BTreeMap<NodeId, NodeProgress>,
}

#[derive(Clone, PartialEq, Debug)]
enum NodeProgress {
    Pending,
    Report(RepairReport),
    Failed(String),
}

impl RepairProgress {
    pub fn begin(nodes: Vec<NodeId>) -> RepairProgress {
        RepairProgress { nodes: nodes.into_iter().map(|node| (node, NodeProgress::Pending)).collect() }
    }

    /// Polls every node that has not finished.
    pub async fn refresh(&mut self, client: &Client) {
        for (node, state) in &mut self.nodes {
            if matches!(state, NodeProgress::Report(report) if report.is_over) {
                continue;
            }
            *state = match client.inspect(*node, Inspect::AntiEntropy).await {
                Ok(Inspection::AntiEntropy(report)) => {
                    report.run.map_or_else(|| NodeProgress::Failed("the node restarted".into()), NodeProgress::Report)
                }
                other => NodeProgress::Failed(failure_reason(&other)),
            };
        }
    }

    pub fn reports(&self) -> impl Iterator<Item = (NodeId, &RepairReport)> {
        self.nodes.iter().filter_map(|(node, state)| match state {
            NodeProgress::Report(report) => Some((*node, report)),
            _ => None,
        })
    }

    fn sum(&self, of: impl Fn(&RepairReport) -> u64) -> u64 {
        self.reports().map(|(_, report)| of(report)).sum()
    }

    /// Whether every node has finished, failed, or is only waiting for nodes that are down.
    pub fn is_over(&self) -> bool {
        self.nodes.values().all(|state| match state {
            NodeProgress::Pending => false,
            NodeProgress::Report(report) => report.is_over || report.done + report.unreachable >= report.pairs,
            NodeProgress::Failed(_) => true,
        })
    }

    /// Whether every comparison was made.
    pub fn is_complete(&self) -> bool {
        self.nodes.values().all(|state| matches!(state, NodeProgress::Report(report) if report.is_over))
    }

    /// Describes what could not be compared or repaired.
    pub fn reasons(&self) -> Vec<String> {
        let reason = |(node, state): (&NodeId, &NodeProgress)| match state {
            NodeProgress::Failed(why) => Some(format!("node {node} did not report its progress: {why}")),
            NodeProgress::Report(report) if report.unreachable > 0 => {
                let pairs = report.unreachable;
                Some(format!(
                    "{pairs} comparisons of node {node} involve nodes that are down and will run when those nodes \
                     return"
                ))
            }
            _ => None,
        };
        let unreadable = self.sum(|report| report.unreadable);
        let damage = (unreadable > 0).then(|| format!("{unreadable} records are unreadable on both primaries"));
        self.nodes.iter().filter_map(reason).chain(damage).collect()
    }

    pub fn line(&self) -> String {
        let done = self.sum(|report| report.done);
        let pairs = self.sum(|report| report.pairs);
        let keys = self.sum(|report| report.keys);
        let moved = self.sum(|r| r.received + r.sent);
        format!("{done} of {pairs} comparisons, {keys} keys compared, {moved} objects moved")
    }

    pub fn summary(&self) -> String {
        let took_s = self.reports().map(|(_, report)| report.took_ms).max().unwrap_or(0) / 1000;
        let mended = self.sum(|report| report.mended);
        let mended = if mended > 0 { format!(", {mended} corrupt records repaired") } else { String::new() };
        let moved = bytes(self.sum(|report| report.bytes));
        format!("{} ({moved}){mended}, in {}", self.line(), uptime(took_s))
    }

    pub fn as_json(&self) -> Value {
        let nodes: Vec<Value> = self
            .nodes
            .iter()
            .map(|(node, state)| match state {
                NodeProgress::Pending => json!({ "node": node }),
                NodeProgress::Report(report) => json!({ "node": node, "repair": report }),
                NodeProgress::Failed(why) => json!({ "node": node, "trouble": why }),
            })
            .collect();
        json!({
            "over": self.is_over(),
            "complete": self.is_complete(),
            "pairs": self.sum(|report| report.pairs),
            "done": self.sum(|report| report.done),
            "unreachable": self.sum(|report| report.unreachable),
            "keys": self.sum(|report| report.keys),
            "received": self.sum(|report| report.received),
            "sent": self.sum(|report| report.sent),
            "bytes": self.sum(|report| report.bytes),
            "mended": self.sum(|report| report.mended),
            "unreadable": self.sum(|report| report.unreadable),
            "nodes": nodes,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn progress(state: impl IntoIterator<Item = NodeProgress>) -> RepairProgress {
        RepairProgress { nodes: (1..).map(NodeId).zip(state).collect() }
    }

    fn report(done: u64, unreachable: u64) -> NodeProgress {
        NodeProgress::Report(RepairReport {
            pairs: 10,
            done,
            unreachable,
            keys: 100,
            received: 2,
            sent: 1,
            bytes: 2048,
            is_over: done == 10,
            ..RepairReport::default()
        })
    }

    #[test]
    fn a_repair_is_over_when_no_node_can_continue() {
        assert!(!progress([NodeProgress::Pending]).is_over());
        assert!(!progress([report(10, 0), report(5, 4)]).is_over());
        let waiting = progress([report(10, 0), report(5, 5)]);
        assert!(waiting.is_over() && !waiting.is_complete());
        let done = progress([report(10, 0), report(10, 0)]);
        assert!(done.is_over() && done.is_complete());
        let dead = progress([report(10, 0), NodeProgress::Failed("refused".into())]);
        assert!(dead.is_over() && !dead.is_complete());
    }

    #[test]
    fn the_summary_covers_finished_and_blocked_work() {
        let progress = progress([report(10, 0), report(5, 5)]);
        assert_eq!(progress.summary(), "15 of 20 comparisons, 200 keys compared, 6 objects moved (4.0 KiB), in 0s");
        let waits = "5 comparisons of node 2 involve nodes that are down and will run when those nodes return";
        assert_eq!(progress.reasons(), [waits]);
        let document = progress.as_json();
        assert_eq!((&document["done"], &document["complete"]), (&json!(15), &json!(false)));
        assert_eq!(document["nodes"][1]["repair"]["unreachable"], json!(5));
    }
}
