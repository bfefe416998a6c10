//! `MULTI` and `EXEC`.
//!
//! `EXEC` first plans every queued command against a copy of the session and of the script cache. Nothing has an effect
//! until all commands are authorized and the watched key is found unchanged.

use kv_resp::Reply;

use super::authorization::authorize;
use super::data_path::DataPath;
use super::full_bucket::check_room;
use super::plan::{Plan, Planned};
use super::prefetch::prefetch;
use super::scripts::StagedScripts;
use super::slots::check_queued;
use super::transactional::exec::mixed_transaction;
use super::watch::WatchedKeys;
use super::{ordinary, transactional};
use crate::arguments::{memory, weight};
use crate::error::{CommandError, CommandResult, aborted};
use crate::pacer::Pacer;
use crate::session::Session;
use crate::table::{Access, Call, Flag, Handler, Scripting};

/// What a queued command occupies besides its arguments, including its place in the schedule.
const CALL_OVERHEAD_BYTES: usize = 128;

pub const NOT_IN_TRANSACTIONS: &str = "Command not allowed inside a transaction";
pub const POISONED: &str = "EXECABORT Transaction discarded because of previous errors.";
const TOO_LARGE: &str = "the transaction is too large (limits.message_bytes_max)";

pub struct Transaction {
    /// `None` once a command has been rejected.
    calls: Option<Vec<Call>>,
    bytes: usize,
    changes_functions: bool,
    /// Follows the queued `SELECT`s, so that commands are authorized for the database that they will use.
    pub preview: Session,
}

impl Transaction {
    pub fn new(session: &Session) -> Transaction {
        Transaction { calls: Some(vec![]), bytes: 0, changes_functions: false, preview: session.clone() }
    }

    pub fn calls(&self) -> &[Call] {
        self.calls.as_deref().unwrap_or_default()
    }

    /// Makes `EXEC` fail.
    pub fn poison(&mut self) {
        (self.calls, self.bytes) = (None, 0);
    }

    /// The call must have been authorized.
    pub fn queue(&mut self, call: Call) -> CommandResult {
        check_queued(&call, &self.preview.client)?;
        check_room(&call, &self.preview.client)?;
        if call.command.has(Flag::NotInTransaction) {
            return Err(CommandError::other(NOT_IN_TRANSACTIONS));
        }
        if self.changes_functions && matches!(call.command.handler, Handler::Scripting(Scripting::Function)) {
            return Err(CommandError::other("FCALL cannot follow a change of the functions in the same transaction"));
        }
        self.changes_functions |= call.command.has(Flag::ChangesFunctions);
        let checked = match call.command.handler {
            Handler::Task(function) => function(&mut call.arguments(), &self.preview).map(drop),
            Handler::Session(select) if call.command.has(Flag::SelectsDatabase) => {
                select(&mut call.arguments(), &mut self.preview).map(drop)
            }
            _ => Ok(()),
        };
        // Other errors belong in the reply of `EXEC`.
        if let Err(denied @ CommandError::Denied(_)) = checked {
            return Err(denied);
        }
        if let Some(calls) = &mut self.calls {
            self.bytes += CALL_OVERHEAD_BYTES + memory(&call.words);
            if self.bytes > self.preview.client.limits().message_bytes_max as usize {
                return Err(CommandError::other(TOO_LARGE));
            }
            calls.push(call);
        }
        Ok(Reply::status("QUEUED"))
    }

    pub async fn execute(self, session: &mut Session, watched: WatchedKeys) -> CommandResult {
        let calls = self.calls.ok_or(CommandError::Coded(POISONED.into()))?;
        let mut draft = session.clone();
        let mut scripts = StagedScripts::default();
        let planned = plan_all(calls, &mut draft, &mut scripts).await?;
        let WatchedKeys { versions, tokens, is_incomplete, .. } = &watched;
        let path = if tokens.bucket().is_some() { DataPath::Transactional } else { DataPath::of_transaction(&planned) };
        let result = match path {
            DataPath::Ordinary => {
                let replies = ordinary::schedule::exec(planned, versions, *is_incomplete, &session.client).await?;
                replies.ok_or(Reply::NullArray)
            }
            DataPath::Transactional if !versions.is_empty() => Err(mixed_transaction().into()),
            DataPath::Transactional => transactional::exec::exec(planned, tokens, *is_incomplete, session).await,
        };
        let replies = match result {
            Ok(replies) => replies,
            Err(reply) => return Ok(reply),
        };
        scripts.commit(draft.node()).await;
        *session = draft;
        Ok(Reply::Array(replies))
    }
}

async fn plan_all(calls: Vec<Call>, draft: &mut Session, scripts: &mut StagedScripts) -> CommandResult<Vec<Planned>> {
    let budget = draft.client.channel.budget().for_part(false);
    let bytes_max = draft.client.reply_bytes_max();
    let mut pacer = Pacer::default();
    let mut planned = vec![];
    let mut bytes = 0;
    for call in calls {
        pacer.pace(weight(&call.words)).await;
        // Permissions may have been revoked since the command was queued.
        authorize(&call, draft)?;
        check_room(&call, &draft.client).map_err(|error| aborted(&error))?;
        prefetch(&call, &draft.client).await.map_err(|error| aborted(&error))?;
        // Each script has its own limit for its compilation, so only this bounds their sum.
        if matches!(call.command.handler, Handler::Scripting(_)) {
            budget.check().map_err(|failure| aborted(&failure.into()))?;
            scripts.compile_ahead(&call, &draft.client).await;
        }
        let access = call.command.access;
        let plan = match DataPath::of(&draft.client).plan_queued(call, draft, scripts) {
            // A wrong password is only the reply of its `AUTH`.
            Err(denied @ CommandError::Denied(_)) if access != Access::Open => return Err(denied),
            result => result.unwrap_or_else(Plan::from),
        };
        bytes += match &plan {
            Plan::Reply(reply) => reply.weight(),
            Plan::Forward(forwarded) => weight(&forwarded.call.words),
            _ => 0,
        };
        if bytes > bytes_max {
            return Err(aborted(&if let Plan::Reply(_) = plan {
                CommandError::ReplyTooLarge
            } else {
                CommandError::other(TOO_LARGE)
            }));
        }
        planned.push(Planned { plan, client: draft.client.clone(), protocol: draft.protocol });
    }
    Ok(planned)
}
