//! The commands about dumps, and `SHUTDOWN`.

use bytes::Bytes;
use kv_config::SyncPolicy;
use kv_resp::Reply;

use super::config::Parameter;
use super::task::{Scope, Task};
use crate::arguments::Arguments;
use crate::error::{CommandError, CommandResult};
use crate::session::Session;

pub const PARAMETERS: &[Parameter] = &[
    Parameter::fixed("appendfsync", |session| {
        let is_durable = session.node().config.node.storage.sync == SyncPolicy::Always;
        if is_durable { "always" } else { "everysec" }.into()
    }),
    Parameter::fixed("appendonly", |_| "yes".into()),
    Parameter::fixed("save", |_| String::new()),
];

/// The section `Persistence` of `INFO`.
pub fn info_lines(_: &Session) -> String {
    "loading:0\r\nasync_loading:0\r\nrdb_bgsave_in_progress:0\r\naof_rewrite_in_progress:0\r\n".into()
}

/// As in Redis, the connection closes without a reply.
pub fn shutdown(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    while let Some(option) = arguments.keyword() {
        match &*option {
            "NOSAVE" | "SAVE" | "NOW" | "FORCE" => {}
            "ABORT" => return Err(CommandError::other("No shutdown in progress.")),
            _ => return Err(CommandError::Syntax),
        }
    }
    let client = session.client.clone();
    let Some(standalone) = client.channel.shared.standalone.clone() else {
        return Err(CommandError::other("SHUTDOWN stops only `kv-server redis`; send this node SIGTERM"));
    };
    Ok(Task::new(Scope::AfterKeys, async move {
        client.caller.began("shutdown");
        client.channel.inbox.kill();
        standalone.is_stopping.send_replace(true);
        Ok(Reply::Encoded(Bytes::new()))
    }))
}
