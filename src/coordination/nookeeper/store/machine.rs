//! openraft's state machine and snapshot builder.
//!
//! Only snapshots are persisted. At startup, the log after the last snapshot is replayed.

use std::io::Cursor;
use std::sync::Arc;

use openraft::storage::{RaftStateMachine, Snapshot};
use openraft::{
    AnyError, Entry, ErrorSubject, ErrorVerb, LogId, OptionalSend, RaftSnapshotBuilder, StorageIOError,
    StoredMembership,
};
use redb::Durability;

use super::file::{File, FileError, Meta, SNAPSHOT_META};
use super::incoming::Incoming;
use super::log::{Outcome, on};
use super::replica::{AppliedState, Replica};
use crate::nookeeper::types::{Endpoint, RaftId, Types};
use crate::state::{Reply, State};

/// A shared handle to one replica's state machine.
#[derive(Clone)]
pub struct Machine {
    file: File,
    incoming: Incoming,
    replica: Arc<Replica>,
}

impl Machine {
    /// Loads the stored snapshot, or starts empty.
    pub(super) fn open(file: File, incoming: Incoming) -> Result<Machine, FileError> {
        let point = stored_point(&file)?;
        Ok(Machine { file, incoming, replica: Arc::new(Replica::new(point)) })
    }

    /// The applied state, for readers.
    pub fn replica(&self) -> Arc<Replica> {
        self.replica.clone()
    }
}

/// The state in the stored snapshot, or the empty state.
pub(super) fn stored_point(file: &File) -> Result<AppliedState, FileError> {
    let Some((meta, bytes)) = file.snapshot()? else { return Ok(AppliedState::default()) };
    let damaged = |detail: String| FileError::Damaged { what: "the snapshot".to_owned(), detail };
    let state = State::restore(&bytes).map_err(|error| damaged(error.to_string()))?;
    Ok(AppliedState { state, applied: meta.last_log_id, membership: meta.last_membership })
}

/// Serializes a state as a snapshot with its metadata.
pub(super) fn snapshot_of(point: AppliedState) -> (Meta, Vec<u8>) {
    // Replicas at the same log ID produce the same bytes, so the log ID identifies the snapshot.
    let snapshot_id = point.applied.map_or_else(|| "empty".to_owned(), |applied| applied.to_string());
    (Meta { last_log_id: point.applied, last_membership: point.membership, snapshot_id }, point.state.snapshot())
}

impl RaftSnapshotBuilder<Types> for Machine {
    /// Holds the replica's lock while it clones the state, but not while it serializes it.
    async fn build_snapshot(&mut self) -> Outcome<Snapshot<Types>> {
        let (meta, bytes) = snapshot_of(self.replica.point());
        let put = self.file.change(Durability::Immediate, |changes| {
            // A newer snapshot from the leader may have been installed meanwhile.
            let is_newer = changes.get(SNAPSHOT_META)?.is_none_or(|stored| stored.last_log_id <= meta.last_log_id);
            if is_newer { changes.put_snapshot(&meta, &bytes) } else { Ok(()) }
        });
        put.map_err(on(ErrorSubject::Snapshot(None), ErrorVerb::Write))?;
        Ok(Snapshot { meta, snapshot: Box::new(Cursor::new(bytes)) })
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotBuilder = Machine;

    async fn applied_state(&mut self) -> Outcome<(Option<LogId<RaftId>>, StoredMembership<RaftId, Endpoint>)> {
        Ok((self.replica.applied(), self.replica.membership()))
    }

    async fn apply<I>(&mut self, entries: I) -> Outcome<Vec<Reply>>
    where
        I: IntoIterator<Item = Entry<Types>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        Ok(self.replica.apply(entries))
    }

    async fn get_snapshot_builder(&mut self) -> Machine {
        self.clone()
    }

    async fn begin_receiving_snapshot(&mut self) -> Outcome<Box<Cursor<Vec<u8>>>> {
        self.incoming.begin();
        Ok(Box::default())
    }

    /// Persists the snapshot and purges the log before publishing it, so that a restart never goes back behind what
    /// readers saw.
    async fn install_snapshot(&mut self, meta: &Meta, snapshot: Box<Cursor<Vec<u8>>>) -> Outcome<()> {
        let bytes = snapshot.into_inner();
        let state = State::restore(&bytes)
            .map_err(|error| StorageIOError::read_snapshot(Some(meta.signature()), AnyError::new(&error)))?;
        let put = self.file.change(Durability::Immediate, |changes| {
            meta.last_log_id.map_or(Ok(()), |last| changes.purge(last))?;
            changes.put_snapshot(meta, &bytes)
        });
        put.map_err(on(ErrorSubject::Snapshot(Some(meta.signature())), ErrorVerb::Write))?;
        self.replica.jump(AppliedState { state, applied: meta.last_log_id, membership: meta.last_membership.clone() });
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Outcome<Option<Snapshot<Types>>> {
        let stored = self.file.snapshot().map_err(on(ErrorSubject::Snapshot(None), ErrorVerb::Read))?;
        Ok(stored.map(|(meta, bytes)| Snapshot { meta, snapshot: Box::new(Cursor::new(bytes)) }))
    }
}
