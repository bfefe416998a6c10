//! The steps of the native and HTTP APIs, and those that nodes need for themselves.

mod restore;

use bytes::{BufMut, Bytes, BytesMut};
use kv_core::access::Grants;
use kv_core::bucket::{BlindWrite, Conflict};
use kv_core::collection::{self, Environment, PageError};
use kv_core::id::{Epoch, StoreId};
use kv_core::key::Key;
use kv_core::listing::Cursor;
use kv_core::request::{self, Answer, Condition, Edit, Edited, Failure, KeyState, Operation, bucket_full};
use kv_core::value::{Record, Value};
use kv_core::version::{Actor, Context};
use kv_core::{blob, msgpack};
use kv_wire::index::IndexChange;
use kv_wire::list::{ListPage, ListRequest, Listed};
use kv_wire::restore::EncodedKey;
use serde::{Deserialize, Serialize};

use super::abort::Abort;
use super::indexes::Definitions;
use super::keys;
use super::layer::SCAN_STEP;
use super::layers::SCAN_BYTES_MAX;
use super::loaded::Loaded;
use super::locks::Transfer;
use super::record::StoredRecord;
use super::request::{Attempt, Language, LeaderRequest};
use super::resharding::CopyStep;
use super::strings::{self, Strings};
use super::transaction::{Progress, Transaction};

pub const PAGE_BYTES_MAX: usize = 1 << 20;

#[derive(Serialize, Deserialize)]
pub enum NativeStep {
    /// Replies an [`Answer`].
    Call(Call),
    /// Replies a [`ListPage`].
    List(ListRequest),
    /// Deletes the recorded replies to an origin's requests before `before`, except in the sorted `pending` slots.
    Confirm {
        origin: StoreId,
        before: Attempt,
        pending: Vec<u32>,
    },
    /// Refuses all later requests if the shard is empty, and replies whether it was. Each epoch is decided once.
    Close(Epoch),
    /// Does nothing, at a point in the log that follows every acknowledged write.
    Barrier,
    /// Replies the [`Definitions`]. This and the following are from version 8.
    ReadIndexes,
    /// Replies the name and the usage of each index.
    MeasureIndexes,
    /// For the first shard. Replies what [`Transaction::change_indexes`] returns.
    ChangeIndex(Box<IndexChange>, Option<Grants>),
    /// For the other shards.
    CopyIndexes(Definitions),
    /// Like `Close`, for a shard with keys. This and the following are from version 9.
    Seal(Epoch),
    /// For a child of a resharding. Replies a [`CopyReply`](super::resharding::CopyReply).
    Copy(Box<CopyStep>),
    /// Ends a [transfer](crate::transfers) at its source. This and the following are from version 10.
    Unlock {
        transfer: Box<Transfer>,
        version: u64,
        is_delivered: bool,
    },
    /// Replies whether the transfer has reached this destination. If not, it never will.
    CancelTransfer(u64),
    DeleteReceipt(u64),
    /// Like a merge. Replies whether the key was absent.
    Restore {
        #[serde(with = "blob")]
        name: Bytes,
        #[serde(with = "blob")]
        object: Bytes,
    },
    /// Replies whether it has written the key.
    Import {
        key: EncodedKey,
        replaces: bool,
    },
    /// Replaces all keys by those that a [load](crate::load) has stored.
    Install(Loaded),
}

#[derive(Serialize, Deserialize)]
pub struct Call {
    pub operation: Operation,
    /// Overrides the TTL of a `Put`.
    pub expires_ms: Option<u64>,
    /// Whether the caller handles collections, and wants to know if a deleted key existed.
    pub is_command: bool,
    pub conflict: Conflict,
    pub blind_write: BlindWrite,
}

impl NativeStep {
    pub fn append_to(&self, steps: &mut BytesMut) {
        strings::put_with(steps, |out| encode(self, out));
    }

    pub fn to_request(&self) -> LeaderRequest {
        let mut steps = BytesMut::new();
        self.append_to(&mut steps);
        LeaderRequest::new(Language::Native, Bytes::new(), steps.freeze())
    }
}

pub(super) fn runs_in_closed_shard(request: &LeaderRequest) -> bool {
    use NativeStep::{Close, Confirm, Copy, Seal};
    let is_allowed = |step: Bytes| {
        matches!(blob::within(&step, || msgpack::decode(&step)), Ok(Close(_) | Confirm { .. } | Seal(_) | Copy(_)))
    };
    request.language == Language::Native && Strings(request.steps.clone()).all(is_allowed)
}

