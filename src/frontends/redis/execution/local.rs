//! Plans the commands that run on the client's node in any kind of bucket, such as `PING`, `SCRIPT` and `INFO`.

use kv_resp::Reply;

use super::acl;
use super::plan::Plan;
use super::scripts::StagedScripts;
use crate::error::CommandResult;
use crate::session::Session;
use crate::table::{Call, Handler, Scripting, introspect};

pub fn plan(call: &Call, session: &mut Session, scripts: &mut StagedScripts) -> CommandResult<Plan> {
    let arguments = &mut call.arguments();
    let contained = |task| Plan::contained(task, call.command);
    Ok(Plan::Reply(match call.command.handler {
        Handler::Stateless(function) => function(arguments, session.client.now_ms())?,
        Handler::Session(function) => function(arguments, session)?,
        Handler::Task(function) => return function(arguments, session).map(contained),
        Handler::Scripting(Scripting::Load) => Reply::text(scripts.load(arguments.bytes()?, session.node())?),
        Handler::Scripting(Scripting::Exists) => scripts.exists(arguments.rest(), session.node()),
        Handler::Scripting(Scripting::Show) => scripts.show(arguments.bytes()?, session.node())?,
        Handler::Scripting(Scripting::Flush) => scripts.flush(arguments)?,
        Handler::Scripting(Scripting::Kill) => Reply::Error("NOTBUSY No scripts in execution right now.".into()),
        Handler::Introspection(subcommand) => introspect(Some(subcommand), call, session.renames())?,
        Handler::Acl(subcommand) => return acl::task(subcommand, arguments, session).map(contained),
        // `COMMAND` is the only container that is valid without a subcommand.
        Handler::Container(_) => introspect(None, call, session.renames())?,
        // Only a queued `UNWATCH` gets here, and `EXEC` clears the watched keys anyway.
        Handler::Control(_) => Reply::OK,
        Handler::Key(_)
        | Handler::PerKey(..)
        | Handler::Multi(_)
        | Handler::Scripting(Scripting::Eval | Scripting::EvalSha | Scripting::Function) => {
            unreachable!("each data path plans these itself")
        }
    }))
}
