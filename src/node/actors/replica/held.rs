//! Holds back the writes of other nodes to a mergeable value, in two cases.
//!
//! - The key is *pinned*: a local round is computing a write from its version. Other zones write continuously, so the
//!   round could otherwise lose every attempt.
//! - The write is a delta whose base this replica has not seen. It waits until the missing writes arrive, by themselves
//!   or through a [sync](super::sync) with its sender.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use kv_core::id::StoreId;
use kv_core::key::Key;
use kv_core::version::Context;
use kv_wire::message::{ReplicaError, ToReplica};

use super::messages::{Envelope, Question, ReplicaSink};
use super::parking::payload_bytes;
use super::turn::Check;
use crate::runtime::env::{Moment, now};

/// Per replica. The sender of a write that does not fit keeps a hint.
const BYTES_MAX: usize = 32 << 20;
const REQUEST_OVERHEAD_BYTES: usize = 512;

pub(super) type HeldRequest = (Arc<dyn ReplicaSink>, Envelope);

#[derive(Default)]
pub(super) struct HeldRequests {
    pinned: BTreeMap<Key, (Moment, Vec<HeldRequest>)>,
    /// By key and source. An entry exists exactly as long as its sync runs.
    behind: BTreeMap<Key, BTreeMap<StoreId, Waiters>>,
    /// The requests to run again.
    released: VecDeque<HeldRequest>,
    bytes: usize,
    pub is_run_scheduled: bool,
}

#[derive(Default)]
struct Waiters {
    /// Each with what the replica must have seen, in order of arrival.
    writes: VecDeque<(Context, HeldRequest)>,
    /// Requests for the source's newest version.
    copies: Vec<HeldRequest>,
    /// How many writes and copies had arrived when the sync began. The others need another one.
    covered: (usize, usize),
}

/// The requests that get the result of a sync.
pub(super) struct Settled {
    /// They still lack their base.
    pub writes: Vec<HeldRequest>,
    pub copies: Vec<HeldRequest>,
    pub needs_another_sync: bool,
}

fn bytes_of((_, envelope): &HeldRequest) -> usize {
    REQUEST_OVERHEAD_BYTES + payload_bytes(&envelope.question)
}

impl HeldRequests {
    pub fn pin(&mut self, key: Key) {
        self.pinned.entry(key).or_insert_with(|| (now(), vec![]));
    }

    pub fn unpin(&mut self, key: &Key) {
        self.released.extend(self.pinned.remove(key).into_iter().flat_map(|(_, requests)| requests));
    }

    /// A pin only prevents retries, so it is safe to end at any time.
    pub fn unpin_older_than(&mut self, age: Duration) {
        let expired = self.pinned.extract_if(.., |_, (since, _)| since.elapsed() > age);
        self.released.extend(expired.flat_map(|(_, (_, requests))| requests));
    }

    #[inline]
    pub fn is_pinned(&self, key: &Key) -> bool {
        !self.pinned.is_empty() && self.pinned.contains_key(key)
    }

    /// The key of a request that must wait for a pin.
    #[inline]
    pub fn pinned_key(&self, envelope: &Envelope) -> Option<Key> {
        let Question::Any(ToReplica::Store { key, .. }) = &envelope.question else { return None };
        self.is_pinned(key).then(|| key.clone())
    }

    pub fn await_unpin(&mut self, key: Key, request: HeldRequest) -> Check {
        self.reserve(&request)?;
        self.pinned.entry(key).or_insert_with(|| (now(), vec![])).1.push(request);
        Ok(())
    }

    /// Holds a write until the replica has seen `needed`, or a copy request until it has the version of `source`.
    /// Returns whether the caller must start a sync.
    pub fn await_sync(
        &mut self,
        (key, source): (Key, StoreId),
        needed: Option<Context>,
        request: HeldRequest,
    ) -> Result<bool, ReplicaError> {
        self.reserve(&request)?;
        let sources = self.behind.entry(key).or_default();
        let (is_new, waiters) = (!sources.contains_key(&source), sources.entry(source).or_default());
        match needed {
            Some(needed) => waiters.writes.push_back((needed, request)),
            None => waiters.copies.push(request),
        }
        if is_new {
            waiters.covered = (waiters.writes.len(), waiters.copies.len());
        }
        Ok(is_new)
    }

    /// The key's record now has the context `seen`.
    #[inline]
    pub fn on_merged(&mut self, key: &Key, seen: &Context) {
        let Some(sources) = self.behind.get_mut(key) else { return };
        for Waiters { writes, covered, .. } in sources.values_mut() {
            while let Some((_, request)) = writes.pop_front_if(|(needed, _)| seen.dominates(needed)) {
                covered.0 = covered.0.saturating_sub(1);
                self.released.push_back(request);
            }
        }
    }

    pub fn on_sync_ended(&mut self, key: &Key, source: StoreId, seen: &Context) -> Settled {
        let mut sources = self.behind.remove(key).unwrap_or_default();
        debug_assert!(sources.contains_key(&source), "an entry exists for as long as its sync runs");
        let Waiters { writes: waiting, mut copies, covered } = sources.remove(&source).unwrap_or_default();
        let (mut next, mut writes) = (Waiters { copies: copies.split_off(covered.1), ..Waiters::default() }, vec![]);
        for (position, (needed, request)) in waiting.into_iter().enumerate() {
            if seen.dominates(&needed) {
                self.released.push_back(request);
            } else if position < covered.0 {
                writes.push(request);
            } else {
                next.writes.push_back((needed, request));
            }
        }
        self.bytes -= writes.iter().chain(&copies).map(bytes_of).sum::<usize>();
        next.covered = (next.writes.len(), next.copies.len());
        let needs_another_sync = next.covered != (0, 0);
        sources.extend(needs_another_sync.then_some((source, next)));
        if !sources.is_empty() {
            self.behind.insert(key.clone(), sources);
        }
        Settled { writes, copies, needs_another_sync }
    }

    #[inline]
    pub fn has_released(&self) -> bool {
        !self.released.is_empty()
    }

    pub fn next_released(&mut self) -> Option<HeldRequest> {
        self.released.pop_front().inspect(|request| self.bytes -= bytes_of(request))
    }

    fn reserve(&mut self, request: &HeldRequest) -> Check {
        if self.bytes >= BYTES_MAX {
            return Err(ReplicaError::Overloaded("the limit on writes that wait for earlier ones".into()));
        }
        self.bytes += bytes_of(request);
        Ok(())
    }
}
