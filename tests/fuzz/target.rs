//! Runs a fuzz target under a memory limit.

use super::catalog::{TARGETS, Target};
use super::memory;

/// The memory that parsing any input may use. Declared lengths are trusted only up to this size.
const MEMORY_BASE: usize = 32 << 20;
/// Additional bytes allowed per input byte.
const MEMORY_FACTOR: usize = 1000;

pub fn find(name: &str) -> &'static Target {
    TARGETS.iter().find(|target| target.name == name).expect("a target")
}

/// Runs a target on one input. Its assertions must hold, and a small input must not cause large allocations.
pub fn check(name: &str, input: &[u8]) {
    let target = find(name);
    let taken = memory::taken_by(|| (target.check)(input));
    assert_eq!(kv_core::containment::unplanted_panics(), 0, "an input has caused a contained panic");
    assert!(
        taken <= MEMORY_BASE + MEMORY_FACTOR * input.len(),
        "{taken} bytes of memory for {} that came",
        input.len()
    );
}
