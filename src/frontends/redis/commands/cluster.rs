//! The `CLUSTER` commands. Any node serves any key, so a client with outdated slots only pays for one more hop.
//!
//! If database 0 is transactional, each leader is the primary of its shards' slots. The nodes that lead none are listed
//! as replicas, so that clients know them when a leader fails. Otherwise slots only spread the clients over the nodes.

use kv_core::id::StoreId;
use kv_core::shard::{SLOTS, SlotRange, hash_slot};
use kv_core::sort::ColdSort;
use kv_core::sync::lock;
use kv_node::NodeHandle;
use kv_node::redis::Topology;
use kv_resp::Reply;
use kv_wire::peer::{Endpoint, RedisPorts};

use super::task::{Scope, Task};
use crate::arguments::Arguments;
use crate::error::{CommandError, CommandResult};
use crate::session::Session;

const DOWN: &str = "CLUSTERDOWN this node is stopping or reaches too few nodes for a quorum; ask another node";

/// A shard as Redis clients understand it: all slots of one node.
struct Shard<'a> {
    slots: Vec<SlotRange>,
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
    let is_of_cluster = command.starts_with("cluster|") || matches!(command, "readonly" | "readwrite" | "asking");
    if is_of_cluster && (is_single_server(session) || !session.node().redis.discovery.has_cluster_commands()) {
        return Err(CommandError::other("This instance has cluster support disabled"));
    }
    if command.starts_with("sentinel|") && is_single_server(session) {
        return Err(CommandError::other(
            "unknown command 'sentinel': a single node answers it only with `kv-set resp.master_names [\"NAME\"]`",
        ));
    }
    Ok(())
}

/// Some clients take every server that answers `CLUSTER NODES` for a Redis Cluster, and then refuse `MGET`.
fn is_single_server(session: &Session) -> bool {
    let standalone = session.client.channel.shared.standalone.as_ref();
    standalone.is_some_and(|server| server.hides_cluster) && session.node().ring.load().ring.members().len() == 1
}

pub fn slots(_: &mut Arguments, session: &Session) -> CommandResult<Task> {
    describe_shards(session, |shards, _| {
        let mut ranges =
            Vec::from_iter(shards.iter().flat_map(|shard| shard.slots.iter().map(move |range| (range, shard))));
        ranges.cold_sort_by_key(|(range, _)| range.first);
        let ranges = ranges.into_iter().map(|(range, shard)| {
            let nodes = shard.nodes.iter().map(|node| {
                let (host, port) = (Reply::text(&node.host), Reply::Integer(node.port.into()));
                Reply::Array(vec![host, port, Reply::text(node_id(node.store)), Reply::map([])])
            });
            Reply::Array(bounds(range).into_iter().chain(nodes).collect())
        });
        Reply::Array(ranges.collect())
    })
}

