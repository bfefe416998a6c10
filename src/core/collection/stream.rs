//! Streams. The first tree holds the entries by ID, and the second the consumer groups:
//!
//! | key | value |
//! |---|---|
//! | 0, group name | group number, last delivered ID, entries read plus 1 |
//! | group number, `c`, consumer name | consumer number, time last seen, time of the last delivery or 0 |
//! | group number, `p`, entry ID | delivery time, deliveries, consumer number, consumer name |
//! | group number, `q`, consumer number, entry ID | |
//! | 2^64 - 1, group number, consumer number | empty; marks a deleted consumer whose pending entries are still stored |
//!
//! The trees count their items, so the number of consumers or pending entries takes two searches.
//!
//! The entries that `XNACK` has released belong to a consumer with an empty name, and have the delivery time 0.

mod deleted_consumers;
mod idempotency;

use std::fmt;
use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub(super) use self::deleted_consumers::cleanup_due_ms;
pub use self::idempotency::{Idempotency, IdempotencySettings, TrackedMessage};
use super::page::{Item, Reader, join_numbers, put_string, split_numbers};
use super::root::Index;
use super::tree::Place;
use super::{Collection, End, Kind, PageError, PageResult};
use crate::allowance::{self, BYTES_PER_WORK_UNIT};

const GROUPS: u8 = 0;
const CONSUMERS: u8 = b'c';
const PENDING: u8 = b'p';
const OWNED: u8 = b'q';

/// The work units of changing a pending entry.
const PENDING_COST: usize = 128;

/// The ID of a stream entry: milliseconds, and a sequence number within them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct StreamId(pub u64, pub u64);

impl StreamId {
    /// `0-0`, which no entry has.
    pub const MIN: StreamId = StreamId(0, 0);
    /// The highest possible ID.
    pub const MAX: StreamId = StreamId(u64::MAX, u64::MAX);

    /// The ID that is `steps` higher, unless that is out of range.
    pub fn checked_add(self, steps: i64) -> Option<StreamId> {
        self.to_number().checked_add_signed(steps.into()).map(StreamId::from_number)
    }

    fn to_number(self) -> u128 {
        u128::from(self.0) << 64 | u128::from(self.1)
    }

    fn from_number(number: u128) -> StreamId {
        StreamId((number >> 64) as u64, number as u64)
    }

    fn key(self, prefix: &[u8]) -> Vec<u8> {
        [prefix, &self.to_number().to_be_bytes()].concat()
    }

    fn from_key(key: &[u8]) -> PageResult<StreamId> {
        key.last_chunk().map(|id| StreamId::from_number(u128::from_be_bytes(*id))).ok_or(PageError::Corrupt)
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "{}-{}", self.0, self.1)
    }
}

pub const ALL_IDS: RangeInclusive<StreamId> = StreamId::MIN..=StreamId::MAX;

/// An entry's ID, and its fields and values in turn.
pub type StreamEntry = (StreamId, Vec<Bytes>);

/// What a stream remembers of entries that it may no longer have.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StreamHeader {
    /// New entries must have a higher ID.
    pub last_id: StreamId,
    /// The highest ID that `XDEL` has removed.
    pub max_deleted_id: StreamId,
    /// The number of entries that were ever added.
    pub entries_added: u64,
}

pub struct Group {
    number: u64,
    pub name: Bytes,
    pub last_id: StreamId,
    pub entries_read: Option<u64>,
}

pub struct Consumer {
    number: u64,
    pub name: Bytes,
    /// When it last tried to read or claim.
    pub seen_ms: u64,
    /// When it last received an entry to acknowledge.
    pub active_ms: Option<u64>,
}

/// An entry that was delivered and not yet acknowledged.
pub struct Pending {
    consumer_number: u64,
    pub consumer: Bytes,
    pub id: StreamId,
    pub delivered_ms: u64,
    pub deliveries: u64,
}

impl Group {
    fn decode(Item { key, value }: Item) -> PageResult<Group> {
        let ([number, ms, sequence, read], _) = split_numbers(value)?;
        let name = Bytes::copy_from_slice(key.get(1..).unwrap_or_default());
        Ok(Group { number, name, last_id: StreamId(ms, sequence), entries_read: read.checked_sub(1) })
    }

    fn key(&self, section: u8, rest: &[u8]) -> Vec<u8> {
        join_numbers(&[self.number, section.into()], rest)
    }
}

