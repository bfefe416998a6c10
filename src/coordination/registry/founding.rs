//! Cluster bootstrap, and the generation update after a forced recovery.

use std::collections::BTreeSet;

use bytes::Bytes;
use kv_config::NodeEntry;
use kv_core::access::Users;
use kv_core::bucket::BucketMap;
use kv_core::group::Phase;
use kv_core::id::{ClusterId, Epoch, NodeId, StoreId};
use kv_core::key::DEFAULT_BUCKET;
use kv_core::ring::{Ring, Slice};
use kv_wire::boxed;

use super::access::{self, ATTEMPTS_MAX, WriteOutcome};
use super::error::Error;
use super::losses::LossRecord;
use super::paths;
use super::records::{BucketRecord, ClusterRecord, Rest, RingMember, RingRecord, Standing, StoreRecord, StoreState};
use crate::Membership;
use crate::api::Session;
use crate::tree::{Change, CreateMode, Limits};

/// The epoch of a cluster's first ring.
const FIRST: Epoch = Epoch { generation: 0, counter: 1 };

/// The parameters of a new cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Founding {
    /// Generated randomly by the bootstrapping node. Repeating a bootstrap with the same ID has no effect.
    pub id: ClusterId,
    pub name: String,
    pub partitions: u32,
    /// The replication factor.
    pub replication: u8,
    /// The initial nodes, each with its store if that is known. The others get a reserved store ID.
    pub nodes: Vec<(NodeEntry, Option<StoreId>)>,
    /// The nodes that are Raft voters in Nookeeper.
    pub voters: Vec<NodeId>,
    /// How long a node must be down to be removed automatically. `None` disables automatic removal.
    pub auto_remove_after_ms: Option<u64>,
    /// The buckets with their own properties. `default` is added if missing.
    pub buckets: BucketMap,
}

/// Refuses a new cluster that could not rebalance, because its ring and a move of every partition exceed one write.
pub fn check_partitions(partitions: u32, replication: u8, nodes: usize) -> Result<(), Error> {
    /// A partition's number, epoch and punctuation.
    const PARTITION_BYTES: u64 = 24;
    const NODE_BYTES: u64 = 512;
    // The ring has one list of primaries, and a move has two.
    let lists_bytes = 3 * u64::from(replication) * (nodes.to_string().len() as u64 + 1);
    let free_bytes = Limits::default().write_bytes_max.saturating_sub(NODE_BYTES * nodes as u64);
    let most = 1 << (free_bytes / (PARTITION_BYTES + lists_bytes)).max(1).ilog2();
    if partitions <= most {
        return Ok(());
    }
    let reason = format!(
        "the cluster was not created: with {nodes} nodes and {replication} replicas, a rebalance of {partitions} \
         partitions would not fit in the coordination service. Set partitions to at most {most}; about ten for each \
         node are enough"
    );
    Err(Error::Invalid { reason })
}

/// Bootstraps the cluster in one atomic write. `now_ms` is the Unix time, and `draw` generates random store IDs.
///
/// # Errors
/// [`Error::OtherCluster`] if the service already holds a different cluster; [`Error::Invalid`] for invalid parameters.
#[boxed]
pub async fn found(
    session: &dyn Session,
    founding: &Founding,
    now_ms: u64,
    draw: &mut (dyn FnMut() -> StoreId + Send),
) -> Result<ClusterRecord, Error> {
    create(session, founding, records(founding, None, now_ms, draw)?).await
}

/// Recreates the metadata of a cluster with one node from the ring and the users that the node has saved.
#[boxed]
pub async fn refound(
    session: &dyn Session,
    founding: &Founding,
    saved: &Membership,
    users: &Users,
    now_ms: u64,
) -> Result<ClusterRecord, Error> {
    let buckets = saved.buckets.configured().clone();
    let founding =
        Founding { partitions: saved.partitions, replication: saved.replication, buckets, ..founding.clone() };
    let mut changes = records(&founding, Some(saved), now_ms, &mut || saved.members[0].store)?;
    if users.version > 0 {
        changes.push(access::create(paths::path(paths::USERS)?, users, CreateMode::Persistent)?);
    }
    let description = "The metadata was recreated with only the buckets and users; other znodes are lost".into();
    let path = paths::path(&format!("{}metadata", LossRecord::PATH_PREFIX))?;
    changes.push(access::create(path, &LossRecord { description, since_ms: now_ms }, CreateMode::Persistent)?);
    create(session, &founding, changes).await
}

async fn create(session: &dyn Session, founding: &Founding, records: Vec<Change>) -> Result<ClusterRecord, Error> {
    let cluster = paths::path(paths::CLUSTER)?;
    for _ in 0..ATTEMPTS_MAX {
        if let Some(kept) = access::read::<ClusterRecord>(session, &cluster).await? {
            return match kept.value {
                ours if ours.id == founding.id => Ok(ours),
                ClusterRecord { id, name, .. } => Err(Error::OtherCluster { id, name }),
            };
        }
        check_partitions(founding.partitions, founding.replication, founding.nodes.len())?;
        let mut changes = vec![];
        for folder in paths::FOLDERS {
            let path = paths::path(folder)?;
            if session.exists(&path).await.map_err(Error::from)?.value.is_none() {
                changes.push(Change::Create { path, data: Bytes::new(), mode: CreateMode::Persistent });
            }
        }
        changes.extend(records.iter().cloned());
        if access::write(session, changes).await? == WriteOutcome::Applied {
            log::info!("bootstrapped cluster '{}' with ID {:?}", founding.name, founding.id);
        }
    }
    Err(Error::Contended { path: paths::CLUSTER })
}

