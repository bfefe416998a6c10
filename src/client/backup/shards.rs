//! Adds a snapshot of each shard of a transactional bucket, from one of its replicas.

use std::collections::BTreeSet;

use kv_core::group::home_partition;
use kv_core::id::NodeId;
use kv_core::mutant;
use kv_core::request::Failure;
use kv_core::ring::Ring;
use kv_core::shard::SlotRange;
use kv_core::sort::ColdSort;
use kv_wire::boxed;
use kv_wire::client::{BackupCommand, ClientResponse};
use kv_wire::group::ShardRoute;
use kv_wire::report::{BackupAnswer, SnapshotReport};

use super::merger::Source;
use super::{Backup, ClientError, IncompleteBucket, ReplicaFault};

impl Backup {
    /// Takes snapshots of all slots of a transactional bucket, or of none.
    #[boxed(Sync)]
    pub(super) async fn add_transactional(
        &mut self,
        bucket: &str,
        mut shards: Vec<ShardRoute>,
        is_required: bool,
    ) -> Result<(), ClientError> {
        let earlier = self.merger.sources.len();
        let is_complete = SlotRange::are_complete(shards.iter().map(|shard| shard.slots));
        let mut refusal = (!is_complete).then(|| (NodeId::NONE, "its shards are changing; try again".to_owned()));
        if shards.len() > 1 && mutant!(BackupSkipsShard) {
            shards.pop();
        }
        for shard in &shards {
            if refusal.is_none() {
                refusal = self.add_shard(bucket, shard).await?;
            }
        }
        let Some((node, reason)) = refusal else { return Ok(()) };
        if is_required {
            let reason = format!("no replica can back up the transactional bucket '{bucket}': {reason}");
            return Err(Failure::Unavailable { node, reason }.into());
        }
        self.release_from(earlier).await;
        self.missing_buckets.push((bucket.into(), reason));
        Ok(())
    }

    /// Takes a snapshot on the first node that can provide one. Returns the first refusal if none can.
    async fn add_shard(&mut self, bucket: &str, shard: &ShardRoute) -> Result<Option<(NodeId, String)>, ClientError> {
        let mut candidates = self.snapshots.clone();
        // During a rebalance, other nodes may have the replicas.
        candidates.cold_sort_by_key(|taken| shard.nodes.iter().take_while(|node| **node != taken.node).count());
        let mut refusals = vec![];
        for SnapshotReport { node, snapshot, .. } in candidates {
            self.keep().await?;
            let bucket = bucket.to_owned().into();
            let take = match shard.slots {
                SlotRange::ALL => BackupCommand::TakeBucket { snapshot, bucket },
                slots => BackupCommand::TakeShard { bucket, slots },
            };
            let reason = match self.client.ask_for_backup(node, take).await {
                Ok(ClientResponse::Backup(BackupAnswer::Taken(taken))) => {
                    self.merger.sources.push(Source::new(taken.node, taken.snapshot, None));
                    return Ok(None);
                }
                Ok(_) => "unexpected response to a backup request".into(),
                Err(ClientError::Failure(Failure::Unavailable { reason, .. })) => reason,
                Err(error) => error.to_string(),
            };
            refusals.push((node, reason));
        }
        if self.tolerates_loss && self.add_damaged_shard(bucket, shard).await? {
            return Ok(None);
        }
        Ok(Some(refusals.into_iter().next().unwrap_or((NodeId::NONE, "no node responded".into()))))
    }

    /// Adds the readable keys of every replica of a shard that cannot serve. Returns whether the backup may continue.
    async fn add_damaged_shard(&mut self, bucket: &str, shard: &ShardRoute) -> Result<bool, ClientError> {
        let mut unread = Vec::from_iter(self.snapshots.iter().map(|taken| taken.node));
        let refused = self.add_readable_keys(bucket, shard, &unread, false).await?;
        if refused.len() < unread.len() {
            // One replica is beyond repair. The others may not have found that out about themselves yet.
            unread = self.add_readable_keys(bucket, shard, &refused, true).await?;
        } else if self.completeness.is_selection || self.client.losses().await.is_empty() {
            return Ok(false);
        }
        let is_read = |node: &NodeId| !unread.contains(node) && self.snapshots.iter().any(|taken| taken.node == *node);
        let skipped = shard.nodes.iter().filter(|node| !is_read(node));
        let faults = BTreeSet::from_iter(skipped.map(|node| (*node, ReplicaFault::Skipped)));
        let partitions = self.partitions();
        self.completeness.damaged_shards.push(IncompleteBucket { name: Some(bucket.into()), partitions, faults });
        Ok(true)
    }

    /// Returns the nodes that provide no snapshot.
    async fn add_readable_keys(
        &mut self,
        bucket: &str,
        shard: &ShardRoute,
        nodes: &[NodeId],
        is_forced: bool,
    ) -> Result<Vec<NodeId>, ClientError> {
        let mut refused = vec![];
        for &node in nodes {
            self.keep().await?;
            let bucket = bucket.to_owned().into();
            let take = BackupCommand::TakeDamagedShard { bucket, slots: shard.slots, is_forced };
            match self.client.ask_for_backup(node, take).await {
                Ok(ClientResponse::Backup(BackupAnswer::Taken(taken))) => {
                    self.merger.sources.push(Source::new(node, taken.snapshot, None));
                }
                _ => refused.push(node),
            }
        }
        Ok(refused)
    }
}

/// The nodes refuse a snapshot of this if the bucket has several shards after all.
pub(super) fn only_shard(ring: &Ring, bucket: &str) -> ShardRoute {
    let primaries = ring.owners(home_partition(bucket.as_bytes(), ring.partitions()));
    ShardRoute { slots: SlotRange::ALL, nodes: primaries.map(|member| member.node).collect() }
}