/// The prefix of a group's pending entries, or of the index of those that one consumer owns.
fn pending_prefix(group: u64, consumer: Option<u64>) -> Vec<u8> {
    match consumer {
        None => join_numbers(&[group, PENDING.into()], &[]),
        Some(consumer) => join_numbers(&[group, OWNED.into(), consumer], &[]),
    }
}

impl Consumer {
    fn decode(Item { key, value }: Item) -> PageResult<Consumer> {
        let (([number, seen_ms], rest), ([_, _], name)) = (split_numbers(value)?, split_numbers(key)?);
        // Release 0.1.3 stores one time, and sets it on each delivery.
        let active_ms = split_numbers(rest).map_or(Some(seen_ms), |([at_ms], _)| (at_ms > 0).then_some(at_ms));
        Ok(Consumer { number, name: Bytes::copy_from_slice(name), seen_ms, active_ms })
    }

    /// Whether it exists only to hold released entries.
    pub fn is_placeholder(&self) -> bool {
        self.name.is_empty() && self.seen_ms == 0
    }

    pub fn delivery(&self, id: StreamId, delivered_ms: u64, deliveries: u64) -> Pending {
        Pending { consumer_number: self.number, consumer: self.name.clone(), id, delivered_ms, deliveries }
    }
}

impl Pending {
    pub fn is_released(&self) -> bool {
        self.consumer.is_empty() && self.delivered_ms == 0
    }

    fn decode(Item { key, value }: Item) -> PageResult<Pending> {
        let ([delivered_ms, deliveries, consumer_number], name) = split_numbers(value)?;
        let (id, consumer) = (StreamId::from_key(key)?, Bytes::copy_from_slice(name));
        Ok(Pending { consumer_number, consumer, id, delivered_ms, deliveries })
    }
}

/// Entries.
impl Collection {
    pub(super) fn from_entries(entries: &[StreamEntry]) -> Collection {
        let items = Vec::from_iter(entries.iter().map(|(id, words)| (id.key(&[]), encode_words(words))));
        let mut stream = Collection::new(Kind::Stream);
        stream.replace_tree(Index::Elements, items.iter().map(|(key, value)| Item { key, value }));
        stream
    }

    /// Needs only the root.
    pub fn stream_header(&self) -> StreamHeader {
        let [last_ms, last_sequence, deleted_ms, deleted_sequence, entries_added] = self.summary();
        let (last_id, max_deleted_id) = (StreamId(last_ms, last_sequence), StreamId(deleted_ms, deleted_sequence));
        StreamHeader { last_id, max_deleted_id, entries_added }
    }

    pub fn set_stream_header(&mut self, header: StreamHeader) {
        self.set_stream_summary(header, cleanup_due_ms(&self.summary));
    }

    fn set_stream_summary(&mut self, header: StreamHeader, cleanup_ms: Option<u64>) {
        let StreamHeader { last_id, max_deleted_id: deleted, entries_added } = header;
        let numbers = [last_id.0, last_id.1, deleted.0, deleted.1, entries_added, cleanup_ms.unwrap_or(0)];
        self.set_summary(&numbers[..numbers.len() - usize::from(cleanup_ms.is_none())]);
    }

    /// `id` must be higher than [`StreamHeader::last_id`].
    pub fn append_entry(&mut self, id: StreamId, words: &[Bytes]) -> PageResult<()> {
        let header = self.stream_header();
        let entries_added = header.entries_added.wrapping_add(1);
        self.set_stream_header(StreamHeader { last_id: id, entries_added, ..header });
        self.put(Index::Elements, Place::Sorted, &id.key(&[]), &encode_words(words))
    }

    pub fn entry_positions(&self, ids: RangeInclusive<StreamId>) -> PageResult<Range<usize>> {
        self.id_positions(Index::Elements, &[], ids)
    }

    pub fn entry_id(&self, position: usize) -> PageResult<Option<StreamId>> {
        Ok(self.decode_items(Index::Elements, position..position + 1, |item| StreamId::from_key(item.key))?.pop())
    }

