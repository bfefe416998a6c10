//! Mergeable values: hashes, sets, sorted sets and counters as CRDTs, for buckets with `collections = merge`.
//!
//! Each element has one or more *entries* (`entry`): an assignment, or one actor's running total of increments. An
//! entry carries the dot of the write that made it, and the object's own causal context says which dots it has seen.
//! Entries therefore merge like siblings: one survives if both objects hold it or if the other object has not seen it.
//! A removed element leaves nothing behind, and an add wins over a concurrent remove.
//!
//! Each write also leaves a *head* (`header`) with the key's type and expiry, and replaces the heads that it has seen.
//! Concurrent heads decide which entries are shown. The others are kept until the next write, because discarding them
//! in a merge would make its result depend on the order of merges. Only commands that set or clear the TTL decide the
//! expiry of concurrent heads (`ttl`).
//!
//! All this is the value of one sibling, whose dot and timestamp are those of the newest head. The shown elements are
//! in the same trees as those of any collection, each preceded by its entries (`tracker`), so commands, patches and
//! pages work unchanged.
//!
//! If one object descends from the other, a merge takes the newer value as it is. Only concurrent values are joined
//! element by element (`join`), which needs all pages of both. Without them the result is *incomplete*: it has the
//! right heads, but can be neither read nor stored. The key's queue then has a replica fetch and join the whole values.
//! With local quorums concurrent writes are normal, so large collections exchange [`delta`]s instead.

mod change_log;
mod counter;
pub mod delta;
mod entry;
mod header;
mod join;
#[cfg(test)]
mod tests;
mod tracker;
mod ttl;

use bytes::Bytes;
pub use change_log::ChangeLog;
pub use counter::Counter;
pub(super) use entry::Update;
pub(super) use header::body_of;
pub use header::is_mergeable;
use header::{DataType, Header};
pub use join::are_concurrent;
pub(crate) use join::{heads_survive, join, without_seen};
pub(super) use tracker::{Tracker, without_entries};
pub use ttl::TtlRegister;
use ttl::TtlWrite;

use super::{Kind, PageError, PageResult, patch, root};
use crate::version::{Actor, Dot, Object, Payload, Sibling, Timestamp};

/// The identity of a write. Of two stamps, the greater is the newer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Stamp {
    /// Its low byte is zero, so it is never that of a command.
    time: Timestamp,
    dot: Dot,
}

impl Stamp {
    /// For changes that are never stored.
    const NONE: Stamp = Stamp { time: 0, dot: Dot { actor: Actor { incarnation: 0, birth: 0 }, counter: 0 } };

    /// A stamp that is later than `time`.
    pub fn after(time: Timestamp, dot: Dot) -> Stamp {
        Stamp { time: (time | 0xff).saturating_add(1) & !0xff, dot }
    }

    pub fn dot(self) -> Dot {
        self.dot
    }

    pub fn time(self) -> Timestamp {
        self.time
    }
}

/// What commands need in order to change mergeable values.
#[derive(Clone, Copy, Debug)]
pub struct Writer {
    /// The stamp of the write that will store their changes.
    pub stamp: Stamp,
    /// Whether new keys are mergeable. An existing key keeps its mode.
    pub creates: bool,
}

/// A sibling's value, if it is mergeable.
pub fn value_of(sibling: &Sibling) -> Option<&Bytes> {
    super::value_of(sibling).filter(|value| is_mergeable(value))
}

/// An object's mergeable sibling and its value. There is at most one.
pub fn find(object: &Object) -> Option<(&Sibling, &Bytes)> {
    object.siblings.iter().find_map(|sibling| Some((sibling, value_of(sibling)?)))
}

/// Whether a merge lacked the pages to compute the object's elements.
pub fn is_incomplete(object: &Object) -> bool {
    find(object).is_some_and(|(_, value)| header::is_incomplete(value))
}

/// Whether two encoded objects are the same version. Replicas may lay out a mergeable value differently.
pub fn is_same_version(one: &Bytes, other: &Bytes) -> bool {
    let clock = |encoded| Object::decode(encoded).ok().filter(|object| find(object).is_some()).map(|o| o.clock());
    one == other || clock(one).is_some_and(|one| Some(one) == clock(other))
}

/// The value without its elements. `None` if it is not mergeable.
pub fn outline(value: &Bytes) -> Option<Bytes> {
    Header::decode(value).ok().map(|header| header.outline(header::is_empty(value)))
}

/// The shown type of a mergeable value, unless that is a counter.
pub(super) fn kind_of(value: &[u8]) -> Option<Kind> {
    match Header::decode(value).ok()?.shown().data_type {
        DataType::Collection(kind) => Some(kind),
        DataType::Counter => None,
    }
}

/// The actors that have entries or heads, sorted. A context must keep them.
pub(crate) fn live_actors(value: &[u8]) -> PageResult<Vec<Actor>> {
    let mut actors: Vec<_> = Header::decode(value)?.all_actors().collect();
    actors.sort_unstable();
    Ok(actors)
}

/// Checks a mergeable value from a backup: it must be whole, and its object's context must cover all its dots.
pub fn validate(object: &Object) -> PageResult<()> {
    let mut values = object.siblings.iter().filter_map(|sibling| Some((sibling, value_of(sibling)?)));
    let Some((sibling, value)) = values.next() else { return Ok(()) };
    let header = Header::decode(value)?;
    let elements = join::elements(value, &header)?;
    let mut stamps = header.heads.iter().map(|head| head.stamp).chain(elements.iter().map(|e| e.entry.stamp));
    let is_valid = header.newest().stamp == Stamp { time: sibling.time, dot: sibling.dot }
        && stamps.all(|stamp| object.context.covers(stamp.dot))
        && header.ttl_writes.iter().flatten().all(|write| object.context.covers(write.dot))
        && values.next().is_none();
    if is_valid { Ok(()) } else { Err(PageError::Corrupt) }
}

/// Whether the value can be joined without the pages of a store.
pub fn is_whole(value: &Bytes) -> bool {
    !root::is_paged(value) || patch::plan(None, Some(value), &|_| Ok(None)).is_ok()
}

/// Derives the mergeable sibling's expiry from its header. It counts as expired if it is empty, or if a concurrent
/// command has stored a newer value.
pub(crate) fn refresh_expiry(object: &mut Object) {
    let command = object.newest_command().filter(|command| command.payload != Payload::Tombstone).map(|s| s.time);
    let string = find(object).and_then(|_| TtlWrite::concurrent_in(object));
    for sibling in &mut object.siblings {
        let Some(value) = value_of(sibling) else { continue };
        let Ok(header) = Header::decode(value) else { continue };
        let is_absent = header::is_empty(value) || command.is_some_and(|time| time > sibling.time);
        sibling.expires_ms = if is_absent { Some(0) } else { header.shown_with(string).expires_ms };
    }
}

/// If both a mergeable value and an older command's value are live, the one that readers do not see. A collection that
/// was created in atomic mode keeps that mode.
pub fn hidden(object: &Object, now_ms: u64) -> Option<Dot> {
    if object.siblings.len() < 2 {
        return None;
    }
    let (mergeable, value) = find(object).filter(|(sibling, _)| !sibling.is_deleted(now_ms))?;
    let command = object.newest_command().filter(|command| !command.is_deleted(now_ms))?;
    let atomic_kind = super::value_of(command).and_then(|value| root::kind_of(value));
    Some(if atomic_kind.is_some() && atomic_kind == kind_of(value) { mergeable.dot } else { command.dot })
}
