//! Decodes a stream: listpacks of entries, the counters, and the consumer groups. Each later type adds some fields.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_core::collection::stream::{Idempotency, StreamEntry, StreamId, TrackedMessage};
use kv_core::collection::{AnyContents, ConsumerContents, GroupContents, StreamContents};

use crate::decoder::{Splitter, memory};
use crate::format::types::*;
use crate::format::{ENTRY_DELETED, ENTRY_SAME_FIELDS};
use crate::input::Input;
use crate::packed::Packed;
use crate::{Error, Result, Value};

const CORRUPT: Error = Error::Corrupt("stream");

pub fn decode(input: &mut Input, code: u8, splitter: Splitter) -> Result<Value> {
    let mut part = splitter.start(|entries| AnyContents::Stream(with_entries(entries)));
    let mut count = 0;
    let mut first_id = None;
    let mut last_id = StreamId::MIN;
    for _ in 0..input.length()? {
        let base = raw_id(input.string()?[..].try_into().map_err(|_| CORRUPT)?);
        read_node(base, Packed::listpack(input.string()?)?, |(id, words)| {
            if id <= last_id || words.is_empty() {
                return Err(CORRUPT);
            }
            count += 1;
            first_id.get_or_insert(id);
            last_id = id;
            part.push(words.iter().map(memory).sum(), (id, words))
        })?;
    }
    let (mut stream, _stored_count) = (with_entries(part.elements), input.length()?);
    (stream.header.last_id, stream.header.entries_added) = (id(input)?, count);
    if code >= STREAM_WITH_COUNTERS {
        let _first_id = id(input)?;
        (stream.header.max_deleted_id, stream.header.entries_added) = (id(input)?, input.length()?.max(count));
    }
    for _ in 0..input.length()? {
        let group = stream.groups.push_mut(group(input, code)?);
        // Like Redis, derive what an old file lacks. That is possible only at the ends of the stream.
        if code < STREAM_WITH_COUNTERS {
            group.entries_read = match first_id {
                None => Some(0),
                Some(_) if group.last_id == stream.header.last_id => Some(count),
                Some(first_id) => (group.last_id <= first_id).then_some(u64::from(group.last_id == first_id)),
            };
        }
    }
    if code >= STREAM_WITH_PRODUCERS {
        stream.idempotency = producers(input)?;
    }
    stream.check().map_err(|_| CORRUPT)?;
    Ok(Value::Collection(AnyContents::Stream(stream)))
}

fn with_entries(entries: Vec<StreamEntry>) -> StreamContents {
    let mut stream = StreamContents::default();
    stream.entries = entries;
    stream
}

/// A node starts with field names that its entries may share, and stores their IDs relative to `base`.
fn read_node(base: StreamId, mut node: Packed, mut emit: impl FnMut(StreamEntry) -> Result<()>) -> Result<()> {
    let (_live, _deleted) = (node.integer()?, node.integer()?);
    let shared = (0..node.integer()?).map(|_| node.element()).collect::<Result<Vec<Bytes>>>()?;
    let _terminator = node.integer()?;
    while node.has_more() {
        let flags = node.integer()?;
        let mut words = vec![];
        let id = StreamId(base.0.wrapping_add_signed(node.integer()?), base.1.wrapping_add_signed(node.integer()?));
        if flags & ENTRY_SAME_FIELDS == 0 {
            for _ in 0..node.integer()? {
                words.extend([node.element()?, node.element()?]);
            }
        } else {
            words.reserve_exact(2 * shared.len());
            for field in &shared {
                words.extend([field.clone(), node.element()?]);
            }
        }
        let _element_count = node.integer()?;
        if flags & ENTRY_DELETED == 0 {
            emit((id, words))?;
        }
    }
    Ok(())
}

fn group(input: &mut Input, code: u8) -> Result<GroupContents> {
    let (mut group, mut pending) = (GroupContents::default(), BTreeMap::new());
    (group.name, group.last_id) = (input.string()?, id(input)?);
    if code >= STREAM_WITH_COUNTERS {
        group.entries_read = Some(input.length()?).filter(|read| read.cast_signed() >= 0);
    }
    for _ in 0..input.length()? {
        let id = raw_id(input.array()?);
        pending.insert(id, (id, input.time()?.unwrap_or(0), input.length()?));
    }
    let mut take_pending = |input: &mut Input| -> Result<Vec<_>> {
        (0..input.length()?).map(|_| pending.remove(&raw_id(input.array()?)).ok_or(CORRUPT)).collect()
    };
    for _ in 0..input.length()? {
        let consumer = group.consumers.push_mut(ConsumerContents::default());
        (consumer.name, consumer.seen_ms) = (input.string()?, input.time()?.unwrap_or(0));
        if code >= STREAM_WITH_ACTIVE_TIMES {
            let _active_ms = input.time()?;
        }
        consumer.pending = take_pending(input)?;
    }
    let released = if code >= STREAM_WITH_NACKS { take_pending(input)? } else { vec![] };
    if !released.is_empty() {
        match group.consumers.iter_mut().find(|consumer| consumer.name.is_empty()) {
            Some(consumer) => consumer.pending.extend(released),
            None => group.consumers.push_mut(ConsumerContents::default()).pending = released,
        }
    }
    if pending.is_empty() { Ok(group) } else { Err(CORRUPT) }
}

fn producers(input: &mut Input) -> Result<Idempotency> {
    let Idempotency { mut settings, mut messages } = Idempotency::default();
    settings.duration_s = input.length()?;
    settings.messages_max = input.length()?;
    for _ in 0..input.length()? {
        let producer = input.string()?;
        for _ in 0..input.length()? {
            let message_id = input.string()?;
            // KV stores the producer with each of its messages.
            input.count_decompressed(4 * memory(&producer) as u64)?;
            messages.push(TrackedMessage { producer: producer.clone(), message_id, entry_id: id(input)? });
        }
    }
    messages.sort_by(|left, right| left.producer.cmp(&right.producer));
    settings.added = input.length()?;
    settings.duplicates = input.length()?;
    Ok(Idempotency { settings, messages })
}

fn id(input: &mut Input) -> Result<StreamId> {
    Ok(StreamId(input.length()?, input.length()?))
}

fn raw_id(bytes: [u8; 16]) -> StreamId {
    let number = u128::from_be_bytes(bytes);
    StreamId((number >> 64) as u64, number as u64)
}
