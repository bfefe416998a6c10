//! What remains of Redis's replication. Every node takes writes, so to a client it is a master.

use std::sync::atomic::Ordering::Relaxed;

use kv_node::NodeHandle;
use kv_resp::Reply;

use super::parameter::{Change, Parameter, infallible, invalid, parse_between};
use crate::arguments::Arguments;
use crate::error::{CommandError, CommandResult};
use crate::session::Session;
use crate::store::Client;

const REPLICAS_MIN: &str = "min-replicas-to-write";

pub const PARAMETERS: &[Parameter] = &[
    Parameter { name: REPLICAS_MIN, get: get_replicas_min, set: Some(set_replicas_min) },
    Parameter { name: "min-slaves-to-write", get: get_replicas_min, set: Some(set_replicas_min) },
    Parameter::fixed("replicaof", |_| String::new()),
    Parameter::fixed("slaveof", |_| String::new()),
];

/// The replicas are the other copies of the data. They are not listed, because a client would take them for read-only.
pub fn info_lines(node: &NodeHandle) -> String {
    let replicas = node.reachable_copies().saturating_sub(1);
    format!("role:master\r\nconnected_slaves:{replicas}\r\nmaster_repl_offset:0\r\nrepl_backlog_active:0\r\n")
}

pub fn replica_of(arguments: &mut Arguments, _: &mut Session) -> CommandResult {
    if arguments.skip_keyword("NO") && arguments.skip_keyword("ONE") {
        return Ok(Reply::OK);
    }
    Err(CommandError::other(
        "KV cannot be a replica of Redis. Copy a server with `kv-cli import --follow`, or add nodes with kv-join",
    ))
}

/// Refuses a write unless the majority that stores it includes `min-replicas-to-write` nodes besides the first.
#[inline]
pub fn check_replicas(client: &Client) -> CommandResult<()> {
    match replicas_min(client) {
        0 => Ok(()),
        needed => check_replication(needed, client.node().ring.load().ring.replication),
    }
}

fn check_replication(needed: u32, replication: u8) -> CommandResult<()> {
    if u32::from(replication / 2) >= needed {
        return Ok(());
    }
    let message = format!(
        "NOREPLICAS Not enough good replicas to write. With {REPLICAS_MIN} {needed}, the replication factor must be \
         at least {}; see `kv-cli cluster grow`",
        2 * needed
    );
    Err(CommandError::Coded(message.into()))
}

#[inline]
fn replicas_min(client: &Client) -> u32 {
    client.channel.shared.standalone.as_ref().map_or(0, |server| server.replicas_min.load(Relaxed))
}

fn get_replicas_min(session: &Session) -> String {
    replicas_min(&session.client).to_string()
}

fn set_replicas_min(session: &Session, value: &str) -> CommandResult<Change> {
    let count = parse_between(REPLICAS_MIN, value.as_bytes(), 0, i32::MAX.into())? as u32;
    let server = session.client.channel.shared.standalone.clone();
    if server.is_none() && count > 0 {
        return Err(invalid(REPLICAS_MIN, "only `kv-server redis` has it; set the bucket's w instead"));
    }
    Ok(infallible(move || {
        if let Some(server) = server {
            server.replicas_min.store(count, Relaxed);
        }
    }))
}
