//! The stored side of recovery from old volume snapshots, which `nookeeper::divergence` describes.

use openraft::Vote;
use redb::Durability;

use super::LogStore;
use super::file::{File, FileError, HAS_DISCARDED_HISTORY, IS_DIVERGED, VOTE, WeakFile};
use crate::nookeeper::types::RaftId;

/// Empties a diverged replica. It keeps its vote, and so its Raft ID.
pub(super) fn discard_if_diverged(file: &File) -> Result<(), FileError> {
    if file.get(IS_DIVERGED)? != Some(true) {
        return Ok(());
    }
    file.change(Durability::Immediate, |changes| {
        changes.remove_all_but_vote()?;
        changes.put(HAS_DISCARDED_HISTORY, &true)
    })
}

/// Access to a replica's file beside Raft. It can outlive Raft, and must not keep a restart from opening the file.
pub(in crate::nookeeper) struct History {
    file: WeakFile,
}

impl History {
    pub fn of(log: &LogStore) -> History {
        History { file: log.file.downgrade() }
    }

    pub fn vote(&self) -> Result<Option<Vote<RaftId>>, FileError> {
        self.file.upgrade()?.get(VOTE)
    }

    /// openraft lets a restarted leader resume its term. On an old snapshot, it would reuse the IDs of later entries.
    pub fn end_leadership(&self, own: RaftId) -> Result<(), FileError> {
        match self.vote()? {
            Some(vote) if vote.committed && vote.leader_id.voted_for == Some(own) => self
                .file
                .upgrade()?
                .change(Durability::Immediate, |changes| changes.put(VOTE, &Vote { committed: false, ..vote })),
            _ => Ok(()),
        }
    }

    pub fn mark_diverged(&self) -> Result<(), FileError> {
        self.file.upgrade()?.change(Durability::Immediate, |changes| changes.put(IS_DIVERGED, &true))
    }

    pub fn has_discarded_history(&self) -> Result<bool, FileError> {
        Ok(self.file.upgrade()?.get(HAS_DISCARDED_HISTORY)? == Some(true))
    }

    pub fn clear_discarded_history(&self) -> Result<(), FileError> {
        self.file.upgrade()?.change(Durability::Immediate, |changes| changes.put(HAS_DISCARDED_HISTORY, &false))
    }
}
