//! The commands over several or all keys, as the leader of a transactional bucket runs them. They share their parsing
//! with the handlers for ordinary buckets, which need several requests for the same result.

use std::sync::Arc;

use bytes::Bytes;
use kv_core::access::{Grants, Need, Right};
use kv_core::allowance::{self, BYTES_PER_WORK_UNIT};
use kv_core::collection::{self, Kind};
use kv_core::database::database_number;
use kv_core::glob::Pattern;
use kv_core::id::Partition;
use kv_core::listing::Cursor;
use kv_resp::{Protocol, Reply};
use kv_transactions::state::{Abort, Settings, StoredRecord, Transaction};

use super::copying::{Existing, parse_copy};
use super::lcs::{Comparison, NOT_STRINGS};
use super::scan::ScanOptions;
use crate::arguments::{Arguments, check_pattern_length};
use crate::error::{CommandError, CommandResult};
use crate::semantics::events::overwrite_events;
use crate::semantics::{Entry, Record};
use crate::store::ScanCursor;
use crate::store::denials::Denials;

/// Makes one `SCAN` of a sparse database return promptly.
const SCAN_PAGES_MAX: usize = 1024;
/// A listing reads the values too, so `SCAN` looks for no more keys after this much.
const SCANNED_BYTES_MAX: usize = 16 << 20;
/// The keys that one step of a listing reads.
const PAGE_KEYS_MIN: usize = 32;
const PAGE_KEYS_MAX: usize = 256;
/// `RANDOMKEY` picks one of this many keys.
const CANDIDATES: usize = 8;

pub type AtomicFunction = fn(&mut Arguments, &mut Database) -> CommandResult;

/// The flags of a command that concern eviction and blocked clients.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum KeyUse {
    Usual,
    Inspects,
    Touches,
    Consumes,
}

/// A transaction on behalf of one user.
pub struct Database<'a> {
    pub transaction: &'a mut Transaction,
    pub settings: Arc<Settings>,
    /// `None` if the user is unrestricted.
    pub grants: Option<Grants>,
    pub denials: Denials,
    /// Once this is set, the whole step fails. A script cannot catch it.
    pub abort: Option<Abort>,
    /// Of the current command's reply. `None` in a script.
    pub protocol: Option<Protocol>,
}

impl Database<'_> {
    pub fn could(&self, need: Need) -> bool {
        self.grants.as_ref().is_none_or(|grants| grants.meet(need))
    }

    pub fn require(&self, need: Need) -> CommandResult<()> {
        if self.could(need) { Ok(()) } else { Err(self.refuse(format!("NOPERM access denied: the user lacks {need}"))) }
    }

    /// Every error reply that may be a denial must come from here, so that it reaches the audit log.
    pub fn refuse(&self, reply: String) -> CommandError {
        self.denials.record(&reply);
        CommandError::Coded(reply.into())
    }

    fn require_key(&self, right: Right, name: &[u8]) -> CommandResult<()> {
        self.require(Need::Key(right, &self.settings.bucket, name))
    }

    pub fn check_name(&self, name: &Bytes) -> CommandResult<()> {
        let is_valid = (1..=self.settings.limits.key_bytes_max as usize).contains(&name.len());
        if is_valid { Ok(()) } else { Ok(self.settings.limits.check_key(&self.transaction.key(name))?) }
    }

    pub fn access<T>(&mut self, access: impl FnOnce(&mut Transaction) -> Result<T, Abort>) -> CommandResult<T> {
        self.abort.take().map_or_else(|| access(self.transaction), Err).map_err(|abort| {
            self.abort = Some(abort);
            CommandError::other("the transaction was aborted")
        })
    }

    pub fn notify(&mut self, class: u8, event: &str, name: &Bytes) -> CommandResult<()> {
        self.access(|transaction| transaction.notify(class, event, name))
    }

    pub(super) fn notify_overwritten(
        &mut self,
        name: &Bytes,
        old_type: Option<&str>,
        new_type: &str,
    ) -> CommandResult<()> {
        overwrite_events(old_type, new_type).try_for_each(|(class, event)| self.notify(class, event, name))
    }

    pub(super) fn type_of(&mut self, name: &Bytes) -> CommandResult<Option<&'static str>> {
        Ok(self.get(name)?.map(|record| record.value.type_name()))
    }

    pub(super) fn get(&mut self, name: &Bytes) -> CommandResult<Option<Record>> {
        self.get_for(KeyUse::Usual, name)
    }

    fn get_for(&mut self, key_use: KeyUse, name: &Bytes) -> CommandResult<Option<Record>> {
        self.check_name(name)?;
        let record = self.access(|transaction| transaction.get(name))?;
        let is_use = if self.transaction.no_touch { key_use == KeyUse::Touches } else { key_use != KeyUse::Inspects };
        if record.is_some() && is_use {
            self.transaction.touch(name);
        }
        Ok(record)
    }

    /// Runs a single-key command.
    pub fn with_entry(
        &mut self,
        name: &Bytes,
        key_use: KeyUse,
        command: impl FnOnce(&mut Entry) -> CommandResult,
    ) -> CommandResult {
        let record = self.get_for(key_use, name)?;
        let environment = self.transaction.environment();
        let mut entry = Entry::from_record(name, record, self.transaction.setting(&self.settings.limits), environment);
        entry.expired_until_ms = self.transaction.expired_until_ms();
        let result = command(&mut entry);
        let (page_error, work, change) = (entry.page_error().cloned(), entry.work_bytes(), entry.into_record());
        self.access(|transaction| {
            page_error.map_or(allowance::spend(work / BYTES_PER_WORK_UNIT), Err)?;
            change.map_or(Ok(()), |record| match key_use == KeyUse::Consumes {
                true => transaction.set_without_waking(name, record),
                false => transaction.set(name, record),
            })
        })?;
        result
    }

    /// Calls `visit` with some readable keys that match. Returns what it has read, and where to continue.
    fn list(
        &mut self,
        from: &Cursor,
        prefix: &[u8],
        pattern: &Pattern,
        limit: usize,
        mut visit: impl FnMut(Bytes, StoredRecord),
    ) -> CommandResult<(Scanned, Option<Cursor>)> {
        self.access(Transaction::await_interrupted_moves)?;
        let (found, next) = self.access(|transaction| transaction.list(from, prefix, limit))?;
        let scanned = Scanned { keys: found.len(), bytes: found.iter().map(|(_, record)| record.value.len()).sum() };
        for (name, record) in found {
            allowance::spend(pattern.cost(&name) / BYTES_PER_WORK_UNIT)?;
            if self.could(Need::Key(Right::Read, &self.settings.bucket, &name)) && pattern.matches(&name) {
                visit(name, record);
            }
        }
        Ok((scanned, next))
    }

    /// The prefixes of all matching keys that the user may read. They are disjoint.
    fn prefixes(&self, pattern: &Pattern) -> Vec<Bytes> {
        match &self.grants {
            Some(grants) => grants.readable(&self.settings.bucket, pattern.prefix()),
            None => vec![Bytes::copy_from_slice(pattern.prefix())],
        }
    }

    fn pattern(&self, text: &[u8]) -> CommandResult<Pattern> {
        check_pattern_length(text.len())?;
        let pattern = Pattern::new(text);
        self.settings.limits.check_prefix(&self.settings.bucket, pattern.prefix())?;
        self.require(Need::Listing(&self.settings.bucket, pattern.prefix())).map(|()| pattern)
    }
}

