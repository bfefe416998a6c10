//! Divides a command into steps on single keys.

use rand::RngExt;

use super::many_keys;
use super::runner::run_without_key;
use crate::commands::pubsub::publish_from_script;
use crate::commands::{Scope, Task};
use crate::error::{CommandError, CommandResult, not_atomic, transactions_advice};
use crate::execution::local;
use crate::execution::plan::Plan;
use crate::execution::scripts::{ParsedEval, StagedScripts};
use crate::execution::step::{Decomposed, KeyStep, decompose};
use crate::session::Session;
use crate::store::Client;
use crate::store::program::ScriptCall;
use crate::table::{Call, Handler, Scripting};

#[inline]
pub fn plan(call: Call, session: &mut Session, scripts: &mut StagedScripts) -> CommandResult<Plan> {
    match decompose(call)? {
        Decomposed::One(key, call) => Ok(Plan::Step(key, KeyStep::Command(call))),
        Decomposed::Many(split) => Ok(Plan::Split(split)),
        Decomposed::Other(call) => plan_other(call, session, scripts),
    }
}

/// Refuses a command that needs several keys at once, if its database has `resp_strict`. As with shards, `MGET`, `MSET`
/// and the like run key by key instead.
#[inline]
pub fn check_atomic(call: &Call, client: &Client) -> CommandResult<()> {
    // A script with several keys is refused in every ordinary bucket.
    if matches!(call.command.handler, Handler::Key(_) | Handler::PerKey(..) | Handler::Scripting(_)) {
        return Ok(());
    }
    let mut keys = call.keys();
    let first = keys.next();
    let has_several_keys = keys.any(|key| Some(key) != first) || call.reads_any_key();
    if has_several_keys && client.node().is_strict_database(&client.bucket) {
        return Err(not_atomic(&client.bucket));
    }
    Ok(())
}

fn plan_other(call: Call, session: &mut Session, scripts: &mut StagedScripts) -> CommandResult<Plan> {
    let command = call.command;
    match command.handler {
        Handler::Multi(function) => {
            // An invalid blocking command uses no key, so it must not make `WATCH` refuse its transaction.
            call.blocking()?;
            Ok(Plan::contained(many_keys::task(function, call, session), command))
        }
        Handler::Scripting(kind @ (Scripting::Eval | Scripting::EvalSha | Scripting::Function)) => {
            let parsed = scripts.parse_eval(&call, kind, &session.client)?;
            plan_script(parsed, session)
        }
        _ => local::plan(&call, session, scripts),
    }
}

fn plan_script(ParsedEval { script, inputs, key_count }: ParsedEval, session: &mut Session) -> CommandResult<Plan> {
    if key_count > 1 {
        let advice = transactions_advice(&session.client.bucket);
        return Err(CommandError::other(format!(
            "a script may have at most one key, because keys live on different nodes; {advice}"
        )));
    }
    let is_bucket_full = session.node().is_full(&session.client.bucket);
    let key = script.key.clone();
    let call = ScriptCall { script, protocol: session.protocol, seed: session.rng.random(), is_bucket_full };
    let step = KeyStep::Script(Box::new(call), Some(inputs));
    if let Some(key) = key {
        return Ok(Plan::Step(key, step));
    }
    let client = session.client.clone();
    // Its messages must follow the earlier commands and their messages.
    Ok(Plan::Task(Task::new(Scope::AfterKeys, async move {
        let reply = run_without_key(&client, &step).await?;
        Ok(publish_from_script(&client, reply).await)
    })))
}
