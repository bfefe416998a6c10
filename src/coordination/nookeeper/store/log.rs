//! openraft's log and vote storage, implemented on redb.

use std::fmt::Debug;
use std::ops::RangeBounds;
use std::time::Duration;

use openraft::storage::{LogFlushed, LogState, RaftLogStorage};
use openraft::{
    AnyError, Entry, ErrorSubject, ErrorVerb, LeaderId, LogId, OptionalSend, RaftLogReader, StorageError,
    StorageIOError, Vote,
};
use redb::Durability;
use tokio::time::{Instant, sleep};

use super::file::{COMMITTED, File, FileError, PURGED, SNAPSHOT_META, VOTE};
use super::incoming::Incoming;
use crate::nookeeper::types::{RaftId, Types};

/// The target size of a replication batch. Its last entry can add up to 1 MiB, the largest write.
const BATCH_BYTES: u64 = 1 << 20;
/// After an append that took this long, the next one first lets the thread's other tasks run.
const SLOW_APPEND: Duration = Duration::from_millis(100);
const SLOW_APPEND_PAUSE: Duration = Duration::from_millis(2);

/// A shared handle to one replica's Raft log.
///
/// Writes block the thread until they are fsynced. That is acceptable because Nookeeper has its own thread.
#[derive(Clone)]
pub struct LogStore {
    pub(super) file: File,
    pub(super) incoming: Incoming,
    /// In a reader: the stored vote's leader ID when the reader was created.
    pub(super) reader_term: Option<LeaderId<RaftId>>,
    pub(super) was_append_slow: bool,
}

/// The result of a storage call. openraft stops the replica at the first error.
pub(super) type Outcome<T> = Result<T, StorageError<RaftId>>;

/// Converts a file error to openraft's, naming the failed operation.
pub(super) fn on(subject: ErrorSubject<RaftId>, verb: ErrorVerb) -> impl FnOnce(FileError) -> StorageError<RaftId> {
    move |error| StorageIOError::new(subject, verb, AnyError::new(&error)).into()
}

impl RaftLogReader<Types> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Outcome<Vec<Entry<Types>>> {
        self.file.entries(range, u64::MAX).map_err(on(ErrorSubject::Logs, ErrorVerb::Read))
    }

    /// openraft ends a replication task with a delay, so the log may have been purged, or rewritten by the next leader.
    /// The task sends an empty result as a heartbeat.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Outcome<Vec<Entry<Types>>> {
        let entries = self.file.entries(start..end, BATCH_BYTES).map_err(on(ErrorSubject::Logs, ErrorVerb::Read))?;
        let term = self.read_vote().await?.map(|vote| vote.leader_id);
        let is_deposed = self.reader_term.is_some() && self.reader_term != term;
        let is_whole = entries.first().is_some_and(|first| first.log_id.index == start);
        Ok(if is_whole && !is_deposed { entries } else { vec![] })
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = LogStore;

    async fn get_log_state(&mut self) -> Outcome<LogState<Types>> {
        let state = || {
            let purged = self.file.get(PURGED)?;
            let last = self.file.last_entry()?.map(|entry| entry.log_id);
            Ok(LogState { last_purged_log_id: purged, last_log_id: last.or(purged) })
        };
        state().map_err(on(ErrorSubject::Logs, ErrorVerb::Read))
    }

    async fn get_log_reader(&mut self) -> LogStore {
        // An unreadable vote also fails the reads.
        let reader_term = self.read_vote().await.ok().flatten().map(|vote| vote.leader_id);
        LogStore { reader_term, ..self.clone() }
    }

    async fn save_vote(&mut self, vote: &Vote<RaftId>) -> Outcome<()> {
        let put = self.file.change(Durability::Immediate, |changes| changes.put(VOTE, vote));
        put.map_err(on(ErrorSubject::Vote, ErrorVerb::Write))
    }

    async fn read_vote(&mut self) -> Outcome<Option<Vote<RaftId>>> {
        self.file.get(VOTE).map_err(on(ErrorSubject::Vote, ErrorVerb::Read))
    }

    /// Not fsynced until the next append. If a power failure loses it, the leader supplies it again.
    async fn save_committed(&mut self, committed: Option<LogId<RaftId>>) -> Outcome<()> {
        let put = self.file.change(Durability::None, |changes| changes.put(COMMITTED, &committed));
        put.map_err(on(ErrorSubject::Logs, ErrorVerb::Write))
    }

    async fn read_committed(&mut self) -> Outcome<Option<LogId<RaftId>>> {
        Ok(self.file.get(COMMITTED).map_err(on(ErrorSubject::Logs, ErrorVerb::Read))?.flatten())
    }

    async fn append<I>(&mut self, entries: I, flushed: LogFlushed<Types>) -> Outcome<()>
    where
        I: IntoIterator<Item = Entry<Types>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        // The leader would otherwise send nothing until it has stored all queued commands, and lose its term.
        if self.was_append_slow {
            sleep(SLOW_APPEND_PAUSE).await;
        }
        let began = Instant::now();
        let append = self
            .file
            .change(Durability::Immediate, |changes| entries.into_iter().try_for_each(|entry| changes.append(&entry)));
        append.map_err(on(ErrorSubject::Logs, ErrorVerb::Write))?;
        self.was_append_slow = began.elapsed() >= SLOW_APPEND;
        flushed.log_io_completed(Ok(()));
        Ok(())
    }

    async fn truncate(&mut self, from: LogId<RaftId>) -> Outcome<()> {
        let remove = self.file.change(Durability::Immediate, |changes| changes.remove(from.index..));
        remove.map_err(on(ErrorSubject::Logs, ErrorVerb::Delete))
    }

    /// Leaves the purge for an incoming snapshot to the state machine.
    async fn purge(&mut self, to: LogId<RaftId>) -> Outcome<()> {
        let purge = || {
            let stored = self.file.get(SNAPSHOT_META)?.and_then(|meta| meta.last_log_id);
            if self.incoming.is_possible() && stored < Some(to) {
                return Ok(());
            }
            self.file.change(Durability::Immediate, |changes| changes.purge(to))
        };
        purge().map_err(on(ErrorSubject::Logs, ErrorVerb::Delete))
    }
}
