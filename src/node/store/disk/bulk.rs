//! Queues the bulk writes, such as checkpoints, which the disk writer applies in slices between the writes of requests.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kv_storage::{Batch, StorageError};

use super::DiskJob;

/// The limits of a slice, which takes about half a millisecond.
const SLICE_CHANGES: usize = 128;
const SLICE_BYTES: usize = 64 << 10;
/// A simulation writes too little to fill a usual slice.
const SIMULATED_SLICE_CHANGES: usize = 8;

struct BulkWrite {
    /// Its batch has the changes that are left, in reverse order.
    job: DiskJob,
    is_cancelled: Arc<AtomicBool>,
}

pub(super) struct BulkQueue {
    writes: VecDeque<BulkWrite>,
    slice_changes: usize,
}

impl BulkQueue {
    pub fn new(is_simulated: bool) -> BulkQueue {
        let slice_changes = if is_simulated { SIMULATED_SLICE_CHANGES } else { SLICE_CHANGES };
        BulkQueue { writes: VecDeque::new(), slice_changes }
    }

    pub fn push(&mut self, mut job: DiskJob, is_cancelled: Arc<AtomicBool>) {
        job.batch.changes.reverse();
        self.writes.push_back(BulkWrite { job, is_cancelled });
    }

    pub fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    /// Applies one slice, or as many bytes as the requests have just written, so that neither starves the other.
    /// Returns the job if that has ended it.
    pub fn advance(
        &mut self,
        request_bytes: usize,
        apply: impl FnOnce(Batch) -> Result<(), StorageError>,
    ) -> Option<(DiskJob, Option<Result<(), StorageError>>)> {
        let BulkWrite { job, is_cancelled } = self.writes.front_mut()?;
        let mut result = None;
        if !is_cancelled.load(Ordering::Relaxed) {
            let (mut slice, mut bytes) = (Batch::default(), 0);
            while (bytes < request_bytes || bytes < SLICE_BYTES && slice.changes.len() < self.slice_changes)
                && let Some((space, key, value)) = job.batch.changes.pop()
            {
                bytes += key.len() + value.as_ref().map_or(0, |value| value.len());
                slice.changes.push((space, key, value));
            }
            result = Some(apply(slice));
            if matches!(result, Some(Ok(()))) && !job.batch.changes.is_empty() {
                return None;
            }
        }
        self.writes.pop_front().map(|write| (write.job, result))
    }
}

#[cfg(test)]
mod tests {
    use kv_storage::Space;
    use tokio::sync::oneshot;

    use super::super::Completion;
    use super::*;

    fn queue(changes: u16, is_cancelled: &Arc<AtomicBool>) -> BulkQueue {
        let mut queue = BulkQueue::new(false);
        let mut batch = Batch::default();
        (0..changes).for_each(|number| batch.remove(Space::Meta, number.to_be_bytes().to_vec()));
        queue.push(DiskJob::new(Completion::Task(oneshot::channel().0), batch), is_cancelled.clone());
        queue
    }

    #[test]
    fn slices_keep_the_order_and_grow_with_the_requests() {
        let (mut queue, mut slices) = (queue(1000, &Arc::default()), vec![]);
        let ended = [0, 1000, 0, 1000].map(|request_bytes| {
            let ended = queue.advance(request_bytes, |slice| {
                slices.push(slice.changes);
                Ok(())
            });
            matches!(ended, Some((_, Some(Ok(())))))
        });
        assert_eq!(ended, [false, false, false, true]);
        assert_eq!(Vec::from_iter(slices.iter().map(Vec::len)), [128, 500, 128, 244]);
        assert!(slices.concat().is_sorted());
    }

    #[test]
    fn a_cancelled_or_failed_write_gets_no_further_slice() {
        let is_cancelled = Arc::default();
        let [mut cancelled, mut failed] = [&is_cancelled, &Arc::default()].map(|flag| queue(1000, flag));
        assert!(cancelled.advance(0, |_| Ok(())).is_none());
        is_cancelled.store(true, Ordering::Relaxed);
        assert!(matches!(cancelled.advance(0, |_| panic!("applied")), Some((_, None))));
        assert!(matches!(failed.advance(0, |_| Err(StorageError::Closed)), Some((_, Some(Err(_))))));
        assert!(cancelled.is_empty() && failed.is_empty());
    }
}
