//! The contents of every type of collection, including those that [`Contents`] cannot express.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::stream::{ALL_IDS, Idempotency, StreamEntry, StreamHeader, StreamId};
use super::{Collection, Contents, End, Kind, PageError, PageResult};
use crate::msgpack;

/// All elements of a collection of any type. Nodes and clients exchange this, so variant names must not change.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum AnyContents {
    /// Each field with its value and its expiry in milliseconds since 1970.
    ExpiringHash(Vec<(Bytes, Bytes, Option<u64>)>),
    /// A stream with its consumer groups.
    Stream(StreamContents),
    /// The text of a JSON document.
    Json(Bytes),
    /// A Bloom filter, in an encoding that `Client::put_typed` accepts again.
    Bloom(Bytes),
    /// Has the same encoding as the [`Contents`] alone.
    #[serde(skip)]
    Plain(Contents),
}

/// A stream, which exists even without entries.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StreamContents {
    /// Its last ID is at least that of the last entry.
    pub header: StreamHeader,
    /// In ascending order.
    pub entries: Vec<StreamEntry>,
    /// Their names are distinct.
    pub groups: Vec<GroupContents>,
    #[serde(default, skip_serializing_if = "Idempotency::is_unused")]
    pub idempotency: Idempotency,
}

/// A consumer group of a stream.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupContents {
    /// Any bytes.
    pub name: Bytes,
    /// The last entry that was delivered.
    pub last_id: StreamId,
    /// `None` if it is unknown.
    pub entries_read: Option<u64>,
    /// Their names are distinct.
    pub consumers: Vec<ConsumerContents>,
}

/// A member of a consumer group.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ConsumerContents {
    /// Any bytes.
    pub name: Bytes,
    /// Milliseconds since 1970.
    pub seen_ms: u64,
    /// Each unacknowledged entry with the time of its last delivery and the number of deliveries.
    pub pending: Vec<(StreamId, u64, u64)>,
}

impl AnyContents {
    /// Includes the elements that are being moved, but not the fields that have expired by `now_ms`.
    pub fn of(collection: &Collection, now_ms: u64) -> PageResult<AnyContents> {
        if collection.kind() == Kind::Stream {
            return StreamContents::of(collection).map(AnyContents::Stream);
        }
        if collection.kind().is_blob() {
            return Ok(AnyContents::from_blob(collection.kind(), collection.whole_blob()?.into()));
        }
        match Contents::with_reserved(collection)? {
            Contents::Hash(fields) if collection.has_expiring_fields() => {
                let mut live = Vec::with_capacity(fields.len());
                for (field, value) in fields {
                    let at_ms = collection.field_expiry(&field)?;
                    live.extend(at_ms.is_none_or(|at_ms| at_ms > now_ms).then_some((field, value, at_ms)));
                }
                Ok(AnyContents::hash(live))
            }
            contents => Ok(AnyContents::Plain(contents)),
        }
    }

    pub fn from_blob(kind: Kind, bytes: Bytes) -> AnyContents {
        match kind {
            Kind::Json => AnyContents::Json(bytes),
            Kind::Bloom => AnyContents::Bloom(bytes),
            Kind::Hash | Kind::Set | Kind::SortedSet | Kind::List | Kind::Stream => unreachable!("{kind:?} is no blob"),
        }
    }

    pub fn blob(&self) -> Option<&Bytes> {
        match self {
            AnyContents::Json(bytes) | AnyContents::Bloom(bytes) => Some(bytes),
            AnyContents::ExpiringHash(_) | AnyContents::Stream(_) | AnyContents::Plain(_) => None,
        }
    }

    /// A plain hash unless a field has an expiry.
    pub fn hash(fields: Vec<(Bytes, Bytes, Option<u64>)>) -> AnyContents {
        let expires = fields.iter().any(|(.., at_ms)| at_ms.is_some());
        if expires { AnyContents::ExpiringHash(fields) } else { AnyContents::Plain(without_expiry(fields)) }
    }

