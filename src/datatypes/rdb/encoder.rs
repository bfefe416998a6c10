//! Encodes keys and values in the plainest encodings. A server converts them to its compact ones as it loads them.

use std::collections::BTreeMap;
use std::io::Write;

use bytes::Bytes;
use kv_core::collection::stream::{Idempotency, StreamEntry, StreamHeader, StreamId};
use kv_core::collection::{AnyContents, Contents, GroupContents, Kind};
use kv_module_types::Field;

use crate::format::types::*;
use crate::format::{ENTRY_SAME_FIELDS, fields, opcodes};
use crate::packed::{ListpackWriter, is_ambiguous};
use crate::{Error, Result, Version, module};

/// The defaults of Redis.
const NODE_ENTRIES_MAX: usize = 100;
const NODE_BYTES_MAX: usize = 4096;

/// Passes each part of a collection to a visitor. Every call must give the same parts.
pub type Parts<'a> = &'a dyn Fn(&mut dyn FnMut(&AnyContents) -> Result<()>) -> Result<()>;

pub struct Encoder<W> {
    out: W,
    version: Version,
    /// A stream leaves out what this version cannot hold.
    newest: Version,
    /// Whether other data that needs a newer version is an error.
    is_version_fixed: bool,
    database: Option<u32>,
    /// The key of the next value, which is stored after that value's type.
    key: Option<(u32, Bytes, Option<u64>)>,
}

/// What the encoding needs to know before the first element.
#[derive(Default)]
struct Summary {
    kind: Option<Kind>,
    elements: usize,
    earliest_expiry_ms: Option<u64>,
    nodes: usize,
    has_ambiguous_string: bool,
    first_id: Option<StreamId>,
    header: StreamHeader,
    groups: Vec<GroupContents>,
    idempotency: Idempotency,
    blob: Option<AnyContents>,
}

impl<W: Write> Encoder<W> {
    /// Without a version, the encoder chooses the oldest one that holds all data.
    pub fn new(out: W, version: Option<Version>) -> Encoder<W> {
        Encoder {
            out,
            version: version.unwrap_or(Version::REDIS_5),
            newest: version.unwrap_or(Version::REDIS_8_8),
            is_version_fixed: version.is_some(),
            database: None,
            key: None,
        }
    }

    /// Chooses the oldest version that holds all data, for a server that loads up to [`newest`](Version::of_writer).
    /// It exceeds that only for functions and field TTLs, which must not be left out.
    pub fn for_server(out: W, newest: Option<Version>) -> Encoder<W> {
        // Most servers read the usual form of back lengths.
        let newest = newest.unwrap_or(Version::REDIS_8_6);
        let version = if newest.is_valkey() { newest } else { Version::REDIS_5 };
        Encoder { version, newest, ..Encoder::new(out, None) }
    }

    pub fn finish(self) -> (W, Version) {
        (self.out, self.version)
    }

    /// Sets the key of the next value. The value of a payload has none.
    pub fn key(&mut self, database: u32, name: Bytes, expires_ms: Option<u64>) -> &mut Self {
        self.key = Some((database, name, expires_ms));
        self
    }

    /// Describes the file, not its data.
    pub fn field(&mut self, name: &[u8], value: &[u8]) -> Result<()> {
        self.raw(&[opcodes::AUXILIARY])?;
        self.text(name)?;
        self.text(value)
    }

    pub fn library(&mut self, code: &[u8]) -> Result<()> {
        self.require(Version::REDIS_7, "functions")?;
        self.raw(&[opcodes::LIBRARY])?;
        self.text(code)
    }

    pub fn string(&mut self, value: &[u8]) -> Result<()> {
        self.start(STRING)?;
        self.text(value)
    }

    /// Writes nothing for an empty collection other than a stream, because some servers refuse to load one.
    pub fn collection(&mut self, parts: Parts) -> Result<()> {
        let mut summary = Summary::default();
        parts(&mut |part| summary.add(part))?;
        let code = match summary.kind {
            Some(Kind::Stream) => return self.stream(&summary, parts),
            _ if let Some(contents) = &summary.blob => return self.module_value(contents),
            _ if summary.elements == 0 => return Ok(()),
            Some(Kind::List) => LIST,
            Some(Kind::Set) => SET,
            Some(Kind::SortedSet) => ZSET,
            _ if summary.earliest_expiry_ms.is_none() => HASH,
            _ if self.version.is_valkey() => VALKEY_HASH_TTLS,
            _ => self.require(Version::REDIS_7_4, "field TTLs").map(|()| HASH_TTLS)?,
        };
        self.start(code)?;
        let earliest_ms = summary.earliest_expiry_ms.unwrap_or(0);
        if code == HASH_TTLS {
            self.time(earliest_ms)?;
        }
        self.count(summary.elements)?;
        parts(&mut |part| self.elements(code, earliest_ms, part))
    }

