//! Accounts for stored hints by target, and enforces the hint budget.

use std::collections::BTreeMap;

use super::Entry;
use crate::id::StoreId;

/// Ages are tracked per minute, so memory grows with a target's downtime and not with the number of hints.
const AGE_STEP_MS: u64 = 60_000;

/// The limits on stored hints. Beyond them a new hint is rejected, so the write is neither acknowledged nor counted
/// towards W. An existing hint is never evicted, and may grow.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Budget {
    /// Bytes per target.
    pub target_bytes_max: u64,
    /// Bytes for all targets together.
    pub bytes_max: u64,
}

impl Budget {
    pub const UNBOUNDED: Budget = Budget { target_bytes_max: u64::MAX, bytes_max: u64::MAX };
}

/// Which limit was reached.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Full {
    Target,
    All,
}

/// The hints stored for one target.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Backlog {
    pub keys: u64,
    pub bytes: u64,
    /// The number of hints by the minute in which they were first stored.
    ages: BTreeMap<u64, u64>,
    /// The earliest time of any hint since the backlog was last empty.
    began_ms: Option<u64>,
}

/// The hints stored for all targets.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Backlogs {
    targets: BTreeMap<StoreId, Backlog>,
    bytes: u64,
}

impl Backlog {
    /// Like [`Backlog::oldest_ms`], but exact until hints are delivered.
    pub fn since_ms(&self) -> u64 {
        self.oldest_ms().max(self.began_ms.unwrap_or(0))
    }

    /// When the oldest hint was stored, in Unix milliseconds rounded down to a minute. Zero if its entry has no time.
    pub fn oldest_ms(&self) -> u64 {
        self.ages.keys().next().map_or(0, |step| step * AGE_STEP_MS)
    }
}

impl Backlogs {
    pub fn targets(&self) -> impl Iterator<Item = (StoreId, &Backlog)> {
        self.targets.iter().map(|(target, backlog)| (*target, backlog))
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Checks that the budget allows another hint for `target`.
    pub fn check(&self, target: StoreId, budget: &Budget) -> Result<(), Full> {
        let of_target = self.targets.get(&target).map_or(0, |backlog| backlog.bytes);
        if of_target >= budget.target_bytes_max {
            Err(Full::Target)
        } else if self.bytes >= budget.bytes_max {
            Err(Full::All)
        } else {
            Ok(())
        }
    }

    /// Records that a hint for `target` was added, updated or removed.
    pub fn change(&mut self, target: StoreId, before: Option<Entry>, after: Option<Entry>) {
        let backlog = self.targets.entry(target).or_default();
        if let Some(Entry { kept_ms, bytes }) = before {
            backlog.keys = backlog.keys.saturating_sub(1);
            backlog.bytes = backlog.bytes.saturating_sub(bytes);
            self.bytes = self.bytes.saturating_sub(bytes);
            let step = kept_ms / AGE_STEP_MS;
            if let Some(count) = backlog.ages.get_mut(&step) {
                *count -= 1;
                if *count == 0 {
                    backlog.ages.remove(&step);
                }
            }
        }
        if let Some(Entry { kept_ms, bytes }) = after {
            backlog.keys += 1;
            backlog.began_ms = Some(backlog.began_ms.map_or(kept_ms, |began| began.min(kept_ms)));
            backlog.bytes += bytes;
            self.bytes += bytes;
            *backlog.ages.entry(kept_ms / AGE_STEP_MS).or_default() += 1;
        }
        if backlog.keys == 0 {
            self.targets.remove(&target);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const A: StoreId = StoreId(1);
    const B: StoreId = StoreId(2);

    fn entry(minute: u64, bytes: u64) -> Option<Entry> {
        Some(Entry { kept_ms: minute * AGE_STEP_MS + 5, bytes })
    }

    #[test]
    fn a_full_budget_is_named() {
        let budget = Budget { target_bytes_max: 100, bytes_max: 150 };
        let mut backlogs = Backlogs::default();
        assert_eq!(backlogs.check(A, &budget), Ok(()));
        backlogs.change(A, None, entry(1, 100));
        assert_eq!((backlogs.check(A, &budget), backlogs.check(B, &budget)), (Err(Full::Target), Ok(())));
        backlogs.change(B, None, entry(1, 50));
        assert_eq!((backlogs.check(A, &budget), backlogs.check(B, &budget)), (Err(Full::Target), Err(Full::All)));
        backlogs.change(A, entry(1, 100), None);
        assert_eq!((backlogs.check(A, &budget), backlogs.check(B, &budget)), (Ok(()), Ok(())));
    }

    #[test]
    fn the_oldest_age_follows_removals() {
        let mut backlogs = Backlogs::default();
        for minute in [7, 3, 5] {
            backlogs.change(A, None, entry(minute, 1));
        }
        let oldest = |backlogs: &Backlogs| backlogs.targets().next().map(|(_, backlog)| backlog.oldest_ms());
        assert_eq!(oldest(&backlogs), Some(3 * AGE_STEP_MS));
        backlogs.change(A, entry(3, 1), None);
        assert_eq!(oldest(&backlogs), Some(5 * AGE_STEP_MS));
        backlogs.change(A, entry(5, 1), entry(5, 9));
        backlogs.change(A, entry(5, 9), None);
        backlogs.change(A, entry(7, 1), None);
        assert_eq!((oldest(&backlogs), backlogs.bytes()), (None, 0));
    }

    proptest! {
        #[test]
        fn totals_match_the_stored_hints(
            changes in proptest::collection::vec((1..4u128, 0..20usize, proptest::option::of((0..5u64, 1..100u64))), 0..200),
        ) {
            let mut backlogs = Backlogs::default();
            let mut there: BTreeMap<(u128, usize), Option<Entry>> = BTreeMap::new();
            for (target, key, after) in changes {
                let after = after.and_then(|(minute, bytes)| entry(minute, bytes));
                let before = there.insert((target, key), after).flatten();
                backlogs.change(StoreId(target), before, after);
            }
            let total: u64 = there.values().flatten().map(|entry| entry.bytes).sum();
            prop_assert_eq!(backlogs.bytes(), total);
            for target in 1..4 {
                let of_target: Vec<Entry> =
                    there.range((target, 0)..(target + 1, 0)).filter_map(|(_, entry)| *entry).collect();
                let backlog = backlogs.targets().find(|(t, _)| t.0 == target).map(|(_, backlog)| backlog.clone());
                let backlog = backlog.unwrap_or_default();
                prop_assert_eq!(backlog.keys, of_target.len() as u64);
                prop_assert_eq!(backlog.bytes, of_target.iter().map(|entry| entry.bytes).sum::<u64>());
                let oldest = of_target.iter().map(|entry| entry.kept_ms / AGE_STEP_MS * AGE_STEP_MS).min();
                prop_assert_eq!(backlog.oldest_ms(), oldest.unwrap_or(0));
            }
        }
    }
}
