//! Limits the work of a computation that has no side effects, so that its caller can repeat it on another thread.
//!
//! Costs are in *work units* of about 30 ns. The allowance belongs to the thread, because page reads, commands and
//! scripts all draw on it.

use std::cell::Cell;

use super::collection::{PageError, PageResult};

/// Bytes that are scanned, compared or copied in one work unit.
pub const BYTES_PER_WORK_UNIT: usize = 32;

thread_local! {
    /// Set during [`within`]. Zero once the allowance is exceeded.
    static LEFT: Cell<Option<usize>> = const { Cell::new(None) };
}

/// Returns the result of `work`, or `None` if it has tried to [`spend`] all `units`.
pub fn within<T>(units: usize, work: impl FnOnce() -> T) -> Option<T> {
    /// Also ends the allowance if a [contained](crate::containment) panic unwinds through this function.
    struct End;

    impl Drop for End {
        #[inline]
        fn drop(&mut self) {
            LEFT.set(None);
        }
    }

    LEFT.set(Some(units));
    let _end = End;
    let result = work();
    (LEFT.get() != Some(0)).then_some(result)
}

/// Whether the caller runs [`within`] an allowance.
pub fn is_limited() -> bool {
    LEFT.get().is_some()
}

/// Accounts for work that the caller is about to do.
///
/// # Errors
/// If the allowance is exceeded. Like an unreadable page, that fails a whole program.
pub fn spend(cost: usize) -> PageResult<()> {
    let left = LEFT.get().map(|left| left.saturating_sub(cost));
    LEFT.set(left);
    if left == Some(0) { Err(PageError::Unreadable("the work is too long for an event loop".into())) } else { Ok(()) }
}
