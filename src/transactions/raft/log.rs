//! The Raft log and vote.
//!
//! openraft replicates an entry only after the leader has flushed it, which puts two fsyncs in sequence. This log
//! therefore reports the leader's own batches as flushed at once. That is safe because nothing acts on a commit before
//! [`Log::await_durable`]: neither the state machine nor a message to a follower. A leader that loses such an entry in
//! a crash must win a new term, so it cannot write another entry with the same ID.
//!
//! The log departs from openraft's contract in one more way: it returns no entries to the replication of a deposed
//! leader. The pinned version of openraft then sends a heartbeat. The optional `save_committed` is left out, because a
//! restarted replica learns the commit index from its leader.

use std::collections::{BTreeSet, VecDeque};
use std::fmt::Debug;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kv_core::sync::lock;
use kv_node::runtime::tasks;
use kv_storage::{Batch, Space};
use openraft::storage::{LogFlushed, RaftLogStorage};
use openraft::{CommittedLeaderId, EntryPayload, LogIdOptionExt, LogState, RaftLogReader};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::promise::Promise;
use super::storage::{BOUNDS, CHECKPOINT, CHECKPOINT_TARGET, LOG, Storage, VOTE, numbered};
use super::types::{Checkpoint, Entry, LogId, RaftResult, ReplicaId, Types, Vote, fatal};

/// The durable entries that stay in memory for slower followers, in all shards of a bucket.
const TAIL_BYTES_MAX: usize = 1 << 20;
const SHARD_TAIL_BYTES_MIN: usize = 32 << 10;

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub struct Bounds {
    purged: Option<LogId>,
    pub last: Option<LogId>,
}

impl Bounds {
    /// The entries to remove for a checkpoint at `upto`, and the bounds afterwards.
    fn purge(self, upto: LogId) -> (Range<u64>, Bounds) {
        let first = self.purged.next_index();
        // Beside an installed snapshot, the log can be a longer one of an older term or a shorter one of a newer term.
        // Neither continues the snapshot, so all of it goes.
        let continues = self.last.is_some_and(|last| last > upto && last.index > upto.index);
        if continues {
            (first..upto.index + 1, Bounds { purged: Some(upto), last: self.last })
        } else {
            (first..self.last.next_index(), Bounds { purged: Some(upto), last: Some(upto) })
        }
    }
}

struct State {
    bounds: Bounds,
    vote: Vote,
    /// The last entries.
    tail: VecDeque<Entry>,
    tail_bytes: usize,
}

pub struct Log {
    storage: Arc<Storage>,
    own: ReplicaId,
    state: Mutex<State>,
    pub promise: Promise,
    /// Held during each write, so that one that is retried keeps its place.
    writing: Arc<tokio::sync::Mutex<()>>,
    /// The first index that was reported as flushed and is not. Zero once the storage has been closed.
    unflushed: watch::Sender<u64>,
}

fn weight(entry: &Entry) -> usize {
    size_of::<Entry>() + if let EntryPayload::Normal(batch) = &entry.payload { batch.bytes() } else { 0 }
}

impl Log {
    pub fn open(storage: Arc<Storage>, own: ReplicaId) -> Result<Arc<Log>, String> {
        let vote = Log::stored_vote(&storage)?;
        Log::with_vote(storage, own, vote)
    }

    /// A replica that can vote only in a later generation does not need its last vote.
    pub fn open_retired(storage: Arc<Storage>, own: ReplicaId) -> Result<Arc<Log>, String> {
        let vote = Log::stored_vote(&storage).unwrap_or_default();
        Log::with_vote(storage, own, vote)
    }

    pub fn stored_vote(storage: &Storage) -> Result<Vote, String> {
        Ok(storage.read(&storage.key(VOTE))?.unwrap_or_default())
    }

    fn with_vote(storage: Arc<Storage>, own: ReplicaId, mut vote: Vote) -> Result<Arc<Log>, String> {
        let bounds = storage.read(&storage.key(BOUNDS))?.unwrap_or_default();
        // A former leader must win a new term. It has forgotten which attempts it has seen in the old one.
        vote.committed &= vote.leader_id.voted_for() != Some(own);
        let state = Mutex::new(State { bounds, vote, tail: VecDeque::new(), tail_bytes: 0 });
        let promise = Promise::new(storage.host.clone(), vote.committed.then_some(vote.leader_id.term));
        Ok(Arc::new(Log {
            storage,
            own,
            state,
            promise,
            writing: Arc::default(),
            unflushed: watch::Sender::new(u64::MAX),
        }))
    }