    /// Leaves out the TTLs of fields. `None` for a stream or a blob.
    pub fn into_plain(self) -> Option<Contents> {
        match self {
            AnyContents::Plain(contents) => Some(contents),
            AnyContents::ExpiringHash(fields) => Some(without_expiry(fields)),
            _ => None,
        }
    }

    /// Whether a key with these contents would not exist at `now_ms`.
    pub fn is_vacant(&self, now_ms: u64) -> bool {
        match self {
            AnyContents::Plain(contents) => contents.is_empty(),
            AnyContents::ExpiringHash(fields) => fields.iter().all(|(.., at)| at.is_some_and(|at| at <= now_ms)),
            _ => false,
        }
    }

    /// Fails only if the [allowance](crate::allowance) is spent.
    pub fn to_collection(&self) -> PageResult<Collection> {
        match self {
            AnyContents::Plain(contents) => Ok(Collection::from_contents(contents)),
            AnyContents::Stream(stream) => stream.to_collection(),
            AnyContents::Json(bytes) | AnyContents::Bloom(bytes) => {
                let mut blob = Collection::new(self.kind());
                blob.replace_blob(bytes).map(|()| blob)
            }
            AnyContents::ExpiringHash(fields) => {
                let pairs = fields.iter().map(|(field, value, _)| (field.clone(), value.clone()));
                let mut hash = Collection::from_contents(&Contents::Hash(pairs.collect()));
                fields.iter().try_for_each(|(field, _, at_ms)| hash.set_field_expiry(field, *at_ms))?;
                Ok(hash)
            }
        }
    }

    /// Every field, value and member, or the bytes of a blob.
    pub fn strings(&self) -> Box<dyn Iterator<Item = &Bytes> + '_> {
        match self {
            AnyContents::Plain(Contents::Set(all) | Contents::List(all)) => Box::new(all.iter()),
            AnyContents::Plain(Contents::SortedSet(all)) => Box::new(all.iter().map(|(member, _)| member)),
            AnyContents::Plain(Contents::Hash(all)) => Box::new(all.iter().flat_map(|(field, value)| [field, value])),
            AnyContents::ExpiringHash(all) => Box::new(all.iter().flat_map(|(field, value, _)| [field, value])),
            AnyContents::Stream(stream) => Box::new(stream.entries.iter().flat_map(|(_, words)| words)),
            AnyContents::Json(bytes) | AnyContents::Bloom(bytes) => Box::new(std::iter::once(bytes)),
        }
    }

    /// What `limits.value_bytes_max` applies to. A filter is limited like a collection instead.
    pub fn longest_string(&self) -> usize {
        if self.kind() == Kind::Bloom { 0 } else { self.strings().map(Bytes::len).max().unwrap_or(0) }
    }

    pub fn kind(&self) -> Kind {
        match self {
            AnyContents::Plain(contents) => contents.kind().into(),
            AnyContents::ExpiringHash(_) => Kind::Hash,
            AnyContents::Stream(_) => Kind::Stream,
            AnyContents::Json(_) => Kind::Json,
            AnyContents::Bloom(_) => Kind::Bloom,
        }
    }

    pub fn encode(&self) -> Bytes {
        match self {
            AnyContents::Plain(contents) => contents.encode(),
            other => msgpack::encode(other).into(),
        }
    }

    pub fn decode(bytes: &[u8]) -> PageResult<AnyContents> {
        match msgpack::decode(bytes) {
            Ok(AnyContents::Stream(stream)) if stream.check().is_err() => Err(PageError::Corrupt),
            Ok(contents) => Ok(contents),
            Err(_) => Contents::decode(bytes).map(AnyContents::Plain),
        }
    }
}

fn without_expiry(fields: Vec<(Bytes, Bytes, Option<u64>)>) -> Contents {
    Contents::Hash(fields.into_iter().map(|(field, value, _)| (field, value)).collect())
}

