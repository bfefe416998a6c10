//! Turns the deltas of a committed entry into values.
//!
//! In a large bucket, the leader makes a delta only against a value that it has logged since its last checkpoint began,
//! so that a follower need not wait for its disk.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use kv_core::allowance;
use kv_core::collection::PageError;

use super::machine::Machine;
use super::types::LogId;
use crate::state::{Batch, Pairs, describe_damage};

/// Stored in place of a value whose base was damaged. It fails every checksum, so that a read cannot return the
/// outdated value and a repair does not copy it.
pub(super) const LOST_VALUE: &[u8] = kv_storage::fjall::rescue::LOST_VALUE;
/// In work units. More work, or a wait for the disk, moves to another thread.
const INLINE_ALLOWANCE: usize = 128 << 10;

impl Machine {
    /// The caller must hold the `turn`. Fails after a read error that may pass.
    pub(super) async fn resolve_deltas(&self, entry: LogId, batch: &Batch) -> Result<Pairs, String> {
        debug_assert!(self.turn.try_lock().is_err(), "the bases must not change before the batch is applied");
        let term = entry.leader_id.term;
        let results = match allowance::within(INLINE_ALLOWANCE, || self.layers.resolve_deltas(term, batch)) {
            Some(results) => results,
            None => {
                let layers = self.layers.clone();
                let batch = batch.clone();
                self.storage.host.blocking(move || layers.resolve_deltas(term, &batch)).await
            }
        };
        let mut values = Vec::with_capacity(results.len());
        for (key, result) in results {
            match result {
                Ok(value) => values.push((key, value)),
                // An interrupted checkpoint has stored a later version.
                Err(PageError::Missing) if Some(entry) <= self.replayed_until => {}
                Err(error) if self.storage.is_transient(&error) => return Err(describe_damage(&error)),
                Err(error) => {
                    log::debug!("bucket {}: entry {entry} changes a damaged value", self.storage.host.name());
                    self.storage.report_read_error(&error);
                    self.lost_values.fetch_add(1, Ordering::Relaxed);
                    values.push((key, Bytes::from_static(LOST_VALUE)));
                }
            }
        }
        Ok(values)
    }
}
