//! Anti-entropy state machines, which keep the primaries of a partition identical.
//!
//! Replication, hinted handoff and read repair can all miss a write: the hint budget was full, a disk lost data, or a
//! coordinator crashed after reaching one primary. Only a full comparison finds those.
//!
//! 1. [`Schedule`] picks the next pair of primaries. One of the two leads each pair, so that routine work is not
//!    duplicated. A pair is due immediately if the partition is marked as needing repair, after an unclean shutdown,
//!    when the peer returns, or on an operator's request. Otherwise it is due once per round.
//! 2. An [`Exchange`] is the comparison, a [`Work`](crate::transfer::Work) like a partition transfer. It fetches
//!    the 16-byte root of the peer's Merkle tree and stops if that matches. Otherwise it descends to the differing
//!    leaves, compares the versions of their keys, and merges each object into the side that lacks it. It
//!    [looks for those keys](crate::transfer::log_search) among the recently written ones before it scans.
//! 3. [`Throttle`] limits the rate and [`QuietHours`] pauses rounds. [`Rounds`] picks the partitions to rescan for bit
//!    rot.
//!
//! **Repair marks.** A mark is cleared once exchanges with all other primaries have completed, each started after the
//! mark was set and none skipping an object. This store then durably has, or supersedes, every version that they had
//! persisted.
//!
//! **Rebalancing.** Rounds skip a partition that is being moved, because transfers and drains compare it anyway
//! ([`crate::transfer`]) and are more urgent. A marked store still exchanges with the primaries that serve reads,
//! because the new primary needs a repaired source. This is correct before and after the switch, since every
//! acknowledged write has a quorum among the primaries that serve reads. When the partition's ownership changes, its
//! exchanges are cancelled and their progress towards clearing a mark is discarded.
//!
//! **Stale objects.** An exchange may keep an object in memory while it waits to run. If a tombstone covering that
//! object were purged meanwhile, storing it would resurrect the key. The executor therefore aborts an exchange whose
//! objects were read more than a tenth of the tombstone grace period ago.
//!
//! **Limitation.** Buckets whose N is below the replication factor have no separate trees. If only one of two primaries
//! stores such a bucket's keys, their roots always differ, and every exchange compares versions only to find nothing
//! missing.

mod descent;
mod exchange;
mod quiet;
mod rounds;
mod schedule;
#[cfg(test)]
mod tests;
mod throttle;

pub use exchange::{Exchange, Exchanged};
pub use quiet::QuietHours;
pub use rounds::Rounds;
pub use schedule::{Cause, Due, Ended, Look, Mark, Pair, PairId, Schedule, Standing};
pub use throttle::Throttle;
