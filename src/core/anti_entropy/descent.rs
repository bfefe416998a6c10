//! Finds the differing leaves of two Merkle trees, from the root down.

use crate::merkle::{Leaves, Sums};
use crate::mutant;

/// Compares a peer's tree, level by level, with a snapshot of the local tree. Each level requests only the children of
/// nodes that differed, so k differences among n leaves cost O(k log n) sums. If nearly everything differs, this costs
/// about a fifteenth more than fetching all leaves.
///
/// The peer's tree may change between levels. A key that differs throughout is found, because its path differs on every
/// level. A key that changes meanwhile may be missed, as if the comparison had run slightly earlier.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Descent {
    own: Leaves,
    depth: u32,
    nodes: Vec<u32>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum DescentStep {
    /// The next level must be requested.
    Level(Descent),
    /// The leaves that differ. Empty if the trees are equal.
    Leaves(Vec<u32>),
}

impl Descent {
    /// Starts at the root.
    pub fn from(own: Leaves) -> Descent {
        Descent { own, depth: 0, nodes: vec![0] }
    }

    /// The depth and nodes to request.
    pub fn asks(&self) -> (u32, Vec<u32>) {
        (self.depth, self.nodes.clone())
    }

    /// Compares the peer's sums. If the response has the wrong length, every node counts as different.
    pub fn compare(self, theirs: &Sums) -> DescentStep {
        let ours = self.own.sums(self.depth, &self.nodes);
        let says_all = theirs.0.len() == ours.0.len();
        let differs = |i: usize| !says_all || theirs.0[i] != ours.0[i];
        let mut nodes: Vec<u32> = (0..self.nodes.len()).filter(|i| differs(*i)).map(|i| self.nodes[i]).collect();
        let under: Vec<u32> = nodes.iter().flat_map(|node| self.own.under(self.depth, *node)).collect();
        if under.is_empty() {
            if mutant!(SkipLastLeaf) {
                nodes.pop();
            }
            return DescentStep::Leaves(nodes);
        }
        DescentStep::Level(Descent { depth: self.depth + 1, nodes: under, ..self })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::version::Clock;

    fn leaves(count: usize, held: &[u16]) -> Leaves {
        let mut leaves = Leaves::new(count);
        held.iter().for_each(|key| leaves.add(&key.to_be_bytes(), Clock(1)));
        leaves
    }

    /// Returns the differing leaves and the number of sums transferred.
    fn found(own: &Leaves, theirs: &Leaves) -> (Vec<u32>, usize) {
        let (mut descent, mut sent) = (Descent::from(own.clone()), 0);
        loop {
            let (depth, nodes) = descent.asks();
            sent += nodes.len();
            match descent.compare(&theirs.sums(depth, &nodes)) {
                DescentStep::Level(next) => descent = next,
                DescentStep::Leaves(leaves) => return (leaves, sent),
            }
        }
    }

    proptest! {
        #[test]
        fn descent_matches_a_full_comparison(
            bits in 6..=12u32, held in proptest::collection::vec(any::<u16>(), 0..100),
            more in proptest::collection::vec(any::<u16>(), 0..20),
        ) {
            let (own, theirs) = (leaves(1 << bits, &held), leaves(1 << bits, &[held, more].concat()));
            let (found, sent) = found(&own, &theirs);
            let levels = (bits as usize).div_ceil(4);
            prop_assert!(sent <= 1 + 16 * levels * found.len(), "{sent} sums for {} leaves", found.len());
            prop_assert_eq!(found, own.differing(&theirs));
        }
    }

    #[test]
    fn equal_trees_cost_one_sum() {
        let tree = leaves(1024, &[1, 2, 3]);
        assert_eq!(found(&tree, &tree), (vec![], 1));
    }

    #[test]
    fn a_response_of_the_wrong_length_counts_as_different() {
        let tree = leaves(64, &[1]);
        assert!(matches!(Descent::from(tree).compare(&Sums(vec![])), DescentStep::Level(_)));
    }
}
