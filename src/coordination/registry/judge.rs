//! Detects rolled-back, cloned and retired stores during the handshake.
//!
//! Each node checks against its local copy of the registry, so only nodes that know a later start reject a rolled-back
//! store. For a Raft voter this is safe once a majority of the voters, *not counting* that one, have applied a later
//! start: the rest can neither elect a leader nor commit.
//!
//! A copy of a voter's disk is therefore detected only if the voter restarted after the copy was made and that start
//! was replicated. A copy of the latest start looks like a restart. Nookeeper then settles on one history, which may
//! lack committed entries (`nookeeper::divergence`).

use kv_core::id::Start;
use kv_core::mutant;

use super::access;
use super::error::{Error, Verdict};
use super::paths;
use super::records::{StoreRecord, StoreState};
use crate::tree::Tree;

/// Checks a start against its store's record. A later start is accepted, since it is about to be registered. Both a
/// clone and a restored backup are reported as rolled back.
pub fn judge(registered: Option<&StoreRecord>, start: Start) -> Result<(), Verdict> {
    let store = start.store;
    let Some(record) = registered else { return Err(Verdict::Unknown { store }) };
    if record.state == StoreState::Replaced {
        let by = record.replaced_by.unwrap_or(store);
        return Err(Verdict::Replaced { store, node: record.node, by });
    }
    if record.state == StoreState::Forgotten {
        return Err(Verdict::Forgotten { store });
    }
    let is_behind = start.number < record.start || (start.number == record.start && start.nonce != record.nonce);
    if is_behind && !mutant!(RolledBackVoterTakesPart) {
        return Err(Verdict::RolledBack { store, shown: start.number, seen: record.start });
    }
    if record.state == StoreState::Left && start.number == record.start {
        return Err(Verdict::Left { store, node: record.node });
    }
    Ok(())
}

/// Like [`judge`], against a node's local and possibly stale copy of the tree.
///
/// # Errors
/// [`Error::Verdict`], or [`Error::Malformed`] if the store's record cannot be decoded.
pub fn judge_by(tree: &Tree, start: Start) -> Result<(), Error> {
    let path = paths::store(start.store)?;
    let record = match tree.get(&path) {
        Ok(content) => Some(access::decode::<StoreRecord>(&path, &content.data)?),
        Err(_) => None,
    };
    Ok(judge(record.as_ref(), start)?)
}
