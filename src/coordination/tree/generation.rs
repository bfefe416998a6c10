//! Generations, which keep numbers unique across a forced recovery.
//!
//! The lost majority may have issued revisions, versions and sequence numbers that the surviving replica never saw, and
//! they must not be reused. Revisions and versions therefore carry the generation (the number of recoveries) in their
//! high bits. Sequence numbers have no room for it, and skip a million instead.

use super::transaction::SEQUENCE_MAX;
use super::{Revision, Tree};

/// The bits below the generation: enough for 10,000 writes per second for 50 years.
const GENERATION_SHIFT: u32 = 44;

pub const GENERATION_MAX: u32 = (1 << (u64::BITS - GENERATION_SHIFT)) - 1;

/// The sequence numbers that a recovery skips. Insufficient if the replica missed more creates under one parent.
const SEQUENCE_SKIP: u64 = 1_000_000;

/// The generation in which `number` was issued.
pub fn generation_of(number: u64) -> u32 {
    (number >> GENERATION_SHIFT) as u32
}

/// Replaces the generation bits of `number`.
pub fn in_generation(generation: u32, number: u64) -> u64 {
    let within = number & ((1 << GENERATION_SHIFT) - 1);
    u64::from(generation.min(GENERATION_MAX)) << GENERATION_SHIFT | within
}

impl Tree {
    /// Moves all counters to a new generation. Emits no events, so clients must reread the tree.
    pub fn enter(&mut self, generation: u32) {
        self.revision = Revision(in_generation(generation, self.revision.0));
        for node in self.nodes.values_mut() {
            node.version = in_generation(generation, node.version);
            node.children_version = in_generation(generation, node.children_version);
            // Past the maximum, sequential creates are refused.
            node.next_sequence = (node.next_sequence + SEQUENCE_SKIP).min(SEQUENCE_MAX + 1);
        }
    }
}
