//! `CLIENT PAUSE` and `CLIENT UNPAUSE`.

use std::time::Duration;

use kv_node::runtime::env::now;
use kv_resp::Reply;
use tokio::time::sleep;

use super::multi::parse_timeout_ms;
use super::task::{Scope, Task};
use crate::arguments::Arguments;
use crate::error::{CommandError, CommandResult};
use crate::session::Session;
use crate::store::pause::Paused;

const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// A longer timeout could overflow the clock.
const DURATION_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

pub fn pause(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let timeout = parse_timeout_ms(arguments.bytes()?)?.unwrap_or_default();
    let paused = match arguments.keyword().as_deref() {
        None | Some("ALL") => Paused::All,
        Some("WRITE") => Paused::Writes,
        Some(_) => return Err(CommandError::other("CLIENT PAUSE mode must be WRITE or ALL")),
    };
    arguments.end()?;
    if session.node().ring.load().ring.members().len() > 1 {
        return Err(CommandError::other(
            "CLIENT PAUSE works only on a single node, because the others would go on writing. For maintenance, use \
             `kv-cli cluster cordon`; a backup needs no pause",
        ));
    }
    let client = session.client.clone();
    Ok(Task::new(Scope::AfterKeys, async move {
        let shared = &client.channel.shared;
        client.caller.began(&format!("client pause for {} ms", timeout.as_millis()));
        shared.pause.extend(now() + timeout.min(DURATION_MAX), paused);
        // The caller relies on the data being final. Two pauses at once must not wait for each other.
        client.channel.inbox.is_settled.send_replace(true);
        while shared.pause.delays(true).is_some() && shared.connections.has_write_in_progress() {
            sleep(POLL_INTERVAL).await;
        }
        client.channel.inbox.is_settled.send_replace(false);
        Ok(Reply::OK)
    }))
}

pub fn unpause(_: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let client = session.client.clone();
    Ok(Task::new(Scope::AfterKeys, async move {
        client.caller.began("client unpause");
        client.channel.shared.pause.end();
        Ok(Reply::OK)
    }))
}