    fn module_value(&mut self, contents: &AnyContents) -> Result<()> {
        let name = contents.kind().name();
        let (module_type, blob) = kv_module_types::of(contents).ok_or_else(|| Error::Unknown(name.into()))?;
        let value = module_type.encode_rdb(blob).map_err(|_| Error::Corrupt(name))?;
        self.start(MODULE)?;
        self.length(module::id_of(name, value.version))?;
        for field in value.fields {
            match field {
                Field::Integer(number) => self.length(fields::UNSIGNED).and_then(|()| self.length(number))?,
                Field::Double(number) => self.length(fields::DOUBLE).and_then(|()| self.raw(&number.to_le_bytes()))?,
                Field::String(string) => self.length(fields::STRING).and_then(|()| self.text(&string))?,
            }
        }
        self.length(fields::END)
    }

    fn elements(&mut self, code: u8, earliest_ms: u64, part: &AnyContents) -> Result<()> {
        let mut field = |name: &Bytes, value: &Bytes, expires_ms: Option<u64>| {
            if code == HASH_TTLS {
                self.length(expires_ms.map_or(0, |at_ms| at_ms - earliest_ms + 1))?;
            }
            self.text(name)?;
            self.text(value)?;
            if code == VALKEY_HASH_TTLS { self.raw(&expires_ms.unwrap_or(u64::MAX).to_le_bytes()) } else { Ok(()) }
        };
        match part {
            AnyContents::ExpiringHash(all) => all.iter().try_for_each(|(name, value, at)| field(name, value, *at)),
            AnyContents::Plain(Contents::Hash(all)) => {
                all.iter().try_for_each(|(name, value)| field(name, value, None))
            }
            AnyContents::Plain(Contents::List(all) | Contents::Set(all)) => all.iter().try_for_each(|it| self.text(it)),
            AnyContents::Plain(Contents::SortedSet(all)) => all.iter().try_for_each(|(member, score)| {
                self.text(member)?;
                self.raw(&score.to_le_bytes())
            }),
            AnyContents::Stream(stream) => nodes(&stream.entries).try_for_each(|entries| {
                self.text(&raw_id(entries[0].0))?;
                self.text(&encode_node(entries, self.version))
            }),
            _ => unreachable!("a blob has no elements"),
        }
    }

    fn stream(&mut self, summary: &Summary, parts: Parts) -> Result<()> {
        let has_producers = !summary.idempotency.is_unused() && self.newest >= Version::REDIS_8_6;
        let needed = match has_producers {
            _ if summary.has_ambiguous_string && self.newest.has_short_back_lengths() => Version::REDIS_8_8,
            true => Version::REDIS_8_6,
            false => Version::REDIS_7,
        };
        self.version = self.version.max(needed.min(self.newest));
        let has_counters = self.version >= Version::REDIS_7;
        let code = match has_counters {
            true if has_producers && !self.version.is_valkey() => STREAM_WITH_PRODUCERS,
            true => STREAM_WITH_COUNTERS,
            false => STREAM,
        };
        self.start(code)?;
        self.count(summary.nodes)?;
        parts(&mut |part| self.elements(STREAM, 0, part))?;
        self.count(summary.elements)?;
        self.id(summary.header.last_id)?;
        if has_counters {
            self.id(summary.first_id.unwrap_or_default())?;
            self.id(summary.header.max_deleted_id)?;
            self.length(summary.header.entries_added)?;
        }
        self.count(summary.groups.len())?;
        summary.groups.iter().try_for_each(|group| self.group(group, code, summary.header.entries_added))?;
        if code == STREAM_WITH_PRODUCERS { self.producers(&summary.idempotency) } else { Ok(()) }
    }

    fn producers(&mut self, Idempotency { settings, messages }: &Idempotency) -> Result<()> {
        let mut producers = BTreeMap::<_, Vec<_>>::new();
        for message in messages {
            producers.entry(&message.producer).or_default().push(message);
        }
        self.length(settings.duration_s)?;
        self.length(settings.messages_max)?;
        self.count(producers.len())?;
        for (producer, messages) in producers {
            self.text(producer)?;
            self.count(messages.len())?;
            for message in messages {
                self.text(&message.message_id)?;
                self.id(message.entry_id)?;
            }
        }
        self.length(settings.added)?;
        self.length(settings.duplicates)
    }

    fn group(&mut self, group: &GroupContents, code: u8, entries_added: u64) -> Result<()> {
        self.text(&group.name)?;
        self.id(group.last_id)?;
        if code >= STREAM_WITH_COUNTERS {
            // Redis 7.0 lets a client set a greater count, but Redis 8.12 refuses a file that has one.
            self.length(group.entries_read.map_or(u64::MAX, |read| read.min(entries_added)))?;
        }
        let mut pending = Vec::from_iter(group.consumers.iter().flat_map(|consumer| &consumer.pending));
        pending.sort_unstable();
        self.count(pending.len())?;
        for (id, delivered_ms, deliveries) in pending {
            self.raw(&raw_id(*id))?;
            self.time(*delivered_ms)?;
            self.length(*deliveries)?;
        }
        self.count(group.consumers.len())?;
        group.consumers.iter().try_for_each(|consumer| {
            self.text(&consumer.name)?;
            self.time(consumer.seen_ms)?;
            if code >= STREAM_WITH_ACTIVE_TIMES {
                self.time(consumer.seen_ms)?;
            }
            self.count(consumer.pending.len())?;
            consumer.pending.iter().try_for_each(|(id, ..)| self.raw(&raw_id(*id)))
        })
    }

