//! The messages that `XADD IDMP` has added recently. The keys in the second tree start with 2^64 - 2:
//!
//! | key | value |
//! |---|---|
//! | `s` | the [`IdempotencySettings`] |
//! | `m`, `i`, producer, message ID | entry ID, producer, message ID |
//! | `m`, `p`, producer, 0, entry ID, message ID | the same |
//! | `m`, `t`, entry ID, producer, message ID | the same |
//!
//! A message expires by the time in its entry ID. Later messages remove the expired ones.

use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{PENDING_COST, StreamId, take};
use crate::allowance;
use crate::collection::page::{Item, Reader, join_numbers, put_string, split_numbers};
use crate::collection::root::Index;
use crate::collection::tree::Place;
use crate::collection::{Collection, End, PageResult};

/// No group has this number.
const SECTION: u64 = u64::MAX - 1;
const EXPIRED_PER_MESSAGE: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct IdempotencySettings {
    pub duration_s: u64,
    /// For each producer.
    pub messages_max: u64,
    pub added: u64,
    pub duplicates: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TrackedMessage {
    pub producer: Bytes,
    pub message_id: Bytes,
    pub entry_id: StreamId,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Idempotency {
    pub settings: IdempotencySettings,
    pub messages: Vec<TrackedMessage>,
}

impl Default for IdempotencySettings {
    fn default() -> IdempotencySettings {
        IdempotencySettings { duration_s: 100, messages_max: 100, added: 0, duplicates: 0 }
    }
}

impl IdempotencySettings {
    pub const DURATION_S_MAX: u64 = 86_400;
    pub const MESSAGES_MAX: u64 = 10_000;

    pub fn is_valid(&self) -> bool {
        (1..=Self::DURATION_S_MAX).contains(&self.duration_s) && (1..=Self::MESSAGES_MAX).contains(&self.messages_max)
    }
}

impl Idempotency {
    pub fn is_unused(&self) -> bool {
        *self == Idempotency::default()
    }
}

fn prefix(letters: &[u8]) -> Vec<u8> {
    join_numbers(&[SECTION], letters)
}

fn with_producer(mut start: Vec<u8>, producer: &[u8], rest: &[u8]) -> Vec<u8> {
    put_string(&mut start, producer);
    start.extend_from_slice(rest);
    start
}

impl TrackedMessage {
    fn decode(Item { value, .. }: Item) -> PageResult<TrackedMessage> {
        let ([ms, sequence], rest) = split_numbers(value)?;
        let mut reader = Reader(rest);
        let producer = Bytes::copy_from_slice(reader.string()?);
        Ok(TrackedMessage { producer, message_id: Bytes::copy_from_slice(reader.0), entry_id: StreamId(ms, sequence) })
    }

    fn keys(&self) -> [Vec<u8>; 3] {
        let by_producer = self.entry_id.key(&with_producer(prefix(b"mp"), &self.producer, &[0]));
        [
            with_producer(prefix(b"mi"), &self.producer, &self.message_id),
            [&by_producer[..], &self.message_id].concat(),
            with_producer(self.entry_id.key(&prefix(b"mt")), &self.producer, &self.message_id),
        ]
    }
}

impl Collection {
    pub fn idempotency_settings(&self) -> PageResult<IdempotencySettings> {
        let found = self.find(&prefix(b"s"), |item| {
            let ([duration_s, messages_max, added, duplicates], _) = split_numbers(item.value)?;
            Ok(IdempotencySettings { duration_s, messages_max, added, duplicates })
        });
        found.map(Option::unwrap_or_default)
    }

    pub fn set_idempotency_settings(&mut self, settings: IdempotencySettings) -> PageResult<()> {
        let numbers = [settings.duration_s, settings.messages_max, settings.added, settings.duplicates];
        self.put(Index::Second, Place::Sorted, &prefix(b"s"), &join_numbers(&numbers, &[]))
    }

    /// Leaves out the messages that have expired.
    pub fn idempotency(&self, now_ms: u64) -> PageResult<Idempotency> {
        let live = self.expired_messages(now_ms)?.end..self.prefix_positions(prefix(b"mt"))?.end;
        let messages = self.decode_items(Index::Second, live, TrackedMessage::decode)?;
        Ok(Idempotency { settings: self.idempotency_settings()?, messages })
    }

    /// The ID of the entry that the message has added.
    pub fn find_message(&self, producer: &[u8], message_id: &[u8], now_ms: u64) -> PageResult<Option<StreamId>> {
        let first = self.first_tracked_id(now_ms)?;
        let found = self.find(&with_producer(prefix(b"mi"), producer, message_id), TrackedMessage::decode)?;
        Ok(found.map(|message| message.entry_id).filter(|id| *id >= first))
    }

    pub fn track_message(&mut self, message: &TrackedMessage, now_ms: u64) -> PageResult<()> {
        let keys = message.keys();
        let (position, earlier) = self.search(Index::Second, &keys[0])?;
        self.forget_messages(position..position + usize::from(earlier.is_some()))?;
        self.forget_messages(take(self.expired_messages(now_ms)?, End::Front, EXPIRED_PER_MESSAGE))?;
        let own = self.prefix_positions(with_producer(prefix(b"mp"), &message.producer, &[0]))?;
        if own.len() as u64 >= self.idempotency_settings()?.messages_max {
            self.forget_messages(take(own, End::Front, 1))?;
        }
        let StreamId(ms, sequence) = message.entry_id;
        let value = with_producer(join_numbers(&[ms, sequence], &[]), &message.producer, &message.message_id);
        keys.iter().try_for_each(|key| self.put(Index::Second, Place::Sorted, key, &value))
    }

    pub fn forget_all_messages(&mut self) -> PageResult<()> {
        self.remove(Index::Second, self.prefix_positions(prefix(b"m"))?)
    }

    fn forget_messages(&mut self, positions: Range<usize>) -> PageResult<()> {
        allowance::spend(PENDING_COST * positions.len())?;
        let messages = self.decode_items(Index::Second, positions, TrackedMessage::decode)?;
        messages.iter().flat_map(TrackedMessage::keys).try_for_each(|key| self.remove_key(Index::Second, &key))
    }

    fn first_tracked_id(&self, now_ms: u64) -> PageResult<StreamId> {
        Ok(StreamId(now_ms.saturating_sub(self.idempotency_settings()?.duration_s.saturating_mul(1000)), 0))
    }

    fn expired_messages(&self, now_ms: u64) -> PageResult<Range<usize>> {
        let (start, _) = self.search(Index::Second, &prefix(b"mt"))?;
        let (end, _) = self.search(Index::Second, &self.first_tracked_id(now_ms)?.key(&prefix(b"mt")))?;
        Ok(start..end)
    }
}