/// Raises the generation of the cluster and the ring after a forced recovery, so that no earlier epoch compares as
/// newer. Does nothing unless `generation` is higher.
///
/// # Errors
/// [`Error::NotFounded`] before bootstrap.
#[boxed]
pub async fn recovered(session: &dyn Session, generation: u32) -> Result<(), Error> {
    let (cluster_path, ring_path) = (paths::path(paths::CLUSTER)?, paths::path(paths::RING)?);
    for _ in 0..ATTEMPTS_MAX {
        let cluster = access::read::<ClusterRecord>(session, &cluster_path).await?.ok_or(Error::NotFounded)?;
        let ring = access::read::<RingRecord>(session, &ring_path).await?.ok_or(Error::NotFounded)?;
        if cluster.value.generation >= generation {
            return Ok(());
        }
        let epoch = Epoch { generation, counter: ring.value.epoch.counter + 1 };
        let changes = vec![
            access::set(cluster_path.clone(), &ClusterRecord { generation, ..cluster.value }, &cluster.stat)?,
            access::set(ring_path.clone(), &RingRecord { epoch, ..ring.value }, &ring.stat)?,
        ];
        if access::write(session, changes).await? == WriteOutcome::Applied {
            return Ok(());
        }
    }
    Err(Error::Contended { path: paths::CLUSTER })
}

/// The operations that create a new cluster's records.
fn records(
    founding: &Founding,
    saved: Option<&Membership>,
    now_ms: u64,
    draw: &mut (dyn FnMut() -> StoreId + Send),
) -> Result<Vec<Change>, Error> {
    let cluster = ClusterRecord {
        id: founding.id,
        name: founding.name.clone(),
        partitions: founding.partitions,
        replication: founding.replication,
        generation: FIRST.generation,
        voters: founding.voters.clone(),
        auto_remove_after_ms: founding.auto_remove_after_ms,
        made_ms: now_ms,
        rest: Rest::new(),
    };
    let members: Vec<RingMember> = founding.nodes.iter().map(|(entry, store)| member(entry, *store, draw)).collect();
    let mut slices = placed(founding, &members)?;
    for (slice, saved) in slices.iter_mut().zip(saved.iter().flat_map(|saved| &saved.slices)) {
        slice.since = saved.since;
    }
    let persistent = CreateMode::Persistent;
    let epoch = saved.map_or(FIRST, |saved| Epoch { counter: saved.epoch.counter + 1, ..saved.epoch });
    let mut ring = RingRecord { epoch, members, slices, buckets: Default::default(), rest: Rest::new() };
    let mut changes = vec![access::create(paths::path(paths::CLUSTER)?, &cluster, persistent)?];
    for (RingMember { store, node, .. }, (_, known)) in ring.members.iter().zip(&founding.nodes) {
        let record = StoreRecord {
            node: *node,
            start: 0,
            nonce: 0,
            state: if known.is_some() { StoreState::Member } else { StoreState::Reserved },
            claimed_by: None,
            replaced_by: None,
            since_ms: now_ms,
            down_since_ms: None,
            was: None,
            rest: Rest::new(),
        };
        changes.push(access::create(paths::store(*store)?, &record, persistent)?);
    }
    let mut buckets = founding.buckets.clone();
    buckets.entry(DEFAULT_BUCKET.into()).or_default();
    for (name, settings) in buckets {
        super::buckets::check(&name, &settings, founding.replication)?;
        let properties = ring.store_bucket(&name, &settings)?;
        if let Some(specs) = saved.and_then(|saved| saved.buckets.groups().get(&name)) {
            ring.set_groups(&name, specs.to_vec());
        } else if settings.transactions {
            ring.set_groups(&name, ring.new_groups(&name, &settings, Phase::Active));
        }
        let record = BucketRecord { properties, epoch, rest: Rest::new() };
        changes.push(access::create(paths::bucket(&name)?, &record, persistent)?);
    }
    for (name, plan) in saved.iter().flat_map(|saved| saved.buckets.reshardings()) {
        ring.set_resharding(name, Some(plan.clone()));
    }
    changes.push(access::create(paths::path(paths::RING)?, &ring, persistent)?);
    Ok(changes)
}

fn member(entry: &NodeEntry, store: Option<StoreId>, draw: &mut (dyn FnMut() -> StoreId + Send)) -> RingMember {
    let standing = if entry.weight > 0 { Standing::Owner } else { Standing::Guest };
    RingMember {
        store: store.unwrap_or_else(draw),
        node: entry.id,
        address: entry.address.clone(),
        zone: entry.zone.clone(),
        weight: entry.weight,
        standing,
        rest: Rest::new(),
    }
}

/// Validates the nodes and computes the initial assignment.
fn placed(founding: &Founding, members: &[RingMember]) -> Result<Vec<Slice<u16>>, Error> {
    let refuse = |reason: String| Err(Error::Invalid { reason });
    let nodes: BTreeSet<NodeId> = members.iter().map(|member| member.node).collect();
    if nodes.len() < members.len() || nodes.contains(&NodeId::NONE) {
        return refuse("node IDs must be unique and at least 1".into());
    }
    if let Some(unlisted) = founding.voters.iter().find(|voter| !nodes.contains(voter)) {
        return refuse(format!("node {unlisted} is listed as a voter but not as a node"));
    }
    let owners = members.iter().map(RingMember::placed).collect();
    match Ring::new(FIRST, founding.partitions, founding.replication, owners) {
        Ok(ring) => Ok(RingRecord::slices_of(&ring, members)),
        Err(error) => refuse(error.to_string()),
    }
}
