//! The retry budget, as in Finagle and gRPC.
//!
//! Unlimited retries and hedges would multiply the load on an overloaded cluster and keep it from recovering. So each
//! request earns a fraction of a token, and each overload retry or hedge spends a whole one. Saved tokens cover a short
//! overload; in a long one, callers get the error.

use std::sync::atomic::{AtomicU32, Ordering};

/// Per request, in thousandths of a token.
const EARNED: u32 = 100;
const SPENT: u32 = 1_000;
/// Also the initial balance.
const SAVED_MAX: u32 = 100 * SPENT;

pub(crate) struct Budget(AtomicU32);

impl Default for Budget {
    fn default() -> Budget {
        Budget(AtomicU32::new(SAVED_MAX))
    }
}

impl Budget {
    pub fn earn(&self) {
        let more = |saved: u32| Some((saved + EARNED).min(SAVED_MAX));
        let _ = self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, more);
    }

    /// Takes a token if one is available.
    pub fn spend(&self) -> bool {
        self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, |saved| saved.checked_sub(SPENT)).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn in_the_long_run_one_in_ten_is_sent_again() {
        let budget = Budget::default();
        let saved = (0..1_000).filter(|_| budget.spend()).count();
        assert_eq!(saved, 100);
        let again = (0..1_000).filter(|_| {
            budget.earn();
            budget.spend()
        });
        assert_eq!(again.count(), 100);
    }
}
