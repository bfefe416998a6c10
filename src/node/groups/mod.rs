//! The interface between a node and the Raft groups of its transactional buckets.
//!
//! The groups are in the crate `kv-transactions`, which depends on this one. The node passes them work through the
//! trait [`Groups`], and they use its disk and links through [`Services`].

mod services;

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, OnceLock, Weak};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use kv_core::id::{Epoch, NodeId, Partition, StoreId};
use kv_core::key::Key;
use kv_core::recovery::StoreReport;
use kv_core::request::Failure;
use kv_core::shard::{SlotRange, Usage};
use kv_core::sync::lock;
use kv_core::transfer::Objects;
use kv_wire::group::{GroupReport, ShardReport, ShardRoute};
use kv_wire::history::{BaseCursor, BasePage, HistoryResponse, Position};
use kv_wire::index::PausedIndex;
use kv_wire::index::{IndexChange, IndexDefinition, IndexReport};
use kv_wire::list::{ListPage, ListRequest};
use kv_wire::resharding::{ReshardPlan, ReshardReport, ReshardRequest};
use kv_wire::restore::ImportPage;

pub use self::services::{Responder, Services};
use crate::actors::coordinator::messages::OrderedCall;
use crate::repair::transfer::Reports;
use crate::runtime::env::Moment;

pub type Pending<T> = BoxFuture<'static, Result<T, Failure>>;

/// Why a group tolerates fewer failures than it should.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum GroupFault {
    NoLeader,
    /// The node's replica does not respond, does not vote yet or lacks committed entries.
    Behind(NodeId),
}

pub trait Groups: Any + Send + Sync {
    /// Runs a request for a key of a transactional bucket.
    fn submit(&self, call: OrderedCall);

    /// Handles a message from the groups of another node.
    fn serve(&self, from: StoreId, message: Bytes, responder: Responder);

    /// Returns the positions of the keys that were written.
    fn import(&self, page: ImportPage) -> BoxFuture<'static, Vec<usize>>;

    /// Likewise, for the objects of a backup that belong to transactional buckets and whose keys are absent.
    fn restore(&self, objects: &[(Key, Bytes)]) -> BoxFuture<'static, Vec<usize>>;

    fn list(&self, request: ListRequest, deadline: Moment) -> Pending<ListPage>;

    fn indexes(&self, bucket: &[u8]) -> Pending<Vec<IndexDefinition>>;

    fn change_index(&self, bucket: &[u8], change: IndexChange) -> Pending<()>;

    fn index_reports(&self) -> BoxFuture<'static, Vec<IndexReport>>;

    /// Asks the leader of every group.
    fn reports(&self) -> BoxFuture<'static, Vec<ShardReport>>;

    /// The totals of the buckets whose first shard this node leads, if all their shards have a leader.
    fn own_totals(&self) -> BoxFuture<'static, Vec<GroupReport>>;

    /// One for each shard, without asking another node.
    fn routes(&self, bucket: &[u8]) -> Vec<ShardRoute>;

    /// Asks all nodes for the leader of each shard.
    fn leaders(&self, bucket: &[u8]) -> BoxFuture<'static, Vec<Option<(StoreId, Usage)>>>;

    /// The number of hash slots whose shards this node has found to be down.
    fn failed_slots(&self, bucket: &[u8]) -> usize;

    /// For each bucket with one shard, how many transactions this node knows to have used several hash slots.
    fn cross_slot_counts(&self) -> BTreeMap<String, u64>;

    fn search_usage(&self) -> SearchUsage;

    /// Of the groups that this node leads.
    fn paused_indexes(&self) -> Vec<PausedIndex>;

    /// Asks the replicas of every group.
    fn faults(&self) -> BoxFuture<'static, BTreeSet<GroupFault>>;

    /// Adds the state of this node's replicas.
    fn describe_replicas(&self, report: &mut StoreReport);

    /// The reports of the reachable stores. Empty unless a shard is moving, because the ring then shows all voters.
    fn survey_moving_shards(&self) -> BoxFuture<'static, Vec<StoreReport>>;

    /// Reads this node's replicas, which marks the damaged ones. False after an error that shows no damage.
    fn verify(&self) -> BoxFuture<'static, bool>;

    /// The groups that this node leads.
    fn own_reports(&self) -> Vec<GroupReport>;

    /// See [`kv_wire::client::ClientRequest::DropBucket`].
    fn drop_bucket(self: Arc<Self>, bucket: String, only_checks: bool) -> Pending<()>;

    /// Fails unless every member responds, supports transactional buckets and has no key of this ordinary bucket.
    fn check_empty(&self, bucket: Bytes) -> Pending<()>;

    /// A snapshot of this node's replica of the shard with these slots.
    fn snapshot(&self, bucket: Bytes, slots: SlotRange, scope: SnapshotScope) -> Pending<Arc<dyn BackupSource>>;

