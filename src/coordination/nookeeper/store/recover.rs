//! Forced recovery after a majority of the voters is permanently lost.
//!
//! The operator picks the survivor with the most up-to-date log. Its file is rewritten offline to make it the only
//! voter of a new generation, and all other replicas rejoin as learners. Acknowledged writes that it never received are
//! lost, but their revisions are never reused (see [`State::recover`]).
//!
//! Entries that the replica does not know to be committed are kept, because the majority may have acknowledged them. If
//! it did not, their clients received an unknown outcome.
//!
//! [`State::recover`]: crate::state::State::recover

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use openraft::{CommittedLeaderId, LogId, Membership, StoredMembership, Vote};
use redb::backends::InMemoryBackend;
use redb::{Database, Durability, StorageBackend};

use super::file::{COMMITTED, File, FileError, OpenError, PURGED, VOTE};
use super::machine::{snapshot_of, stored_point};
use super::replica::AppliedState;
use super::{PathError, at_path};
use crate::nookeeper::types::{Endpoint, RaftId};
use crate::state::GenerationError;
use crate::tree::{Revision, SessionId, Tree};

/// A summary of a stopped replica, for choosing which one to recover.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Survey {
    /// The number of earlier recoveries.
    pub generation: u32,
    /// The last log entry. Within a generation, the higher term is more up to date, and then the higher index.
    pub last: LogId<RaftId>,
    /// The tree's revision after that entry.
    pub revision: Revision,
    pub voters: BTreeMap<RaftId, Endpoint>,
}

/// The result of a recovery.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Recovered {
    /// The replica's last log entry. Any later entries are lost.
    pub last: LogId<RaftId>,
    /// The tree's revision before the recovery.
    pub before: Revision,
    /// The tree's revision after the recovery.
    pub revision: Revision,
    /// The sessions that the recovery ended.
    pub ended: Vec<SessionId>,
}

/// Why a recovery failed. The file is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    #[error(transparent)]
    Open(#[from] OpenError),
    /// Recovering an empty replica would replace a possibly intact cluster with an empty one.
    #[error("it has no Raft state to recover; choose the replica with the most up-to-date log")]
    Empty,
    #[error(transparent)]
    Generation(#[from] GenerationError),
}

impl From<FileError> for RecoverError {
    fn from(error: FileError) -> RecoverError {
        RecoverError::Open(error.into())
    }
}

/// Atomically rewrites a stopped replica's storage so that `own` is the only voter of a new generation.
pub fn recover(database: Database, own: RaftId, endpoint: Endpoint) -> Result<Recovered, RecoverError> {
    let file = File::open(database)?;
    let (mut point, last) = latest(&file)?;
    let before = point.state.tree().revision();
    let ended = point.state.recover(own.generation)?;
    let revision = point.state.tree().revision();

    let voted = file.get(VOTE)?.map_or(0, |vote| vote.leader_id().term);
    let term = last.leader_id.term.max(voted) + 1;
    let recovered = LogId::new(CommittedLeaderId::new(term, own), last.index + 1);
    let membership = Membership::new(vec![BTreeSet::from([own])], BTreeMap::from([(own, endpoint)]));
    point.applied = Some(recovered);
    point.membership = StoredMembership::new(Some(recovered), membership);
    let (meta, snapshot) = snapshot_of(point);
    file.change(Durability::Immediate, |changes| {
        changes.remove_all_but_vote()?;
        changes.put(VOTE, &Vote::new(term, own))?;
        changes.put(PURGED, &recovered)?;
        changes.put(COMMITTED, &Some(recovered))?;
        changes.put_snapshot(&meta, &snapshot)
    })?;
    Ok(Recovered { last, before, revision, ended })
}

/// Applies every entry in the file, committed or not, and returns the state and the last log ID.
fn latest(file: &File) -> Result<(AppliedState, LogId<RaftId>), RecoverError> {
    let mut point = stored_point(file)?;
    let next = point.applied.map_or(0, |applied| applied.index + 1);
    for (entry, index) in file.entries(next.., u64::MAX)?.into_iter().zip(next..) {
        if entry.log_id.index != index {
            let detail = format!("the next entry is {}", entry.log_id.index);
            return Err(FileError::Damaged { what: format!("the log before entry {index}"), detail }.into());
        }
        point.apply(entry);
    }
    let last = point.applied.ok_or(RecoverError::Empty)?;
    Ok((point, last))
}

/// Summarizes a stopped replica's storage without changing it.
pub fn survey(database: Database) -> Result<Survey, RecoverError> {
    let (point, last) = latest(&File::open(database)?)?;
    let membership = point.membership.membership();
    let endpoint = |id| membership.get_node(&id).map(|endpoint| (id, endpoint.clone()));
    Ok(Survey {
        generation: point.state.generation(),
        last,
        revision: point.state.tree().revision(),
        voters: membership.voter_ids().filter_map(endpoint).collect(),
    })
}

/// The znodes after the last entry of a stopped replica's file. It is repaired in memory, and never written.
pub fn read_tree(path: &Path) -> Result<Tree, PathError<RecoverError>> {
    let copy = || -> Result<Database, FileError> {
        let content = std::fs::read(path)?;
        let backend = InMemoryBackend::new();
        backend.set_len(content.len() as u64)?;
        backend.write(0, &content)?;
        Ok(Database::builder().set_check_integrity_on_open(true).create_with_backend(backend)?)
    };
    let read = || -> Result<Tree, RecoverError> { Ok(latest(&File::open(copy()?)?)?.0.state.tree().clone()) };
    at_path(path, read())
}

/// [`survey`] for an existing file.
pub fn survey_path(path: &Path) -> Result<Survey, PathError<RecoverError>> {
    at_path(path, existing(path).and_then(survey))
}

/// [`recover`] for an existing file.
pub fn recover_path(path: &Path, own: RaftId, endpoint: Endpoint) -> Result<Recovered, PathError<RecoverError>> {
    at_path(path, existing(path).and_then(|database| recover(database, own, endpoint)))
}

fn existing(path: &Path) -> Result<Database, RecoverError> {
    Ok(super::existing(path).map_err(FileError::from)?)
}
