//! The requests of tools, which travel in [`ToNode::Extension`](crate::message::ToNode::Extension).

use bytes::Bytes;
use kv_core::id::NodeId;
use kv_core::impairment::{ImpairedNodes, Impairment};
use kv_core::recovery::{BrokenLinks, Losses, PendingStep};
use kv_core::request::Failure;
use kv_core::shard::SlotRange;
use serde::{Deserialize, Serialize};

use crate::capabilities::Capabilities;
use crate::frame;
use crate::group::{ShardMove, ShardReport, ShardRoute, ShardRoutes};
use crate::history::{HistoryRequest, HistoryResponse};
use crate::index::{IndexChange, IndexDefinition, IndexReport};
use crate::report::{BackupAnswer, SnapshotRoots};
use crate::resharding::{ReshardPlan, ReshardReport, ReshardRequest};
use crate::restore::{EncodedKey, ImportPage, RestorePage, Restored};
use crate::workload::{WorkloadReport, WorkloadReports};

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum ClientRequest {
    /// Answered by `Capabilities`.
    Capabilities,
    /// Answered by `Workload`, for all nodes.
    Workload,
    /// Answered by `Backup`, unless the command says otherwise.
    Backup(BackupCommand),
    /// Answered by `Restored`. Safe to retry.
    Restore(RestorePage),
    /// Answered by `Impaired`, for the node and the peers that it reaches.
    Impaired,
    /// Answered by `ShardRoutes`, from what the node knows already.
    ShardRoutes,
    /// Answered by `Shards`, from the leaders of all transactional buckets.
    Shards,
    /// Answered by `ShardMoves`, for the staged actions.
    ShardPlan,
    /// Answered by `Problems`.
    Problems,
    /// Answered by `Losses`, which include those that the staged actions would cause.
    Losses,
    /// Answered by `Losses`. It has no effect unless they are the current ones.
    AcceptLoss(Losses),
    /// Answered by `AvoidedNodes`. For routing, it replaces `Impaired`.
    AvoidedNodes,
    /// Answered by `BrokenLinks`, for the node and the peers that report to it.
    BrokenLinks,
    /// Answered by `IndexReports`, for the transactional buckets that respond.
    IndexReports,
    /// Answered by `Indexes`, for this bucket.
    Indexes(Bytes),
    /// Answered by `IndexChanged`.
    ChangeIndex(Bytes, Box<IndexChange>),
    /// Answered by `History`. Safe to retry.
    History(Box<HistoryRequest>),
    /// Answered by `ReshardPlan`.
    Reshard(ReshardRequest),
    /// Answered by `Reshardings`.
    Reshardings,
    /// Answered by `BucketDropped`. Removes a transactional bucket, or the properties of an ordinary one that has no
    /// keys. Safe to retry. Since version 10.
    DropBucket { bucket: String, only_checks: bool },
    /// Answered by `Clock`. Since version 10.
    Clock,
    /// Answered by `Restored`. Safe to retry. Since version 10.
    Import(ImportPage),
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum BackupCommand {
    /// Takes a snapshot of the buckets that are not transactional.
    Take,
    /// Takes a snapshot of a transactional bucket with one shard, for the backup that has `snapshot` on this node.
    TakeBucket { snapshot: u64, bucket: Bytes },
    /// Answered by [`ClientResponse::Roots`].
    Roots { snapshot: u64 },
    /// Starts checking the node's Merkle trees against its records.
    Verify { snapshot: u64 },
    /// Reads the first page. `has_buckets` says that the client also reads the transactional buckets.
    Start { snapshot: u64, strays: bool, has_buckets: bool },
    /// Reads the page after the previous page's `next`.
    Continue { snapshot: u64, strays: bool, after: Bytes },
    /// Keeps the snapshot from expiring.
    Keep { snapshot: u64 },
    /// Frees the snapshot.
    Release { snapshot: u64 },
    /// Takes a snapshot of the shard that has exactly these slots.
    TakeShard { bucket: Bytes, slots: SlotRange },
    /// Takes a snapshot of the readable keys of a replica that cannot be repaired, or whose shard is recovering.
    /// `is_forced` accepts any replica.
    TakeDamagedShard { bucket: Bytes, slots: SlotRange, is_forced: bool },
    /// Makes a shard's later pages small, so that each delays the node's other requests less.
    ShrinkPages { snapshot: u64 },
}

#[derive(Debug, Serialize, Deserialize)]
pub enum ClientResponse {
    Capabilities(Capabilities),
    Workload(WorkloadReports),
    Backup(BackupAnswer),
    Roots(SnapshotRoots),
    Restored(Restored),
    Impaired(ImpairedNodes),
    ShardRoutes(ShardRoutes),
    Shards(Vec<ShardReport>),
    ShardMoves(Vec<ShardMove>),
    Problems(Vec<PendingStep>),
    Losses(Losses),
    AvoidedNodes(Vec<NodeId>),
    BrokenLinks(BrokenLinks),
    IndexReports(Vec<IndexReport>),
    Indexes(Vec<IndexDefinition>),
    IndexChanged,
    History(Box<HistoryResponse>),
    ReshardPlan(Box<ReshardPlan>),
    Reshardings(Vec<ReshardReport>),
    BucketDropped,
    /// Unix time in milliseconds.
    Clock(u64),
}

impl ClientRequest {
    /// The approximate size of the payload in bytes.
    pub fn weight(&self) -> usize {
        match self {
            ClientRequest::Capabilities
            | ClientRequest::Workload
            | ClientRequest::Backup(_)
            | ClientRequest::Impaired
            | ClientRequest::ShardRoutes
            | ClientRequest::Shards
            | ClientRequest::ShardPlan
            | ClientRequest::Problems
            | ClientRequest::AvoidedNodes
            | ClientRequest::BrokenLinks
            | ClientRequest::IndexReports
            | ClientRequest::History(_)
            | ClientRequest::Reshardings
            | ClientRequest::Clock
            | ClientRequest::Losses => 0,
            ClientRequest::Indexes(_) | ClientRequest::ChangeIndex(..) => self.encode().0.len(),
            ClientRequest::DropBucket { bucket, .. } => bucket.len(),
            ClientRequest::Reshard(request) => request.bucket.len(),
            ClientRequest::AcceptLoss(losses) => size_of_val(&losses.shards[..]),
            ClientRequest::Restore(page) => crate::peer::weight_of(&page.objects),
            ClientRequest::Import(page) => page.keys.iter().map(EncodedKey::weight).sum(),
        }
    }

    pub fn encode(&self) -> EncodedRequest {
        EncodedRequest(frame::to_bytes(self))
    }
}

impl ClientResponse {
    /// The approximate size of the payload in bytes, which counts against the connection's limit.
    pub fn weight(&self) -> usize {
        match self {
            ClientResponse::Capabilities(node) => node.commands.iter().map(String::len).sum(),
            ClientResponse::Workload(reports) => reports.nodes.iter().map(WorkloadReport::weight).sum(),
            ClientResponse::Backup(BackupAnswer::Page(page)) => page.weight(),
            ClientResponse::Backup(_)
            | ClientResponse::IndexChanged
            | ClientResponse::BucketDropped
            | ClientResponse::Clock(_) => 0,
            ClientResponse::History(response) => response.weight(),
            ClientResponse::ReshardPlan(plan) => size_of_val(&plan.disks[..]),
            ClientResponse::Reshardings(reports) => size_of_val(&reports[..]),
            ClientResponse::IndexReports(reports) => size_of_val(&reports[..]),
            ClientResponse::Indexes(definitions) => definitions.iter().map(IndexDefinition::weight).sum(),
            ClientResponse::Impaired(nodes) => nodes.len() * size_of::<Impairment>(),
            ClientResponse::ShardRoutes(routes) => routes.values().flatten().count() * size_of::<ShardRoute>(),
            ClientResponse::Shards(shards) => size_of_val(&shards[..]),
            ClientResponse::ShardMoves(moves) => size_of_val(&moves[..]),
            ClientResponse::Problems(problems) => problems.iter().map(|problem| problem.summary.len()).sum(),
            ClientResponse::Losses(losses) => size_of_val(&losses.shards[..]),
            ClientResponse::AvoidedNodes(nodes) => size_of_val(&nodes[..]),
            ClientResponse::BrokenLinks(links) => links.weight(),
            ClientResponse::Roots(roots) => roots.0.len() * size_of::<(u16, u128)>(),
            ClientResponse::Restored(positions) => size_of_val(&positions.0[..]),
        }
    }
}

/// A request is encoded apart from its batch, so that an unknown one does not end the connection.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct EncodedRequest(#[serde(with = "kv_core::blob")] pub Bytes);

impl EncodedRequest {
    pub fn decode(&self) -> Result<ClientRequest, Failure> {
        // The decoder's error quotes the input, which may be long.
        frame::decode(&self.0).map_err(|error| {
            Failure::Invalid(format!(
                "this node of release {} does not know the request, and did nothing; upgrade the node if the client \
                 is newer ({:.200})",
                env!("CARGO_PKG_VERSION"),
                error.to_string()
            ))
        })
    }
}
