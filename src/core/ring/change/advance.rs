//! Computes the next ring of a rebalance.

use std::collections::BTreeMap;

use super::{Facts, Target, arrivals};
use crate::id::{Epoch, Partition, StoreId};
use crate::mutant;
use crate::ring::{Motion, Slice};

/// The default limit on pending partitions per receiving store. A pending partition's writes reach one extra store, but
/// a larger window needs fewer ring updates, each of which delays requests.
pub const WINDOW_DEFAULT: u32 = 64;

/// A phase transition of one partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChangeStep {
    /// It became pending, or was redirected to a new target.
    Pending,
    /// It was pending to an outdated target, and is stable on its old primaries again.
    TurnedBack,
    /// Reads go to the new primaries.
    Switched,
    /// Writes go only to the new primaries.
    Retired,
    /// This store has emptied the partition, or is no longer expected to.
    Drained(StoreId),
}

/// The result of one round of steps.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Advance {
    /// All slices, in partition order.
    pub slices: Vec<Slice>,
    pub steps: Vec<(Partition, ChangeStep)>,
}

/// Takes every step that is due, or returns `None` if none is. `epoch` is the new ring's, and becomes the
/// [`Slice::since`] of each partition that changes phase. `window` limits the pending partitions per receiving store.
pub fn advance(slices: &[Slice], target: &Target, facts: &Facts, epoch: Epoch, window: u32) -> Option<Advance> {
    let mut slots = Slots::taken(slices, window);
    let mut steps = vec![];
    let mut next = slices.to_vec();
    // The first pass frees window slots that the second pass can use.
    for first in [true, false] {
        for (p, slice) in next.iter_mut().enumerate() {
            let partition = Partition(p as u16);
            if slice.since == epoch {
                continue;
            }
            let goal = target.of(partition, slice);
            if first {
                steps.extend(
                    rested(slice, partition, facts).into_iter().map(|store| (partition, ChangeStep::Drained(store))),
                );
                if is_redirected(slice, &goal, facts) {
                    let redirected = redirected(slice, goal, epoch, facts);
                    if slots.exchange(slice, &redirected) {
                        *slice = redirected;
                        steps.push((partition, ChangeStep::Pending));
                    }
                } else if let Some(step) = moved_on(slice, partition, &goal, facts) {
                    slots.free(&slices[p]);
                    slice.since = epoch;
                    steps.push((partition, step));
                }
            } else if slice.motion.is_none() && slice.owners != goal && may_begin(slice, &goal, facts) {
                let pending = Slice { motion: Some(Motion::Pending(goal)), since: epoch, ..slice.clone() };
                if slots.take(&pending) {
                    *slice = pending;
                    steps.push((partition, ChangeStep::Pending));
                }
            }
        }
    }
    if cfg!(debug_assertions) {
        for (before, after) in slices.iter().zip(&next) {
            assert_one_phase_at_most(before, after, epoch);
        }
    }
    debug_assert!(
        slots.taken.iter().filter(|(_, taken)| **taken > 0).eq(&Slots::taken(&next, window).taken),
        "the window counts exactly the pending partitions"
    );
    (!steps.is_empty()).then_some(Advance { slices: next, steps })
}

/// Quorums of consecutive rings overlap only if a partition skips no phase, and if requests can tell its phases apart.
fn assert_one_phase_at_most(before: &Slice, after: &Slice, epoch: Epoch) {
    if before.owners == after.owners && before.motion == after.motion {
        return;
    }
    debug_assert_eq!(after.since, epoch, "a new phase has the epoch of its ring");
    match (&before.motion, &after.motion) {
        (Some(Motion::Pending(new)), Some(Motion::Switched(old))) => {
            debug_assert!(after.owners == *new && before.owners == *old, "a switch keeps both sets of primaries");
        }
        (None | Some(Motion::Pending(_)), Some(Motion::Pending(new))) => {
            debug_assert_eq!(after.owners, before.owners, "reads stay with the old primaries until the switch");
            debug_assert!(new.iter().all(|store| !after.draining.contains(store)), "a draining store receives no copy");
        }
        (_, motion) => {
            debug_assert!(motion.is_none(), "a partition skips a phase: {before:?} becomes {after:?}");
            debug_assert_eq!(after.owners, before.owners, "only a switch changes the primaries that serve reads");
        }
    }
}

/// Whether a transfer can start: every target store is a member and is not draining this partition.
fn may_begin(slice: &Slice, goal: &[StoreId], facts: &Facts) -> bool {
    !goal.is_empty() && goal.iter().all(|store| facts.members.contains(store) && !slice.draining.contains(store))
}

