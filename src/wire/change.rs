//! The messages with which operators plan, commit and follow a rebalance (a ring *change*).
//!
//! Actions are staged, reviewed as a plan, and committed with the version that was reviewed. Requests name nodes by ID;
//! [`NodePlanReport`] and [`StoreProgress`] map stores to nodes.

use kv_core::id::{Epoch, NodeId, Partition, StoreId};
use kv_core::ring::change::{Action, Direction, Hold, Origin, Refusal, Standing, Waits};
use serde::{Deserialize, Serialize};

/// The most waiting partitions that a report lists. It only counts the rest.
pub const WAITING_SHOWN_MAX: usize = 256;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ChangeRequest {
    /// Stages an action. Answered by [`ChangeAnswer::Staged`].
    Stage(Action),
    /// Discards the staged actions. Answered by [`ChangeAnswer::Staged`].
    Clear,
    /// Computes what the staged actions would move. Answered by [`ChangeAnswer::Plan`].
    Plan,
    /// Starts the rebalance. Answered by [`ChangeAnswer::Committed`].
    Commit {
        /// The [`PlanReport::version`] that the operator reviewed.
        version: u64,
        /// Overrides the refusals that can be forced.
        force: bool,
    },
    /// Rolls back the running change. Answered by [`ChangeAnswer::Change`].
    TurnBack { number: u64 },
    /// Requests the state of the running or last change. Answered by [`ChangeAnswer::Change`].
    Progress,
    /// Declares a store permanently lost: it can never rejoin, and nothing waits for its data. Answered by
    /// [`ChangeAnswer::Forgotten`].
    Forget { store: StoreId },
    /// Sets how long a node may be down before it is removed; `None` is never. Answered by
    /// [`ChangeAnswer::AutoRemove`].
    AutoRemove { after_ms: Option<u64> },
}