pub(super) fn declared_keys(step: Bytes) -> Vec<Bytes> {
    match msgpack::decode(&step) {
        Ok(NativeStep::Call(call)) => vec![call.operation.key().name.clone()],
        Ok(NativeStep::Restore { name, .. }) => vec![name],
        Ok(NativeStep::Import { key, .. }) => vec![key.name],
        _ => vec![],
    }
}

/// The causal context of a version. It has the format of an ordinary bucket's, with the group as its only actor.
pub fn context_of(group: u64, version: u64) -> Context {
    // The low byte of a timestamp could mark it as a command's.
    Context { vector: [(actor_of(group), version)].into_iter().collect(), dots: vec![], time: version & !0xff }
}

pub fn actor_of(group: u64) -> Actor {
    Actor { incarnation: group, birth: 1 }
}

enum Error {
    Refused(Failure),
    Aborted(Abort),
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Error {
        if let Failure::ReadLimit { .. } = failure {
            return Error::Aborted(Abort::TooLarge);
        }
        PageError::of(&failure).map_or(Error::Refused(failure), |error| Error::Aborted(error.into()))
    }
}

impl From<Abort> for Error {
    fn from(abort: Abort) -> Error {
        Error::Aborted(abort)
    }
}

/// The reply is a `Result` with a [`Failure`].
pub(super) fn execute(
    _: &Bytes,
    step: Bytes,
    transaction: &mut Transaction,
    out: &mut BytesMut,
) -> Result<Progress, Abort> {
    match blob::within(&step, || msgpack::decode(&step)) {
        Ok(NativeStep::Call(call)) if transaction.is_full() => reply(run_without_growth(call, transaction), out),
        Ok(NativeStep::Call(call)) => reply(run_call(call, transaction), out),
        Ok(NativeStep::List(request)) => reply(list(&request, transaction), out),
        Ok(NativeStep::Confirm { origin, before, pending }) => {
            reply(confirm(origin, before, &pending, transaction), out)
        }
        Ok(NativeStep::Close(epoch)) => {
            let is_empty = transaction.header.totals.keys == 0 && !transaction.defines_indexes()?;
            let header = &mut transaction.header;
            if epoch > header.closing {
                (header.closing, header.is_closed) = (epoch, is_empty);
            }
            // A shard that was sealed in this epoch is closed too, although it has keys.
            reply(Ok(header.is_closed && is_empty), out)
        }
        Ok(NativeStep::Seal(epoch)) => reply(Ok(transaction.seal(epoch)), out),
        Ok(NativeStep::Copy(step)) => reply(Ok(transaction.apply_copy(*step)?), out),
        Ok(NativeStep::Unlock { transfer, version, is_delivered }) => {
            reply(Ok(transaction.unlock_source(&transfer, version, is_delivered)?), out)
        }
        Ok(NativeStep::CancelTransfer(id)) => reply(Ok(transaction.cancel_transfer(id)?), out),
        Ok(NativeStep::DeleteReceipt(id)) => transaction.delete_receipt(id).and_then(|()| reply(Ok(()), out)),
        // The client learns of siblings from the merge that follows a refusal.
        Ok(NativeStep::Restore { name, object }) => {
            let key = Key { bucket: transaction.settings.bucket.clone(), name };
            reply(restore::restore(&key, &object, Conflict::Siblings, transaction).map(|exists| !exists), out)
        }
        Ok(NativeStep::Import { key, replaces }) => reply(restore::import(key, replaces, transaction), out),
        Ok(NativeStep::Install(loaded)) => transaction.install(loaded).and_then(|()| reply(Ok(()), out)),
        Ok(NativeStep::Barrier) => reply(Ok(()), out),
        Ok(NativeStep::ReadIndexes) => reply(Ok(transaction.definitions()?), out),
        Ok(NativeStep::MeasureIndexes) => {
            let mut usages = vec![];
            for index in &transaction.catalog()?.indexes {
                usages.push((index.definition().name.clone(), transaction.describe_index(index)?.usage));
            }
            reply(Ok(usages), out)
        }
        Ok(NativeStep::ChangeIndex(change, grants)) => {
            reply(Ok(transaction.change_indexes(*change, grants.as_ref())?), out)
        }
        Ok(NativeStep::CopyIndexes(definitions)) => {
            transaction.set_definitions(definitions).and_then(|()| reply(Ok(()), out))
        }
        Err(error) => reply::<()>(Err(Failure::Invalid(format!("malformed step: {error}")).into()), out),
    }
}

fn reply<T: Serialize>(result: Result<T, Error>, out: &mut BytesMut) -> Result<Progress, Abort> {
    let result = match result {
        Ok(value) => Ok(value),
        Err(Error::Refused(failure)) => Err(failure),
        Err(Error::Aborted(abort)) => return Err(abort),
    };
    encode(&result, out);
    Ok(Progress::Done)
}

