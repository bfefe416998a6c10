//! The state of one key while commands run on it.

mod collection;
mod notifications;
mod string;

use std::sync::Arc;

use bytes::Bytes;
use kv_core::bucket::OnSiblings;
use kv_core::collection::merge::Counter;
use kv_core::collection::{Environment, PageError};
use kv_core::request::{self, Change, Condition, Edit, Failure, KeyState, Lifetime, Setting};
pub use kv_core::value::{Record, Value};
use kv_resp::Reply;

use super::events::EventDetails;
use crate::arguments::parse_integer;
use crate::error::{CommandError, CommandResult};

/// An update that the store can also perform itself, without a program.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Primitive {
    /// Replies whether the key existed.
    Delete,
    /// Replies the sum.
    Add(i64),
}

#[derive(Clone, Debug)]
enum State {
    /// Not fetched. Holds the primitive that a command tried to apply.
    Unloaded(Option<Primitive>),
    /// Not fetched, and the user may not learn whether the key exists.
    Hidden,
    Absent,
    Present(Record),
    /// The key has siblings, and its bucket does not allow picking the newest.
    Conflict {
        count: u32,
        newest: Record,
    },
}

/// One key. Cloning is cheap, which is how a failed script is rolled back.
#[derive(Clone, Debug)]
pub struct Entry<'a> {
    name: &'a [u8],
    setting: Setting<'a>,
    state: State,
    is_modified: bool,
    work_bytes: usize,
    /// Without one, no collection can be created.
    environment: Option<Environment>,
    /// The entries behind the string, for as long as only increments change it.
    counter: Option<Counter>,
    page_error: Option<PageError>,
    /// A list or sorted set has gone from empty to not empty, or a stream has news for its readers.
    wakes_waiters: bool,
    /// A deadline up to this has passed. It is the current time, except while an AOF is replayed.
    pub expired_until_ms: u64,
    pub events: EventDetails,
}