/// What one step of a listing has read, including the keys that do not match.
struct Scanned {
    keys: usize,
    bytes: usize,
}

pub fn rename(arguments: &mut Arguments, database: &mut Database, existing: Existing) -> CommandResult {
    let (source, destination) = (arguments.bytes()?, arguments.bytes()?);
    database.require_key(Right::Read, source)?;
    let new_type = database.type_of(source)?.ok_or(CommandError::other("no such key"))?;
    let old_type = database.type_of(destination)?;
    let is_moved = source != destination && (old_type.is_none() || existing == Existing::Replace);
    if is_moved {
        database.access(|transaction| transaction.rename(source, destination))?;
        database.notify(b'g', "rename_from", source)?;
        database.notify(b'g', "rename_to", destination)?;
        database.notify_overwritten(destination, old_type, new_type)?;
    }
    Ok(if existing == Existing::Keep { Reply::Integer(is_moved.into()) } else { Reply::OK })
}

pub fn copy(arguments: &mut Arguments, database: &mut Database) -> CommandResult {
    let (source, destination) = (arguments.bytes()?, arguments.bytes()?);
    let (existing, number) =
        parse_copy(arguments, |arguments| Ok(arguments.integer()?.try_into().unwrap_or(u32::MAX)))?;
    if number.is_some_and(|number| Some(number) != database_number(&database.settings.bucket)) {
        return Err(CommandError::other("a script cannot copy to another database"));
    }
    database.require_key(Right::Read, source)?;
    database.require_key(Right::Write, destination)?;
    if existing == Existing::Keep {
        database.require_key(Right::Read, destination)?;
    }
    if source == destination {
        return Err(CommandError::other("source and destination objects are the same"));
    }
    let old_type = database.type_of(destination)?;
    let may_write = old_type.is_none() || existing == Existing::Replace;
    let Some(mut record) = database.get(source)?.filter(|_| may_write) else { return Ok(Reply::Integer(0)) };
    record.value = record.value.detached()?;
    let new_type = record.value.type_name();
    // A replaced key counts as new in notifications.
    database.access(|transaction| transaction.set(destination, None))?;
    database.access(|transaction| transaction.set(destination, Some(record)))?;
    database.notify(b'g', "copy_to", destination)?;
    database.notify_overwritten(destination, old_type, new_type).map(|()| Reply::Integer(1))
}

pub fn msetnx(arguments: &mut Arguments, database: &mut Database) -> CommandResult {
    let (pairs, _) = arguments.rest().as_chunks();
    for [name, value] in pairs {
        database.settings.limits.check_value(value, None)?;
        if database.get(name)?.is_some() {
            return Ok(Reply::Integer(0));
        }
    }
    for [name, value] in pairs {
        database.access(|transaction| transaction.set(name, Some(Record::string(value.clone(), None, None))))?;
        database.notify(b'$', "set", name)?;
    }
    Ok(Reply::Integer(1))
}

