//! The `CLUSTER` commands. Slots only spread clients over the nodes, and say nothing about where a key is stored.
//!
//! If database 0 is transactional, there is one shard whose primary is the leader. The other nodes are listed as its
//! replicas, so that clients know whom to ask when it fails. Otherwise each node is the primary of a shard.

use kv_core::id::StoreId;
use kv_core::sort::ColdSort;
use kv_node::NodeHandle;
use kv_node::redis::Topology;
use kv_resp::Reply;
use kv_wire::peer::Endpoint;

use super::task::{Scope, Task};
use crate::arguments::Arguments;
use crate::error::{CommandError, CommandResult};
use crate::session::Session;

const SLOTS: usize = 16384;

struct Shard<'a> {
    /// The first and the last.
    slots: [usize; 2],
    /// The primary, and then its replicas.
    nodes: Vec<&'a Endpoint>,
}

impl Shard<'_> {
    /// Redis gives each primary a distinct configuration epoch, which rises with a failover.
    fn epoch(&self) -> u64 {
        self.nodes[0].leader_term.unwrap_or(self.nodes[0].node.0.into())
    }
}

/// Applies `resp.cluster_commands`.
pub fn check_enabled(command: &str, session: &Session) -> CommandResult<()> {
    let is_refused = (command.starts_with("cluster|") || matches!(command, "readonly" | "readwrite" | "asking"))
        && !session.node().redis.discovery.has_cluster_commands();
    if is_refused { Err(CommandError::other("This instance has cluster support disabled")) } else { Ok(()) }
}

pub fn slots(_: &mut Arguments, session: &Session) -> CommandResult<Task> {
    describe_shards(session, |shards, _| {
        let ranges = shards.iter().map(|shard| {
            let nodes = shard.nodes.iter().map(|node| {
                let (host, port) = (Reply::text(&node.host), Reply::Integer(node.port.into()));
                Reply::Array(vec![host, port, Reply::text(node_id(node.store)), Reply::map([])])
            });
            Reply::Array(shard.slots.into_iter().map(Reply::count).chain(nodes).collect())
        });
        Reply::Array(ranges.collect())
    })
}

pub fn shards(_: &mut Arguments, session: &Session) -> CommandResult<Task> {
    describe_shards(session, |shards, own| {
        let node = |(index, node): (usize, &&Endpoint)| {
            let fields = [
                ("id", Reply::text(node_id(node.store))),
                ("port", Reply::Integer(node.port.into())),
                ("ip", Reply::text(&node.host)),
                ("endpoint", Reply::text(&node.host)),
                ("role", Reply::text(if index == 0 { "master" } else { "replica" })),
                ("replication-offset", Reply::Integer(0)),
                ("health", Reply::text("online")),
            ];
            let tls_port = own.config.node.tls.as_ref().map(|_| ("tls-port", Reply::Integer(node.port.into())));
            Reply::map(fields.into_iter().chain(tls_port))
        };
        let shards = shards.iter().map(|Shard { slots, nodes }| {
            let nodes = nodes.iter().enumerate().map(node).collect();
            Reply::map([("slots", Reply::Array(slots.map(Reply::count).into())), ("nodes", Reply::Array(nodes))])
        });
        Reply::Array(shards.collect())
    })
}

pub fn nodes(_: &mut Arguments, session: &Session) -> CommandResult<Task> {
    describe_shards(session, |shards, own| {
        Reply::Text(shards.iter().flat_map(|shard| node_lines(shard, own)).map(|line| line + "\n").collect())
    })
}

pub fn replicas(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let primary = arguments.bytes()?.clone();
    describe_shards(session, move |shards, own| {
        let named = shards.iter().filter(|shard| node_id(shard.nodes[0].store) == primary);
        Reply::Array(named.flat_map(|shard| node_lines(shard, own).skip(1)).map(Reply::text).collect())
    })
}

pub fn info(_: &mut Arguments, session: &Session) -> CommandResult<Task> {
    describe_shards(session, |shards, own| {
        let own_shard = shards.iter().find(|shard| shard.nodes.iter().any(|node| node.store == own.start.store));
        Reply::Text(format!(
            "cluster_state:ok\r\ncluster_slots_assigned:{SLOTS}\r\ncluster_slots_ok:{SLOTS}\r\n\
             cluster_slots_pfail:0\r\ncluster_slots_fail:0\r\ncluster_known_nodes:{}\r\ncluster_size:{}\r\n\
             cluster_current_epoch:{}\r\ncluster_my_epoch:{}\r\n",
            shards.iter().map(|shard| shard.nodes.len()).sum::<usize>(),
            shards.len(),
            shards.iter().map(Shard::epoch).max().unwrap_or(0),
            own_shard.map_or(0, Shard::epoch),
        ))
    })
}

pub fn myshardid(_: &mut Arguments, session: &mut Session) -> CommandResult {
    let node = session.node();
    let id = if node.has_single_shard() { node.cluster.0 } else { node.start.store.0 };
    Ok(Reply::text(format!("{id:040x}")))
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

fn describe_shards(
    session: &Session,
    reply: impl FnOnce(&[Shard], &NodeHandle) -> Reply + 'static,
) -> CommandResult<Task> {
    describe(session, None, |topology, own| {
        let (mut nodes, master) = (Vec::from_iter(topology.nodes()), topology.master());
        if own.has_single_shard() {
            nodes.cold_sort_by_key(|node| node.store != master.store);
            return reply(&[Shard { slots: [0, SLOTS - 1], nodes }], own);
        }
        let start = |index: usize| index * SLOTS / topology.nodes().len();
        let shard = |(index, node)| Shard { slots: [start(index), start(index + 1) - 1], nodes: vec![node] };
        reply(&Vec::from_iter(nodes.into_iter().enumerate().map(shard)), own)
    })
}

/// As in `CLUSTER NODES`.
fn node_lines(shard: &Shard, own: &NodeHandle) -> impl Iterator<Item = String> {
    let (primary, epoch, [first, last]) = (shard.nodes[0].store, shard.epoch(), shard.slots);
    shard.nodes.iter().map(move |Endpoint { store, host, port, .. }| {
        let (id, myself) = (node_id(*store), if *store == own.start.store { "myself," } else { "" });
        match *store == primary {
            true => format!("{id} {host}:{port}@0 {myself}master - 0 0 {epoch} connected {first}-{last}"),
            false => format!("{id} {host}:{port}@0 {myself}slave {} 0 0 {epoch} connected", node_id(primary)),
        }
    })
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
