//! Notices that the store has lost writes which its last dump has.
//!
//! That follows a salvage, an accepted loss, or the return of the data directory to an older copy. The dump is then the
//! best copy of those writes, and the next save must not replace it.

use kv_core::group::Phase;
use kv_core::id::Epoch;
use kv_core::request::Failure;
use kv_core::shard::Shard;
use kv_node::NodeHandle;
use kv_transactions::{Group, Transactions};
use serde::{Deserialize, Serialize};

/// The state of the databases before a save, so the dump has at least that.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Lineage {
    groups: Vec<GroupState>,
    /// Whether this run of the node has read it. Only an earlier run's version can exceed an initial one by a loss.
    #[serde(skip)]
    is_of_this_run: bool,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
struct GroupState {
    id: u64,
    generation: u32,
    /// Zero if the node does not know it.
    version: u64,
    layout: Layout,
}

/// The shards of a group's database.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Layout {
    database: u32,
    shards: usize,
    /// The ring epoch that began the group's phase.
    since: Epoch,
}

impl GroupState {
    /// Whether this group, which the ring lacks, was removed on purpose, and its successors have lost nothing since.
    fn is_retired(&self, current: &[GroupState], closed: &[u64]) -> bool {
        let former = self.layout;
        let shards = Vec::from_iter(current.iter().filter(|group| group.layout.database == former.database));
        // A resharding lists the former shards as closed only some time after its swap.
        (closed.contains(&self.id) || shards.len() > former.shards)
            && shards.iter().all(|group| group.layout.since > former.since && group.generation == 0)
    }
}

impl Lineage {
    pub fn read(node: &NodeHandle) -> Lineage {
        let groups = read_groups(node, |group| group.applied_version().map(|(version, _)| version));
        Lineage { groups, is_of_this_run: true }
    }

    pub fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    pub async fn has_lost_writes(&self, node: &NodeHandle) -> Result<bool, Failure> {
        let mut current = read_groups(node, |group| Some(group.initial_version().unwrap_or(u64::MAX)));
        current.sort_unstable_by_key(|group| group.id);
        let find = |saved: &GroupState| current.binary_search_by_key(&saved.id, |group| group.id);
        let mut closed = vec![];
        if self.groups.iter().any(|saved| find(saved).is_err()) {
            closed = Transactions::of(node)?.closed_groups().await?;
        }
        Ok(self.groups.iter().any(|saved| {
            let Ok(index) = find(saved) else { return !saved.is_retired(&current, &closed) };
            let is_older = !self.is_of_this_run && current[index].version < saved.version;
            // A recovery that may lose writes starts a new generation.
            is_older || current[index].generation != saved.generation
        }))
    }
}

fn read_groups(node: &NodeHandle, version_of: impl Fn(&Group) -> Option<u64>) -> Vec<GroupState> {
    let view = node.ring.load();
    let mut states = vec![];
    for (bucket, specs) in view.buckets.groups() {
        let Some(database) = view.buckets.database_of(bucket.as_bytes()) else { continue };
        // Such a group has no writes yet, and leaves the ring without a trace if its creation fails.
        for (shard, spec) in Shard::all(specs).zip(specs).filter(|(_, spec)| spec.group.phase != Phase::Creating) {
            let group = Transactions::of(node).and_then(|all| all.group(bucket.as_bytes(), shard));
            let version = group.ok().and_then(|group| version_of(&group)).unwrap_or(0);
            let layout = Layout { database, shards: specs.len(), since: spec.group.since };
            states.push(GroupState { id: spec.group.id, generation: spec.group.generation, version, layout });
        }
    }
    states
}
