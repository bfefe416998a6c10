//! Authorizes a call and decides how it runs. Neither has an effect on the store.

use bytes::Bytes;
use kv_core::access::{Grant, Need, Right};
use kv_core::request::Setting;
use kv_node::clients::access::Caller;
use kv_resp::Reply;
use rand::Rng;

use super::acl;
use super::ordinary::many_keys;
use super::ordinary::runner::run_without_key;
use super::scripts::{ParsedEval, StagedScripts};
use super::step::{Decomposed, Split, Step, decompose};
use super::transactional::forwarded::Forwarded;
use super::transactional::scatter::Parts;
use crate::arguments::Arguments;
use crate::commands::pubsub::publish_from_script;
use crate::commands::{Scope, Task};
use crate::error::{CommandError, CommandResult, transactions_advice};
use crate::semantics::Entry;
use crate::session::Session;
use crate::store::program::ScriptCall;
use crate::table::{self, Access, Call, Flag, Handler, Scripting, check_rules, introspect};

pub enum Plan {
    Reply(Reply),
    /// One step on the named key.
    Step(Bytes, Step),
    /// One step on each of several keys.
    Split(Split),
    Task(Task),
    /// The leader of the transactional bucket runs the command.
    Forward(Forwarded),
    /// The leaders of several shards each run a part.
    Scatter(Box<Parts>),
}

impl From<CommandError> for Plan {
    fn from(error: CommandError) -> Plan {
        Plan::Reply(error.into())
    }
}

/// Checks all of a call's keys up front, so that it is denied as a whole. The node checks each request again.
pub fn authorize(call: &Call, session: &mut Session) -> CommandResult<()> {
    if call.command.access == Access::Open {
        return Ok(());
    }
    session.ensure_logged_in()?;
    if session.caller().is_unrestricted() && session.users.current().acl_users().is_empty() {
        return Ok(());
    }
    authorize_user(call, session)
}

fn authorize_user(call: &Call, session: &mut Session) -> CommandResult<()> {
    if let Some(user) = session.client.caller.acl_rules(session.users.current()) {
        return check_rules(call, &user.permissions).map_err(|denial| session.client.deny(denial, false));
    }
    let (caller, bucket) = (session.caller(), &session.client.bucket);
    if caller.is_unrestricted() {
        return Ok(());
    }
    // A script makes all clients of the bucket wait, whether or not it goes on to access a key.
    if call.command.handler.runs_script() && session.client.is_transactional() && !may_write_in(caller, bucket) {
        caller.may(Need::Listing(bucket, b""))?;
    }
    Ok(check_keys(call, bucket, || session.client.setting(0), |need| caller.may(need))?)
}

fn may_write_in(caller: &Caller, bucket: &Bytes) -> bool {
    let is_in_bucket = |grant: &Grant| grant.scope.bucket.as_ref().is_none_or(|own| own == bucket);
    caller.grants().is_some_and(|all| all.0.iter().any(|grant| grant.right == Right::Write && is_in_bucket(grant)))
}

/// Calls `may` with each permission that the call needs.
pub fn check_keys<'a, E>(
    call: &Call,
    bucket: &[u8],
    setting: impl FnOnce() -> Setting<'a> + Copy,
    may: impl Fn(Need) -> Result<(), E>,
) -> Result<(), E> {
    let rights: &[Right] = match call.command.access {
        Access::Cluster(right) => return may(Need::All(right)),
        _ if call.keys().next().is_none() || call.command.has(Flag::AuthorizesKeys) => return may(Need::Login),
        Access::Read => &[Right::Read],
        Access::Write if !has_reading_option(call, setting) => &[Right::Write],
        _ => &[Right::Write, Right::Read],
    };
    if call.reads_any_key() {
        may(Need::Bucket(Right::Read, bucket))?;
    }
    let (stores, moves) = (call.command.has(Flag::Stores), call.command.has(Flag::Moves));
    call.keys().enumerate().try_for_each(|(index, name)| {
        let rights: &[Right] = match index {
            0 if stores => &[Right::Write],
            _ if stores => &[Right::Read],
            1 if moves => &[Right::Write],
            _ => rights,
        };
        rights.iter().try_for_each(|right| may(Need::Key(*right, bucket, name)))
    })
}

