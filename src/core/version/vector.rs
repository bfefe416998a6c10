//! Version vectors.

use serde::{Deserialize, Serialize};

use super::actor::COMMANDS;
use super::{Actor, Dot};

/// Up to this length, a linear search is faster than a binary one.
const LINEAR_SEARCH_MAX: usize = 8;

/// For each actor, the counter up to which all of its writes have been seen.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct VersionVector {
    /// Sorted by actor; no counter is zero.
    pub(super) entries: Vec<(Actor, u64)>,
}

impl VersionVector {
    /// The counter of `actor`; zero if it has no entry.
    #[inline]
    pub fn get(&self, actor: Actor) -> u64 {
        if self.entries.len() <= LINEAR_SEARCH_MAX {
            return self.entries.iter().find(|entry| entry.0 == actor).map_or(0, |entry| entry.1);
        }
        self.position(actor).map_or(0, |i| self.entries[i].1)
    }

    #[inline]
    pub fn covers(&self, dot: Dot) -> bool {
        dot.counter <= self.get(dot.actor)
    }

    /// Raises the counter of `actor` to at least `counter`.
    pub fn advance(&mut self, actor: Actor, counter: u64) {
        match self.position(actor) {
            Ok(i) => self.entries[i].1 = self.entries[i].1.max(counter),
            Err(i) if counter > 0 => self.entries.insert(i, (actor, counter)),
            Err(_) => {}
        }
    }

    /// Takes the pointwise maximum.
    pub fn join(&mut self, other: &VersionVector) {
        other.entries.iter().for_each(|&(actor, counter)| self.advance(actor, counter));
    }

    /// Whether every counter is at least as high as in `other`.
    pub fn dominates(&self, other: &VersionVector) -> bool {
        other.entries.iter().all(|&(actor, counter)| counter <= self.get(actor))
    }

    pub(super) fn retain(&mut self, keeps: impl Fn(Actor) -> bool) {
        self.entries.retain(|(actor, _)| keeps(*actor));
    }

    /// The entries in actor order, without the reserved entry for commands.
    pub fn iter(&self) -> impl Iterator<Item = (Actor, u64)> {
        self.entries.iter().copied().filter(|(actor, _)| *actor != COMMANDS)
    }

    pub fn len(&self) -> usize {
        self.iter().count()
    }

    /// Unlike [`VersionVector::len`], this counts the reserved entry for commands.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Checks the invariant of `entries`, which decoded input may violate.
    pub(super) fn is_well_formed(&self) -> bool {
        self.entries.windows(2).all(|w| w[0].0 < w[1].0) && self.entries.iter().all(|e| e.1 > 0)
    }

    fn position(&self, actor: Actor) -> Result<usize, usize> {
        self.entries.binary_search_by_key(&actor, |e| e.0)
    }
}

impl FromIterator<(Actor, u64)> for VersionVector {
    fn from_iter<I: IntoIterator<Item = (Actor, u64)>>(entries: I) -> Self {
        let mut vector = VersionVector::default();
        entries.into_iter().for_each(|(actor, counter)| vector.advance(actor, counter));
        vector
    }
}