impl<'a> Entry<'a> {
    /// An entry that fails every read with [`CommandError::NotLoaded`] until it is overwritten. Commands that succeed
    /// on it do not depend on the stored value.
    pub fn unloaded(name: &'a [u8], setting: Setting<'a>) -> Entry<'a> {
        Entry {
            name,
            setting,
            state: State::Unloaded(None),
            is_modified: false,
            work_bytes: 0,
            environment: None,
            counter: None,
            page_error: None,
            wakes_waiters: false,
            expired_until_ms: setting.now_ms,
            events: EventDetails::default(),
        }
    }

    /// An unloaded entry for a user without the read permission. A delete always reports that the key existed.
    pub fn hidden(name: &'a [u8], setting: Setting<'a>) -> Entry<'a> {
        Entry { state: State::Hidden, ..Entry::unloaded(name, setting) }
    }

    /// From the result of a read: all siblings, newest first. The newest must not be a collection.
    pub fn from_values(name: &'a [u8], values: Vec<request::Value>, setting: Setting<'a>) -> Entry<'a> {
        let siblings = values.len() as u32;
        let newest =
            values.into_iter().next().map(|stored| Record::string(stored.bytes, stored.metadata, stored.expires_ms));
        Entry::loaded(name, newest, siblings, setting)
    }

    pub fn from_state(name: &'a [u8], state: &KeyState, setting: Setting<'a>) -> Result<Entry<'a>, Failure> {
        let siblings = if let Err(Failure::Siblings { count }) = state.value(OnSiblings::Error) { count } else { 1 };
        let expires_ms = state.expires_ms();
        let newest = match state.collection()? {
            Some(collection) => Some(Record { value: collection.into(), metadata: None, expires_ms }),
            None => state
                .value(OnSiblings::Newest)?
                .map(|bytes| Record::string(bytes.clone(), state.metadata().cloned(), expires_ms)),
        };
        let (environment, counter) = (state.environment().cloned(), state.counter().cloned());
        Ok(Entry { environment, counter, ..Entry::loaded(name, newest, siblings, setting) })
    }

    /// For a transactional bucket.
    pub fn from_record(
        name: &'a [u8],
        record: Option<Record>,
        setting: Setting<'a>,
        environment: Environment,
    ) -> Entry<'a> {
        Entry { environment: Some(environment), ..Entry::loaded(name, record, 1, setting) }
    }

    /// What to store, if the entry was modified.
    pub fn into_record(mut self) -> Option<Option<Record>> {
        if let State::Present(Record { value: Value::Collection(collection), expires_ms, .. }) = &mut self.state
            && collection.has_expiring_fields()
        {
            *expires_ms = Arc::make_mut(collection).stored_expiry(*expires_ms);
        }
        self.is_modified.then(|| if let State::Present(record) = self.state { Some(record) } else { None })
    }

    #[inline(always)]
    fn loaded(name: &'a [u8], mut newest: Option<Record>, count: u32, setting: Setting<'a>) -> Entry<'a> {
        if let Some(Record { value: Value::Collection(collection), expires_ms, .. }) = &mut newest {
            *expires_ms = collection.own_expiry(*expires_ms);
        }
        let state = match newest {
            None => State::Absent,
            Some(newest) if count > 1 && setting.on_siblings == OnSiblings::Error => State::Conflict { count, newest },
            Some(record) => State::Present(record),
        };
        Entry { state, ..Entry::unloaded(name, setting) }
    }

    pub fn name(&self) -> &'a [u8] {
        self.name
    }

    /// Milliseconds since 1970. Time stands still while the entry exists.
    pub fn now_ms(&self) -> u64 {
        self.setting.now_ms
    }

    /// Whether the command comes from an AOF.
    pub fn is_replayed(&self) -> bool {
        self.expired_until_ms < self.now_ms()
    }

    /// The newest record, for commands that siblings do not disturb.
    pub fn peek(&self) -> CommandResult<Option<&Record>> {
        match &self.state {
            State::Unloaded(_) | State::Hidden => Err(CommandError::NotLoaded),
            State::Absent => Ok(None),
            State::Present(record) | State::Conflict { newest: record, .. } => Ok(Some(record)),
        }
    }

    pub fn exists(&self) -> CommandResult<bool> {
        Ok(self.peek()?.is_some())
    }

    pub fn record(&self) -> CommandResult<Option<&Record>> {
        match self.state {
            State::Conflict { count, .. } => Err(Failure::Siblings { count }.into()),
            _ => self.peek(),
        }
    }

    /// Replaces the value, its metadata and its expiry.
    pub fn set(&mut self, bytes: Bytes, expires_ms: Option<u64>) -> CommandResult<()> {
        self.setting.limits.check_value(&bytes, None)?;
        self.state = State::Present(Record { value: Value::String(bytes), metadata: None, expires_ms });
        self.counter = None;
        self.events.overwrites = true;
        self.set_expiry(expires_ms);
        Ok(())
    }

    /// Does nothing if the key has no value. A time that has passed deletes the key.
    pub fn set_expiry(&mut self, expires_ms: Option<u64>) {
        let State::Present(record) = &mut self.state else { return };
        (record.expires_ms, self.is_modified) = (expires_ms, true);
        if let Some(counter) = self.counter.as_mut().filter(|_| record.metadata.is_none())
            && let Some(writer) = self.environment.as_ref().and_then(|environment| environment.writer)
        {
            counter.on_ttl_change(writer);
        }
        let ttl = match &mut record.value {
            Value::Collection(collection) => Arc::make_mut(collection).ttl_register(),
            Value::String(_) | Value::PagedString(_) => self.counter.as_mut().map(Counter::ttl_register),
        };
        if let Some(ttl) = ttl {
            ttl.mark_written();
        }
        if expires_ms.is_some_and(|at| at <= self.expired_until_ms) {
            self.state = State::Absent;
        }
    }

    /// Returns whether the key existed.
    pub fn remove(&mut self) -> CommandResult<bool> {
        let existed = matches!(self.state, State::Hidden) || self.exists()?;
        self.is_modified |= existed;
        self.state = State::Absent;
        Ok(existed)
    }

    /// This must be the whole effect and reply of a command, because the executor may send the primitive instead.
    pub fn apply(&mut self, primitive: Primitive) -> CommandResult {
        if let State::Unloaded(requested) = &mut self.state {
            *requested = Some(primitive);
        }
        match primitive {
            Primitive::Delete => Ok(Reply::Integer(self.remove()?.into())),
            Primitive::Add(increment) => {
                let sum = self.string()?.map_or(Ok(0), |text| parse_integer(&text))?.checked_add(increment);
                let sum = sum.ok_or(CommandError::other("increment or decrement would overflow"))?;
                let before = self.string()?;
                let writer = self.environment.as_ref().and_then(|environment| environment.writer);
                let counter = self.counter.take().filter(|_| before.is_some());
                self.replace_string(sum.to_string().as_bytes())?;
                self.counter =
                    writer.and_then(|writer| Counter::incremented(counter, before.as_ref(), increment, writer));
                Ok(Reply::Integer(sum))
            }
        }
    }

    /// The primitive that failed because the entry is not loaded.
    pub fn requested_primitive(&self) -> Option<Primitive> {
        if let State::Unloaded(requested) = self.state { requested } else { None }
    }

    /// Accounts for scanning or copying `bytes` of the value, so that the executor can bound a run of commands.
    pub fn charge(&mut self, bytes: usize) {
        self.work_bytes += bytes;
    }

    pub fn work_bytes(&self) -> usize {
        self.work_bytes
    }

    /// Takes effect if the entry is modified.
    pub fn wake_waiters(&mut self) {
        self.wakes_waiters = true;
    }

    pub fn is_modified(&self) -> bool {
        self.is_modified
    }

    /// Writes the entry to the state that it came from, if it was modified.
    pub fn commit(mut self, state: &mut KeyState) -> Result<(), Failure> {
        let Setting { limits, now_ms, on_siblings } = self.setting;
        match self.state {
            _ if !self.is_modified => {}
            State::Present(Record { value: Value::Collection(collection), expires_ms, .. }) => {
                let mut collection = Arc::unwrap_or_clone(collection);
                let expires_ms = collection.stored_expiry(expires_ms);
                state.set_collection(collection, expires_ms, self.wakes_waiters);
            }
            _ => {
                let counter = self.counter.take().filter(|_| matches!(self.state, State::Present(_)));
                let edit = Edit { condition: Condition::Always, change: self.into_change(), fetch: false, on_siblings };
                state.apply(&edit, limits, now_ms)?;
                state.set_counter(counter);
            }
        }
        Ok(())
    }

    /// The change that stores a modified entry. It must not hold a collection.
    fn into_change(self) -> Change {
        match self.state {
            State::Present(Record { value: Value::String(value), metadata, expires_ms }) => {
                let remaining = |at: u64| Lifetime::Ms(at.saturating_sub(self.setting.now_ms));
                Change::Put { value, metadata, lifetime: expires_ms.map_or(Lifetime::Unlimited, remaining) }
            }
            State::Present(_) => unreachable!("only an entry from a key's state can hold a collection"),
            // Unlike `Change::Delete`, this writes a tombstone even if the key was absent at first. `WATCH` must notice
            // a key that was created and deleted again.
            _ => Change::Put { value: Bytes::new(), metadata: None, lifetime: Lifetime::Ms(0) },
        }
    }
}
