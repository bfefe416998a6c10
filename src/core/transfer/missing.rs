//! Fetches records that a transfer's source cannot read from the other primaries.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::work::{Objects, left_of};
use crate::key::Key;

/// Attempts per primary. An unavailable primary must not block a transfer over a corrupt record.
const ATTEMPTS_MAX: u32 = 3;

/// Keys whose records the source cannot read. Every other primary is asked in turn, because each may have a write that
/// the others lack.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct UnreadableKeys {
    keys: Vec<Bytes>,
    /// The keys that the current primary has not responded for.
    asking: Vec<Bytes>,
    /// The keys that no primary has returned so far.
    ungiven: BTreeSet<Bytes>,
    /// The number of primaries already asked.
    asked: usize,
    attempts: u32,
}

impl UnreadableKeys {
    /// Adds keys. Must not be called while primaries are being asked.
    pub fn add(&mut self, keys: Vec<Bytes>) {
        self.keys.extend(keys);
    }

    /// The index of the primary being asked, and the keys to request.
    pub fn asking(&self) -> Option<(usize, &[Bytes])> {
        (!self.asking.is_empty()).then_some((self.asked, &self.asking))
    }

    /// Moves to the next of `others` primaries unless a request is outstanding. After the last one, returns the number
    /// of keys that none had.
    pub fn ask(&mut self, others: usize) -> u64 {
        if self.keys.is_empty() || !self.asking.is_empty() {
            return 0;
        }
        if self.asked == 0 {
            self.ungiven = self.keys.iter().cloned().collect();
        }
        if self.asked < others {
            self.asking.clone_from(&self.keys);
            return 0;
        }
        std::mem::take(self).ungiven.len() as u64
    }

    /// Records the current primary's response.
    pub fn given(&mut self, page: Objects) {
        let given: BTreeSet<&Key> = page.objects.iter().map(|(key, _)| key).collect();
        self.ungiven.retain(|stored| Key::from_stored(stored).is_none_or(|(_, key)| !given.contains(&key)));
        self.asking = left_of(&self.asking, page.left_over);
        if self.asking.is_empty() {
            self.turn();
        }
    }

    pub fn failed(&mut self) {
        if self.asking.is_empty() {
            return;
        }
        self.attempts += 1;
        if self.attempts >= ATTEMPTS_MAX {
            self.asking.clear();
            self.turn();
        }
    }

    fn turn(&mut self) {
        self.asked += 1;
        self.attempts = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Partition;

    fn stored(name: &'static str) -> Bytes {
        Key::bare(name).stored(Partition(3))
    }

    fn gives(names: &[&'static str], left_over: &[&'static str]) -> Objects {
        let objects = names.iter().map(|&name| (Key::bare(name), Bytes::new())).collect();
        Objects { objects, left_over: left_over.iter().map(|&name| stored(name)).collect(), ..Objects::default() }
    }

    #[test]
    fn every_primary_is_asked_for_every_key() {
        let mut missing = UnreadableKeys::default();
        missing.add(vec![stored("a"), stored("b"), stored("c")]);
        assert_eq!(missing.ask(2), 0);
        assert_eq!(missing.asking(), Some((0, &[stored("a"), stored("b"), stored("c")][..])));
        missing.given(gives(&["a"], &["c"]));
        assert_eq!(missing.asking(), Some((0, &[stored("c")][..])), "what did not fit is asked again");
        missing.given(gives(&[], &[]));
        assert_eq!(missing.ask(2), 0);
        assert_eq!(missing.asking().map(|(other, keys)| (other, keys.len())), Some((1, 3)));
        missing.given(gives(&["a", "b"], &[]));
        assert_eq!(missing.ask(2), 1, "nobody gave c");
        assert_eq!(missing, UnreadableKeys::default());
    }

    #[test]
    fn an_unresponsive_primary_is_skipped() {
        let mut missing = UnreadableKeys::default();
        missing.add(vec![stored("a")]);
        assert_eq!(missing.ask(1), 0);
        for _ in 1..ATTEMPTS_MAX {
            missing.failed();
            assert!(missing.asking().is_some());
        }
        missing.failed();
        assert_eq!(missing.asking(), None);
        assert_eq!(missing.ask(1), 1);
    }

    #[test]
    fn without_other_primaries_the_keys_count_as_unreadable() {
        let mut missing = UnreadableKeys::default();
        missing.add(vec![stored("a")]);
        assert_eq!(missing.ask(0), 1);
    }
}