pub fn lcs(arguments: &mut Arguments, database: &mut Database) -> CommandResult {
    let mut read = || match database.get(arguments.bytes()?)?.map(|record| record.value) {
        None => Ok(Bytes::new()),
        Some(value) => value.whole_string()?.ok_or(CommandError::other(NOT_STRINGS)),
    };
    let comparison = Comparison::new([read()?, read()?], arguments)?;
    allowance::spend(comparison.cost())?;
    Ok(comparison.reply())
}

/// A cursor whose name the leader does not remember repeats its partition.
pub fn scan(arguments: &mut Arguments, database: &mut Database) -> CommandResult {
    let ScanOptions { start, pattern, count, type_name } = ScanOptions::parse(arguments, database.settings.partitions)?;
    let (pattern, mut names, mut tried) = (database.pattern(&pattern)?, vec![], 0);
    let after = database.transaction.cursors.get(&start.to_number().to_be_bytes());
    let mut next = Some(Cursor { partition: start.partition, after });
    let mut bytes = 0;
    for _ in 0..SCAN_PAGES_MAX {
        let Some(cursor) = next.take_if(|_| tried < count as usize && bytes < SCANNED_BYTES_MAX) else { break };
        let scanned;
        let limit = (count as usize - tried).clamp(PAGE_KEYS_MIN, PAGE_KEYS_MAX);
        (scanned, next) = database.list(&cursor, pattern.prefix(), &pattern, limit, |name, record| {
            let found = record.root().and_then(|root| collection::kind_of(root)).map_or("string", Kind::name);
            if type_name.as_ref().is_none_or(|wanted| wanted.eq_ignore_ascii_case(found.as_bytes())) {
                names.push(Reply::Bulk(name));
            }
        })?;
        tried += scanned.keys;
        bytes += scanned.bytes;
    }
    let number = next.as_ref().map_or(0, |next| ScanCursor::of(next).to_number());
    if let Some(name) = next.and_then(|next| next.after) {
        database.transaction.cursors.insert(&number.to_be_bytes(), &name);
    }
    Ok(Reply::Array(vec![Reply::text(number.to_string()), Reply::Array(names)]))
}

pub fn keys(arguments: &mut Arguments, database: &mut Database) -> CommandResult {
    let (pattern, mut names, mut bytes) = (database.pattern(arguments.bytes()?)?, vec![], 0);
    for prefix in database.prefixes(&pattern) {
        let mut next = Some(Cursor::START);
        while let Some(cursor) = next {
            let add = |name, _| bytes += names.push_mut(Reply::Bulk(name)).weight();
            (_, next) = database.list(&cursor, &prefix, &pattern, PAGE_KEYS_MAX, add)?;
            if bytes > database.settings.bytes_max {
                return Err(CommandError::ReplyTooLarge);
            }
        }
    }
    Ok(Reply::Array(names))
}

/// Picks among the next keys of a random partition. Each call continues where the last one in that partition has
/// ended, so every key gets its turn.
pub fn randomkey(_: &mut Arguments, database: &mut Database) -> CommandResult {
    let (pattern, mut names) = (database.pattern(b"*")?, vec![]);
    let partition = Partition((database.transaction.random() % u64::from(database.settings.partitions)) as u16);
    for prefix in database.prefixes(&pattern) {
        let memo_key = [b"randomkey", &partition.0.to_be_bytes()[..], &prefix].concat();
        let after = database.transaction.memo.get(&memo_key).filter(|name| !name.is_empty());
        let earlier_names = names.len();
        let mut limit = CANDIDATES;
        let mut end = None;
        // The second pass wraps around.
        for mut next in [Some(Cursor { partition, after }), Some(Cursor::START)] {
            while let Some(cursor) = next.take_if(|_| names.len() == earlier_names) {
                (_, next) = database.list(&cursor, &prefix, &pattern, limit, |name, _| names.push(name))?;
                end = next.clone().filter(|next| next.partition == partition).and_then(|next| next.after);
                limit = PAGE_KEYS_MAX.min(2 * limit);
            }
        }
        database.transaction.memo.insert(&memo_key, &end.unwrap_or_default());
    }
    let index = (database.transaction.random() as usize).checked_rem(names.len());
    Ok(Reply::maybe(index.map(|index| names.swap_remove(index))))
}

pub fn dbsize(_: &mut Arguments, database: &mut Database) -> CommandResult {
    if database.could(Need::Bucket(Right::Read, &database.settings.bucket)) {
        database.access(Transaction::await_interrupted_moves)?;
        return Ok(Reply::count(database.access(Transaction::count)? as usize));
    }
    let (pattern, mut count) = (database.pattern(b"*")?, 0);
    for prefix in database.prefixes(&pattern) {
        let mut next = Some(Cursor::START);
        while let Some(cursor) = next {
            (_, next) = database.list(&cursor, &prefix, &pattern, PAGE_KEYS_MAX, |_, _| count += 1)?;
        }
    }
    Ok(Reply::count(count))
}
