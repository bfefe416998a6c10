//! Problems and their next steps as values. Status makes its text from them, and tests follow them.

use serde::{Deserialize, Serialize};

use crate::id::{NodeId, StoreId};

/// Something that keeps the cluster from being healthy, and the step that ends it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PendingStep {
    pub summary: String,
    pub step: Step,
    /// Applies instead of `step` if the data that it needs is permanently lost, which only an operator knows.
    pub if_lost: Option<Step>,
}

impl PendingStep {
    pub(super) fn new(summary: String, step: Step) -> PendingStep {
        PendingStep { summary, step, if_lost: None }
    }
}

/// An operator's action.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Step {
    /// The cluster continues by itself, or after the step of another problem.
    Wait,
    /// Start the node on its data directory.
    Start { node: NodeId },
    /// Start at least `needed` of these voters.
    StartVoters { nodes: Vec<NodeId>, needed: u32 },
    /// Let the nodes `from` connect to the nodes `to`. All of them are running.
    RepairNetwork { from: Vec<NodeId>, to: Vec<NodeId> },
    /// `kv-cli cluster voters`.
    SetVoters { nodes: Vec<NodeId> },
    /// Repair the disk or free space on it, and restart the node.
    RepairDisk { node: NodeId },
    /// Stop the node, move its data directory away, and start it with `--new-disk`.
    ReplaceDisk { node: NodeId },
    /// Stop the node, put its quarantined store back, run `kv-server salvage --snapshot`, and start it.
    UseSnapshot { node: NodeId },
    /// Stop all nodes, run `kv-server recover` on the one with the latest log, and start that one first.
    RecoverCoordination,
    /// `kv-cli cluster forget`.
    Forget { node: NodeId, store: StoreId },
    /// `kv-cli cluster commit --accept-loss`.
    AcceptLoss,
    /// Restore a backup if keys are missing, and delete this znode.
    Dismiss { path: String },
    /// `kv-cli cluster join` and `commit` for `needed` more nodes. `fallbacks` are the running members that can join.
    /// Any others must first be started with `--join`. Since protocol version 9.
    JoinNodes { needed: u8, fallbacks: Vec<NodeId> },
    /// `kv-cli bucket shards --adopt`. Since protocol version 10.
    AdoptShards { bucket: String },
    /// `kv-cli bucket shards --discard`. Since protocol version 10.
    DiscardShards { bucket: String },
}
