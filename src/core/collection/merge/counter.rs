//! Counters: strings that increments have written. Readers see only their decimal value.

use bytes::Bytes;

use super::entry::{self, Effect, Entry, Update};
use super::header::{self, DataType, Element, Head, Header};
use super::{Stamp, TtlRegister, TtlWrite, Writer, find};
use crate::version::{Object, Payload, Sibling, Timestamp};

/// The entries behind a string.
#[derive(Clone, Debug)]
pub struct Counter {
    created: Timestamp,
    entries: Vec<Entry>,
    /// The value of a plain string that the counter starts from, and its timestamp. It becomes an entry when written.
    assignment: Option<(Bytes, Timestamp)>,
    ttl: TtlRegister,
}

impl Counter {
    /// The object's live counter, with the string that a concurrent command assigned. A plain string alone gives a
    /// counter that has no entries yet.
    pub fn of(object: &Object, now_ms: u64) -> Option<Counter> {
        let Some((_, value)) = find(object).filter(|(sibling, _)| !sibling.is_deleted(now_ms)) else {
            return Counter::of_string(object.readable(now_ms).max_by_key(|s| (s.time, s.dot))?);
        };
        // A counter has no trees, so most collections are ruled out without decoding.
        header::body_of(value).ok().filter(|body| body.is_empty())?;
        let header = Header::decode(value).ok()?;
        let string = object.newest_command().filter(|s| !s.is_deleted(now_ms)).and_then(Counter::of_string);
        let string_ttl = TtlWrite::concurrent_in(object);
        let (shown, ttl) = (header.shown_with(string_ttl), TtlRegister::new(&header, DataType::Counter, string_ttl));
        let entries = header.inline.into_iter().filter(|e| shown.includes(e)).map(|element| element.entry).collect();
        Some(Counter { created: shown.created, entries, assignment: string.and_then(|string| string.assignment), ttl })
    }

    /// A counter without entries, if the sibling is a plain string.
    pub fn of_string(sibling: &Sibling) -> Option<Counter> {
        let Payload::Value(value) = &sibling.payload else { return None };
        let ttl = TtlRegister::new(&Header::default(), DataType::Counter, Some(TtlWrite::of_string(sibling)?));
        Some(Counter { ttl, ..Counter::starting_from(Some(value.clone()), sibling.time & !0xff) })
    }

    /// For a key that is absent, or whose string is not stored yet.
    fn starting_from(value: Option<Bytes>, time: Timestamp) -> Counter {
        let mut ttl = TtlRegister::default();
        if value.is_some() {
            ttl.mark_written();
        }
        Counter { created: time, entries: vec![], assignment: value.map(|value| (value, time)), ttl }
    }

    pub fn ttl_register(&mut self) -> &mut TtlRegister {
        &mut self.ttl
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

    /// Makes a plain integer a counter. Storing it as a string again would discard older concurrent increments.
    pub fn on_ttl_change(&mut self, writer: Writer) {
        if writer.creates && self.assignment.as_ref().is_some_and(|(value, _)| entry::integer(value).is_some()) {
            self.adopt_assignment(writer.stamp);
        }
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
        let ttl_writes = Some(self.ttl.commit(stamp.dot, data_type, expires_ms));
        Header { heads, ttl_writes, actors: vec![], inline: inline.collect() }.encode(&[], false)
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