fn encode(value: &impl Serialize, out: &mut BytesMut) {
    rmp_serde::encode::write(&mut out.writer(), value).expect("encoding to memory succeeds");
}

/// A restore is exempt, because the backup of a full bucket exceeds its limit.
fn run_without_growth(call: Call, transaction: &mut Transaction) -> Result<Answer, Error> {
    let is_restore = matches!(call.operation, Operation::Merge { .. });
    let answer = run_call(call, transaction)?;
    if !is_restore && transaction.has_grown()? {
        transaction.roll_back();
        return Err(bucket_full(&transaction.settings.bucket).into());
    }
    Ok(answer)
}

fn run_call(call: Call, transaction: &mut Transaction) -> Result<Answer, Error> {
    let Call { operation, expires_ms, is_command, conflict, blind_write } = call;
    let (key, now_ms, group) = (operation.key().clone(), transaction.now_ms(), transaction.settings.group);
    let stored = transaction.stored(&key.name)?;
    if stored.is_some() {
        transaction.touch(&key.name);
    }
    // A write that an ordinary bucket would keep as a sibling is refused, so that it replaces nothing unseen.
    let check_covers = |context: Option<&Bytes>| match (version_in(context, &key, group)?, &stored) {
        (seen, Some(stored)) if seen != stored.version && conflict == Conflict::Siblings => Err(Failure::BadContext(
            "it does not cover the current value, and a transactional bucket keeps no siblings; nothing was written"
                .into(),
        )),
        _ => Ok(()),
    };
    let mut has_conflict = false;
    match operation {
        Operation::Get { .. } => {
            if let Some(root) = stored.as_ref().and_then(StoredRecord::root).filter(|_| !is_command) {
                return Err(collection::wrong_type(root).into());
            }
            let context = stored.as_ref().map(|stored| context_of(group, stored.version).encode(&key));
            let values = values_of(stored, transaction)?;
            return Ok(Answer::Read { values, context, replicas: vec![transaction.settings.node] });
        }
        Operation::Edit { edit, .. } => return run_edit(&key, edit, stored, transaction).map(Answer::Edited),
        Operation::Put { value, metadata, context, ttl_ms, blind, .. } => {
            collection::check_metadata(metadata.as_ref())?;
            transaction.settings.limits.check_value(&value, metadata.as_deref())?;
            if context.is_some() || !is_command && blind.unwrap_or(blind_write) == BlindWrite::Sibling {
                check_covers(context.as_ref())?;
            }
            let expires_ms = expires_ms.or(ttl_ms.map(|ttl_ms| now_ms.saturating_add(ttl_ms)));
            let is_live = expires_ms.is_none_or(|at| at > now_ms);
            transaction.set(&key.name, is_live.then(|| Record::string(value, metadata, expires_ms)))?;
        }
        Operation::Delete { context, .. } => {
            context.iter().try_for_each(|context| check_covers(Some(context)))?;
            if stored.is_some() {
                transaction.set(&key.name, None)?;
            }
            if is_command && context.is_none() {
                return Ok(Answer::Edited(Edited { done: stored.is_some(), before: None, number: 0, context: None }));
            }
        }
        Operation::Merge { object, .. } => has_conflict = restore::restore(&key, &object, conflict, transaction)?,
    }
    let version = transaction.stored(&key.name)?.map(|stored| stored.version);
    let context = context_of(group, version.unwrap_or(0)).encode(&key);
    // A restore learns of a conflict as it would from an ordinary bucket, which keeps both values.
    let siblings = u32::from(version.is_some()) + u32::from(has_conflict);
    Ok(Answer::Written { context, siblings, replicas: vec![] })
}

/// What a read of an ordinary bucket would return.
fn values_of(stored: Option<StoredRecord>, transaction: &Transaction) -> Result<Vec<request::Value>, Abort> {
    let Some(mut stored) = stored else { return Ok(vec![]) };
    if let Some(string) = transaction.paged_string(&stored) {
        stored = StoredRecord { value: string.read_whole()?, tree: None, ..stored };
    }
    Ok(vec![stored.into_value()])
}

/// The version that a client has seen, or zero. It may have read the key from a shard that this one has replaced.
fn version_in(context: Option<&Bytes>, key: &Key, group: u64) -> Result<u64, Failure> {
    let Some(context) = context else { return Ok(0) };
    let seen = Context::decode(context, key).map_err(|bad| Failure::BadContext(bad.to_string()))?;
    let mut versions = seen.vector.iter().map(|(actor, version)| (actor.incarnation, version));
    let in_any_group = versions.find(|(group, version)| seen == context_of(*group, *version));
    Ok(in_any_group.map_or_else(|| seen.highest(actor_of(group)), |(_, version)| version))
}

