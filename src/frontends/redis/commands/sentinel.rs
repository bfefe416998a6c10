//! The `SENTINEL` commands. Every node is a sentinel, and every master name means the whole cluster.

use kv_node::redis::Topology;
use kv_resp::Reply;
use kv_wire::peer::{Endpoint, is_master_name};

use super::cluster::{describe, node_id};
use super::task::Task;
use crate::arguments::Arguments;
use crate::error::{CommandError, CommandResult};
use crate::session::Session;

pub fn master_address(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    describe(session, Some(parse_name(arguments)?), |topology, _| {
        let Endpoint { host, port, .. } = topology.master();
        Reply::Array(vec![Reply::text(host), Reply::text(port.to_string())])
    })
}

pub fn master(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let name = parse_name(arguments)?;
    describe(session, Some(name.clone()), move |topology, _| master_state(&name, topology))
}

pub fn masters(_: &mut Arguments, session: &Session) -> CommandResult<Task> {
    describe(session, None, |topology, own| {
        Reply::Array(own.redis.discovery.master_names().iter().map(|name| master_state(name, topology)).collect())
    })
}

pub fn sentinels(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    describe(session, Some(parse_name(arguments)?), |topology, own| {
        let others = topology.nodes().iter().filter(|node| node.store != own.start.store);
        Reply::Array(others.map(|node| Reply::map(fields(&node_id(node.store), node, "sentinel"))).collect())
    })
}

pub fn check_quorum(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    describe(session, Some(parse_name(arguments)?), |topology, _| {
        Reply::Status(format!("OK {} usable Sentinels.", topology.nodes().len()).into())
    })
}

/// Every node accepts writes, so each is a master without replicas.
pub fn role(_: &mut Arguments, _: &mut Session) -> CommandResult {
    Ok(Reply::Array(vec![Reply::text("master"), Reply::Integer(0), Reply::Array(vec![])]))
}

fn parse_name(arguments: &mut Arguments) -> CommandResult<String> {
    let name = str::from_utf8(arguments.bytes()?).ok().filter(|name| is_master_name(name));
    name.map(String::from).ok_or(CommandError::other("a master name has 1 to 255 ASCII characters and no spaces"))
}

fn master_state(name: &str, topology: &Topology) -> Reply {
    let others = (topology.nodes().len() - 1).to_string();
    let own = [("role-reported", "master"), ("num-slaves", "0"), ("num-other-sentinels", &others), ("quorum", "1")];
    let own = own.map(|(field, value)| (field, Reply::text(value)));
    Reply::map(fields(name, topology.master(), "master").into_iter().chain(own))
}

fn fields(name: &str, node: &Endpoint, flags: &str) -> [(&'static str, Reply); 5] {
    let (port, id) = (node.port.to_string(), node_id(node.store));
    [("name", name), ("ip", &node.host), ("port", &port), ("runid", &id), ("flags", flags)]
        .map(|(field, value)| (field, Reply::text(value)))
}
