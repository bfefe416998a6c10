//! The `CLUSTER` commands. Slots only spread clients over the nodes, and say nothing about where a key is stored.

use kv_core::id::StoreId;
use kv_node::NodeHandle;
use kv_node::redis::Topology;
use kv_resp::Reply;
use kv_wire::redis::Endpoint;

use super::task::{Scope, Task};
use crate::arguments::Arguments;
use crate::error::{CommandError, CommandResult};
use crate::session::Session;

const SLOTS: usize = 16384;

pub fn slots(_: &mut Arguments, session: &Session) -> CommandResult<Task> {
    describe(session, None, |topology, _| {
        let ranges = slot_ranges(topology).map(|(node, [first, last])| {
            let (host, port) = (Reply::text(&node.host), Reply::Integer(node.port.into()));
            let master = Reply::Array(vec![host, port, Reply::text(node_id(node.store)), Reply::map([])]);
            Reply::Array(vec![Reply::count(first), Reply::count(last), master])
        });
        Reply::Array(ranges.collect())
    })
}

pub fn shards(_: &mut Arguments, session: &Session) -> CommandResult<Task> {
    describe(session, None, |topology, own| {
        let shards = slot_ranges(topology).map(|(node, range)| {
            let fields = [
                ("id", Reply::text(node_id(node.store))),
                ("port", Reply::Integer(node.port.into())),
                ("ip", Reply::text(&node.host)),
                ("endpoint", Reply::text(&node.host)),
                ("role", Reply::text("master")),
                ("replication-offset", Reply::Integer(0)),
                ("health", Reply::text("online")),
            ];
            let tls_port = own.config.node.tls.as_ref().map(|_| ("tls-port", Reply::Integer(node.port.into())));
            let nodes = vec![Reply::map(fields.into_iter().chain(tls_port))];
            Reply::map([("slots", Reply::Array(range.map(Reply::count).into())), ("nodes", Reply::Array(nodes))])
        });
        Reply::Array(shards.collect())
    })
}

pub fn nodes(_: &mut Arguments, session: &Session) -> CommandResult<Task> {
    describe(session, None, |topology, own| {
        let lines = slot_ranges(topology).map(|(Endpoint { node, store, host, port, .. }, [first, last])| {
            let flags = if *store == own.start.store { "myself,master" } else { "master" };
            // Each master has a distinct configuration epoch. The node ID serves as that.
            format!("{} {host}:{port}@0 {flags} - 0 0 {node} connected {first}-{last}\n", node_id(*store))
        });
        Reply::Text(lines.collect())
    })
}

pub fn info(_: &mut Arguments, session: &Session) -> CommandResult<Task> {
    describe(session, None, |topology, own| {
        let count = topology.nodes().len();
        Reply::Text(format!(
            "cluster_state:ok\r\ncluster_slots_assigned:{SLOTS}\r\ncluster_slots_ok:{SLOTS}\r\n\
             cluster_slots_pfail:0\r\ncluster_slots_fail:0\r\ncluster_known_nodes:{count}\r\ncluster_size:{count}\r\n\
             cluster_current_epoch:{}\r\ncluster_my_epoch:{}\r\n",
            topology.nodes()[count - 1].node,
            own.config.node.id,
        ))
    })
}

pub fn myid(_: &mut Arguments, session: &mut Session) -> CommandResult {
    Ok(Reply::text(node_id(session.node().start.store)))
}

pub fn keyslot(arguments: &mut Arguments, _now_ms: u64) -> CommandResult {
    let key = arguments.bytes()?;
    Ok(Reply::count(usize::from(crc16(hash_tag(key).unwrap_or(key))) % SLOTS))
}

/// Replies with a description of the nodes that serve clients. An error makes a client ask its next address.
pub(super) fn describe(
    session: &Session,
    master_name: Option<String>,
    reply: impl FnOnce(&Topology, &NodeHandle) -> Reply + 'static,
) -> CommandResult<Task> {
    const DOWN: &str = "CLUSTERDOWN this node is stopping or reaches too few nodes for a quorum; ask another node";
    let client = session.client.clone();
    Ok(Task::new(Scope::Keys(vec![]), async move {
        let topology = client.node().topology(client.channel.arbiter, master_name).await;
        Ok(reply(&topology.ok_or(CommandError::Coded(DOWN.into()))?, client.node()))
    }))
}

pub(super) fn node_id(store: StoreId) -> String {
    format!("{:032x}00000000", store.0)
}

/// Each node with its first and last slot.
fn slot_ranges(topology: &Topology) -> impl Iterator<Item = (&Endpoint, [usize; 2])> {
    let start = |index: usize| index * SLOTS / topology.nodes().len();
    topology.nodes().iter().enumerate().map(move |(index, node)| (node, [start(index), start(index + 1) - 1]))
}

fn hash_tag(key: &[u8]) -> Option<&[u8]> {
    let rest = &key[key.iter().position(|byte| *byte == b'{')? + 1..];
    Some(&rest[..rest.iter().position(|byte| *byte == b'}')?]).filter(|tag| !tag.is_empty())
}

/// CRC-16/XMODEM, whose polynomial is x^16 + x^12 + x^5 + 1.
fn crc16(bytes: &[u8]) -> u16 {
    bytes.iter().fold(0, |crc, byte| {
        let high = (crc >> 8) ^ u16::from(*byte);
        let quotient = high ^ (high >> 4);
        (crc << 8) ^ (quotient << 12) ^ (quotient << 5) ^ quotient
    })
}