    /// The changes that make `voters` the only members, whatever the log says. Raft must not be running.
    pub fn force_voters(&self, voters: BTreeSet<ReplicaId>) -> Batch {
        let (State { bounds, vote, .. }, mut batch) = (&*lock(&self.state), Batch::default());
        // All founders of a new group write the same first entry.
        let mut log_id = LogId::default();
        if let Some(last) = bounds.last {
            let term = vote.leader_id.term.max(last.leader_id.term) + 1;
            log_id = LogId::new(CommittedLeaderId::new(term, self.own), last.index + 1);
            self.storage.put(&mut batch, VOTE, &Vote::new(term, self.own));
        }
        let payload = EntryPayload::Membership(openraft::Membership::new(vec![voters], ()));
        self.storage.put(&mut batch, &numbered(LOG, log_id.index), &Entry { log_id, payload });
        self.storage.put(&mut batch, BOUNDS, &Bounds { last: Some(log_id), ..*bounds });
        batch
    }

    /// Writes the vote and the bounds again if they have become unreadable.
    pub async fn repair_records(&self) -> Result<(), String> {
        let _writing = self.writing.lock().await;
        if self.storage.are_readable(&[VOTE, BOUNDS]) {
            return Ok(());
        }
        let mut batch = Batch::default();
        self.storage.put(&mut batch, VOTE, &self.vote());
        self.storage.put(&mut batch, BOUNDS, &self.bounds());
        self.storage.write(batch).await
    }

    pub fn last(&self) -> Option<LogId> {
        self.bounds().last
    }

    /// Raft stores a vote before it sends it.
    pub fn vote(&self) -> Vote {
        lock(&self.state).vote
    }

    pub fn purged(&self) -> Option<u64> {
        self.bounds().purged.index()
    }

    /// Frees the memory of the entries up to `applied`. Otherwise each idle shard would keep its last ones.
    pub fn release(&self, applied: Option<LogId>) {
        let State { tail, tail_bytes, .. } = &mut *lock(&self.state);
        while let Some(entry) = tail.pop_front_if(|entry| Some(entry.log_id.index) <= applied.index()) {
            *tail_bytes -= weight(&entry);
        }
        debug_assert!(!tail.is_empty() || *tail_bytes == 0, "the size of the tail must be that of its entries");
    }

    pub async fn await_durable(&self, index: u64) -> Result<(), String> {
        if *self.unflushed.borrow() > index {
            return Ok(());
        }
        let mut unflushed = self.unflushed.subscribe();
        match unflushed.wait_for(|first| *first > index || *first == 0).await.as_deref() {
            Ok(1..) => Ok(()),
            _ => Err("the replica has stopped".into()),
        }
    }

    /// Whether the leader's last entry waits for disk space.
    pub fn has_rejected_entry(&self) -> bool {
        *self.unflushed.borrow() != u64::MAX && self.storage.has_rejected_log_write()
    }

    /// Once the storage is closed, no write of this log follows.
    pub async fn await_writes(&self) {
        drop(self.writing.lock().await);
    }

    /// The last entry, if this replica has been the only voter since its checkpoint. Its whole log is committed then.
    #[allow(clippy::result_large_err, reason = "openraft requires this error type")]
    async fn last_of_only_voter(self: &Arc<Log>) -> RaftResult<Option<LogId>> {
        let checkpoint: Option<Checkpoint> = self.storage.read(&self.storage.key(CHECKPOINT)).map_err(fatal)?;
        let checkpoint = checkpoint.unwrap_or_default();
        let is_alone = |membership: &openraft::Membership<_, _>| membership.voter_ids().eq([self.own]);
        let mut was_alone = checkpoint.applied.is_none() || is_alone(checkpoint.membership.membership());
        let last = self.last();
        let mut next = checkpoint.applied.next_index();
        while was_alone && next < last.next_index() {
            let entries = self.entries(next..last.next_index(), TAIL_BYTES_MAX).await?;
            let Some(read) = entries.last() else { return Ok(None) };
            next = read.log_id.index + 1;
            for entry in &entries {
                if let EntryPayload::Membership(membership) = &entry.payload {
                    was_alone &= is_alone(membership);
                }
            }
        }
        Ok(last.filter(|_| was_alone))
    }

    fn bounds(&self) -> Bounds {
        lock(&self.state).bounds
    }

