//! Gives a bucket with keys a multiple of its shards, while it serves. Each new shard, a *child*, has one *parent*.
//!
//! 1. The `operator` stores the plan in the ring, and every node starts the children's groups.
//! 2. The leader of each parent starts a `copier`, which sends a view of the parent to its children, and then the keys
//!    that have changed since, in rounds.
//! 3. Once all rounds are short, the `driver` *seals* the parents. Each copier commits that, sends the last round, and
//!    checks that the children's records add up to the parent's.
//! 4. The driver swaps the shards in one ring write, or reopens the parents after a deadline. Requests wait meanwhile.
//! 5. The parents answer retries from their recorded replies until no node has any, and are then deleted.
//!
//! # Why the swap loses no write
//!
//! - A parent that has committed a seal changes no record, until it sees a later epoch in which it still serves.
//! - The swap is conditional on the epoch of the seal that was checked, so it excludes such an epoch.
//! - A child that has taken the last round of a seal refuses every copier, until one has seen a later epoch.
//! - A replica of a child takes its first write only once its node has seen the swap. If the coordination service
//!   loses the swap, that node [holds](kv_core::shard::HeldShards) the bucket.
//! - A write that the parent may have run is sent only to the parent. It goes to a child only after a refusal.

pub(crate) mod copier;
pub(crate) mod driver;
pub(crate) mod heartbeat;
pub(crate) mod operator;
pub(crate) mod pacing;
mod sender;
pub(crate) mod survey;
