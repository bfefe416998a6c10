//! The TTLs of hash fields. A hash has a second tree only while one of its fields has a TTL:
//!
//! | key | value |
//! |---|---|
//! | 0, expiry time, field | |
//! | 1, hash of the field, field | expiry time |
//!
//! If every field has a TTL, the key is stored with the expiry of its last field, so that listings and reaping need not
//! know about fields. The root's summary has the first and last expiry of a field, and the key's own.

use std::ops::Range;

use super::garbage::visible_runs;
use super::page::{join_numbers, split_numbers};
use super::root::Index;
use super::tree::Place;
use super::typed::{Member, member_key, name_of};
use super::{Collection, Kind, PageError, PageResult};
use crate::allowance;

/// The work units of changing a field's TTL.
const CHANGE_COST: usize = 128;

/// The expired fields that a hash in memory treats as absent.
#[derive(Clone, Copy, Default)]
pub(super) struct HiddenFields {
    until_ms: u64,
    pub len: usize,
}

pub(super) fn first_expiry_ms(summary: &[u8]) -> Option<u64> {
    split_numbers(summary).ok().map(|([first_ms], _)| first_ms)
}

impl Collection {
    pub fn has_expiring_fields(&self) -> bool {
        self.kind() == Kind::Hash && self.is_extended()
    }

    pub fn has_expired_fields(&self, now_ms: u64) -> bool {
        self.has_expiring_fields() && self.summary() <= [now_ms]
    }

    /// Makes all operations treat the fields that have expired by `now_ms` as absent, at the cost of one search.
    pub fn hide_expired_fields(&mut self, now_ms: u64) -> PageResult<()> {
        if self.has_expired_fields(now_ms) {
            let (len, _) = self.search(Index::Second, &time_key(now_ms.saturating_add(1), &[]))?;
            self.hidden = HiddenFields { until_ms: now_ms, len };
        }
        Ok(())
    }

    /// Undoes [`Collection::hide_expired_fields`] before the hash is stored. Without a live field it becomes empty.
    pub fn unhide_expired_fields(&mut self) {
        if self.hidden.len > 0 && self.is_empty() {
            self.trees = vec![Default::default()];
        }
        self.hidden = HiddenFields::default();
    }

    pub(super) fn is_hidden(&self, field: &[u8]) -> PageResult<bool> {
        Ok(self.hidden.len > 0 && self.field_expiry(field)?.is_some_and(|at_ms| at_ms <= self.hidden.until_ms))
    }

    /// A new field must not inherit the TTL or the insertion number of an expired one.
    pub(super) fn remove_if_hidden(&mut self, field: &[u8]) -> PageResult<()> {
        if self.is_hidden(field)? {
            self.set_field_expiry(field, None)?;
            self.remove_key(Index::Elements, &member_key(field))?;
            self.hidden.len -= 1;
        }
        Ok(())
    }

