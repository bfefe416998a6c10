//! A snapshot of the whole registry.

use std::collections::BTreeMap;

use kv_core::bucket::{BucketMap, Buckets};
use kv_core::id::{NodeId, Start, StoreId};

use super::change::{ChangeRecord, PlanRecord, TransferRecord};
use super::records::{Alarm, ClusterRecord, Live, RingMember, RingRecord, StoreRecord, StoreState};
use crate::Membership;
use crate::nookeeper::types::{Endpoint, Roster};
use crate::tree::Revision;

/// The registry's contents as one node read them.
///
/// The ring and the buckets belong to the same epoch. The other fields may be slightly older or newer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct View {
    pub cluster: ClusterRecord,
    pub ring: RingRecord,
    /// The buckets with their own properties. `default` applies to all others.
    pub buckets: BucketMap,
    /// Current and former stores.
    pub stores: BTreeMap<StoreId, StoreRecord>,
    /// The nodes that have a session.
    pub live: BTreeMap<NodeId, Live>,
    /// The stores of which a copy was rejected.
    pub alarms: BTreeMap<StoreId, Alarm>,
    pub staged: Staged,
    /// The running or most recent rebalance.
    pub change: Option<ChangeRecord>,
    pub transfers: BTreeMap<StoreId, TransferRecord>,
    /// The newest revision that was read.
    pub revision: Revision,
}

/// The actions staged for the next rebalance.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Staged {
    /// Increases with each update.
    pub version: u64,
    pub record: PlanRecord,
}

impl View {
    pub fn membership(&self) -> Membership {
        Membership {
            epoch: self.ring.epoch,
            partitions: self.cluster.partitions,
            replication: self.cluster.replication,
            members: self.ring.placed(),
            slices: self.ring.slices.clone(),
            buckets: Buckets::resolve(self.buckets.clone())
                .with_groups(self.ring.groups().clone())
                .with_reshardings(self.ring.reshardings().clone())
                .with_held(self.ring.buckets.held.clone()),
        }
    }

    /// The desired Raft membership: every store in use, with those of the voter nodes as voters.
    ///
    /// A voter that lost its store therefore votes with its new one once that is registered, and a reserved store never
    /// counts towards a majority. Stores that left the ring stay learners, because they need the registry in order to
    /// rejoin.
    pub fn roster(&self) -> Roster {
        let has_come = |store| self.stores.get(&store).is_some_and(|record| record.state == StoreState::Member);
        let served = || self.ring.members.iter().filter(|member| member.is_present() && has_come(member.store));
        let endpoint = |member: &RingMember| Endpoint { node: member.node.0, address: member.address.clone() };
        let votes = |member: &&RingMember| self.cluster.voters.contains(&member.node);
        let absent = self.stores.iter().filter(|(_, record)| record.state.is_absent());
        let may_return = absent.filter_map(|(store, StoreRecord { node, was, .. })| {
            let (node, address) = (node.0, was.as_ref()?.address.clone());
            self.present(NodeId(node)).is_none().then_some((*store, Endpoint { node, address }))
        });
        Roster {
            members: served().map(|member| (member.store, endpoint(member))).chain(may_return).collect(),
            voters: served().filter(votes).map(|member| member.store).collect(),
        }
    }

    /// A node's current or reserved store.
    pub fn present(&self, node: NodeId) -> Option<&RingMember> {
        self.ring.members.iter().find(|member| member.node == node && member.is_present())
    }

    /// The running rebalance, if any.
    pub fn running(&self) -> Option<&ChangeRecord> {
        self.change.as_ref().filter(|change| change.is_running())
    }

    /// Whether the member's node has a session with that store.
    pub fn is_live(&self, member: &RingMember) -> bool {
        self.live.get(&member.node).is_some_and(|live| live.store == member.store)
    }

    /// A store's latest registered start.
    pub fn registered(&self, store: StoreId) -> Option<Start> {
        self.stores.get(&store).map(|record| Start { store, number: record.start, nonce: record.nonce })
    }
}
