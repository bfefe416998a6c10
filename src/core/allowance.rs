//! Limits the work of a computation that has no side effects, so that its caller can abandon it.
//!
//! On an event loop, a computation runs [`within`] an allowance, and is repeated on another thread if that is too
//! small. There it has a [`TimeLimit`] instead, and fails for good at the end of it.
//!
//! Costs are in *work units* of about 30 ns. Both limits belong to the thread, because page reads, commands, indexes
//! and scripts all draw on them. No part of a command can therefore get a new one.

use std::cell::{Cell, RefCell};
use std::marker::PhantomData;

use super::collection::{PageError, PageResult};

/// Bytes that are scanned, compared or copied in one work unit.
pub const BYTES_PER_WORK_UNIT: usize = 32;
/// The work units between two checks of the time limits.
const CHECK_INTERVAL: usize = 8 << 10;

thread_local! {
    /// Set during [`within`]. Zero once the allowance is exceeded.
    static LEFT: Cell<Option<usize>> = const { Cell::new(None) };
    /// The innermost is last.
    static TIME_LIMITS: RefCell<Vec<ActiveLimit>> = const { RefCell::new(vec![]) };
    /// The work units until the next check of the time limits. Zero while one is exceeded.
    static UNTIL_CHECK: Cell<usize> = const { Cell::new(usize::MAX) };
}

struct ActiveLimit {
    is_over: Box<dyn Fn() -> bool>,
    is_exceeded: bool,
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
#[inline]
pub fn is_limited() -> bool {
    LEFT.get().is_some()
}

/// Accounts for work that the caller is about to do.
///
/// # Errors
/// If the allowance or a time limit is exceeded. Like an unreadable page, that fails a whole program.
#[inline]
pub fn spend(cost: usize) -> PageResult<()> {
    let Some(left) = LEFT.get() else { return spend_time(cost) };
    let left = left.saturating_sub(cost);
    LEFT.set(Some(left));
    if left == 0 { Err(exceeded()) } else { Ok(()) }
}

#[cold]
fn exceeded() -> PageError {
    PageError::Unreadable("the work is too long for an event loop".into())
}

/// Like [`spend`], for a part of some work that the allowance has paid for in advance.
///
/// # Errors
/// If a time limit is exceeded.
#[inline]
pub fn spend_time(cost: usize) -> PageResult<()> {
    let until_check = UNTIL_CHECK.get().saturating_sub(cost);
    UNTIL_CHECK.set(until_check);
    if until_check == 0 { check_time() } else { Ok(()) }
}

/// Checks the time limits now, as before a wait for the disk, which work units do not measure.
///
/// # Errors
/// With [`PageError::TimeLimit`], if one is exceeded.
pub fn check_time() -> PageResult<()> {
    if is_limited() {
        return Ok(());
    }
    TIME_LIMITS.with_borrow_mut(|limits| {
        for limit in limits.iter_mut().rev() {
            if limit.is_exceeded || (limit.is_over)() {
                limit.is_exceeded = true;
                UNTIL_CHECK.set(0);
                return Err(PageError::TimeLimit);
            }
        }
        UNTIL_CHECK.set(if limits.is_empty() { usize::MAX } else { CHECK_INTERVAL });
        Ok(())
    })
}

/// Whether the caller has an allowance or a time limit.
pub fn is_bounded() -> bool {
    is_limited() || TIME_LIMITS.with_borrow(|limits| !limits.is_empty())
}

/// Runs `work`, which makes a result final and must not be stopped halfway, without the time limits.
///
/// # Errors
/// If one has been exceeded before. `work` then does not run.
pub fn conclude<T>(work: impl FnOnce() -> T) -> PageResult<T> {
    /// Also restores the limits if a [contained](crate::containment) panic unwinds through this function.
    struct Suspended(Vec<ActiveLimit>);

    impl Drop for Suspended {
        fn drop(&mut self) {
            TIME_LIMITS.set(std::mem::take(&mut self.0));
            UNTIL_CHECK.set(UNTIL_CHECK.get().min(CHECK_INTERVAL));
        }
    }

    spend_time(0)?;
    let _suspended = Suspended(TIME_LIMITS.take());
    Ok(work())
}

/// Stops the thread's computation once its time is over. It applies until it is dropped, so no future may hold it
/// across an `await`. Limits nest, and have no effect [`within`] an allowance.
///
/// After a limit is exceeded, every [`spend`] fails. Code may have ignored such an error, so the result of the
/// computation is invalid even if it looks like a success.
#[must_use]
pub struct TimeLimit {
    position: usize,
    thread: PhantomData<*const ()>,
}

impl TimeLimit {
    /// `is_over` is called after every few hundred microseconds of work.
    pub fn start(is_over: impl Fn() -> bool + 'static) -> TimeLimit {
        let position = TIME_LIMITS.with_borrow_mut(|limits| {
            limits.push(ActiveLimit { is_over: Box::new(is_over), is_exceeded: false });
            limits.len() - 1
        });
        UNTIL_CHECK.set(UNTIL_CHECK.get().min(CHECK_INTERVAL));
        TimeLimit { position, thread: PhantomData }
    }

    /// Whether this limit has stopped the computation.
    pub fn is_exceeded(&self) -> bool {
        TIME_LIMITS.with_borrow(|limits| limits.get(self.position).is_some_and(|limit| limit.is_exceeded))
    }
}

impl Drop for TimeLimit {
    fn drop(&mut self) {
        TIME_LIMITS.with_borrow_mut(|limits| limits.truncate(self.position));
    }
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use super::*;

    #[test]
    fn an_exceeded_limit_fails_all_work_until_it_is_dropped() {
        let is_over = Rc::new(Cell::new(false));
        let read = is_over.clone();
        let limit = TimeLimit::start(move || read.get());
        assert_eq!(spend(10 * CHECK_INTERVAL), Ok(()));
        is_over.set(true);
        assert_eq!(spend(CHECK_INTERVAL), Err(PageError::TimeLimit));
        is_over.set(false);
        assert!(limit.is_exceeded() && spend(0).is_err() && conclude(|| ()).is_err());
        drop(limit);
        assert_eq!(spend(usize::MAX), Ok(()));
    }

    #[test]
    fn an_inner_limit_cannot_extend_an_outer_one() {
        let outer = TimeLimit::start(|| true);
        let inner = TimeLimit::start(|| false);
        assert!(check_time().is_err() && outer.is_exceeded() && !inner.is_exceeded());
    }

    #[test]
    fn work_continues_after_an_inner_limit() {
        let outer = TimeLimit::start(|| false);
        let inner = TimeLimit::start(|| true);
        assert!(check_time().is_err());
        drop(inner);
        assert!(spend(1).is_ok() && !outer.is_exceeded());
    }

    #[test]
    fn a_limit_outlasts_a_panic_in_a_conclusion() {
        let _limit = TimeLimit::start(|| true);
        assert!(std::panic::catch_unwind(|| conclude(|| panic!("planted"))).is_err());
        assert!(check_time().is_err());
    }

    #[test]
    fn a_conclusion_is_not_stopped() {
        let _limit = TimeLimit::start(|| true);
        assert_eq!(conclude(check_time), Ok(Ok(())));
        assert!(spend(CHECK_INTERVAL).is_err());
    }
}