/// Whether an option, such as `NX` in `SET`, makes a write depend on the stored value.
fn has_reading_option<'a>(call: &Call, setting: impl FnOnce() -> Setting<'a>) -> bool {
    let has_options = call.words.len() as u64 > call.command.arity.unsigned_abs();
    let (Handler::Key(function), [_, key, rest @ ..], true) = (call.command.handler, &call.words[..], has_options)
    else {
        return false;
    };
    let mut entry = Entry::hidden(key, setting());
    function(&mut Arguments::new(call.command.name, rest), &mut entry) == Err(CommandError::NotLoaded)
}

pub fn plan(call: Call, session: &mut Session, scripts: &mut StagedScripts) -> CommandResult<Plan> {
    if session.client.is_transactional() && runs_on_leader(&call, session)? {
        return plan_forward(call, session, scripts);
    }
    let call = match decompose(call)? {
        Decomposed::One(key, call) => return Ok(Plan::Step(key, Step::Command(call))),
        Decomposed::Many(split) => return Ok(Plan::Split(split)),
        Decomposed::Other(call) => call,
    };
    let command = call.command;
    let contain = |task: Task| Plan::Task(task.contain(command.name, command.access != Access::Read));
    let arguments = &mut call.arguments();
    Ok(Plan::Reply(match call.command.handler {
        Handler::Stateless(function) => function(arguments, session.client.now_ms())?,
        Handler::Session(function) => function(arguments, session)?,
        Handler::Task(function) => return function(arguments, session).map(contain),
        Handler::Multi(function) => {
            // An invalid blocking command uses no key, so it must not make `WATCH` refuse its transaction.
            call.blocking()?;
            return Ok(contain(many_keys::task(function, call, session)));
        }
        Handler::Scripting(kind @ (Scripting::Eval | Scripting::EvalSha | Scripting::Function)) => {
            let parsed @ ParsedEval { key_count: 0 | 1, .. } = scripts.parse_eval(&call, kind, &session.client)? else {
                let advice = transactions_advice(&session.client.bucket);
                return Err(CommandError::other(format!(
                    "a script may have at most one key, because keys live on different nodes; {advice}"
                )));
            };
            return Ok(plan_script(parsed, session));
        }
        Handler::Scripting(Scripting::Load) => Reply::text(scripts.load(arguments.bytes()?, session.node())?),
        Handler::Scripting(Scripting::Exists) => scripts.exists(arguments.rest(), session.node()),
        Handler::Scripting(Scripting::Show) => scripts.show(arguments.bytes()?, session.node())?,
        Handler::Scripting(Scripting::Flush) => scripts.flush(arguments)?,
        Handler::Scripting(Scripting::Kill) => Reply::Error("NOTBUSY No scripts in execution right now.".into()),
        Handler::Introspection(subcommand) => introspect(Some(subcommand), &call, session.renames())?,
        Handler::Acl(subcommand) => return acl::task(subcommand, arguments, session).map(contain),
        // `COMMAND` is the only container that is valid without a subcommand.
        Handler::Container(_) => introspect(None, &call, session.renames())?,
        // Only a queued `UNWATCH` gets here, and `EXEC` clears the watched keys anyway.
        Handler::Control(_) => Reply::OK,
        Handler::Key(_) | Handler::PerKey(..) => unreachable!("key commands always decompose"),
    }))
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
    if call.command.name == "flushdb" {
        session.caller().began(&format!("flushdb in database {}", session.database));
    }
    Ok(Plan::Forward(call.into()))
}

fn plan_script(ParsedEval { script, inputs, .. }: ParsedEval, session: &mut Session) -> Plan {
    let is_bucket_full = session.node().is_full(&session.client.bucket);
    let call = ScriptCall { script, protocol: session.protocol, seed: session.rng.random(), is_bucket_full };
    let (key, step) = (call.script.key.clone(), Step::Script(Box::new(call), Some(inputs)));
    if let Some(key) = key {
        return Plan::Step(key, step);
    }
    let client = session.client.clone();
    // Its messages must follow the earlier commands and their messages.
    Plan::Task(Task::new(Scope::AfterKeys, async move {
        let reply = run_without_key(&client, &step).await?;
        Ok(publish_from_script(&client, reply).await)
    }))
}