    /// The entries of `range` that exist, until they have `bytes_max`.
    #[allow(clippy::result_large_err, reason = "openraft requires this error type")]
    async fn entries(self: &Arc<Log>, range: Range<u64>, bytes_max: usize) -> RaftResult<Vec<Entry>> {
        let is_in_memory = lock(&self.state).tail.front().is_some_and(|first| first.log_id.index <= range.start);
        let log = self.clone();
        let read = move || {
            let (mut entries, mut bytes, Bounds { purged, last }) = (vec![], 0, log.bounds());
            for index in range.start.max(purged.next_index())..range.end.min(last.next_index()) {
                let Some(entry) = log.entry(index)? else { break };
                bytes += weight(&entry);
                entries.push(entry);
                if bytes >= bytes_max {
                    break;
                }
            }
            Ok(entries)
        };
        if is_in_memory { read() } else { self.storage.host.blocking(read).await }.map_err(fatal)
    }

    /// `None` if the entry has been removed meanwhile.
    pub fn entry(&self, index: u64) -> Result<Option<Entry>, String> {
        let in_memory =
            |tail: &VecDeque<Entry>| tail.get(index.checked_sub(tail.front()?.log_id.index)? as usize).cloned();
        if let Some(entry) = in_memory(&lock(&self.state).tail) {
            return Ok(Some(entry));
        }
        let stored = self.storage.read(&self.storage.key(&numbered(LOG, index)))?;
        let State { bounds, tail, .. } = &*lock(&self.state);
        match stored.or_else(|| in_memory(tail)) {
            None if (bounds.purged.next_index()..bounds.last.next_index()).contains(&index) => {
                Err(format!("entry {index} of the Raft log is missing"))
            }
            entry => Ok(entry),
        }
    }

    /// Changes the bounds, and returns the batch that stores them and removes these entries.
    fn remove(&self, indexes: Range<u64>, bounds: Bounds) -> Batch {
        let (mut state, mut batch) = (lock(&self.state), Batch::default());
        state.tail.retain(|entry| !indexes.contains(&entry.log_id.index));
        (state.bounds, state.tail_bytes) = (bounds, state.tail.iter().map(weight).sum());
        indexes.for_each(|index| batch.remove(Space::Queues, self.storage.key(&numbered(LOG, index))));
        self.storage.put(&mut batch, BOUNDS, &bounds);
        batch
    }
}

impl RaftLogReader<Types> for Arc<Log> {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: R,
    ) -> RaftResult<Vec<Entry>> {
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(before) => before + 1,
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(last) => last + 1,
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        self.entries(start..end, usize::MAX).await
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> RaftResult<Vec<Entry>> {
        let vote = self.vote();
        let entries = self.entries(start..end, self.storage.host.chunk_bytes()).await?;
        // The replication of a deposed leader ends with a delay, and its log may have been rewritten by then.
        let is_leader = self.vote() == vote && vote.leader_id.voted_for() == Some(self.own);
        let is_whole = entries.first().is_some_and(|first| first.log_id.index == start);
        Ok(if is_leader && is_whole { entries } else { vec![] })
    }
}

impl RaftLogStorage<Types> for Arc<Log> {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> RaftResult<LogState<Types>> {
        let Bounds { purged, last } = self.bounds();
        Ok(LogState { last_purged_log_id: purged, last_log_id: last })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> RaftResult<()> {
        let (_writing, mut batch) = (self.writing.lock().await, Batch::default());
        let former = std::mem::replace(&mut lock(&self.state).vote, *vote);
        debug_assert!(vote.leader_id.term >= former.leader_id.term, "the vote {vote} must not precede {former}");
        self.promise.refuse_renewals();
        // A committed vote only acknowledges the result of an election.
        if !vote.committed {
            self.promise.await_expiry().await;
            if let Some(observer) = self.storage.host.node().env.observer() {
                observer.voted(self.storage.host.group, self.own.store, vote.leader_id.term);
            }
        }
        self.storage.put(&mut batch, VOTE, vote);
        self.storage.write_log(batch).await.map_err(fatal)?;
        if vote.committed {
            self.promise.follow(vote.leader_id.term);
        }
        Ok(())
    }

    async fn read_vote(&mut self) -> RaftResult<Option<Vote>> {
        Ok(Some(self.vote()))
    }

    /// Raft applies the log up to here before it starts, which hides a checkpoint that was interrupted.
    async fn read_committed(&mut self) -> RaftResult<Option<LogId>> {
        let target = self.storage.read(&self.storage.key(CHECKPOINT_TARGET)).map_err(fatal)?;
        // The disk may keep the replica from storing the vote after which it would apply the rest.
        let may_be_blocked = !self.storage.host.services.gate.is_open();
        Ok(if may_be_blocked { self.last_of_only_voter().await?.max(target) } else { target })
    }

