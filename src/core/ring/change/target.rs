//! The target assignment of a rebalance.

use std::collections::BTreeMap;

use super::Direction;
use crate::id::{Partition, StoreId};
use crate::ring::Slice;

/// The partitions that a rebalance moves, each with its primaries before and after.
pub type Moves = BTreeMap<Partition, (Vec<StoreId>, Vec<StoreId>)>;

/// The primaries that each partition should end up with.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Target {
    pub moves: Moves,
    pub direction: Direction,
    /// Maps each lost store to the store that replaced it on the same node.
    pub heirs: BTreeMap<StoreId, StoreId>,
}

impl Target {
    /// A partition's target primaries. A partition outside `moves` keeps its own. Replacement stores substitute for
    /// lost ones.
    pub fn of(&self, partition: Partition, slice: &Slice) -> Vec<StoreId> {
        let wanted = match (self.moves.get(&partition), self.direction) {
            (Some((_, goal)), Direction::Forward) => goal,
            (Some((before, _)), Direction::TurningBack) => before,
            (None, _) => &slice.owners,
        };
        inherited(wanted, &self.heirs)
    }

    /// Whether a partition is on its target primaries and fully drained.
    pub fn is_reached(&self, partition: Partition, slice: &Slice) -> bool {
        slice.motion.is_none() && slice.draining.is_empty() && self.of(partition, slice) == slice.owners
    }
}

/// Substitutes each lost store's replacement, unless the replacement is already a primary.
pub fn inherited(owners: &[StoreId], heirs: &BTreeMap<StoreId, StoreId>) -> Vec<StoreId> {
    let heir = |store: &StoreId| heirs.get(store).filter(|heir| !owners.contains(heir)).copied();
    owners.iter().map(|store| heir(store).unwrap_or(*store)).collect()
}
