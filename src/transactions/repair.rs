//! Repairs a replica whose records are damaged, while it keeps voting and keeps its data.
//!
//! It [rewrites](Rewrite) its map in key order, and takes each range from the first replica that can read it. So no
//! replica has to be whole. Its own map comes last, because it may also be wrong in ways that a scan does not show.
//! Where the damaged ranges of all replicas overlap, it merges the records and pages that they can still read.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use kv_core::collection::PageError;
use kv_core::id::StoreId;
use kv_core::sync::lock;
use openraft::LogIdOptionExt;
use tokio::time::{sleep, timeout};

use crate::group::Group;
use crate::message::{Message, Range, RangeRequest, Response};
use crate::raft::RaftReplica;
use crate::raft::rewrite::Rewrite;
use crate::raft::snapshot::{Snapshot, size_of_pairs};
use crate::raft::storage::Storage;
use crate::raft::types::Checkpoint;
use crate::state::{Pairs, keys};

const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Each attempt copies the whole map, so they become rare once every source has been the first.
const HOPELESS_RETRY_DELAY: Duration = Duration::from_secs(600);
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a source waits to reach the state that it is asked for.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// A range counts as lost once all sources have failed this often. One of them may only be behind.
const FAILURES_MAX: u32 = 5;

/// Runs until the replica is whole.
pub async fn run(group: Arc<Group>, replica: Arc<RaftReplica>) {
    let name = group.host.name();
    let lost_values = || replica.machine.lost_values.load(Ordering::Relaxed);
    let mut failures = 0;
    for attempt in 0.. {
        let lost_before = lost_values();
        let result = (Repair { group: &group, replica: &replica, attempt }).rewrite().await;
        // A delta has met a damaged value. That ends with the leader's next checkpoint.
        if lost_values() > lost_before {
            failures = 0;
            sleep(RETRY_DELAY).await;
            continue;
        }
        let Err(reason) = result else { break };
        failures += 1;
        log::warn!("bucket {name}: cannot repair this node's replica, will retry: {reason}");
        let is_hopeless = failures > group.host.replication();
        replica.is_beyond_repair.store(is_hopeless, Ordering::Relaxed);
        sleep(if is_hopeless { HOPELESS_RETRY_DELAY } else { RETRY_DELAY }).await;
    }
    log::info!("bucket {name}: this node's replica is repaired");
    replica.is_beyond_repair.store(false, Ordering::Relaxed);
    replica.storage.clear_damage();
}

struct Repair<'a> {
    group: &'a Group,
    replica: &'a RaftReplica,
    attempt: usize,
}

enum Fetched {
    /// With the index that its source had applied.
    Range(Pairs, Option<u64>),
    /// A replica that may have it does not respond.
    Unavailable,
    Unreadable,
}

impl Repair<'_> {
    async fn rewrite(&self) -> Result<(), String> {
        let host = &self.group.host;
        let rewrite = Rewrite::begin(&self.replica.machine).await;
        let mut after = Bytes::new();
        let mut latest_index = None;
        let mut failures = 0;
        let mut lagging = BTreeSet::new();
        loop {
            host.shared.transfers.wait(&host.services).await;
            if rewrite.is_obsolete() {
                return Ok(());
            }
            let fetched = self.fetch(&after, &rewrite.begin_range(), &mut lagging).await;
            failures = if matches!(fetched, Fetched::Unreadable) { failures + 1 } else { 0 };
            self.replica.is_beyond_repair.store(failures >= FAILURES_MAX, Ordering::Relaxed);
            let Fetched::Range(pairs, index) = fetched else {
                sleep(RETRY_DELAY).await;
                continue;
            };
            latest_index = latest_index.max(index);
            let last = pairs.last().map(|(key, _)| key.clone());
            host.shared.transfers.spend(size_of_pairs(&pairs));
            rewrite.write(pairs).await?;
            let Some(last) = last else { break };
            after = last;
        }
        if let Some(index) = latest_index {
            self.replica.machine.await_applied(index).await;
        }
        rewrite.finish().await
    }

    /// The `lagging` peers are asked last, because each of their answers takes [`CATCH_UP_TIMEOUT`].
    async fn fetch(&self, after: &Bytes, state: &Checkpoint, lagging: &mut BTreeSet<StoreId>) -> Fetched {
        let host = &self.group.host;
        let peers = self.peers();
        if peers.is_empty() {
            return Fetched::Unreadable;
        }
        if !host.services.gate.is_open() || !peers.iter().any(|peer| host.is_reachable(*peer)) {
            return Fetched::Unavailable;
        }
        let request = RangeRequest {
            generation: self.replica.generation,
            applied: state.applied,
            header: state.header,
            after: after.clone().max(Bytes::copy_from_slice(&state.header.namespace.to_be_bytes())),
        };
        let mut outdated = None;
        let mut partial = vec![];
        let mut latest_index = None;
        let mut failure = Fetched::Unreadable;
        let mut sources = [peers, vec![host.store()]].concat();
        sources.sort_by_key(|store| lagging.contains(store));
        for store in sources {
            match self.ask(store, request.clone()).await {
                Some(Range::Current(pairs, index)) => return Fetched::Range(pairs, index),
                Some(Range::Outdated(key, value)) => {
                    lagging.insert(store);
                    outdated = outdated.or(Some((key, value)));
                }
                Some(Range::Partial(pairs, index)) => {
                    partial.push(pairs);
                    latest_index = latest_index.max(index);
                }
                Some(Range::Unreadable) => {}
                None => failure = Fetched::Unavailable,
            }
        }
        // The digest will show whether such records and pages are right and complete. It covers no other kind of entry.
        let is_covered = |key: &Bytes| key.starts_with(&state.header.namespace.to_be_bytes()) && keys::is_verified(key);
        let skips_nothing = is_covered(after) || state.header.discarded_trees == 0;
        // An outdated replica may have a missing record, or one that was deleted since, so attempts alternate.
        let can_merge = partial.len() > 1;
        let outdated = outdated.filter(|_| !can_merge || self.attempt % 2 == 1);
        if !skips_nothing || !matches!(failure, Fetched::Unreadable) || !can_merge && outdated.is_none() {
            return failure;
        }
        let mut pairs = merge(outdated.map(|pair| vec![pair]).into_iter().chain(partial).collect());
        pairs.retain(|(key, _)| is_covered(key));
        if pairs.is_empty() { failure } else { Fetched::Range(pairs, latest_index) }
    }

    /// Each attempt starts with another one, because the digest does not show which source was wrong.
    fn peers(&self) -> Vec<StoreId> {
        let host = &self.group.host;
        let mut stores = BTreeSet::from_iter(host.slice().named().copied());
        stores.extend(self.replica.voters().iter().flatten().map(|id| id.store));
        let mut peers =
            Vec::from_iter(stores.into_iter().filter(|store| *store != host.store() && !host.is_lost(*store)));
        let first = self.attempt % peers.len().max(1);
        peers.rotate_left(first);
        peers
    }

    async fn ask(&self, store: StoreId, request: RangeRequest) -> Option<Range> {
        let host = &self.group.host;
        if store == host.store() {
            return read_range(self.group, request).await;
        }
        if !host.is_reachable(store) {
            return None;
        }
        match host.call(store, Message::ReadRange(request.into()), CALL_TIMEOUT).await? {
            Response::Range(range) => Some(range),
            _ => None,
        }
    }
}

