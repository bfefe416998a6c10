//! Confines a panic to the request or document that has caused it.
//!
//! Retries and replicated background work carry a bad input to every replica, so a panic that ended the process would
//! stop the whole cluster. Evaluation changes only values that its caller can discard or roll back, and therefore runs
//! in [`contain`]. The programs' panic hook aborts for a panic anywhere else, because an actor cannot be rolled back.
//!
//! A stack overflow and a failed allocation do not unwind, and still end the process.

use std::any::Any;
use std::cell::Cell;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;

use crate::request::Failure;

/// What a panic on the current thread means.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scope {
    /// The process must abort.
    Outside,
    /// A bug in this command or background task, which fails. The name never contains a key or a value.
    Evaluation(&'static str),
    /// A known defect of a dependency, which the caller works around.
    Expected,
}

thread_local! {
    static SCOPE: Cell<Scope> = const { Cell::new(Scope::Outside) };
}

static PANICS: AtomicU64 = AtomicU64::new(0);
static PLANTED_PANICS: AtomicU64 = AtomicU64::new(0);

/// A panic has ended the evaluation. Its message is dropped, because it may quote a value.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("an internal error has occurred, which is a bug in KV; the node's log names the place")]
pub struct Panic;

impl From<Panic> for Failure {
    fn from(panic: Panic) -> Failure {
        Failure::Invalid(format!("{panic}. Nothing was written, and the same request would fail again"))
    }
}

#[inline]
pub fn scope() -> Scope {
    SCOPE.get()
}

/// How many panics this process has contained.
pub fn panics() -> u64 {
    PANICS.load(Ordering::Relaxed)
}

/// The real bugs among them, which containment would otherwise hide from simulations and fuzzers.
pub fn unplanted_panics() -> u64 {
    panics().saturating_sub(PLANTED_PANICS.load(Ordering::Relaxed))
}

/// Runs `work`. After an error, the caller must discard everything that `work` could change.
///
/// `activity` names the work in the log, unless it is a part of another evaluation.
#[inline(always)]
pub fn contain<T>(activity: &'static str, work: impl FnOnce() -> T) -> Result<T, Panic> {
    let outer = scope();
    let inner = if let Scope::Evaluation(_) = outer { outer } else { Scope::Evaluation(activity) };
    catch_in(inner, work).map_err(count)
}

#[cold]
fn count(_: Box<dyn Any + Send>) -> Panic {
    PANICS.fetch_add(1, Ordering::Relaxed);
    Panic
}

#[inline(always)]
fn catch_in<T>(inner: Scope, work: impl FnOnce() -> T) -> Result<T, Box<dyn Any + Send>> {
    let outer = SCOPE.replace(inner);
    let result = catch_unwind(AssertUnwindSafe(work));
    SCOPE.set(outer);
    result
}

/// Gives the current evaluation a more exact name.
#[inline]
pub fn set_activity(activity: &'static str) {
    if let Scope::Evaluation(_) = scope() {
        SCOPE.set(Scope::Evaluation(activity));
    }
}

/// Like [`contain`], for a command that alternates between evaluation and requests. Its earlier requests keep their
/// effects.
pub async fn contain_future<T>(activity: &'static str, future: impl Future<Output = T>) -> Result<T, Panic> {
    let mut future = pin!(future);
    poll_fn(|cx| match contain(activity, || future.as_mut().poll(cx)) {
        Ok(progress) => progress.map(Ok),
        Err(panic) => Poll::Ready(Err(panic)),
    })
    .await
}

/// Runs the part of a contained future that changes state which other requests share.
#[inline(always)]
pub fn outside<T>(work: impl FnOnce() -> T) -> T {
    let outer = SCOPE.replace(Scope::Outside);
    let result = work();
    SCOPE.set(outer);
    result
}

/// The result of work that an evaluation has handed to another thread.
pub struct Delegated<T>(Result<T, Box<dyn Any + Send>>);

impl<T> Delegated<T> {
    /// `origin` is the [`scope`] of the thread that waits for the result.
    pub fn run(origin: Scope, work: impl FnOnce() -> T) -> Delegated<T> {
        Delegated(if origin == Scope::Outside { Ok(work()) } else { catch_in(origin, work) })
    }

    /// Continues a panic on the current thread.
    pub fn join(self) -> T {
        self.0.unwrap_or_else(|payload| resume_unwind(payload))
    }
}

/// Calls a pure function of a dependency that is known to panic for some inputs. That is neither logged nor counted.
pub fn expect_panic<T>(work: impl FnOnce() -> T) -> Option<T> {
    catch_in(Scope::Expected, work).ok()
}

/// In a build with the `mutants` feature, panics if `input` is the `trigger`. Tests plant bugs with it.
#[inline(always)]
pub fn planted_panic(trigger: &str, input: &[u8]) {
    if cfg!(feature = "mutants") && input == trigger.as_bytes() {
        PLANTED_PANICS.fetch_add(1, Ordering::Relaxed);
        panic!("a planted panic, whose message quotes the input `{trigger}`");
    }
}

/// Like [`planted_panic`], for a stack overflow.
#[inline(always)]
pub fn planted_overflow(trigger: &str, input: &[u8]) {
    if cfg!(feature = "mutants") && input == trigger.as_bytes() {
        recurse(u64::MAX);
    }
}

fn recurse(depth: u64) {
    if depth > 0 {
        recurse(std::hint::black_box(depth - 1));
        std::hint::black_box(depth);
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use super::*;
    use crate::allowance;

    #[test]
    fn the_scope_follows_the_calls() {
        let inner = contain("eval", || {
            assert_eq!(contain("indexing", scope), Ok(Scope::Evaluation("eval")));
            assert_eq!(outside(scope), Scope::Outside);
            assert_eq!(expect_panic(scope), Some(Scope::Expected));
            set_activity("hset");
            scope()
        });
        assert_eq!(inner, Ok(Scope::Evaluation("hset")));
        set_activity("get");
        assert_eq!(scope(), Scope::Outside);
    }

    #[test]
    fn a_panic_is_counted_and_leaves_no_scope_or_allowance() {
        let before = panics();
        assert_eq!(contain("get", || allowance::within(1, || panic!())), Err::<Option<()>, _>(Panic));
        assert!(panics() > before);
        assert_eq!(scope(), Scope::Outside);
        assert!(!allowance::is_limited());
    }

    #[test]
    fn a_delegated_panic_ends_the_future_that_waits_for_it() {
        let delegated = Delegated::<()>::run(Scope::Evaluation("sort"), || panic!());
        let future = pin!(contain_future("sort", async { delegated.join() }));
        assert_eq!(future.poll(&mut Context::from_waker(Waker::noop())), Poll::Ready(Err(Panic)));
    }
}
