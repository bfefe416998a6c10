//! The lease: how long this node can be sure that its ring is current.
//!
//! A node that is cut off from the coordination service keeps serving with its last ring, which the others may have
//! changed. That is safe for sloppy requests, but a *strict* request (PR or PW above zero) depends on which nodes are
//! primaries. The service keeps a session for its timeout after receiving a renewal, which is no earlier than the
//! renewal was *sent*. Until then, less a tenth for clock drift, the session is certainly alive and no rebalance has
//! proceeded without this node.
//!
//! The Coordinator checks the lease before it starts a strict request and again before it reports success. The Replica
//! reports its lease in every reply, and without one does not count towards PR or PW. Both read a single atomic.
//!
//! Only the membership watcher extends or ends the lease. It publishes a ring before it extends the lease for that
//! ring, so a reader that loads the [`Term`] first and the ring second gets a ring that is new enough.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kv_core::mutant;

use crate::runtime::env::{BootTime, Env};

/// One part in this many of the session timeout is reserved for clock drift.
const MARGIN: u32 = 10;

/// The time until which this node certainly has a session. Clones share one lease.
#[derive(Clone, Debug)]
pub struct Lease(Arc<AtomicU64>);

/// A snapshot of a lease's expiry time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Term(u64);

impl Term {
    const NONE: Term = Term(0);

    pub fn is_held(self, now: BootTime) -> bool {
        now.nanos() < self.0
    }

    /// Zero if the lease has expired.
    pub fn left(self, now: BootTime) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(now.nanos()))
    }
}

impl Lease {
    /// The expired lease that a node starts with.
    pub fn none() -> Lease {
        Lease(Arc::new(AtomicU64::new(Term::NONE.0)))
    }

    /// Extends the lease to nine tenths of the session `timeout` after a confirmed renewal was `sent`, if that is
    /// later.
    ///
    /// Call this only for the session that loaded and acknowledged the current ring; see [`Lease::end`].
    pub fn extend(&self, sent: BootTime, timeout: Duration) {
        let until = sent + (timeout - timeout / MARGIN);
        // Release ordering: a reader of this value also sees the ring that was published before it.
        self.0.fetch_max(until.nanos(), Ordering::Release);
    }

    /// Awaits `renewal` and extends the lease from the time at which it was sent. An error or cancellation leaves the
    /// lease unchanged. Drop this future before calling [`Lease::end`], or it could revive the lease.
    ///
    /// `renewal` must do nothing until it is polled, like [`kv_coordination::api::Session::renew`].
    ///
    /// # Errors
    /// Those of `renewal`.
    pub async fn renew<T, E>(
        &self,
        env: &Env,
        timeout: Duration,
        renewal: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let sent = env.boot_time();
        let confirmed = renewal.await?;
        let counted_from = if mutant!(LeaseFromReply) { env.boot_time() } else { sent };
        self.extend(counted_from, timeout);
        Ok(confirmed)
    }

    /// Ends the lease. Strict requests are refused until a new session has loaded and acknowledged the ring.
    pub fn end(&self) {
        self.0.store(Term::NONE.0, Ordering::Release);
    }

    /// Read this before the ring that it must cover.
    pub fn term(&self) -> Term {
        Term(self.0.load(Ordering::Acquire))
    }

    pub fn is_held(&self, now: BootTime) -> bool {
        self.term().is_held(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(10);

    fn at(seconds: u64) -> BootTime {
        BootTime::after_boot(Duration::from_secs(seconds))
    }

    #[test]
    fn is_held_for_nine_tenths_from_the_sending() {
        let lease = Lease::none();
        assert!(!lease.is_held(at(0)));
        lease.extend(at(100), TIMEOUT);
        assert!(lease.is_held(at(108)));
        assert_eq!(lease.term().left(at(108)), Duration::from_secs(1));
        assert!(!lease.is_held(at(109)), "its last moment is not in it");
        assert_eq!(lease.term().left(at(200)), Duration::ZERO);
    }

    #[test]
    fn an_older_confirmation_does_not_shorten_it() {
        let lease = Lease::none();
        lease.extend(at(100), TIMEOUT);
        lease.extend(at(95), TIMEOUT);
        assert!(lease.is_held(at(108)));
        lease.extend(at(101), TIMEOUT);
        assert!(lease.is_held(at(109)));
    }

    #[test]
    fn ends_for_all_clones_and_can_be_renewed() {
        let lease = Lease::none();
        let seen_elsewhere = lease.clone();
        lease.extend(at(100), TIMEOUT);
        assert!(seen_elsewhere.is_held(at(101)));
        lease.end();
        assert!(!seen_elsewhere.is_held(at(101)));
        lease.extend(at(102), TIMEOUT);
        assert!(seen_elsewhere.is_held(at(103)));
    }

    const SLOW: Duration = Duration::from_millis(20);

    /// The lease time that remains when a renewal that took [`SLOW`] is confirmed.
    fn left_at_a_slow_confirmation() -> Duration {
        actix_rt::System::new().block_on(async {
            let (lease, env) = (Lease::none(), Env::real(1));
            let slow = async {
                tokio::time::sleep(SLOW).await;
                Ok::<_, ()>(env.boot_time())
            };
            let confirmed = lease.renew(&env, TIMEOUT, slow).await.expect("it is confirmed");
            lease.term().left(confirmed)
        })
    }

    #[test]
    fn a_slow_confirmation_is_counted_from_its_sending() {
        let left = left_at_a_slow_confirmation();
        assert!(left > Duration::ZERO && left <= Duration::from_secs(9) - SLOW, "{left:?} are left");
    }

    #[cfg(feature = "mutants")]
    #[test]
    fn the_injected_bug_counts_from_the_reply() {
        use kv_core::mutants::{Mutant, activate};
        activate(Some(Mutant::LeaseFromReply));
        let left = left_at_a_slow_confirmation();
        activate(None);
        assert!(left >= Duration::from_secs(9), "{left:?} are left");
    }

    #[actix_rt::test]
    async fn without_a_confirmation_nothing_is_extended() {
        let (lease, env) = (Lease::none(), Env::real(1));
        assert_eq!(lease.renew(&env, TIMEOUT, async { Err::<(), _>("lost") }).await, Err("lost"));
        assert!(!lease.is_held(env.boot_time()));
    }
}
