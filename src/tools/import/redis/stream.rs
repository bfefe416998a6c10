//! Reads a stream in pages, with commands that Redis has had since 5.0.
//!
//! The groups are read before the entries, and a group's position before its pending entries. If the stream changes
//! meanwhile, the copy may deliver an entry again, but skips none.

use std::collections::{BTreeMap, HashMap};
use std::sync::Once;

use bytes::Bytes;
use kv_cli_runtime::page_file::{CollectionBuilder, LARGE_BYTES};
use kv_cli_runtime::{note, now_ms};
use kv_client::{AnyContents, ConsumerContents, GroupContents, StreamContents, StreamId};
use redis::{Cmd, FromRedisValue, Value, cmd};

use super::budget::{Pager, Size};
use super::error::Error;
use super::reader::Reader;
use super::server::convert;
use super::types::{NO_TTL, add_part, command, size};
use crate::dataset::Found;
use crate::entry::Data;
use crate::json::stream::parse_id;

/// Roughly what an entry or a pending entry needs in a reply, besides its strings.
const ENTRY_BYTES: usize = 48;
const LOST_MESSAGE_IDS: &str = "a server does not list the IDs by which XADD IDMP detects repeated messages, so a \
    message that is sent again after the cut-over is added twice. An import from an RDB file keeps them";

/// A reply of `XINFO`.
struct Fields(HashMap<String, Value>);

pub struct StreamReader<'a> {
    reader: &'a mut Reader,
    key: &'a [u8],
    /// The size of the current part.
    bytes: usize,
}

impl StreamReader<'_> {
    /// Returns `None` if the stream or one of its groups was removed meanwhile.
    pub fn read(reader: &mut Reader, key: &[u8], measured: Size) -> Result<Option<Found>, Error> {
        match (StreamReader { reader, key, bytes: 0 }).stream(measured) {
            Err(Error::Reply(reason)) if reason.starts_with("NOGROUP") || reason == "ERR no such key" => Ok(None),
            result => result.map(Some),
        }
    }

    fn stream(&mut self, measured: Size) -> Result<Found, Error> {
        let mut stream = StreamContents::default();
        let mut builder = CollectionBuilder::default();
        let mut entries = 0;
        for fields in self.list(self.xinfo("GROUPS"))? {
            stream.groups.push(self.group(&Fields(fields))?);
        }
        let fields = Fields(self.reader.server.query(self.xinfo("STREAM"))?);
        stream.header.last_id = id(fields.get("last-generated-id")?)?;
        let mut pager = Pager::new(measured, 0);
        let mut next = Some(StreamId::MIN);
        while let Some(start) = next {
            let count = pager.next_count(self.reader.budget()?);
            let before = self.bytes;
            let ids = [start.to_string(), stream.header.last_id.to_string()];
            let page: Vec<(String, Vec<Vec<u8>>)> =
                self.list(command("XRANGE", self.key).arg(&ids).arg("COUNT").arg(count).take())?;
            let length = page.len();
            next = None;
            for (text, words) in page {
                let id = id(text)?;
                self.bytes += ENTRY_BYTES + size(&words);
                stream.entries.push((id, words.into_iter().map(Bytes::from).collect()));
                next = id.checked_add(1).filter(|_| length == count);
            }
            pager.record(length, self.bytes - before);
            entries += length as u64;
            if self.bytes > LARGE_BYTES {
                let mut part = StreamContents::default();
                part.entries = std::mem::take(&mut stream.entries);
                self.bytes = 0;
                if let skipped @ Found::Skipped(_) = add_part(&mut builder, found(part, NO_TTL)) {
                    return Ok(skipped);
                }
            }
        }
        // Servers before 7.0 lack these two.
        stream.header.max_deleted_id =
            fields.get::<Option<_>>("max-deleted-entry-id")?.map_or(Ok(StreamId::MIN), id)?;
        stream.header.entries_added = fields.count("entries-added")?.unwrap_or(0).max(entries);
        let settings = &mut stream.idempotency.settings;
        settings.duration_s = fields.count("idmp-duration")?.unwrap_or(settings.duration_s);
        settings.messages_max = fields.count("idmp-maxsize")?.unwrap_or(settings.messages_max);
        if fields.count("iids-tracked")? > Some(0) {
            static WARNING: Once = Once::new();
            WARNING.call_once(|| note(format_args!("warning: {LOST_MESSAGE_IDS}")));
        }
        let last = found(stream, self.reader.server.query(command("PTTL", self.key))?);
        Ok(if builder.is_empty() { last } else { add_part(&mut builder, last) })
    }

    fn group(&mut self, fields: &Fields) -> Result<GroupContents, Error> {
        let name = fields.get::<Vec<u8>>("name")?;
        let mut consumers = BTreeMap::<Vec<u8>, ConsumerContents>::new();
        for fields in self.list(self.xinfo("CONSUMERS").arg(&name).take())?.into_iter().map(Fields) {
            consumers.entry(fields.get("name")?).or_default().seen_ms = time_before(fields.get("idle")?);
        }
        let mut pager = Pager::default();
        let mut next = Some(StreamId::MIN);
        while let Some(start) = next {
            let count = pager.next_count(self.reader.budget()?);
            let before = self.bytes;
            let page: Vec<(String, Vec<u8>, i64, u64)> =
                self.list(command("XPENDING", self.key).arg(&name).arg(start.to_string()).arg("+").arg(count).take())?;
            let length = page.len();
            next = None;
            for (text, owner, idle_ms, deliveries) in page {
                let id = id(text)?;
                self.bytes += ENTRY_BYTES + owner.len();
                // An entry that `XNACK` has released has no owner and no idle time, and can be claimed at once.
                let delivered_ms = if idle_ms < 0 { 0 } else { time_before(idle_ms) };
                consumers.entry(owner).or_default().pending.push((id, delivered_ms, deliveries));
                next = id.checked_add(1).filter(|_| length == count);
            }
            pager.record(length, self.bytes - before);
        }
        let mut group = GroupContents::default();
        group.name = name.into();
        group.last_id = id(fields.get("last-delivered-id")?)?;
        group.entries_read = fields.count("entries-read")?;
        for (name, consumer) in consumers {
            self.bytes += ENTRY_BYTES + name.len();
            group.consumers.push_mut(consumer).name = name.into();
        }
        Ok(group)
    }

    fn xinfo(&self, subcommand: &str) -> Cmd {
        cmd("XINFO").arg(subcommand).arg(self.key).take()
    }

    /// Converts each element on its own, because the client library may take a vector of tuples for a flat array.
    fn list<T: FromRedisValue>(&mut self, command: Cmd) -> Result<Vec<T>, Error> {
        self.reader.server.query::<Vec<Value>>(command)?.into_iter().map(convert).collect()
    }
}

impl Fields {
    fn get<T: FromRedisValue>(&self, name: &str) -> Result<T, Error> {
        convert(self.0.get(name).cloned().unwrap_or(Value::Nil))
    }

    /// `None` if the server does not know it.
    fn count(&self, name: &str) -> Result<Option<u64>, Error> {
        Ok(self.get::<Option<i64>>(name)?.and_then(|count| count.try_into().ok()))
    }
}

fn found(stream: StreamContents, ttl_ms: i64) -> Found {
    Found::new(Data::Collection(AnyContents::Stream(stream)), ttl_ms)
}

fn id(text: String) -> Result<StreamId, Error> {
    parse_id(&text).map_err(Error::Reply)
}

fn time_before(idle_ms: i64) -> u64 {
    now_ms().saturating_sub(idle_ms.try_into().unwrap_or(0))
}