    async fn append<I: IntoIterator<Item = Entry> + Send>(
        &mut self,
        entries: I,
        flushed: LogFlushed<Types>,
    ) -> RaftResult<()> {
        let (writing, mut batch) = (self.writing.clone().lock_owned().await, Batch::default());
        debug_assert!(
            *self.unflushed.borrow() == u64::MAX || self.storage.is_closed(),
            "`unflushed` tracks one write, so the previous one must be durable"
        );
        let (first, is_own_batch) = {
            let State { bounds, vote, tail, tail_bytes } = &mut *lock(&self.state);
            // A follower applies its last entry after it has appended the next.
            while *tail_bytes > self.storage.host.shard.share_of(TAIL_BYTES_MAX).max(SHARD_TAIL_BYTES_MIN)
                && tail.len() > 1
            {
                *tail_bytes -= tail.pop_front().as_ref().map_or(0, weight);
            }
            let (first, mut is_own_batch) = (bounds.last.next_index(), vote.leader_id.voted_for() == Some(self.own));
            for entry in entries {
                self.storage.put(&mut batch, &numbered(LOG, entry.log_id.index), &entry);
                is_own_batch &= matches!(entry.payload, EntryPayload::Normal(_));
                debug_assert!(
                    !is_own_batch || vote.committed && entry.log_id.leader_id.term == vote.leader_id.term,
                    "only the leader of an entry's term may report it as flushed early"
                );
                debug_assert!(
                    !is_own_batch || entry.log_id.index == bounds.last.next_index(),
                    "the leader's entries must be consecutive, because the tail is indexed by position"
                );
                (bounds.last, *tail_bytes) = (Some(entry.log_id), *tail_bytes + weight(&entry));
                tail.push_back(entry);
            }
            self.storage.put(&mut batch, BOUNDS, bounds);
            (first, is_own_batch)
        };
        if is_own_batch && self.storage.try_write_log(&batch) {
            drop(writing);
        } else if is_own_batch && !self.storage.is_closed() {
            self.unflushed.send_replace(first);
            let log = self.clone();
            tasks::spawn(async move {
                log.unflushed.send_replace(log.storage.write_log(batch).await.map_or(0, |()| u64::MAX));
                drop(writing);
            });
        } else {
            self.storage.write_log(batch).await.map_err(fatal)?;
        }
        flushed.log_io_completed(Ok(()));
        Ok(())
    }

    async fn truncate(&mut self, from: LogId) -> RaftResult<()> {
        let (_writing, Bounds { purged, last }) = (self.writing.lock().await, self.bounds());
        let previous = self.entries(from.index.saturating_sub(1)..from.index, usize::MAX).await?;
        let bounds = Bounds { purged, last: previous.first().map(|entry| entry.log_id).or(purged) };
        self.storage.write_log(self.remove(from.index..last.next_index(), bounds)).await.map_err(fatal)
    }

    async fn purge(&mut self, upto: LogId) -> RaftResult<()> {
        // Raft purges the log while the state machine still installs the snapshot that replaces it.
        let checkpoint = || self.storage.read::<Checkpoint>(&self.storage.key(CHECKPOINT));
        while !self.storage.is_closed() && checkpoint().map_err(fatal)?.and_then(|stored| stored.applied) < Some(upto) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let _writing = self.writing.lock().await;
        let (removed, bounds) = self.bounds().purge(upto);
        let batch = self.remove(removed, bounds);
        self.storage.write_log(batch).await.map_err(fatal)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(term: u64, index: u64) -> LogId {
        LogId::new(CommittedLeaderId::new(term, ReplicaId::default()), index)
    }

    #[test]
    fn a_purge_keeps_only_the_entries_that_continue_the_checkpoint() {
        let checkpoint = id(2, 5);
        for (last, removed, last_afterwards) in [
            (id(2, 8), 2..6, id(2, 8)),
            (id(3, 8), 2..6, id(3, 8)),
            (id(2, 5), 2..6, checkpoint),
            (id(2, 3), 2..4, checkpoint),
            (id(1, 8), 2..9, checkpoint),
            (id(3, 3), 2..4, checkpoint),
        ] {
            let (range, after) = Bounds { purged: Some(id(1, 1)), last: Some(last) }.purge(checkpoint);
            assert_eq!((range, after.purged, after.last), (removed, Some(checkpoint), Some(last_afterwards)), "{last}");
        }
    }
}
