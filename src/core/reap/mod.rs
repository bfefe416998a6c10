//! The protocol that decides when a tombstone can be purged (reaped).
//!
//! A tombstone must outlive every copy of the values that it covers, or anti-entropy would resurrect them. It may be
//! purged only when no such copy exists on any disk or in flight, and none can be created. The same rule applies to
//! version vector entries whose actor has no live sibling. An expired value counts as a tombstone from its expiry, and
//! each replica strips its bytes soon after (`horizon`).
//!
//! # Protocol
//!
//! Let `c` be the [clock](crate::version::Clock) of a record with no readable value. Each primary keeps a [queue]
//! of such records and processes one partition per [`Round`]:
//!
//! 1. *First check.* The partition must not be rebalancing. Every ring member, and every removed store that may return,
//!    must confirm that it uses the same ring, has no hint in the partition and does not need it repaired. A store that
//!    is not a primary must have no data in the partition at all: no fallback copy, unfinished drain or rolled-back
//!    transfer. An unreachable store blocks the round. So does one whose disk has failed, because it cannot know which
//!    of its last writes a restart will find. A store that left gracefully is not asked, because it was empty and
//!    accepted no writes.
//! 2. *Wait* until every message in flight at the first check has arrived or is too old to be applied ([`Grace`]).
//! 3. *Second check.* Every store must pass the same check, must not have restarted or accepted a hint in the
//!    partition, and must have run for the whole wait by a clock that stops when the store is paused.
//! 4. *Ask the primaries* about the keys, a page at a time. Each must have nothing for the key, or must have had
//!    version `c` since one grace period before the first check, by its own clock.
//! 5. *Remove.* If its clock is still `c`, each primary drops the record or prunes its context. Both discard the
//!    record's mark, which names the store's own actor for the key.
//!
//! # Why deleted values do not return
//!
//! Call an object *stale* if it has a live sibling that the tombstone covers. Let T be the time from which every
//! primary has had `c` or nothing. A primary that has `c` never becomes stale again, because merging with `c` removes
//! the sibling.
//!
//! After T, a stale object can therefore come only from a store that is not a primary, a hint, or a message sent
//! earlier. The grace period lies between T and the first check. At the first check no store has a hint or a stray
//! copy, and none accepts one before the second check, so no stale object can be read from a disk in between.
//!
//! Objects read earlier may still be in flight. But a version is applied at most a tenth of the grace period after it
//! was read, and a message on a broken link arrives no later than the link's silence timeout. By the second check, each
//! such message has either been applied at a primary, since no other store accepted anything, or never will be. A
//! paused process or suspended machine still holds its messages when it resumes, which is why the wait is measured by
//! each store's own clock.
//!
//! A stale message changes nothing at a primary that has `c`. At a primary that has nothing it leaves a record, which
//! step 4 finds, and the tombstone is kept. Once the primaries have agreed, no stale object exists, and none can be
//! created, because new writes build on stored state.
//!
//! That conclusion stays true, so the removal may be delayed and may reach the primaries at different times. Meanwhile
//! anti-entropy or read repair may copy the tombstone back. It covers nothing and is purged again. Because a primary
//! with nothing counts as agreeing, primaries that missed a removal finish it in their next round, without waiting for
//! anti-entropy.
//!
//! # Why new writes are not lost
//!
//! A delayed tombstone covers the events in its context, so a write after the removal must not reuse one of them. It
//! cannot: the mark is stored only in the record and is removed with it, so the write starts a new actor
//! ([`crate::version::mint`]). A write during the round changes the clock, and the conditional removal skips the
//! key. Pruning also drops the mark, because the pruned actor's counter would otherwise restart from its first dot.
//!
//! # Cost
//!
//! An ordinary put writes nothing extra. A delete or a value with a TTL adds a queue entry in the same batch. A round
//! sends two requests to each member regardless of the number of keys, and two to each primary per page of keys.
//!
//! # Limits
//!
//! Forcing the restore of a backup older than [`Grace::backup_age_max`], or starting a store that was declared lost,
//! can resurrect deleted keys. A wall clock that jumps forward by the grace period cancels the grace at that primary,
//! but all primaries must still agree.

mod grace;
pub mod horizon;
mod question;
pub mod queue;
mod round;
#[cfg(test)]
mod tests;

pub use grace::Grace;
pub use question::{ReapAnswer, ReapQuestion, Removal, Standing, Stray, Vouched};
pub use round::{Block, Round, RoundStep};
