//! Recovery from lost and damaged stores.
//!
//! 1. The caller collects an [`Inventory`]: the ring, the coordination service's records, and what the nodes report.
//! 2. [`Copies::of`] derives, for every partition, every shard and the coordination log, which stores hold it and in
//!    which state. Each step that gives up a copy asks the result first: a plan, an automatic removal or replacement,
//!    `forget`, and a rebuild. So does readiness.
//! 3. If a set of replicas has no usable copy left, nothing continues until an operator has accepted the [`Losses`].
//! 4. [`problems`] turns the same facts into the [`Step`]s that status names.
//!
//! This module repairs nothing. Anti-entropy, transfers and the Raft groups do that.

mod copies;
mod elections;
mod inventory;
mod links;
mod losses;
mod problems;
mod step;
#[cfg(test)]
mod tests;

pub use self::copies::{Copies, CopyState, Obstacle, Replica, ReplicaSet, SetId, ShardId};
pub use self::elections::ElectionReport;
pub use self::inventory::{Availability, Inventory, StoreFacts, StoreReport};
pub use self::links::BrokenLinks;
pub use self::losses::Losses;
pub use self::problems::{Circumstances, DamageReport, problems};
pub use self::step::{PendingStep, Step};

/// The first few items, and the number of the others.
fn list<T: ToString>(items: impl IntoIterator<Item = T>) -> String {
    const NAMED_MAX: usize = 16;
    let mut items = items.into_iter();
    let named = Vec::from_iter(items.by_ref().take(NAMED_MAX).map(|item| item.to_string())).join(", ");
    match items.count() {
        0 => named,
        others => format!("{named} and {others} more"),
    }
}