    /// Up to `count` entries, starting at one end of the range.
    pub fn entries(&self, ids: RangeInclusive<StreamId>, from: End, count: usize) -> PageResult<Vec<StreamEntry>> {
        let positions = take(self.entry_positions(ids)?, from, count);
        let (mut entries, mut listed) = (self.new_list(positions.len())?, 0);
        for Item { key, value } in self.decode_items(Index::Elements, positions, Ok)? {
            // A command may ask for the same large entry many times.
            allowance::spend(value.len() / BYTES_PER_WORK_UNIT)?;
            let value = Bytes::copy_from_slice(value);
            let (mut reader, mut words) = (Reader(&value), vec![]);
            while !reader.is_empty() {
                words.push(value.slice_ref(reader.string()?));
            }
            listed += 1 + words.len();
            self.check_listed(listed)?;
            entries.push((StreamId::from_key(key)?, words));
        }
        if from == End::Back {
            entries.reverse();
        }
        Ok(entries)
    }
}

/// Consumer groups.
impl Collection {
    pub fn group(&self, name: &[u8]) -> PageResult<Option<Group>> {
        self.find(&[&[GROUPS], name].concat(), Group::decode)
    }

    pub fn groups(&self) -> PageResult<Vec<Group>> {
        self.decode_items(Index::Second, self.prefix_positions(vec![GROUPS])?, Group::decode)
    }

    pub fn groups_len(&self) -> PageResult<usize> {
        Ok(self.prefix_positions(vec![GROUPS])?.len())
    }

    /// The name must be unused.
    pub fn create_group(&mut self, name: &Bytes, last_id: StreamId, entries_read: Option<u64>) -> PageResult<Group> {
        let group = Group { number: self.next_serial(), name: name.clone(), last_id, entries_read };
        self.save_group(&group).map(|()| group)
    }

    pub fn save_group(&mut self, Group { number, name, last_id, entries_read }: &Group) -> PageResult<()> {
        let numbers = [*number, last_id.0, last_id.1, entries_read.map_or(0, |read| read.wrapping_add(1))];
        self.put(Index::Second, Place::Sorted, &[&[GROUPS], &name[..]].concat(), &join_numbers(&numbers, &[]))
    }

    pub fn remove_group(&mut self, group: &Group) -> PageResult<()> {
        self.remove(Index::Second, self.prefix_positions(join_numbers(&[group.number], &[]))?)?;
        self.remove_key(Index::Second, &[&[GROUPS], &group.name[..]].concat())
    }

    pub fn consumer(&self, group: &Group, name: &[u8]) -> PageResult<Option<Consumer>> {
        self.find(&group.key(CONSUMERS, name), Consumer::decode)
    }

    pub fn consumers(&self, group: &Group) -> PageResult<Vec<Consumer>> {
        self.decode_items(Index::Second, self.prefix_positions(group.key(CONSUMERS, &[]))?, Consumer::decode)
    }

    pub fn consumers_len(&self, group: &Group) -> PageResult<usize> {
        Ok(self.prefix_positions(group.key(CONSUMERS, &[]))?.len())
    }

    /// Sets when a consumer was last seen. Also returns whether that created it.
    pub fn touch_consumer(&mut self, group: &Group, name: &Bytes, seen_ms: u64) -> PageResult<(Consumer, bool)> {
        let known = self.consumer(group, name)?.map(|consumer| (consumer.number, consumer.active_ms));
        let (number, active_ms) = known.unwrap_or_else(|| (self.next_serial(), None));
        let consumer = Consumer { number, name: name.clone(), seen_ms, active_ms };
        self.save_consumer(group, &consumer).map(|()| (consumer, known.is_none()))
    }

    /// Records that the consumer received an entry when it was last seen.
    pub fn mark_active(&mut self, group: &Group, consumer: &mut Consumer) -> PageResult<()> {
        consumer.active_ms = Some(consumer.seen_ms);
        self.save_consumer(group, consumer)
    }

    fn save_consumer(&mut self, group: &Group, consumer: &Consumer) -> PageResult<()> {
        let value = join_numbers(&[consumer.number, consumer.seen_ms, consumer.active_ms.unwrap_or(0)], &[]);
        self.put(Index::Second, Place::Sorted, &group.key(CONSUMERS, &consumer.name), &value)
    }

    pub fn pending_len(&self, group: &Group, owner: Option<&Consumer>) -> PageResult<usize> {
        let stored = |consumer| self.prefix_positions(pending_prefix(group.number, consumer)).map(|all| all.len());
        if let Some(owner) = owner {
            return stored(Some(owner.number));
        }
        let deleted = self.deleted_consumers(group)?.into_iter().map(|consumer| stored(Some(consumer)));
        Ok(stored(None)?.saturating_sub(deleted.sum::<PageResult<usize>>()?))
    }