pub fn shards(_: &mut Arguments, session: &Session) -> CommandResult<Task> {
    // The certificate of `kv-server redis` is not that of its Redis ports.
    let has_tls = match session.client.channel.shared.standalone {
        Some(_) => session.caller().is_encrypted(),
        None => session.node().config.node.tls.is_some(),
    };
    describe_shards(session, move |shards, _| {
        let node = |(index, node): (usize, &&Endpoint)| {
            let ports = node.ports.unwrap_or(RedisPorts { plain: Some(node.port), tls: has_tls.then_some(node.port) });
            let mut fields = vec![("id", Reply::text(node_id(node.store)))];
            for (name, port) in [("port", ports.plain), ("tls-port", ports.tls)] {
                fields.extend(port.map(|port| (name, Reply::Integer(port.into()))));
            }
            fields.extend([
                ("ip", Reply::text(&node.host)),
                ("endpoint", Reply::text(&node.host)),
                ("role", Reply::text(if index == 0 { "master" } else { "replica" })),
                ("replication-offset", Reply::Integer(0)),
                ("health", Reply::text("online")),
            ]);
            Reply::map(fields)
        };
        let shards = shards.iter().map(|Shard { slots, nodes }| {
            let nodes = nodes.iter().enumerate().map(node).collect();
            Reply::map([
                ("slots", Reply::Array(slots.iter().flat_map(bounds).collect())),
                ("nodes", Reply::Array(nodes)),
            ])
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
        let failed = own.redis.groups.get().map_or(0, |groups| groups.failed_slots(own.ring.load().database_zero()));
        let served = usize::from(SLOTS) - failed;
        // As with `cluster-require-full-coverage no`. ioredis does not connect to a cluster whose state is `fail`.
        let state = if served == 0 { "fail" } else { "ok" };
        Reply::Text(format!(
            "cluster_state:{state}\r\ncluster_slots_assigned:{SLOTS}\r\ncluster_slots_ok:{served}\r\n\
             cluster_slots_pfail:0\r\ncluster_slots_fail:{failed}\r\ncluster_known_nodes:{}\r\ncluster_size:{}\r\n\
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
    let id = if node.has_single_primary() { node.cluster.public_part().0 } else { node.start.store.0 };
    Ok(Reply::text(format!("{id:040x}")))
}

pub fn myid(_: &mut Arguments, session: &mut Session) -> CommandResult {
    Ok(Reply::text(node_id(session.node().start.store)))
}

pub fn keyslot(arguments: &mut Arguments, _now_ms: u64) -> CommandResult {
    Ok(Reply::Integer(hash_slot(arguments.bytes()?).into()))
}

pub fn set_reads_anywhere(session: &mut Session, reads_anywhere: bool) -> CommandResult {
    session.reads_anywhere = reads_anywhere;
    Ok(Reply::OK)
}

/// Replies to a Sentinel client with a description of the nodes that serve clients. An error makes it ask
/// its next address.
pub(super) fn describe(
    session: &Session,
    master_name: Option<String>,
    reply: impl FnOnce(&Topology, &NodeHandle) -> Reply + 'static,
) -> CommandResult<Task> {
    let client = session.client.clone();
    Ok(Task::new(Scope::Keys(vec![]), async move {
        let topology = client.node().topology(client.channel.arbiter, master_name).await;
        let topology = topology.ok_or(CommandError::Coded(DOWN.into()))?;
        let uses_tls = client.node().redis.discovery.names_tls_port(client.caller.is_encrypted());
        Ok(reply(&topology.for_client(uses_tls), client.node()))
    }))
}

pub(super) fn node_id(store: StoreId) -> String {
    format!("{:032x}00000000", store.0)
}

fn describe_shards(
    session: &Session,
    reply: impl FnOnce(&[Shard], &NodeHandle) -> Reply + 'static,
) -> CommandResult<Task> {
    let client = session.client.clone();
    Ok(Task::new(Scope::Keys(vec![]), async move {
        let map = client.node().look_up_slots(client.channel.arbiter).await.ok_or(CommandError::Coded(DOWN.into()))?;
        *lock(&client.channel.slots_read_at) = client.node().env.uptime();
        let topology = map.topology.for_client(client.caller.is_encrypted());
        let mut shards = Vec::from_iter(topology.nodes().iter().map(|endpoint| {
            let own = map.primaries.all().filter(|primary| primary.node == endpoint.node);
            Shard { slots: own.map(|primary| primary.slots).collect(), nodes: vec![endpoint] }
        }));
        let others = Vec::from_iter(shards.extract_if(.., |shard| shard.slots.is_empty()));
        for (other, index) in others.into_iter().zip((0..shards.len()).cycle()) {
            shards[index].nodes.extend(other.nodes);
        }
        Ok(reply(&shards, client.node()))
    }))
}

fn bounds(range: &SlotRange) -> [Reply; 2] {
    [range.first, range.last].map(|slot| Reply::Integer(slot.into()))
}

/// As in `CLUSTER NODES`.
fn node_lines(shard: &Shard, own: &NodeHandle) -> impl Iterator<Item = String> {
    let primary = shard.nodes[0].store;
    let epoch = shard.epoch();
    let slots = Vec::from_iter(shard.slots.iter().map(SlotRange::to_string)).join(" ");
    shard.nodes.iter().map(move |Endpoint { store, host, port, .. }| {
        let (id, myself) = (node_id(*store), if *store == own.start.store { "myself," } else { "" });
        match *store == primary {
            true => format!("{id} {host}:{port}@0 {myself}master - 0 0 {epoch} connected {slots}"),
            false => format!("{id} {host}:{port}@0 {myself}slave {} 0 0 {epoch} connected", node_id(primary)),
        }
    })
}