    /// See [`kv_wire::history::HistoryCommand::KeepLog`].
    fn keep_log(&self, bytes: u64) -> Pending<HistoryResponse>;

    /// See [`kv_wire::history::HistoryCommand::ReadBatches`].
    fn read_batches(&self, bucket: &[u8], slots: SlotRange, after: Position) -> Pending<HistoryResponse>;

    fn reshard(&self, request: ReshardRequest) -> Pending<ReshardPlan>;

    /// Asks all nodes, if the ring has a resharding.
    fn reshard_reports(&self) -> BoxFuture<'static, Vec<ReshardReport>>;

    /// Whether the replica of any group on this node has keys.
    fn has_keys(&self) -> bool;

    /// Whether this store has joined and left the groups of a partition, or all groups, as the ring requires.
    fn has_moved(&self, partition: Option<Partition>) -> bool;
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum SnapshotScope {
    /// Every acknowledged write.
    Whole,
    /// See [`kv_wire::client::BackupCommand::TakeDamagedShard`].
    Readable { is_forced: bool },
}

/// A snapshot that a backup reads.
pub trait BackupSource: Send + Sync {
    /// One page of objects, in the order of their stored keys. May block on the disk.
    fn read(&self, after: Option<Bytes>, strays: bool) -> Result<Objects, String>;

    /// Prefers the latency of other requests to the number of round trips.
    fn shrink_pages(&self) {}

    /// One page of a shard's entries as they are stored. May block on the disk.
    fn read_base(&self, _cursor: BaseCursor) -> Result<BasePage, String> {
        Err("this snapshot is not that of a whole shard".into())
    }
}

/// Where the parts of a node find its groups, which start after them.
#[derive(Clone, Default)]
pub struct GroupsHandle(Arc<OnceLock<Weak<dyn Groups>>>);

impl GroupsHandle {
    pub fn set(&self, groups: Weak<dyn Groups>) {
        self.0.get_or_init(|| groups);
    }

    pub fn get(&self) -> Result<Arc<dyn Groups>, Failure> {
        self.0.get().and_then(Weak::upgrade).ok_or(Failure::ShuttingDown)
    }
}

/// Withholds the progress reports of a rebalance until the groups and the Cluster clients have moved too.
pub(crate) struct GatedReports {
    pub reports: Arc<dyn Reports>,
    pub groups: GroupsHandle,
    pub have_clients_moved: Box<dyn Fn() -> bool + Send + Sync>,
    pub ring: crate::cluster::view::SharedRing,
}

impl GatedReports {
    fn has_moved(&self, partition: Option<Partition>) -> bool {
        self.ring.load().buckets.groups().is_empty() || self.groups.get().is_ok_and(|all| all.has_moved(partition))
    }

    fn moved(&self, mut partitions: Vec<(Partition, Epoch)>) -> Vec<(Partition, Epoch)> {
        partitions.retain(|(partition, _)| self.has_moved(Some(*partition)));
        partitions
    }
}

impl Reports for GatedReports {
    fn arrived(&self, partitions: Vec<(Partition, Epoch)>) {
        self.reports.arrived(self.moved(partitions));
    }

    fn drained(&self, partitions: Vec<(Partition, Epoch)>) {
        self.reports.drained(self.moved(partitions));
    }

    fn emptied(&self, change: u64) {
        if self.has_moved(None) && (self.have_clients_moved)() {
            self.reports.emptied(change);
        }
    }

    fn unsynced(&self, partitions: BTreeSet<Partition>) {
        self.reports.unsynced(partitions);
    }
}

/// Counts the transactions over several keys of ordinary buckets, which are atomic only per key.
#[derive(Default)]
pub struct NonAtomicTransactions(Mutex<BTreeMap<Bytes, u64>>);

impl NonAtomicTransactions {
    /// `bucket` must be a Redis database, of which there is a limited number.
    pub fn record(&self, bucket: &Bytes) {
        let mut counts = lock(&self.0);
        let count = counts.entry(bucket.clone()).or_default();
        *count += 1;
        if *count == 1 {
            log::warn!(
                "a client ran MULTI over several keys of bucket {0}, where it is not atomic across keys; if the \
                 application relies on it, empty the bucket and run `kv-cli bucket set {0} transactions=true`",
                bucket.escape_ascii()
            );
        }
    }

    /// By bucket, since this node started.
    pub fn counts(&self) -> BTreeMap<Bytes, u64> {
        lock(&self.0).clone()
    }
}

/// The sums over this node's replicas of all shards.
#[derive(Clone, Copy, Debug, Default)]
pub struct SearchUsage {
    pub searches: u64,
    /// Those that ran on a snapshot.
    pub long_searches: u64,
    /// Those that exceeded their time or memory.
    pub searches_at_limit: u64,
    pub index_tasks: u64,
    pub vector_cache_bytes: u64,
}