    /// Up to `count` pending entries at one end of the range, in ascending order.
    pub fn pending(
        &self,
        group: &Group,
        owner: Option<&Consumer>,
        ids: RangeInclusive<StreamId>,
        end: End,
        count: usize,
    ) -> PageResult<Vec<Pending>> {
        if let Some(owner) = owner {
            let positions = self.id_positions(Index::Second, &pending_prefix(group.number, Some(owner.number)), ids)?;
            return self.decode_items(Index::Second, take(positions, end, count), |item| {
                self.stored_pending(group, StreamId::from_key(item.key)?)?.ok_or(PageError::Corrupt)
            });
        }
        let mut found = vec![];
        for run in self.pending_runs(group, ids, end, count)? {
            found.extend(self.decode_items(Index::Second, run, Pending::decode)?);
        }
        Ok(found)
    }

    pub fn find_pending(&self, group: &Group, id: StreamId) -> PageResult<Option<Pending>> {
        let Some(pending) = self.stored_pending(group, id)? else { return Ok(None) };
        Ok((!self.is_consumer_deleted(group, pending.consumer_number)?).then_some(pending))
    }

    fn stored_pending(&self, group: &Group, id: StreamId) -> PageResult<Option<Pending>> {
        self.find(&id.key(&pending_prefix(group.number, None)), Pending::decode)
    }

    /// Replaces an earlier delivery of the same entry.
    pub fn set_pending(&mut self, group: &Group, pending: &Pending) -> PageResult<()> {
        let Pending { consumer_number, ref consumer, id, delivered_ms, deliveries } = *pending;
        self.remove_pending(group, id)?;
        let value = join_numbers(&[delivered_ms, deliveries, consumer_number], consumer);
        self.put(Index::Second, Place::Sorted, &id.key(&pending_prefix(group.number, None)), &value)?;
        self.put(Index::Second, Place::Sorted, &id.key(&pending_prefix(group.number, Some(consumer_number))), &[])
    }

    /// Returns whether the entry was pending.
    pub fn remove_pending(&mut self, group: &Group, id: StreamId) -> PageResult<bool> {
        allowance::spend(PENDING_COST)?;
        let Some(pending) = self.stored_pending(group, id)? else { return Ok(false) };
        self.remove_key(Index::Second, &id.key(&pending_prefix(group.number, Some(pending.consumer_number))))?;
        self.remove_key(Index::Second, &id.key(&pending_prefix(group.number, None)))?;
        Ok(!self.is_consumer_deleted(group, pending.consumer_number)?)
    }
}

impl Collection {
    fn next_serial(&mut self) -> u64 {
        self.serial = self.serial.wrapping_add(1);
        self.serial
    }

    fn find<T>(&self, key: &[u8], decode: fn(Item) -> PageResult<T>) -> PageResult<Option<T>> {
        self.get(Index::Second, key)?.map(|value| decode(Item { key, value })).transpose()
    }

    /// `prefix` ends with a number, whose last byte is below 0x80.
    fn prefix_positions(&self, mut prefix: Vec<u8>) -> PageResult<Range<usize>> {
        let (start, _) = self.search(Index::Second, &prefix)?;
        prefix.last_mut().into_iter().for_each(|last| *last += 1);
        Ok(start..self.search(Index::Second, &prefix)?.0)
    }

    fn id_positions(&self, index: Index, prefix: &[u8], ids: RangeInclusive<StreamId>) -> PageResult<Range<usize>> {
        let (start, _) = self.search(index, &ids.start().key(prefix))?;
        if prefix.is_empty() && *ids.end() == StreamId::MAX {
            return Ok(start..self.len());
        }
        let (end, found) = self.search(index, &ids.end().key(prefix))?;
        Ok(start..start.max(end + usize::from(found.is_some())))
    }
}

fn take(positions: Range<usize>, end: End, count: usize) -> Range<usize> {
    let count = count.min(positions.len());
    if end == End::Front { positions.start..positions.start + count } else { positions.end - count..positions.end }
}

fn encode_words(words: &[Bytes]) -> Vec<u8> {
    let mut out = Vec::with_capacity(words.iter().map(|word| word.len() + size_of::<u32>()).sum());
    words.iter().for_each(|word| put_string(&mut out, word));
    out
}