/// Merges chunks that start at one position, up to where all of them reach. Of equal keys, the last chunk's stays.
fn merge(chunks: Vec<Pairs>) -> Pairs {
    let end = chunks.iter().filter_map(|chunk| chunk.last()).map(|(key, _)| key.clone()).min();
    let mut merged = BTreeMap::new();
    merged.extend(chunks.into_iter().flatten().filter(|(key, _)| Some(key) <= end.as_ref()));
    merged.into_iter().collect()
}

/// Serves a repair. `None` if a later attempt may succeed.
pub async fn read_range(group: &Group, request: RangeRequest) -> Option<Range> {
    let host = &group.host;
    if !lock(&group.local).is_loaded {
        return None;
    }
    let replica = lock(&group.local).replica.clone().filter(|replica| replica.log.last().is_some());
    let retired = lock(&group.local).retired.as_ref().map(|retired| retired.id.incarnation);
    let mut index = None;
    let snapshot = match (&replica, retired) {
        (Some(replica), _) => {
            _ = timeout(CATCH_UP_TIMEOUT, replica.machine.await_applied(request.applied.index()?)).await;
            let snapshot = Snapshot::take(&replica.machine).await.ok()?;
            let applied = snapshot.checkpoint.applied;
            index = applied.index().filter(|_| replica.generation == request.generation && applied >= request.applied);
            snapshot
        }
        (None, Some(incarnation)) => match Snapshot::of_stopped(Storage::new(host.clone(), Some(incarnation))).await {
            Ok(snapshot) => snapshot,
            Err(_) => return Some(Range::Unreadable),
        },
        (None, None) => return Some(Range::Unreadable),
    };
    let is_current = index.is_some() || snapshot.checkpoint.header == request.header;
    let bytes_max = if is_current { host.chunk_bytes() } else { 1 };
    let area = snapshot.checkpoint.area;
    let read = move || {
        snapshot.readable_chunk(request.after.clone(), bytes_max).map_err(|error| {
            let partial = is_current.then(|| snapshot.without_damage().readable_chunk(request.after, bytes_max));
            (error, partial.and_then(Result::ok))
        })
    };
    match host.blocking(read).await {
        Ok(pairs) if is_current => Some(Range::Current(pairs, index)),
        Ok(mut pairs) => Some(pairs.pop().map_or(Range::Unreadable, |(key, value)| Range::Outdated(key, value))),
        Err((error, partial)) => {
            if let Some(replica) = replica.filter(|replica| replica.machine.area() == area) {
                replica.storage.report_read_error(&error);
            }
            let is_transient = matches!(error, PageError::Unreadable(_)) && host.services.engine.damage().is_none();
            (!is_transient).then(|| partial.map_or(Range::Unreadable, |pairs| Range::Partial(pairs, index)))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pairs(text: &'static str) -> Pairs {
        text.split_whitespace().map(|pair| (pair[..1].into(), pair[1..].into())).collect()
    }

    #[test]
    fn partial_chunks_fill_the_gaps_of_each_other() {
        assert_eq!(merge(["a1 c1 d1 f1", "b2 c2 e2", ""].map(pairs).into()), pairs("a1 b2 c2 d1 e2"));
    }
}
