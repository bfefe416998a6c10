//! Counters: strings that increments have written. Readers see only their decimal value.

use bytes::Bytes;

use super::entry::{self, Effect, Entry, Update};
use super::header::{self, DataType, Element, Head, Header};
use super::{Stamp, Writer, find};
use crate::collection;
use crate::version::{Object, Payload, Timestamp};

/// The entries behind a string.
#[derive(Clone, Debug)]
pub struct Counter {
    created: Timestamp,
    entries: Vec<Entry>,
    /// The value of a plain string that the counter starts from, and its timestamp. It becomes an entry when written.
    assignment: Option<(Bytes, Timestamp)>,
}

impl Counter {
    /// The object's live counter, with the string that a concurrent command assigned. A plain string alone gives a
    /// counter that has no entries yet.
    pub fn of(object: &Object, now_ms: u64) -> Option<Counter> {
        let command = object.newest_command().filter(|s| !s.is_deleted(now_ms) && collection::value_of(s).is_none());
        let assignment = command.and_then(|sibling| match &sibling.payload {
            Payload::Value(value) => Some((value.clone(), sibling.time & !0xff)),
            Payload::Tombstone => None,
        });
        let Some((_, value)) = find(object).filter(|(sibling, _)| !sibling.is_deleted(now_ms)) else {
            return assignment.map(|(value, time)| Counter::starting_from(Some(value), time));
        };
        // A counter has no trees, so most collections are ruled out without decoding.
        header::body_of(value).ok().filter(|body| body.is_empty())?;
        let header = Header::decode(value).ok()?;
        let shown = header.shown();
        let entries = header.inline.into_iter().filter(|e| shown.includes(e)).map(|element| element.entry).collect();
        Some(Counter { created: shown.created, entries, assignment })
    }

    fn starting_from(value: Option<Bytes>, time: Timestamp) -> Counter {
        Counter { created: time, entries: vec![], assignment: value.map(|value| (value, time)) }
    }

    /// The counter after an increment of the string `value`, whose counter is `before`. `None` if the result is a
    /// plain string.
    pub fn incremented(before: Option<Counter>, value: Option<&Bytes>, amount: i64, writer: Writer) -> Option<Counter> {
        let mut counter = before.unwrap_or_else(|| Counter::starting_from(value.cloned(), writer.stamp.time));
        if !writer.creates && !counter.has_entries() {
            return None;
        }
        counter.adopt_assignment(writer.stamp);
        counter.entries = Update::Increment(amount).apply(counter.entries, writer.stamp, &[]);
        Some(counter)
    }

    /// False for a plain string.
    pub fn has_entries(&self) -> bool {
        !self.entries.is_empty()
    }

    pub fn value(mut self) -> Bytes {
        self.adopt_assignment(Stamp::NONE);
        entry::text(&self.entries)
    }

    /// The value of the write `stamp`. Afterwards the counter is what that write stores.
    pub fn encode(&mut self, stamp: Stamp, expires_ms: Option<u64>) -> Bytes {
        self.adopt_assignment(stamp);
        let data_type = DataType::Counter;
        let inline = self.entries.iter().map(|entry| Element { data_type, key: Bytes::new(), entry: entry.clone() });
        let heads = vec![Head { stamp, data_type, created: self.created, expires_ms }];
        Header { heads, actors: vec![], inline: inline.collect() }.encode(&[], false)
    }

    /// The entry keeps the string's timestamp, so that it does not outrank a later assignment on another replica.
    fn adopt_assignment(&mut self, write: Stamp) {
        let Some((value, time)) = self.assignment.take() else { return };
        let value = Bytes::copy_from_slice(&value);
        self.entries.push(Entry { stamp: Stamp { time, ..write }, effect: Effect::Assign(value) });
        self.entries.sort();
        self.created = self.created.min(time);
    }

    /// Roughly its size in memory.
    pub fn bytes(&self) -> usize {
        size_of_val(&self.entries[..])
    }
}
