//! Decides when an interpreter's garbage is collected between runs.
//!
//! The meter learns of large objects from their allocation. Lua interns strings, so a run can obtain an earlier run's
//! string without allocating it. The meter must therefore expect the largest that may remain, which slows the run. A
//! collection ends that, but takes time in proportion to the heap, so it waits until the runs have cost as much.

use crate::vm::Vm;

/// Objects up to this size do not justify a collection.
const SMALL_OBJECT_BYTES_MAX: usize = 64 << 10;
/// The garbage that even a small heap may hold.
const SLACK_BYTES: usize = 1 << 20;

/// By default, a collection is due.
#[derive(Default)]
pub(super) struct Retention {
    /// After the last collection.
    live_bytes: usize,
    longest_live_string: usize,
    /// Since the last collection.
    largest_allocation: usize,
    /// The sum of `largest_allocation` over the runs after which it was large.
    debt_bytes: usize,
}

impl Retention {
    /// Makes a full collection.
    pub fn collect(vm: &Vm) -> Retention {
        vm.collect_garbage();
        // Shrinking Lua's string table allocates.
        vm.take_largest_allocation();
        Retention { live_bytes: vm.heap_bytes(), longest_live_string: vm.longest_string(), ..Retention::default() }
    }

    /// Accounts for a run, and returns whether a collection is due.
    pub fn end_run(&mut self, vm: &Vm) -> bool {
        self.largest_allocation = self.largest_allocation.max(vm.take_largest_allocation());
        if self.largest_allocation > SMALL_OBJECT_BYTES_MAX {
            self.debt_bytes += self.largest_allocation;
        }
        // Lua's own collector starts at twice the live size.
        self.debt_bytes >= self.live_bytes || vm.heap_bytes() > 3 * self.live_bytes + SLACK_BYTES
    }

    /// No string in the heap is longer.
    pub fn string_bytes_max(&self) -> usize {
        self.longest_live_string.max(self.largest_allocation)
    }
}
