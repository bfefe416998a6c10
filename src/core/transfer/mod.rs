//! State machines that move partition data during a rebalance.
//!
//! A rebalance assigns a partition to new primaries before they have its data. New writes go to both the old and the
//! new primaries, and existing data must be copied. There are two kinds of work:
//!
//! 1. A [`Transfer`] copies the partition to a new primary. [`sources`] picks the primary being replaced if it is live
//!    and in sync, and otherwise all other primaries in turn, since any of them may have the only surviving copy of a
//!    write. The transfer starts once every live node has acknowledged the new ring, so that no write in flight can
//!    reach only the old primaries. It first *freezes* the source by fetching its Merkle leaves: the new primary must
//!    end up with everything that was durable on the source at that moment, and later writes arrive through their own
//!    quorums. It copies the data in key order, saving a [`Checkpoint`] as it goes. Finally it compares its leaves with
//!    the frozen ones, compares key versions in the leaves that differ, and copies the differing objects. Every leaf is
//!    either equal or compared key by key, so one pass suffices under any write load.
//! 2. A [`Drain`] removes keys for which this store is not a primary, because it gave up the partition, its transfer
//!    was rolled back, or it was absent for long. It compares its keys with every current primary and sends what each
//!    lacks. When all of a key's primaries have persisted a version, it drops exactly that version. It skips a
//!    permanently lost primary if another remains, because the replacement copies from the survivors.
//!
//! Both implement [`Work`]: they return their next [`WorkStep`] and are given its result, with no clock or I/O. The
//! executor retries failed steps with backoff, limits the total rate with [`Pace`] and [`Share`], and picks the next
//! task with [`turn`]. Each task has at most one step in flight, so it uses at most one page of memory on either node.
//!
//! An unreadable record does not stop a transfer. It is requested from the other primaries, and counted if none can
//! read it.

mod checkpoint;
mod copy;
mod drain;
pub(super) mod join;
pub mod log_search;
mod missing;
mod pace;
mod share;
mod sources;
#[cfg(test)]
pub(super) mod tests;
mod turn;
pub(super) mod work;

pub use checkpoint::{Checkpoint, TransferId};
pub use copy::{Phase, Progress, Transfer};
pub use drain::{Drain, Drained};
pub use pace::Pace;
pub use share::{Haste, Share};
pub use sources::{Condition, Sources, arrival_place, has_arrived, sources};
pub use turn::{Candidate, turn};
pub use work::{Ask, Holding, KeyLookup, Objects, Versions, Whom, Work, WorkAnswer, WorkStep};