    fn require(&mut self, version: Version, feature: &'static str) -> Result<()> {
        if self.is_version_fixed && self.version < version {
            return Err(Error::NeedsNewerVersion(feature, self.version.0));
        }
        self.version = self.version.max(version);
        Ok(())
    }

    fn start(&mut self, code: u8) -> Result<()> {
        let Some((database, name, expires_ms)) = self.key.take() else { return self.raw(&[code]) };
        if self.database.replace(database) != Some(database) {
            self.raw(&[opcodes::SELECT])?;
            self.length(database.into())?;
        }
        if let Some(expires_ms) = expires_ms {
            self.raw(&[opcodes::EXPIRY_MS])?;
            self.time(expires_ms)?;
        }
        self.raw(&[code])?;
        self.text(&name)
    }

    fn raw(&mut self, bytes: &[u8]) -> Result<()> {
        Ok(self.out.write_all(bytes)?)
    }

    fn time(&mut self, at_ms: u64) -> Result<()> {
        self.raw(&i64::try_from(at_ms).unwrap_or(i64::MAX).to_le_bytes())
    }

    fn length(&mut self, length: u64) -> Result<()> {
        let bytes = length.to_be_bytes();
        match length {
            ..0x40 => self.raw(&bytes[7..]),
            0x40..0x4000 => self.raw(&[0x40 | bytes[6], bytes[7]]),
            0x4000..0x1_0000_0000 => self.raw(&[0x80]).and_then(|()| self.raw(&bytes[4..])),
            _ => self.raw(&[0x81]).and_then(|()| self.raw(&bytes)),
        }
    }

    fn count(&mut self, count: usize) -> Result<()> {
        self.length(count as u64)
    }

    fn text(&mut self, text: &[u8]) -> Result<()> {
        self.count(text.len())?;
        self.raw(text)
    }

    fn id(&mut self, StreamId(ms, sequence): StreamId) -> Result<()> {
        self.length(ms)?;
        self.length(sequence)
    }
}

impl Summary {
    fn add(&mut self, part: &AnyContents) -> Result<()> {
        self.kind = Some(part.kind());
        self.elements += match part {
            AnyContents::Plain(contents) => contents.len(),
            AnyContents::ExpiringHash(fields) => {
                let expiries = fields.iter().filter_map(|(.., at_ms)| *at_ms);
                self.earliest_expiry_ms = expiries.chain(self.earliest_expiry_ms).min();
                fields.len()
            }
            AnyContents::Stream(stream) => {
                self.has_ambiguous_string |= part.strings().any(is_ambiguous);
                self.nodes += nodes(&stream.entries).count();
                self.first_id = self.first_id.or(stream.entries.first().map(|(id, _)| *id));
                (self.header, self.groups) = (stream.header, stream.groups.clone());
                self.idempotency = stream.idempotency.clone();
                stream.entries.len()
            }
            blob => {
                self.blob = Some(blob.clone());
                1
            }
        };
        Ok(())
    }
}

fn nodes(mut entries: &[StreamEntry]) -> impl Iterator<Item = &[StreamEntry]> {
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let fits = |(_, words): &&StreamEntry| {
            bytes += words.iter().map(Bytes::len).sum::<usize>();
            bytes <= NODE_BYTES_MAX
        };
        let count = entries.iter().take(NODE_ENTRIES_MAX).take_while(fits).count();
        entries.split_off(..count.max(1))
    })
}

fn encode_node(entries: &[StreamEntry], version: Version) -> Vec<u8> {
    let ((base, first), mut node) = (&entries[0], ListpackWriter::default());
    node.pads_ambiguous_sizes = !version.has_short_back_lengths();
    let shared = first.iter().step_by(2);
    [entries.len(), 0, shared.len()].into_iter().for_each(|count| node.integer(count as i64));
    shared.clone().for_each(|field| node.string(field));
    node.integer(0);
    for (id, words) in entries {
        let (shares_fields, pairs) = (words.iter().step_by(2).eq(shared.clone()), words.len() as i64 / 2);
        node.integer(if shares_fields { ENTRY_SAME_FIELDS } else { 0 });
        node.integer(id.0.wrapping_sub(base.0).cast_signed());
        node.integer(id.1.wrapping_sub(base.1).cast_signed());
        if shares_fields {
            words.iter().skip(1).step_by(2).for_each(|value| node.string(value));
        } else {
            node.integer(pairs);
            words.iter().for_each(|word| node.string(word));
        }
        // The entry's number of elements so far, which lets a server read backwards.
        node.integer(if shares_fields { 3 + pairs } else { 4 + 2 * pairs });
    }
    node.finish()
}

fn raw_id(StreamId(ms, sequence): StreamId) -> [u8; 16] {
    (u128::from(ms) << 64 | u128::from(sequence)).to_be_bytes()
}
