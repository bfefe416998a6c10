//! Turns the open layer into a batch for the log, and applies committed batches.

use bytes::Bytes;
use kv_core::allowance::{self, BYTES_PER_WORK_UNIT};
use kv_core::collection::{PageError, PageResult};
use kv_core::mutant;

use super::{Layers, Pairs, SharedLayers, Speculation};
use crate::state::entry::{Entry, HashedKey};
use crate::state::{Batch, BatchId, delta, keys, strings};

impl Layers {
    /// Makes the open layer the proposed one, if there is a change. The previous batch must have been applied.
    pub(in crate::state) fn seal(&mut self) -> Option<Batch> {
        let Speculation { term, open, proposed, created, header, .. } = &mut self.speculation;
        debug_assert!(
            proposed.entries.is_empty() || mutant!(ApplyOnWrongBase),
            "only one batch may be in flight, because deltas are made against the committed state"
        );
        // Requests have skipped the expired entries, so the next leader must start from this time.
        let records_time = header.has_expired_entries() && header.time_ms > self.header.time_ms;
        let term = term.filter(|_| !open.entries.is_empty() || records_time)?;
        let is_resident = header.totals.bytes <= self.resident_bytes_max as u64;
        let (changes, deltas) = open.encode(|key| match self.committed.get(key) {
            None if is_resident && keys::parse_page(key.bytes).is_some() => {
                self.frozen.get(key).or_else(|| self.cache.peek(key))
            }
            recent => recent,
        });
        // The proposed layer is empty, and may have a table that fits the next batch.
        let next = if proposed.entries.is_empty() { std::mem::take(proposed) } else { Default::default() };
        *proposed = std::mem::replace(open, next);
        let base = header.batch;
        header.batch = BatchId { term, number: base.number + 1 };
        header.log_bytes += (Batch::OVERHEAD_BYTES + changes.len() + deltas.len()) as u64;
        Some(Batch { base, header: *header, changes, created: created.clone(), deltas })
    }

    fn is_next(&self, term: u64, batch: &Batch) -> bool {
        batch.follows(self.header.batch, term) || mutant!(ApplyOnWrongBase)
    }

    fn has_proposed(&self, term: u64, batch: &Batch) -> bool {
        self.is_leading(term) && self.speculation.header.batch == batch.header.batch
    }

    /// Applies the batch of a committed entry of `term`, unless it was executed in another term or on another state.
    /// `resolved` has the values of [`SharedLayers::resolve_deltas`].
    pub fn apply(&mut self, term: u64, batch: &Batch, resolved: Pairs) -> bool {
        if !self.is_next(term, batch) {
            return false;
        }
        self.pins.before_apply(batch, &self.committed);
        if self.has_proposed(term, batch) {
            self.speculation.proposed.move_to(&mut self.committed, self.cache.bytes_max());
        } else {
            let changes = batch.changes().chain(resolved.iter().map(|(key, value)| (&key[..], &value[..])));
            self.committed.extend(changes.map(|(key, value)| Entry::new(key, value)));
        }
        self.committed.log_bytes += Batch::OVERHEAD_BYTES + batch.bytes();
        self.header = batch.header;
        for hash in &batch.created {
            if self.created.len() == self.created_max {
                self.created.pop_front();
            }
            self.created.push_back(*hash);
        }
        self.speculation.created.drain(..batch.created.len().min(self.speculation.created.len()));
        if !self.is_leading(term) {
            self.end_term();
        }
        true
    }
}

impl SharedLayers {
    /// The values that [`Layers::apply`] needs besides the batch. [`PageError::Missing`] stands for a wrong base.
    pub fn resolve_deltas(&self, term: u64, batch: &Batch) -> Vec<(Bytes, PageResult<Bytes>)> {
        let layers = self.lock();
        if !layers.is_next(term, batch) || layers.has_proposed(term, batch) {
            return vec![];
        }
        drop(layers);
        let resolve = |key, delta| {
            let base = self.lock().get_committed(HashedKey::new(key))?;
            allowance::spend(base.len() / BYTES_PER_WORK_UNIT)?;
            delta::apply(&base, delta).ok_or(PageError::Missing)
        };
        strings::pairs(&batch.deltas).map(|(key, delta)| (batch.deltas.slice_ref(key), resolve(key, delta))).collect()
    }
}
