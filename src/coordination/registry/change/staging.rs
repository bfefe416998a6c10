//! Staging of actions for the next rebalance.

use kv_core::ring::change::{self, Action, Direction};
use kv_wire::boxed;
use kv_wire::change::{ChangeFailure, StagedReport};

use super::super::access::{self, ATTEMPTS_MAX, Record, WriteOutcome};
use super::super::error::Error;
use super::super::paths;
use super::super::reading::read;
use super::records::PlanRecord;
use super::replication::check_buckets;
use super::situation::situation;
use crate::api::Session;

/// A sanity limit, above any realistic node count.
const ACTIONS_MAX: usize = 4096;

/// Stages an action, replacing earlier ones for the same node.
///
/// # Errors
/// [`ChangeFailure::Refused`] if a node is not a member or has the wrong standing for the action.
/// [`Error::Invalid`] if a bucket's properties rule out a replication factor.
#[boxed]
pub async fn stage(session: &dyn Session, action: Action) -> Result<StagedReport, Error> {
    session.sync().await?;
    let view = read(session).await?;
    if let Some(factor) = action.as_replication() {
        check_buckets(&view, factor)?;
    }
    let parties = situation(&view, Direction::Forward).parties;
    if let Some(refusal) = change::senseless(&parties, &action) {
        return Err(ChangeFailure::Refused(vec![refusal]).into());
    }
    edit(session, |actions| change::stage(actions, action.clone())).await
}

/// Discards all staged actions.
#[boxed]
pub async fn clear(session: &dyn Session) -> Result<StagedReport, Error> {
    session.sync().await?;
    edit(session, std::mem::take).await
}

/// Updates the staged actions. Needs no sync, because a stale read fails the conditional write.
async fn edit(session: &dyn Session, edit: impl Fn(&mut Vec<Action>) -> Vec<Action>) -> Result<StagedReport, Error> {
    let path = paths::path(paths::PLAN)?;
    let mut written = None;
    for _ in 0..ATTEMPTS_MAX {
        let before = access::read::<PlanRecord>(session, &path).await?;
        let version = version(before.as_ref());
        if let Some(record) = before.as_ref().map(|before| &before.value)
            && let Some((_, superseded)) = written.take_if(|(written, _)| written == record)
        {
            // An earlier attempt with an unknown outcome was applied.
            return Ok(StagedReport { version, actions: record.actions.clone(), superseded });
        }
        let mut record = before.as_ref().map(|before| before.value.clone()).unwrap_or_default();
        let superseded = edit(&mut record.actions);
        if record.actions.len() > ACTIONS_MAX {
            return Err(Error::Invalid { reason: format!("at most {ACTIONS_MAX} actions can be staged") });
        }
        let change = access::put(path.clone(), &record, before.as_ref().map(|before| &before.stat))?;
        if access::write(session, vec![change]).await? == WriteOutcome::Applied {
            return Ok(StagedReport { version: version + 1, actions: record.actions, superseded });
        }
        written = Some((record, superseded));
    }
    Err(Error::Contended { path: paths::PLAN })
}

/// The plan version that operators see; 0 if nothing was ever staged.
pub(in super::super) fn version(staged: Option<&Record<PlanRecord>>) -> u64 {
    staged.map_or(0, |staged| staged.stat.version + 1)
}
