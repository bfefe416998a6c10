//! Fills the node's caches before a command is planned, because planning cannot wait.

use super::scripts::StagedScripts;
use crate::commands::connection::login_of;
use crate::error::CommandResult;
use crate::pacer::Pacer;
use crate::store::Client;
use crate::table::{Call, Handler, Scripting};

/// Whether a call has to wait, in [`prefetch`] or for [`StagedScripts`].
pub fn must_wait(call: &Call, client: &Client) -> bool {
    match call.command.handler {
        Handler::Scripting(Scripting::EvalSha) => client.node().redis.scripts.get(&call.words[1]).is_none(),
        Handler::Scripting(Scripting::Function) => !client.channel.shared.functions.is_current(client.node()),
        Handler::Scripting(Scripting::Eval | Scripting::Load) => {
            StagedScripts::default().new_large_source(call, client).is_some()
        }
        Handler::Session(_) => has_unverified_password(call, client),
        handler => matches!(handler, Handler::Scripting(Scripting::Exists | Scripting::Flush)),
    }
}

#[cold]
fn has_unverified_password(call: &Call, client: &Client) -> bool {
    login_of(call.command.name, call.arguments())
        .is_some_and(|login| client.node().needs_verification(&client.caller, &login))
}

/// Fetches the scripts or the function that a call names, if they exist, or verifies its password.
pub async fn prefetch(call: &Call, client: &Client) -> CommandResult<()> {
    let digests = match call.command.handler {
        Handler::Scripting(Scripting::EvalSha) => &call.words[1..2],
        Handler::Scripting(Scripting::Exists) => call.arguments().rest(),
        Handler::Scripting(Scripting::Function) => return Box::pin(client.functions()).await.map(drop),
        Handler::Session(_) if let Some(login) = login_of(call.command.name, call.arguments()) => {
            return Ok(Box::pin(client.node().verify_password(&client.caller, &login)).await?);
        }
        _ => return Ok(()),
    };
    let mut pacer = Pacer::default();
    for digest in digests {
        client.node().find_script(digest).await;
        pacer.pace(0).await;
    }
    Ok(())
}
