//! The TTLs of hash fields. A hash has a second tree only while one of its fields has a TTL:
//!
//! | key | value |
//! |---|---|
//! | 0, expiry time, field | |
//! | 1, hash of the field, field | expiry time |
//!
//! If every field has a TTL, the key is stored with the expiry of its last field, so that listings and reaping need not
//! know about fields. The root's summary has the first and last expiry of a field, and the key's own.

use super::page::{join_numbers, split_numbers};
use super::root::{EXPIRING_HASH, Index, PAGED, Parts};
use super::tree::Place;
use super::typed::member_key;
use super::{Collection, Kind, PageError, PageResult};
use crate::allowance;

/// The work units of changing a field's TTL.
const CHANGE_COST: usize = 128;

/// When the first field of a stored hash expires.
pub fn first_field_expiry(value: &[u8]) -> Option<u64> {
    let parts = value.first().filter(|code| *code & !PAGED == EXPIRING_HASH).and_then(|_| Parts::of(value).ok())?;
    split_numbers(parts.summary).ok().map(|([first_ms], _)| first_ms)
}

impl Collection {
    pub fn has_expiring_fields(&self) -> bool {
        self.kind() == Kind::Hash && self.is_extended()
    }

    pub fn has_expired_fields(&self, now_ms: u64) -> bool {
        self.has_expiring_fields() && self.summary() <= [now_ms]
    }

    pub fn field_expiry(&self, field: &[u8]) -> PageResult<Option<u64>> {
        let found = if self.has_expiring_fields() { self.search(Index::Second, &field_key(field))?.1 } else { None };
        found.map(|value| split_numbers(value).map(|([at_ms], _)| at_ms)).transpose()
    }

    /// The field must exist, in a hash that is not mergeable.
    pub fn set_field_expiry(&mut self, field: &[u8], at_ms: Option<u64>) -> PageResult<()> {
        let old_ms = self.field_expiry(field)?;
        if old_ms == at_ms {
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
        (self.has_expiring_fields() && self.expiring_len() == self.len()).then(|| self.summary())
    }

    fn expiring_len(&self) -> usize {
        self.trees[Index::Second as usize].len() / 2
    }

    /// By position in the order of expiry.
    fn expiring_field(&self, position: usize) -> PageResult<(u64, &[u8])> {
        let key = self.decode_items(Index::Second, position..position + 1, |item| Ok(item.key))?.pop();
        let (at_ms, field) = key.and_then(|key| key.get(1..)?.split_first_chunk()).ok_or(PageError::Corrupt)?;
        Ok((u64::from_be_bytes(*at_ms), field))
    }
}

fn time_key(at_ms: u64, field: &[u8]) -> Vec<u8> {
    [&[0][..], &at_ms.to_be_bytes(), field].concat()
}

fn field_key(field: &[u8]) -> Vec<u8> {
    [&[1][..], &member_key(field)].concat()
}
