//! Access to an entry that holds a hash, set, sorted set, list, stream or blob.
//!
//! A missing key counts as an empty collection. Commands work on a copy-on-write clone, which replaces the stored
//! collection only if they succeed.

use std::collections::HashSet;

use bytes::Bytes;
use kv_core::collection::{AnyContents, BLOB_BYTES_MAX, BYTES_MAX, Collection, Contents, Kind, PageError, PageResult};
use kv_core::request::Failure;
use rand::SeedableRng;
use rand::rngs::SmallRng;

use super::{Entry, Record, State, Value};
use crate::error::{CommandError, CommandResult};

/// Adding or removing an element costs about as much as copying this many bytes.
const CHANGE_WORK_BYTES: usize = 512;
/// The least that an element counts towards the size limit besides its content.
const ELEMENT_OVERHEAD_MIN: usize = 2;
/// A write in an ordinary bucket removes this much garbage, and more if it adds elements.
const GARBAGE_PER_WRITE: usize = 8;

impl Entry<'_> {
    /// The stored collection, of any kind.
    pub fn any_collection(&self) -> CommandResult<Option<&Collection>> {
        match self.record()? {
            None => Ok(None),
            Some(Record { value: Value::Collection(collection), .. }) => Ok(Some(collection)),
            Some(_) => Err(CommandError::WrongType),
        }
    }

    pub fn collection(&self, kind: Kind) -> CommandResult<Option<&Collection>> {
        match self.any_collection()? {
            Some(stored) if stored.kind() != kind => Err(CommandError::WrongType),
            stored => Ok(stored),
        }
    }

    /// Runs a command that only reads. It sees the elements of overdue moves, which the next write puts back.
    pub fn read(&mut self, kind: Kind, command: impl FnOnce(&Collection) -> CommandResult) -> CommandResult {
        let reply = match self.any_collection()? {
            Some(stored)
                if stored.kind() == kind
                    && !stored.has_overdue(self.now_ms())
                    && !stored.has_expired_fields(self.expired_until_ms) =>
            {
                command(stored)?
            }
            _ => command(&self.draft(kind)?)?,
        };
        self.charge(reply.weight());
        Ok(reply)
    }

    /// Runs a command that may create, change or empty the collection.
    pub fn update(&mut self, kind: Kind, command: impl FnOnce(&mut Collection) -> CommandResult) -> CommandResult {
        let mut draft = self.draft(kind)?;
        let (len, bytes) = (draft.len(), draft.bytes());
        let reply = command(&mut draft)?;
        self.charge(reply.weight() + CHANGE_WORK_BYTES * draft.len().abs_diff(len));
        if draft.take_modified() {
            let added = draft.len().saturating_sub(len);
            draft.unhide_expired_fields();
            self.remove_garbage(&mut draft, added, bytes)?;
            if draft.bytes() > bytes {
                self.check_size(kind, draft.bytes(), "")?;
            }
            self.store(draft);
        }
        Ok(reply)
    }

    /// Only a transactional bucket removes garbage in the background. Elsewhere writes remove it faster than they add
    /// elements, and it never makes one of them exceed the size limit.
    fn remove_garbage(&self, draft: &mut Collection, added: usize, old_bytes: usize) -> PageResult<()> {
        if self.is_transactional() {
            return Ok(());
        }
        draft.remove_garbage(self.now_ms(), GARBAGE_PER_WRITE + 2 * added)?;
        while draft.has_garbage(self.now_ms()) && draft.bytes() > old_bytes.max(self.collection_bytes_max()) {
            draft.remove_garbage(self.now_ms(), GARBAGE_PER_WRITE)?;
        }
        Ok(())
    }

    /// Replaces a value of any type, and its expiry.
    pub fn set_contents(&mut self, contents: &AnyContents, expires_ms: Option<u64>) -> CommandResult<()> {
        if matches!(contents, AnyContents::Plain(contents) if contents.is_empty()) {
            return self.remove().map(drop);
        }
        let kind = contents.kind();
        let normalized =
            kv_module_types::of(contents).map(|(module_type, blob)| module_type.contents(blob)).transpose()?;
        let contents = normalized.as_ref().unwrap_or(contents);
        match contents {
            AnyContents::Plain(Contents::Hash(fields)) => {
                self.check_elements(fields.iter().flat_map(|(field, value)| [field, value]))?;
                self.check_total(kind, fields.iter().rev().map(|(field, value)| (&field[..], value.len())))?;
            }
            AnyContents::Plain(Contents::SortedSet(members)) => {
                self.check_elements(members.iter().map(|(member, _)| member))?;
                self.check_total(kind, members.iter().map(|(member, _)| (&member[..], size_of::<f64>())))?;
            }
            AnyContents::Plain(Contents::Set(elements) | Contents::List(elements)) => {
                self.check_elements(elements)?;
                self.check_total(kind, elements.iter().map(|element| (&element[..], 0)))?;
            }
            AnyContents::ExpiringHash(fields) => {
                self.check_elements(fields.iter().flat_map(|(field, value, _)| [field, value]))?
            }
            AnyContents::Stream(stream) => {
                stream.entries.iter().try_for_each(|(_, words)| self.check_stream_entry(words))?
            }
            AnyContents::Json(text) => self.check_elements([text])?,
            _ => {}
        }
        let mut collection = contents.to_collection()?;
        collection.remove_expired_fields(self.expired_until_ms, usize::MAX)?;
        let collection = self.adopt(collection)?;
        self.charge(CHANGE_WORK_BYTES * collection.len());
        self.check_size(kind, collection.bytes(), "")?;
        self.state = State::Absent;
        self.events.overwrites = true;
        self.wakes_waiters |= kind == Kind::Stream;
        self.store(collection);
        self.set_expiry(expires_ms);
        Ok(())
    }

    /// Replaces the collection and keeps its expiry, without checking limits. A vacant one removes the key.
    pub fn store(&mut self, collection: Collection) {
        let was_empty = !matches!(self.any_collection(), Ok(Some(old)) if !old.is_empty());
        let has_waiters = matches!(collection.kind(), Kind::List | Kind::SortedSet);
        self.wakes_waiters |= has_waiters && was_empty && !collection.is_empty();
        let expires_ms = self.peek().ok().flatten().and_then(|record| record.expires_ms);
        self.is_modified = true;
        self.state = match collection.is_vacant() {
            true => State::Absent,
            false => State::Present(Record { value: collection.into(), metadata: None, expires_ms }),
        };
    }

    /// Checks the size of fields, values and members that a command may add.
    pub fn check_elements<T: AsRef<[u8]>>(&self, elements: impl IntoIterator<Item = T>) -> CommandResult<()> {
        let limit = self.setting.limits.value_bytes_max as usize;
        match elements.into_iter().map(|element| element.as_ref().len()).find(|bytes| *bytes > limit) {
            None => Ok(()),
            Some(bytes) => Err(CommandError::other(format!(
                "an element has {bytes} bytes, the limit is {limit} (limits.value_bytes_max); nothing was written"
            ))),
        }
    }

    /// An entry is stored in one page.
    pub fn check_stream_entry(&self, words: &[Bytes]) -> CommandResult<()> {
        self.check_elements(words)?;
        let fits = words.iter().map(Bytes::len).sum::<usize>() <= self.collection_bytes_max();
        fits.then_some(()).ok_or(CommandError::other("the entry exceeds limits.object_bytes_max; nothing was written"))
    }

    /// Each pending entry stores the name of its consumer.
    pub fn check_stream_name(&self, name: &[u8]) -> CommandResult<()> {
        let fits = name.len() <= self.setting.limits.key_bytes_max as usize;
        fits.then_some(()).ok_or(CommandError::other("the group or consumer name exceeds limits.key_bytes_max"))
    }

    /// Refuses elements that alone exceed the size limit, before the work of adding them. Each is a name and the size
    /// of its value; of equal names the first counts.
    pub fn check_additions<'e>(
        &self,
        kind: Kind,
        elements: impl Iterator<Item = (&'e [u8], usize)> + Clone,
    ) -> CommandResult<()> {
        match self.any_collection()? {
            Some(stored) if stored.kind() != kind => Err(CommandError::WrongType),
            // It may have them all, and a command that does not grow a collection always works.
            Some(stored) if kind != Kind::List && stored.bytes() > self.collection_bytes_max() => Ok(()),
            _ => self.check_total(kind, elements),
        }
    }

    fn check_total<'e>(
        &self,
        kind: Kind,
        elements: impl Iterator<Item = (&'e [u8], usize)> + Clone,
    ) -> CommandResult<()> {
        let size = |(name, value_bytes): (&[u8], usize)| ELEMENT_OVERHEAD_MIN + name.len() + value_bytes;
        if self.is_transactional() || elements.clone().map(size).sum::<usize>() <= self.collection_bytes_max() {
            return Ok(());
        }
        let (mut names, mut bytes) = (HashSet::new(), 0);
        elements.filter(|(name, _)| kind == Kind::List || names.insert(*name)).try_for_each(|element| {
            bytes += size(element);
            self.check_size(kind, bytes, "at least ")
        })
    }

    /// Counts as a write for `WATCH`, as in Redis. In an ordinary bucket that is not worth a round of replication.
    pub fn touch(&mut self) {
        self.is_modified |= self.is_transactional() && self.exists() == Ok(true);
    }

    fn is_transactional(&self) -> bool {
        self.environment.as_ref().is_some_and(|environment| environment.bytes_max == usize::MAX)
    }

    pub fn collection_bytes_max(&self) -> usize {
        let bytes_max = self.setting.limits.object_bytes_max as usize;
        self.environment.as_ref().map_or(bytes_max, |environment| environment.bytes_max.min(bytes_max))
    }

    /// A document is limited like a string, and a filter like a collection.
    pub fn blob_bytes_max(&self, kind: Kind) -> usize {
        BLOB_BYTES_MAX.min(match kind {
            Kind::Json => self.setting.limits.value_bytes_max as usize,
            _ if self.is_transactional() => usize::MAX,
            _ => self.collection_bytes_max(),
        })
    }

    /// A different generator for each call.
    pub fn rng(&mut self) -> SmallRng {
        let Some(environment) = &mut self.environment else { return SmallRng::seed_from_u64(0) };
        // An odd constant keeps the sequences of programs with consecutive seeds apart.
        environment.seed = environment.seed.wrapping_add(0xd134_2543_de82_ef95);
        SmallRng::seed_from_u64(environment.seed)
    }

    /// Records that a command could not read a page. A rollback must carry this over.
    pub fn set_page_error(&mut self, error: &PageError) {
        self.page_error.get_or_insert_with(|| error.clone());
    }

    pub fn page_error(&self) -> Option<&PageError> {
        self.page_error.as_ref()
    }

    /// Fails if a page was unreadable. The whole program must then run on another replica.
    pub fn check_pages(&self) -> Result<(), Failure> {
        match (self.page_error.clone(), &self.environment) {
            (None, _) => Ok(()),
            (Some(error), Some(environment)) => Err(environment.failure(error)),
            (Some(error), None) => Err(Failure::Invalid(error.to_string())),
        }
    }

    fn draft(&self, kind: Kind) -> CommandResult<Collection> {
        let mut draft = self.any_collection()?.cloned().map_or_else(|| self.adopt(Collection::new(kind)), Ok)?;
        if draft.kind() != kind {
            return Err(CommandError::WrongType);
        }
        draft.take_modified();
        draft.put_back_overdue(self.now_ms())?;
        draft.hide_expired_fields(self.expired_until_ms)?;
        Ok(draft)
    }

    /// Gives a new collection the mode of its bucket.
    fn adopt(&self, collection: Collection) -> PageResult<Collection> {
        match self.environment.as_ref().and_then(|environment| environment.writer).filter(|writer| writer.creates) {
            Some(writer) => collection.into_mergeable(writer.stamp),
            None => Ok(collection),
        }
    }

    fn check_size(&self, kind: Kind, bytes: usize, qualifier: &str) -> CommandResult<()> {
        let limit = self.collection_bytes_max();
        if self.is_transactional() {
            return if bytes as u64 <= BYTES_MAX {
                Ok(())
            } else {
                Err(CommandError::other(format!("a collection is limited to {BYTES_MAX} bytes; nothing was written")))
            };
        }
        if bytes <= limit {
            return Ok(());
        }
        let is_configured = limit == self.setting.limits.object_bytes_max as usize;
        let setting = if is_configured { "limits.object_bytes_max" } else { "a quarter of limits.message_bytes_max" };
        Err(CommandError::other(format!(
            "the {} would have {qualifier}{bytes} bytes, the limit is {limit} ({setting}); nothing was written. \
             Remove elements or use several keys",
            kind.name()
        )))
    }
}
