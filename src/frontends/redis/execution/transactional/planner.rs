//! Decides whether the leader runs a command.

use super::forwarded::Forwarded;
use crate::commands::Scope;
use crate::error::CommandResult;
use crate::execution::local;
use crate::execution::plan::Plan;
use crate::execution::scripts::{ParsedEval, StagedScripts};
use crate::session::Session;
use crate::table::{self, Call, Flag, Handler, Scripting};

/// The plan is for a bucket with one shard. See [`Destination::apply`](super::sharding::Destination::apply).
#[inline]
pub fn plan(call: Call, session: &mut Session, scripts: &mut StagedScripts) -> CommandResult<Plan> {
    if runs_on_leader(&call, session)? {
        plan_forward(call, session, scripts)
    } else {
        local::plan(&call, session, scripts)
    }
}

/// Like [`plan`], for a command of a transaction.
pub fn plan_queued(call: Call, session: &mut Session, scripts: &mut StagedScripts) -> CommandResult<Plan> {
    if !matches!(call.command.flags, [Flag::Publishes(_)]) {
        return plan(call, session, scripts);
    }
    // The local plan only checks the command. The leader publishes the message in the order of the commits.
    local::plan(&call, session, scripts)?;
    Ok(Plan::Forward(call.into()))
}

fn runs_on_leader(call: &Call, session: &Session) -> CommandResult<bool> {
    Ok(match call.command.handler {
        Handler::Key(_) | Handler::PerKey(..) | Handler::Multi(_) => true,
        // The task does not run. Building it checks the arguments and the permissions.
        Handler::Task(function) if call.command.atomic.is_some() => {
            match function(&mut call.arguments(), session)?.scope {
                Scope::Keys(keys) => keys.iter().all(|key| key.bucket == session.client.bucket),
                _ => true,
            }
        }
        handler => handler.runs_script(),
    })
}

fn plan_forward(mut call: Call, session: &Session, scripts: &mut StagedScripts) -> CommandResult<Plan> {
    if let Handler::Scripting(kind) = call.command.handler {
        let ParsedEval { script, inputs, .. } = scripts.parse_eval(&call, kind, &session.client)?;
        let [writing, reading] = match kind {
            Scripting::EvalSha => ["evalsha", "evalsha_ro"],
            Scripting::Function => ["fcall", "fcall_ro"],
            _ => ["eval", "eval_ro"],
        };
        call.words[0] = if script.is_read_only { reading } else { writing }.into();
        return Ok(Plan::Forward(Forwarded { inputs: Some(inputs), ..table::resolve(call.words)?.into() }));
    }
    // With several shards, the command's task runs and records it.
    if call.command.name == "flushdb" && !session.client.is_sharded() {
        session.caller().began(&format!("flushdb in database {}", session.database));
    }
    Ok(Plan::Forward(call.into()))
}
