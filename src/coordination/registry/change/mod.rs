//! The stored state of a rebalance: staging, committing, driving and rolling back.
//!
//! [`core::ring::change`](kv_core::ring::change) decides the steps. This module stores their inputs and results:
//!
//! | znode | contents | written by |
//! |---|---|---|
//! | `/kv/plan` | [`PlanRecord`]: the staged actions | [`stage`], [`clear`], [`commit`] |
//! | `/kv/change` | [`ChangeRecord`]: the running or last rebalance | [`commit`], [`turn_back`], [`advance_once`] |
//! | `/kv/transfers/STORE` | [`TransferRecord`]: a store's progress | [`report_arrived`] and the other reports |
//!
//! One rebalance runs at a time. [`commit`] is conditional on the ring and on the plan version that the operator
//! reviewed, so only one of two concurrent commits succeeds. Only the driver writes rings: each [`advance_once`] makes
//! the one conditional write that is due ([`next`]), so any node can drive, even concurrently with another.
//!
//! The driver also starts automatic rebalances: when a node returns with a new store, and when a node has been down for
//! [`ClusterRecord::auto_remove_after_ms`](super::ClusterRecord::auto_remove_after_ms).
//!
//! A leaving member may still hold hints after its partitions have moved, so the rebalance ends only when it reports
//! being empty ([`leaving`]). Once no slice mentions it, it accepts no data
//! ([`StandIn::Never`](kv_core::ring::StandIn)) and hands off what it has to any live primary.
//!
//! A rebalance would wait forever for a receiving or draining node that is permanently lost. A plan that only removes
//! nodes that are down can therefore be committed into a running rebalance. It amends both the target and the rollback
//! target.

mod commit;
mod drive;
mod forget;
mod marks;
mod next;
mod records;
mod removal;
mod replication;
mod report;
mod shards;
mod situation;
mod staging;

pub use commit::{commit, turn_back};
pub use drive::{Driven, advance_once};
pub use forget::forget;
pub use marks::{confirm_unsynced, report_arrived, report_drained, report_emptied, report_unsynced};
pub use next::{Next, Settings, next};
pub use records::{ChangeRecord, MemberChange, PlanRecord, Terms, TransferRecord};
pub use removal::set_auto_remove_after;
pub use report::{down_report, plan_report, progress};
pub use shards::planned_shard_moves;
pub use situation::{facts, leaving, plan, target};
pub(super) use staging::version as staged_version;
pub use staging::{clear, stage};
