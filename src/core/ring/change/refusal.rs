//! Reasons to reject a rebalance plan.

use serde::{Deserialize, Serialize};

use crate::id::NodeId;

/// Why a plan is unsafe or impossible to commit.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Refusal {
    #[error("nothing would change")]
    Nothing,
    #[error("node {node} is not a cluster member; start it with `kv-server --join HOST:PORT` first")]
    Unknown { node: NodeId },
    /// Only a guest can join or replace another member.
    #[error("node {node} is in the ring already")]
    NotAGuest { node: NodeId },
    #[error("node {node} has no partitions to take over; join the new node instead")]
    NothingToReplace { node: NodeId },
    #[error("node {node} has weight 0, so it would get no partitions; set its weight")]
    Weightless { node: NodeId },
    /// A live node should leave instead, which loses no data even if other nodes fail meanwhile.
    #[error("node {node} is alive; let it leave instead, so that it transfers its own data")]
    Alive { node: NodeId },
    #[error("node {node} is down, so it can neither receive nor transfer partitions")]
    Down { node: NodeId },
    /// The replica count would fall below the replication factor, or would not reach a new one.
    #[error("each partition would have {after} replicas instead of {before}; the replication factor is {replication}")]
    FewerOwners {
        /// The current minimum over all partitions, or the new replication factor.
        before: u8,
        after: u8,
        replication: u8,
    },
    /// The least spread partition would span fewer zones than it does today.
    #[error("some partitions would span only {after} zones; the current minimum is {before}")]
    FewerZones { before: u8, after: u8 },
    #[error("{partitions} partitions have no live or remaining replica to copy from")]
    NoSource { partitions: u32 },
    #[error("no remaining member could hold partitions")]
    NoOwners,
}

impl Refusal {
    /// Whether an operator can override the refusal.
    pub fn can_be_forced(&self) -> bool {
        match self {
            Refusal::Alive { .. } | Refusal::Down { .. } | Refusal::FewerOwners { .. } | Refusal::FewerZones { .. } => {
                true
            }
            Refusal::Nothing
            | Refusal::Unknown { .. }
            | Refusal::NotAGuest { .. }
            | Refusal::NothingToReplace { .. }
            | Refusal::Weightless { .. }
            | Refusal::NoSource { .. }
            | Refusal::NoOwners => false,
        }
    }
}
