//! Classifies a registering store as existing, reserved, a replacement or new.

use std::collections::BTreeMap;

use kv_config::NodeEntry;
use kv_core::id::{NodeId, StoreId};

use super::access::Record;
use super::error::{Error, Verdict};
use super::records::{ClusterRecord, RingMember, RingRecord, StoreRecord, StoreState};
use super::register::Joiner;

/// The records that registration depends on: all store records for a new store, otherwise only its own.
pub(super) struct RegistryState {
    pub cluster: ClusterRecord,
    pub ring: Record<RingRecord>,
    pub stores: BTreeMap<StoreId, Record<StoreRecord>>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum JoinKind {
    /// The store has registered before.
    Existing { store: StoreId, node: NodeId },
    /// The store adopts the ID reserved for its node.
    Reserved { store: StoreId, node: NodeId },
    /// The store replaces its node's previous one.
    Takeover { old: StoreId, store: StoreId, node: NodeId, zone: String, weight: u32 },
    /// Both the store and its node are new.
    New { store: StoreId, node: NodeId, zone: String, weight: u32 },
}

impl JoinKind {
    /// The store's ID after registration.
    pub fn store(&self) -> StoreId {
        match self {
            JoinKind::Existing { store, .. }
            | JoinKind::Reserved { store, .. }
            | JoinKind::Takeover { store, .. }
            | JoinKind::New { store, .. } => *store,
        }
    }

    pub fn node(&self) -> NodeId {
        match self {
            JoinKind::Existing { node, .. }
            | JoinKind::Reserved { node, .. }
            | JoinKind::Takeover { node, .. }
            | JoinKind::New { node, .. } => *node,
        }
    }

    /// Whether the registration replaces `other`, an earlier store of the same node, and so gives up its data.
    pub fn replaces(&self, other: StoreId, record: &StoreRecord) -> bool {
        match self {
            JoinKind::Takeover { old, .. } => *old == other,
            JoinKind::New { node, .. } => record.node == *node && record.state.is_absent(),
            JoinKind::Existing { .. } | JoinKind::Reserved { .. } => false,
        }
    }
}

pub(super) fn place(registered: &RegistryState, joiner: &Joiner) -> Result<JoinKind, Error> {
    let RegistryState { cluster, ring, stores } = registered;
    let own = joiner.start.store;
    if let Some(belongs_to) = joiner.cluster.filter(|id| *id != cluster.id) {
        return Err(Verdict::OtherCluster { own: belongs_to, id: cluster.id }.into());
    }
    let claimed = |(_, record): &(&StoreId, &Record<StoreRecord>)| record.value.claimed_by == Some(own);
    if let Some((store, record)) = stores.get_key_value(&own).or_else(|| stores.iter().find(claimed)) {
        let node = record.value.node;
        let other = ring.value.members.iter().find(|m| m.node == node && m.is_present() && m.store != *store);
        if let Some(other) = other.filter(|_| record.value.state.is_absent()) {
            let reason = format!("store {store} left the ring, and node {node} now uses store {}", other.store);
            return Err(Error::Invalid { reason });
        }
        return Ok(JoinKind::Existing { store: *store, node });
    }
    if joiner.cluster.is_some() {
        return Err(Verdict::Unknown { store: own }.into());
    }

    let mut present = ring.value.members.iter().filter(|member| member.is_present());
    let at_address = |member: &&RingMember| member.address.eq_ignore_ascii_case(&joiner.address);
    let before = match joiner.node {
        Some(NodeId::NONE) => return Err(Error::Invalid { reason: "node IDs start at 1".into() }),
        Some(node) => present.clone().find(|member| member.node == node),
        // Without a node ID, a member's address identifies the node.
        None => present.clone().find(at_address),
    };
    let node = joiner.node.or(before.map(|member| member.node)).unwrap_or_else(|| next_free(registered));
    if let Some(other) = present.find(|member| member.node != node && at_address(member)) {
        return Err(Error::AddressTaken { address: joiner.address.clone(), node: other.node });
    }
    let Some(member) = before else {
        let NodeEntry { zone, weight, .. } = NodeEntry::new(node, "");
        // A node that was removed while it was down returns with its settings.
        let earlier = stores.values().map(|record| &record.value).filter(|record| record.node == node);
        let was = earlier.filter(|record| record.state.is_absent()).find_map(|record| record.was.as_ref());
        let (zone, weight) = was.map_or((zone, weight), |was| (was.zone.clone(), was.weight));
        return Ok(JoinKind::New { store: own, node, zone, weight });
    };
    let is_reserved = |record: &Record<StoreRecord>| record.value.state == StoreState::Reserved;
    if stores.get(&member.store).is_some_and(is_reserved) {
        return Ok(JoinKind::Reserved { store: member.store, node });
    }
    Ok(JoinKind::Takeover { old: member.store, store: own, node, zone: member.zone.clone(), weight: member.weight })
}

/// A node ID that has never been used.
fn next_free(registered: &RegistryState) -> NodeId {
    let ring = registered.ring.value.members.iter().map(|member| member.node);
    let nodes = ring.chain(registered.stores.values().map(|record| record.value.node));
    NodeId(nodes.map(|node| node.0).max().unwrap_or(0) + 1)
}