/// Whether a pending partition should switch to a new target, because a primary was lost and has a replacement.
pub(super) fn is_redirected(slice: &Slice, goal: &[StoreId], facts: &Facts) -> bool {
    let others = slice.others();
    let is_other = matches!(slice.motion, Some(Motion::Pending(_))) && others != goal && slice.owners != goal;
    is_other && may_begin(slice, goal, facts)
}

/// Redirects a pending partition to `goal`. A store that arrives under both targets keeps its copy; draining would
/// require delivering it to the lost store.
fn redirected(slice: &Slice, goal: Vec<StoreId>, epoch: Epoch, facts: &Facts) -> Slice {
    let mut redirected = Slice { motion: Some(Motion::Pending(goal)), since: epoch, ..slice.clone() };
    drain(&mut redirected, slice.others(), facts);
    redirected
}

/// Moves a pending or switched partition to its next phase, if the conditions are met.
fn moved_on(slice: &mut Slice, partition: Partition, goal: &[StoreId], facts: &Facts) -> Option<ChangeStep> {
    let is_acknowledged = facts.behind(slice.since).next().is_none();
    match slice.motion.clone()? {
        Motion::Pending(others) if others != goal => {
            slice.motion = None;
            drain(slice, &others, facts);
            Some(ChangeStep::TurnedBack)
        }
        Motion::Pending(others) => {
            let have_arrived = arrivals(slice).all(|(_, store, _)| facts.has_arrived(store, partition, slice.since));
            if !have_arrived || !is_acknowledged && !mutant!(SwitchBeforeAcknowledged) {
                return None;
            }
            slice.motion = Some(Motion::Switched(std::mem::replace(&mut slice.owners, others)));
            Some(ChangeStep::Switched)
        }
        Motion::Switched(departing) => {
            if !is_acknowledged && !mutant!(RetireBeforeAcknowledged) {
                return None;
            }
            slice.motion = None;
            drain(slice, &departing, facts);
            Some(ChangeStep::Retired)
        }
    }
}

/// Marks the `departed` stores as draining, except those that the slice still lists or that cannot drain.
fn drain(slice: &mut Slice, departed: &[StoreId], facts: &Facts) {
    for store in departed {
        let is_named = slice.named().any(|named| named == store);
        if !is_named && facts.members.contains(store) && !facts.absent.contains(store) {
            slice.draining.push(*store);
        }
    }
}

/// Removes and returns the draining stores that are empty or absent.
fn rested(slice: &mut Slice, partition: Partition, facts: &Facts) -> Vec<StoreId> {
    let has_rested =
        |store: &StoreId| facts.absent.contains(store) || facts.has_drained(*store, partition, slice.since);
    let (gone, draining) = slice.draining.iter().copied().partition(has_rested);
    slice.draining = draining;
    gone
}

/// The number of pending partitions per receiving store.
struct Slots {
    taken: BTreeMap<StoreId, u32>,
    window: u32,
}

impl Slots {
    fn taken(slices: &[Slice], window: u32) -> Slots {
        let mut slots = Slots { taken: BTreeMap::new(), window };
        for slice in slices.iter().filter(|slice| matches!(slice.motion, Some(Motion::Pending(_)))) {
            arrivals(slice).for_each(|(_, store, _)| *slots.taken.entry(store).or_default() += 1);
        }
        slots
    }

    /// Releases the slots of a partition that is no longer pending.
    fn free(&mut self, slice: &Slice) {
        if matches!(slice.motion, Some(Motion::Pending(_))) {
            for (_, store, _) in arrivals(slice) {
                self.taken.entry(store).and_modify(|taken| *taken -= 1);
            }
        }
    }

    /// Swaps the slots of `old` for those of `new`, or changes nothing if there is no room.
    fn exchange(&mut self, old: &Slice, new: &Slice) -> bool {
        let taken = self.taken.clone();
        self.free(old);
        let has_room = self.take(new);
        if !has_room {
            self.taken = taken;
        }
        has_room
    }

    /// Takes one slot from each receiving store, or none if any of them is full.
    fn take(&mut self, pending: &Slice) -> bool {
        let stores: Vec<StoreId> = arrivals(pending).map(|(_, store, _)| store).collect();
        if stores.iter().any(|store| self.taken.get(store).copied().unwrap_or(0) >= self.window) {
            return false;
        }
        stores.into_iter().for_each(|store| *self.taken.entry(store).or_default() += 1);
        true
    }
}
