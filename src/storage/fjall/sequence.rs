//! Validates the sequence numbers in the journals.
//!
//! Batches are ordered by a sequence number in their header, which no checksum covers. If one is too high, the counter
//! overflows and every start panics. If one is too low, recovery skips the batch as already flushed.
//!
//! Numbers ascend within and across journals, so one that does not is corrupt, and so is one that is implausibly high.
//! This misses a number that stays between its neighbors, which is harmless, and a lowered first number.

/// Reaching this takes two thousand years at a million batches per second. The counter panics at 2^63.
pub(super) const SEQUENCE_NUMBER_MAX: u64 = 1 << 56;

#[derive(Default)]
pub(super) struct Sequence {
    last: Option<u64>,
}

impl Sequence {
    /// Checks the next number, starting with the oldest journal. The error describes the corruption.
    pub fn take(&mut self, number: u64) -> Result<(), String> {
        if number > SEQUENCE_NUMBER_MAX || self.last.is_some_and(|last| number <= last) {
            let before = self.last.map_or("none".into(), |last| last.to_string());
            return Err(format!("a batch has the invalid sequence number {number} (previous: {before})"));
        }
        self.last = Some(number);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::super::batches::examples::{heads, written};
    use super::super::{FjallEngine, Settings, StorageError};

    const SEQUENCE_NUMBER_AT: usize = 5;

    /// Without this check the engine opens, then panics at the first batch or in the background.
    #[test]
    fn a_sequence_number_out_of_order_or_out_of_reach_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let content = written(dir.path());
        let heads = heads(&content);
        for (batch, number) in [(0, u64::MAX), (1, 0), (1, 1 << 40), (2, 1 << 57), (2, 1 << 63), (2, 0)] {
            let at = heads[batch] + SEQUENCE_NUMBER_AT;
            let mut damaged = content.clone();
            damaged[at..at + 8].copy_from_slice(&number.to_le_bytes());
            fs::write(dir.path().join("0.jnl"), damaged).unwrap();
            let error = FjallEngine::open(dir.path(), &Settings::default()).err();
            assert!(matches!(error, Some(StorageError::Corrupt { .. })), "{number} in batch {batch}: {error:?}");
        }
    }
}