impl StreamContents {
    /// Checks that commands could have built this stream.
    ///
    /// # Errors
    /// The rule that it violates.
    pub fn check(&self) -> Result<(), &'static str> {
        fn has_repeats<T: Ord>(mut items: impl Iterator<Item = T>) -> bool {
            let mut seen = BTreeSet::new();
            items.any(|item| !seen.insert(item))
        }
        let ids = self.entries.iter().map(|(id, _)| *id);
        let is_ambiguous = |GroupContents { consumers, .. }: &GroupContents| {
            has_repeats(consumers.iter().map(|consumer| &consumer.name))
                || has_repeats(consumers.iter().flat_map(|consumer| &consumer.pending).map(|(id, ..)| id))
        };
        Err(if !std::iter::once(StreamId::MIN).chain(ids.clone()).is_sorted_by(|left, right| left < right) {
            "the IDs of the entries must ascend, starting above 0-0"
        } else if ids.max() > Some(self.header.last_id) {
            "the last ID is lower than that of the last entry"
        } else if self.header.entries_added < self.entries.len() as u64 {
            "the count of added entries is lower than the number of entries"
        } else if self.entries.iter().any(|(_, words)| words.is_empty() || !words.len().is_multiple_of(2)) {
            "an entry needs at least one field, and a value for each"
        } else if has_repeats(self.groups.iter().map(|group| &group.name)) || self.groups.iter().any(is_ambiguous) {
            "a group, consumer or pending entry is repeated"
        } else if !self.idempotency.settings.is_valid() {
            "an IDMP setting is out of range"
        } else {
            return Ok(());
        })
    }

    fn of(stream: &Collection) -> PageResult<StreamContents> {
        let (groups, entries) = (StreamContents::groups_of(stream)?, stream.entries(ALL_IDS, End::Front, usize::MAX)?);
        Ok(StreamContents { header: stream.stream_header(), entries, groups, idempotency: stream.idempotency(0)? })
    }

    pub(super) fn groups_of(stream: &Collection) -> PageResult<Vec<GroupContents>> {
        let mut groups = vec![];
        for group in stream.groups()? {
            let mut consumers = vec![];
            for consumer in stream.consumers(&group)? {
                let pending = stream.pending(&group, Some(&consumer), ALL_IDS, End::Front, usize::MAX)?;
                let pending = pending.iter().map(|entry| (entry.id, entry.delivered_ms, entry.deliveries)).collect();
                consumers.push(ConsumerContents { name: consumer.name, seen_ms: consumer.seen_ms, pending });
            }
            let (last_id, entries_read) = (group.last_id, group.entries_read);
            groups.push(GroupContents { name: group.name, last_id, entries_read, consumers });
        }
        Ok(groups)
    }

    fn to_collection(&self) -> PageResult<Collection> {
        let mut stream = Collection::from_entries(&self.entries);
        self.add_header_and_groups(&mut stream).map(|()| stream)
    }

    pub(super) fn add_header_and_groups(&self, stream: &mut Collection) -> PageResult<()> {
        stream.set_stream_header(self.header);
        if !self.idempotency.is_unused() {
            stream.set_idempotency_settings(self.idempotency.settings)?;
            self.idempotency.messages.iter().try_for_each(|message| stream.track_message(message, 0))?;
        }
        for GroupContents { name, last_id, entries_read, consumers } in &self.groups {
            let group = stream.create_group(name, *last_id, *entries_read)?;
            for ConsumerContents { name, seen_ms, pending } in consumers {
                let (mut consumer, _) = stream.touch_consumer(&group, name, *seen_ms)?;
                stream.mark_active(&group, &mut consumer)?;
                for (id, delivered_ms, deliveries) in pending {
                    stream.set_pending(&group, &consumer.delivery(*id, *delivered_ms, *deliveries))?;
                }
            }
        }
        Ok(())
    }
}
