//! Parses the JSON form of a stream.

use kv_client::{ConsumerContents, GroupContents, StreamContents, StreamId};
use kv_core::collection::stream::{IdempotencySettings, TrackedMessage};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::scalar::{element, shortened};

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "{\"entries\": [[\"1-0\", [\"field\", \"value\"]]]}")]
struct Stream<'a> {
    #[serde(borrow)]
    entries: Vec<(Id, Vec<&'a RawValue>)>,
    last_id: Option<Id>,
    #[serde(default)]
    max_deleted_id: Id,
    entries_added: Option<u64>,
    #[serde(borrow, default)]
    groups: Vec<Group<'a>>,
    #[serde(default)]
    idmp: IdempotencySettings,
    #[serde(borrow, default)]
    idmp_messages: Vec<(&'a RawValue, &'a RawValue, Id)>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Group<'a> {
    #[serde(borrow)]
    name: &'a RawValue,
    last_id: Id,
    entries_read: Option<u64>,
    #[serde(borrow, default)]
    consumers: Vec<Consumer<'a>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Consumer<'a> {
    #[serde(borrow)]
    name: &'a RawValue,
    seen_ms: u64,
    #[serde(default)]
    pending: Vec<(Id, u64, u64)>,
}

#[derive(Deserialize, Default)]
#[serde(try_from = "String")]
struct Id(StreamId);

impl TryFrom<String> for Id {
    type Error = String;

    fn try_from(text: String) -> Result<Id, String> {
        parse_id(&text).map(Id)
    }
}

pub fn parse_id(text: &str) -> Result<StreamId, String> {
    let id = text.split_once('-').and_then(|(ms, sequence)| Some(StreamId(ms.parse().ok()?, sequence.parse().ok()?)));
    id.ok_or_else(|| format!("an ID must have the form 1700000000000-0, not {}", shortened(text)))
}

pub fn parse(value: &RawValue) -> Result<StreamContents, String> {
    // The position in an error is relative to the value, not to the file.
    let without_position = |reason: String| reason.rsplit_once(" at line ").map_or(&*reason, |(start, _)| start).into();
    let written = serde_json::from_str(value.get()).map_err(|error| without_position(error.to_string()));
    written.and_then(Stream::read).map_err(|reason| format!("invalid stream: {reason}"))
}

impl Stream<'_> {
    fn read(self) -> Result<StreamContents, String> {
        let mut stream = StreamContents::default();
        for (Id(id), words) in self.entries {
            stream.entries.push((id, words.into_iter().map(element).collect::<Result<_, _>>()?));
        }
        let highest_id = stream.entries.last().map_or(StreamId::MIN, |(id, _)| *id).max(self.max_deleted_id.0);
        stream.header.last_id = self.last_id.map_or(highest_id, |Id(id)| id);
        stream.header.max_deleted_id = self.max_deleted_id.0;
        stream.header.entries_added = self.entries_added.unwrap_or(stream.entries.len() as u64);
        stream.groups = self.groups.into_iter().map(Group::read).collect::<Result<_, _>>()?;
        stream.idempotency.settings = self.idmp;
        for (producer, message_id, Id(entry_id)) in self.idmp_messages {
            let message = TrackedMessage { producer: element(producer)?, message_id: element(message_id)?, entry_id };
            stream.idempotency.messages.push(message);
        }
        stream.check()?;
        Ok(stream)
    }
}

impl Group<'_> {
    fn read(self) -> Result<GroupContents, String> {
        let mut group = GroupContents::default();
        group.name = element(self.name)?;
        group.last_id = self.last_id.0;
        group.entries_read = self.entries_read;
        for Consumer { name, seen_ms, pending } in self.consumers {
            let consumer = group.consumers.push_mut(ConsumerContents::default());
            consumer.name = element(name)?;
            consumer.seen_ms = seen_ms;
            consumer.pending = pending.into_iter().map(|(Id(id), at_ms, deliveries)| (id, at_ms, deliveries)).collect();
        }
        Ok(group)
    }
}