fn run_edit(
    key: &Key,
    mut edit: Edit,
    stored: Option<StoredRecord>,
    transaction: &mut Transaction,
) -> Result<Edited, Error> {
    let settings = transaction.settings.clone();
    if let Condition::Unchanged { since } = &edit.condition {
        let version = stored.as_ref().map_or(0, |stored| stored.version);
        let holds = version_in(since.as_ref(), key, settings.group)? == version;
        edit.condition = if holds == stored.is_some() { Condition::Present } else { Condition::Absent };
    }
    let pages = transaction.pages_of(stored.as_ref().and_then(|stored| stored.tree).unwrap_or(0));
    let paged = stored.as_ref().and_then(|stored| transaction.paged_string(stored));
    let mut state = KeyState::new(key.clone(), values_of(stored, transaction)?, None)
        .with_environment(Environment { pages, ..transaction.environment() });
    let old = paged.and_then(|paged| Some((paged, state.string()?.clone())));
    let edited = state.execute(&edit, settings.interpret, &settings.limits, transaction.now_ms())?;
    if !state.is_changed() {
        return Ok(edited);
    }
    let expires_ms = state.expires_ms();
    let mut record = match state.collection()? {
        Some(collection) => Some(Record { value: collection.into(), metadata: None, expires_ms }),
        None => state.string().map(|value| Record::string(value.clone(), state.metadata().cloned(), expires_ms)),
    };
    // An append or a new TTL keeps the pages.
    if let Some(((mut paged, old), record)) = old.zip(record.as_mut())
        && let Value::String(new) = &record.value
        && let Some(appended) = new.strip_prefix(&old[..]).filter(|appended| appended.len() < old.len())
    {
        paged.write(old.len(), appended).map_err(Abort::from)?;
        record.value = Value::PagedString(paged.into());
    }
    transaction.set(&key.name, record)?;
    let version = transaction.stored(&key.name)?.map_or(0, |stored| stored.version);
    Ok(Edited { context: Some(context_of(settings.group, version).encode(key)), ..edited })
}

/// As in an ordinary bucket, a page has keys of one partition.
fn list(request: &ListRequest, transaction: &mut Transaction) -> Result<ListPage, Error> {
    let (partitions, group) = (transaction.settings.partitions, transaction.settings.group);
    let start = request.cursor.as_ref().map_or(Ok(Cursor::START), |cursor| Cursor::decode(cursor, partitions));
    let start = start.map_err(|bad| Failure::Invalid(bad.to_string()))?;
    let (partition, mut next, mut keys, mut bytes) = (start.partition, Some(start), vec![], 0);
    let mut read_bytes = 0;
    transaction.await_interrupted_moves()?;
    'page: while let Some(cursor) = next.take_if(|next| next.partition == partition) {
        let found;
        (found, next) = transaction.list(&cursor, &request.prefix, SCAN_STEP)?;
        for (name, record) in found {
            read_bytes += record.value.len();
            let context = request.values.then(|| context_of(group, record.version).encode(&transaction.key(&name)));
            let values = values_of(request.values.then_some(record), transaction)?;
            bytes += size_of::<Listed>() + name.len() + values.first().map_or(0, |value| value.bytes.len());
            keys.push(Listed { name: name.clone(), values, context });
            if keys.len() >= request.keys_max as usize || bytes >= PAGE_BYTES_MAX || read_bytes >= SCAN_BYTES_MAX {
                next = Some(Cursor { partition, after: Some(name) });
                break 'page;
            }
        }
    }
    let partitions_done = next.as_ref().map_or(partitions, |next| next.partition.0.into());
    Ok(ListPage { keys, next: next.map(|next| next.encode()), partitions_done, partitions })
}

fn confirm(origin: StoreId, before: Attempt, pending: &[u32], transaction: &mut Transaction) -> Result<(), Error> {
    let (prefix, mut next) = (keys::origin(origin), Some(Bytes::new()));

    while let Some(after) = next {
        let recorded;
        (recorded, next) = transaction.scan(&prefix, &after)?;
        for (key, replies) in recorded {
            let is_pending =
                key.last_chunk().is_some_and(|slot| pending.binary_search(&u32::from_be_bytes(*slot)).is_ok());
            if !is_pending && Attempt::decode_replies(replies).is_none_or(|(request, _)| request < before.request()) {
                transaction.put(key, Bytes::new())?;
            }
        }
    }
    Ok(())
}
