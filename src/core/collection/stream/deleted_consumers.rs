//! Deletes consumers. The pending entries of one lie among those of the others, so each takes a removal of its own. If
//! there are many, the consumer is only marked as deleted, which makes them [garbage](crate::collection::garbage).
//!
//! While a stream has such marks, its summary has a sixth number: the time from which the cleanup is due.

use std::ops::{Range, RangeInclusive};

use super::{CONSUMERS, Consumer, Group, PENDING_COST, StreamId, pending_prefix, take};
use crate::allowance;
use crate::collection::garbage::visible_runs;
use crate::collection::page::{join_numbers, split_numbers};
use crate::collection::root::Index;
use crate::collection::tree::Place;
use crate::collection::{Collection, End, Kind, PageResult};

/// Starts the key of a mark. No group has this number.
const DELETED: u64 = u64::MAX;
/// A consumer with up to this many pending entries needs no mark. Each mark slows down listings of its group.
const REMOVED_AT_ONCE_MAX: usize = 256;

pub fn cleanup_due_ms(summary: &[u8]) -> Option<u64> {
    split_numbers::<6>(summary).ok().map(|([.., due_ms], _)| due_ms)
}

fn mark(group: u64, consumer: u64) -> Vec<u8> {
    join_numbers(&[DELETED, group, consumer], &[])
}

impl Collection {
    /// Returns the number of its pending entries, which are removed or become garbage.
    pub fn discard_consumer(&mut self, group: &Group, consumer: &Consumer, now_ms: u64) -> PageResult<usize> {
        let pending = self.pending_len(group, Some(consumer))?;
        if !self.remove_owned(group.number, consumer.number, REMOVED_AT_ONCE_MAX)? {
            self.put(Index::Second, Place::Sorted, &mark(group.number, consumer.number), &[])?;
            self.set_stream_summary(self.stream_header(), Some(now_ms + 1));
        }
        self.remove_key(Index::Second, &group.key(CONSUMERS, &consumer.name)).map(|()| pending)
    }

    pub(in crate::collection) fn has_deleted_consumers(&self) -> bool {
        self.kind() == Kind::Stream && cleanup_due_ms(&self.summary).is_some()
    }

    /// Removes up to `count_max` pending entries of the first deleted consumer.
    pub(in crate::collection) fn clean_up_consumer(&mut self, count_max: usize) -> PageResult<()> {
        let marks = self.prefix_positions(join_numbers(&[DELETED], &[]))?;
        let ([_, group, consumer], _) = split_numbers(self.key_at(Index::Second, marks.start)?)?;
        if self.remove_owned(group, consumer, count_max)? {
            self.remove_key(Index::Second, &mark(group, consumer))?;
            if marks.len() == 1 {
                self.set_stream_summary(self.stream_header(), None);
            }
        }
        Ok(())
    }

    /// Removes up to `count_max` pending entries of a consumer. Returns whether none is left.
    fn remove_owned(&mut self, group: u64, consumer: u64, count_max: usize) -> PageResult<bool> {
        let owned = self.prefix_positions(pending_prefix(group, Some(consumer)))?;
        let (is_last, removed) = (owned.len() <= count_max, take(owned, End::Front, count_max));
        allowance::spend(PENDING_COST * removed.len())?;
        let ids = self.decode_items(Index::Second, removed.clone(), |item| StreamId::from_key(item.key))?;
        self.remove(Index::Second, removed)?;
        let prefix = pending_prefix(group, None);
        ids.into_iter().try_for_each(|id| self.remove_key(Index::Second, &id.key(&prefix)))?;
        Ok(is_last)
    }

    pub(super) fn is_consumer_deleted(&self, group: &Group, consumer: u64) -> PageResult<bool> {
        Ok(self.has_deleted_consumers() && self.search(Index::Second, &mark(group.number, consumer))?.1.is_some())
    }

    pub(super) fn deleted_consumers(&self, group: &Group) -> PageResult<Vec<u64>> {
        if !self.has_deleted_consumers() {
            return Ok(vec![]);
        }
        let marks = self.prefix_positions(join_numbers(&[DELETED, group.number], &[]))?;
        self.decode_items(Index::Second, marks, |item| split_numbers(item.key).map(|([_, _, consumer], _)| consumer))
    }

    /// The positions of up to `count` pending entries at one end of the range, without those of deleted consumers.
    pub(super) fn pending_runs(
        &self,
        group: &Group,
        ids: RangeInclusive<StreamId>,
        end: End,
        count: usize,
    ) -> PageResult<Vec<Range<usize>>> {
        let positions = self.id_positions(Index::Second, &pending_prefix(group.number, None), ids.clone())?;
        let deleted = self.deleted_consumers(group)?;
        let rank = |position: usize| -> PageResult<usize> {
            let mut visible = position - positions.start;
            if visible > 0 && !deleted.is_empty() {
                allowance::spend(PENDING_COST * deleted.len())?;
                let last = StreamId::from_key(self.key_at(Index::Second, position - 1)?)?;
                for consumer in &deleted {
                    let prefix = pending_prefix(group.number, Some(*consumer));
                    let owned = self.id_positions(Index::Second, &prefix, *ids.start()..=last)?;
                    visible = visible.saturating_sub(owned.len());
                }
            }
            Ok(visible)
        };
        visible_runs(positions.clone(), take(0..rank(positions.end)?, end, count), rank)
    }
}