    /// By position among the fields that are not hidden: first those without a TTL, then the others by expiry.
    pub(super) fn live_fields(&self, range: Range<usize>) -> PageResult<Vec<Member<'_>>> {
        let (stored, expiring) = (self.stored_len(), self.expiring_len());
        let (persistent, mut fields) = (stored.saturating_sub(expiring), self.new_list(range.len())?);
        // The second half of the second tree has the same order as the fields.
        let mut runs = visible_runs(0..stored, range.clone(), |position| {
            if position == stored {
                return Ok(persistent);
            }
            let key = field_key(name_of(self.key_at(Index::Elements, position)?));
            Ok((position + expiring).saturating_sub(self.search(Index::Second, &key)?.0))
        })?;
        for rank in range.start.max(persistent)..range.end.min(self.len()) {
            let (_, field) = self.expiring_field(self.hidden.len + rank - persistent)?;
            let (position, _) = self.search(Index::Elements, &member_key(field))?;
            runs.push(position..position + 1);
        }
        for run in runs {
            fields.extend(self.decode_items(Index::Elements, run, |item| Ok(Member(item)))?);
        }
        Ok(fields)
    }

    pub fn field_expiry(&self, field: &[u8]) -> PageResult<Option<u64>> {
        let found = if self.has_expiring_fields() { self.get(Index::Second, &field_key(field))? } else { None };
        found.map(|value| split_numbers(value).map(|([at_ms], _)| at_ms)).transpose()
    }

    /// The field must exist, in a hash that is not mergeable.
    pub fn set_field_expiry(&mut self, field: &[u8], at_ms: Option<u64>) -> PageResult<()> {
        let old_ms = self.field_expiry(field)?;
        if old_ms == at_ms {
            // As in Redis, setting the same TTL again counts as a write.
            self.is_modified |= at_ms.is_some();
            return Ok(());
        }
        allowance::spend(CHANGE_COST)?;
        self.trees.resize_with(2, Default::default);
        old_ms.into_iter().try_for_each(|old_ms| self.remove_key(Index::Second, &time_key(old_ms, field)))?;
        match at_ms {
            None => self.remove_key(Index::Second, &field_key(field))?,
            Some(at_ms) => {
                self.put(Index::Second, Place::Sorted, &time_key(at_ms, field), &[])?;
                self.put(Index::Second, Place::Sorted, &field_key(field), &join_numbers(&[at_ms], &[]))?;
            }
        }
        match self.expiring_len().checked_sub(1) {
            None => self.trees.truncate(1),
            Some(last) => {
                let [_, _, own_ms] = self.summary();
                self.set_summary(&[self.expiring_field(0)?.0, self.expiring_field(last)?.0, own_ms]);
            }
        }
        Ok(())
    }

    pub fn remove_expired_fields(&mut self, now_ms: u64, count_max: usize) -> PageResult<()> {
        for _ in 0..count_max {
            if !self.has_expired_fields(now_ms) {
                break;
            }
            let field = self.expiring_field(0)?.1.to_vec();
            if !self.remove_member(&field)? {
                return Err(PageError::Corrupt);
            }
        }
        Ok(())
    }

    /// Records the key's own expiry, and returns the one to store the key with.
    pub fn stored_expiry(&mut self, own_ms: Option<u64>) -> Option<u64> {
        let Some([first_ms, last_ms, _]) = self.summary_if_all_expire() else { return own_ms };
        self.set_summary(&[first_ms, last_ms, own_ms.unwrap_or(0)]);
        Some(own_ms.map_or(last_ms, |own_ms| own_ms.min(last_ms)))
    }

    /// The inverse of [`Collection::stored_expiry`]. Needs only the root.
    pub fn own_expiry(&self, stored_ms: Option<u64>) -> Option<u64> {
        match self.summary_if_all_expire() {
            Some([_, last_ms, own_ms]) if stored_ms == Some(last_ms) => (own_ms > 0).then_some(own_ms),
            _ => stored_ms,
        }
    }

    fn summary_if_all_expire(&self) -> Option<[u64; 3]> {
        (self.has_expiring_fields() && self.expiring_len() == self.stored_len()).then(|| self.summary())
    }

    fn expiring_len(&self) -> usize {
        self.trees[Index::Second as usize].len() / 2
    }

    /// By position in the order of expiry.
    fn expiring_field(&self, position: usize) -> PageResult<(u64, &[u8])> {
        let key = self.key_at(Index::Second, position)?;
        let (at_ms, field) = key.get(1..).and_then(<[u8]>::split_first_chunk).ok_or(PageError::Corrupt)?;
        Ok((u64::from_be_bytes(*at_ms), field))
    }
}

fn time_key(at_ms: u64, field: &[u8]) -> Vec<u8> {
    [&[0][..], &at_ms.to_be_bytes(), field].concat()
}

fn field_key(field: &[u8]) -> Vec<u8> {
    [&[1][..], &member_key(field)].concat()
}
