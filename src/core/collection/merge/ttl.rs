//! The TTL of a mergeable value: a multi-value register, of which the longest value counts.
//!
//! A command that sets or clears the TTL replaces the [`TtlWrite`]s that it has seen with its own. Other commands copy
//! them unchanged, and so cannot undo a concurrent `EXPIRE`. `Header::shown` derives the key's expiry from them.

use super::Stamp;
use super::entry::{Effect, Entry};
use super::header::{DataType, Element, Header};
use crate::collection::page::{Reader, put_number};
use crate::collection::{self, PageResult};
use crate::mutant;
use crate::version::{Dot, Object, Payload, Sibling, Timestamp};

/// A write that set or cleared the TTL.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct TtlWrite {
    pub dot: Dot,
    pub data_type: DataType,
    pub expires_ms: Option<u64>,
    /// If it is the command that stored a counter's string, its timestamp. A newer such command replaces it unseen.
    pub command_time: Option<Timestamp>,
}

impl TtlWrite {
    /// The write of a string also sets the TTL of the counter that starts from it.
    pub fn of_string(sibling: &Sibling) -> Option<TtlWrite> {
        if sibling.payload == Payload::Tombstone || collection::value_of(sibling).is_some() {
            return None;
        }
        let expires_ms = if sibling.is_stripped() { Some(sibling.stripped_deadline_ms()?) } else { sibling.expires_ms };
        let command_time = sibling.is_command().then_some(sibling.time);
        Some(TtlWrite { dot: sibling.dot, data_type: DataType::Counter, expires_ms, command_time })
    }

    /// Of the string that is concurrent with the object's mergeable value.
    pub fn concurrent_in(object: &Object) -> Option<TtlWrite> {
        object.newest_command().and_then(TtlWrite::of_string)
    }

    /// The stored form, which changes no value: a counter's total of zero. Unlike a counter's own entries, it has a
    /// key.
    pub fn to_element(self) -> Element {
        let mut key = vec![self.data_type.code()];
        put_number(&mut key, self.expires_ms.map_or(0, |at| at.saturating_add(1)));
        put_number(&mut key, self.command_time.unwrap_or(0));
        let entry = Entry { stamp: Stamp { time: 0, dot: self.dot }, effect: Effect::Total(0) };
        Element { data_type: DataType::Counter, key: key.into(), entry }
    }

    pub fn from_element(element: &Element) -> PageResult<Option<TtlWrite>> {
        if element.data_type != DataType::Counter || element.key.is_empty() {
            return Ok(None);
        }
        let from = &mut Reader(&element.key);
        let (data_type, expires_ms) = (DataType::read(from)?, from.number()?.checked_sub(1));
        let command_time = Some(from.number()?).filter(|time| *time > 0);
        Ok(Some(TtlWrite { dot: element.entry.stamp.dot, data_type, expires_ms, command_time }))
    }
}

/// The latest of some expiry times, if there are any. No expiry is the latest.
pub(super) fn longest(expiries: impl Iterator<Item = Option<u64>>) -> Option<Option<u64>> {
    expiries.max_by_key(|at| (at.is_none(), *at))
}

/// The register while commands change a value.
#[derive(Clone, Default, Debug)]
pub struct TtlRegister {
    writes: Vec<TtlWrite>,
    is_written: bool,
}

impl TtlRegister {
    pub(super) fn new(header: &Header, data_type: DataType, string: Option<TtlWrite>) -> TtlRegister {
        let stored = header.ttl_writes.iter().flatten().copied();
        let mut writes = Vec::from_iter(stored.chain(string).filter(|write| write.data_type == data_type));
        writes.sort_unstable();
        writes.dedup();
        TtlRegister { writes, is_written: false }
    }

    /// Records that a command has set or cleared the TTL.
    pub fn mark_written(&mut self) {
        self.is_written = true;
    }

    /// What the write `dot` stores. It gives the value the expiry `expires_ms`.
    pub(super) fn commit(&mut self, dot: Dot, data_type: DataType, expires_ms: Option<u64>) -> Vec<TtlWrite> {
        if std::mem::take(&mut self.is_written) || mutant!(EveryWriteSetsTtl) {
            self.writes = vec![TtlWrite { dot, data_type, expires_ms, command_time: None }];
        }
        // The expiry differs if a write has outlived the deadline.
        if longest(self.writes.iter().map(|write| write.expires_ms)) != Some(expires_ms) {
            self.writes.clear();
        }
        self.writes.clone()
    }
}