impl ChangeRequest {
    /// Whether the request changes state, and so must not be sent twice.
    pub fn is_write(&self) -> bool {
        !matches!(self, ChangeRequest::Plan | ChangeRequest::Progress)
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ChangeAnswer {
    /// The staged actions after the request.
    Staged(StagedReport),
    /// What a commit would move.
    Plan(PlanReport),
    /// The change has started, and will move this many replicas.
    Committed { number: u64, replicas: u32 },
    /// The running or last change; `None` if there has never been one.
    Change(Option<Box<ChangeReport>>),
    /// The store is recorded as permanently lost.
    Forgotten { store: StoreId, node: NodeId },
    /// The setting is stored.
    AutoRemove { after_ms: Option<u64> },
}

impl ChangeAnswer {
    /// The number of listed items, roughly proportional to the encoded size.
    pub fn items(&self) -> usize {
        match self {
            ChangeAnswer::Staged(staged) => staged.actions.len() + staged.superseded.len(),
            ChangeAnswer::Plan(plan) => {
                let partitions = plan.nodes.iter().map(|node| 1 + (node.arriving.len() + node.leaving.len()) / 16);
                plan.actions.len() + partitions.sum::<usize>()
            }
            ChangeAnswer::Change(Some(change)) => change.actions.len() + change.waiting.len() + change.stores.len(),
            ChangeAnswer::Change(None)
            | ChangeAnswer::Committed { .. }
            | ChangeAnswer::Forgotten { .. }
            | ChangeAnswer::AutoRemove { .. } => 0,
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct StagedReport {
    /// Increases whenever the list changes.
    pub version: u64,
    /// In the order of application.
    pub actions: Vec<Action>,
    /// Earlier actions that the latest one replaced.
    pub superseded: Vec<Action>,
}

/// What the staged actions would move.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PlanReport {
    /// The version of the staged actions, to pass to [`ChangeRequest::Commit`].
    pub version: u64,
    /// The ring that the plan is based on.
    pub epoch: Epoch,
    /// All partitions of the ring.
    pub partitions: u32,
    pub actions: Vec<Action>,
    /// Sorted by node.
    pub nodes: Vec<NodePlanReport>,
    /// Partitions whose primaries change.
    pub moved: u32,
    /// Partition replicas to copy.
    pub replicas: u32,
    /// Reasons why the plan cannot be committed.
    pub refusals: Vec<RefusalReport>,
    /// The running change, which must finish first.
    pub running: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RefusalReport {
    pub refusal: Refusal,
    pub can_be_forced: bool,
}

/// A plan's effect on one member. Pairs are (before, after).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodePlanReport {
    pub node: NodeId,
    pub store: StoreId,
    pub is_live: bool,
    pub standing: (Standing, Standing),
    pub zone: (String, String),
    pub weight: (u32, u32),
    /// Partitions for which it is a primary.
    pub owned: (u32, u32),
    pub arriving: Vec<Partition>,
    pub leaving: Vec<Partition>,
    /// Estimated bytes to copy to it, if known.
    pub arriving_bytes: Option<u64>,
}

/// The progress of a change.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ChangeReport {
    pub number: u64,
    pub origin: Origin,
    /// The node that received the operator's commit, or that committed automatically.
    pub through: NodeId,
    pub actions: Vec<Action>,
    pub direction: Direction,
    /// Milliseconds since 1970.
    pub committed_ms: u64,
    pub ended_ms: Option<u64>,
    /// The ring that this report is based on.
    pub epoch: Epoch,
    pub phases: Phases,
    /// Partitions that are moving or blocked, at most [`WAITING_SHOWN_MAX`].
    pub waiting: Vec<WaitingReport>,
    /// The number of waiting partitions not listed.
    pub waiting_left_off: u32,
    pub stores: Vec<StoreProgress>,
    /// Leaving stores that have given up all partitions but have not yet reported that they are empty.
    pub leaving: Vec<StoreId>,
}

/// The number of partitions in each phase of a change.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Phases {
    pub to_do: u32,
    /// Being copied.
    pub pending: u32,
    /// Read from the new primaries; some nodes have not acknowledged that yet.
    pub switched: u32,
    /// Served by the new primaries, while the old ones hand over and drop their copies.
    pub draining: u32,
    pub done: u32,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WaitingReport {
    pub partition: Partition,
    /// The epoch at which it entered its phase.
    pub since: Epoch,
    pub waits: Waits,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StoreProgress {
    pub store: StoreId,
    pub node: NodeId,
    pub is_live: bool,
    /// Incoming partitions: (copied, total).
    pub arrived: (u32, u32),
    /// Outgoing partitions: (dropped, total).
    pub drained: (u32, u32),
}

/// A member that is down, and the state of its automatic removal.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DownReport {
    pub node: NodeId,
    pub store: StoreId,
    /// Milliseconds since 1970.
    pub since_ms: u64,
    /// What delays its removal; `None` if that is imminent.
    pub hold: Option<Hold>,
    /// False with `auto_remove_after = "never"`.
    pub is_automatic: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum ChangeFailure {
    /// Only one change runs at a time.
    #[error("rebalance {number} is in progress, committed {}; wait for it or roll it back", by(.origin, .through))]
    Running { number: u64, origin: Origin, through: NodeId },
    #[error("the staged actions have changed (version {expected}, now {found}); review the plan again")]
    PlanChanged { expected: u64, found: u64 },
    #[error("{}", reasons(.0))]
    Refused(Vec<Refusal>),
    #[error("rebalance {number} is not in progress")]
    NoChange { number: u64 },
}

fn by(origin: &Origin, through: &NodeId) -> String {
    match origin {
        Origin::Operator => format!("by an operator through node {through}"),
        Origin::Automatic => format!("automatically by node {through}"),
    }
}

fn reasons(refusals: &[Refusal]) -> String {
    refusals.iter().map(Refusal::to_string).collect::<Vec<_>>().join("; ")
}
