//! Backup and restore, for administration tools.
//!
//! [`Client::backup`] asks all nodes for a snapshot concurrently, and [`Backup::next_page`] merges the snapshots, which
//! are all sorted in the same order. Each key appears once, with its context, siblings and tombstones. The client
//! buffers one page per snapshot. [`Client::merge`] restores an object.
//!
//! Each shard of a transactional bucket adds a snapshot of its own, from one of its replicas.

mod completeness;
mod merger;
mod shards;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_core::backoff::Backoff;
use kv_core::bucket::{BucketMap, Conflict};
use kv_core::id::{NodeId, Partition};
use kv_core::key::Key;
use kv_core::recovery::Losses;
use kv_core::request::{Failure, Operation, Options, Request};
use kv_core::ring::{Member, Ring};
use kv_core::sort::ColdSort;
use kv_wire::boxed;
use kv_wire::client::{BackupCommand, ClientRequest, ClientResponse};
use kv_wire::group::ShardRoutes;
use kv_wire::report::{BackupAnswer, Inspect, Inspection, RingReport, SnapshotReport, SnapshotRoots};
use tokio::time::{Instant, sleep};

use self::completeness::{Completeness, SnapshotHealth};
pub use self::completeness::{IncompleteBucket, ReplicaFault};
use self::merger::{Merger, MissedVersion, Source, merged, partition_of};
use self::shards::only_shard;
use super::answer::FromAnswer;
use super::{Client, ClientError, Written, dispatch};

/// Attempts per request. A snapshot survives a broken connection.
const ATTEMPTS: u32 = 6;
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::MAX);
/// The requests in flight, besides one for each node.
const REQUESTS_MAX: usize = 16;
/// Keepalive interval for snapshots that are not being read.
const KEEP_EVERY: Duration = Duration::from_secs(15);

/// A backup in progress, from [`Client::backup`]. Read it with [`Backup::next_page`].
pub struct Backup {
    client: Client,
    merger: Merger,
    completeness: Completeness,
    snapshots: Vec<SnapshotReport>,
    missing: Vec<(NodeId, String)>,
    missing_buckets: Vec<(String, String)>,
    /// Whether to include the copies that nodes hold for other nodes.
    strays: bool,
    /// Whether the cluster has transactional buckets.
    has_buckets: bool,
    tolerates_loss: bool,
    failed_node: Option<NodeId>,
    kept: Instant,
}

/// One page of a [`Backup`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Copied {
    /// Keys with their encoded objects, which [`Client::merge`] accepts. A large collection of a transactional
    /// bucket appears on consecutive pages, with one segment on each. Merge its segments in order, one at a time.
    pub objects: Vec<(Key, Bytes)>,
    /// Progress: how many partitions have been read completely.
    pub partitions_done: u32,
}

impl Client {
    /// Starts a backup of `nodes`, or of all members if `nodes` is empty.
    ///
    /// A full backup skips unreachable members ([`Backup::missing`]) as long as it reaches a majority of each
    /// partition's primaries, and [`Backup::is_complete`] tells whether they sufficed. A backup of named nodes needs
    /// no majority. Without one, it omits their copies of partitions that they do not own, because only the primaries
    /// know whether those copies are obsolete. It also omits the transactional buckets that those nodes cannot provide
    /// ([`Backup::missing_buckets`]).
    ///
    /// # Errors
    /// [`Failure::NotCovered`] if a full backup lacks such a majority, [`Failure::Unavailable`] if it lacks a
    /// transactional bucket, or the error of a named node that fails.
    pub async fn backup(&self, nodes: &[NodeId]) -> Result<Backup, ClientError> {
        self.start_backup(nodes, &[], false, None).await
    }

    pub(crate) async fn start_backup(
        &self,
        nodes: &[NodeId],
        failed: &[NodeId],
        tolerates_loss: bool,
        buckets: Option<&BTreeSet<Bytes>>,
    ) -> Result<Backup, ClientError> {
        // The cached ring may lack a new transactional bucket.
        let mut report = match self.inspect_any(Inspect::Ring).await? {
            Inspection::Ring(fresh) if fresh.ring.epoch > self.ring().ring.epoch => fresh.into(),
            _ => self.ring(),
        };
        loop {
            let mut backup = self.take_snapshots(report, nodes, failed, tolerates_loss, buckets).await?;
            let Some(newer) = backup.ring_with_newer_buckets().await.transpose() else { return Ok(backup) };
            backup.release().await;
            report = newer?;
        }
    }

    async fn take_snapshots(
        &self,
        report: Arc<RingReport>,
        nodes: &[NodeId],
        failed: &[NodeId],
        tolerates_loss: bool,
        buckets: Option<&BTreeSet<Bytes>>,
    ) -> Result<Backup, ClientError> {
        let ring = &report.ring;
        let transactional = Vec::from_iter(report.buckets.iter().filter(|(_, bucket)| bucket.transactions));
        let is_wanted =
            |member: &&Member| member.node != NodeId::NONE && (nodes.is_empty() || nodes.contains(&member.node));
        let members: Vec<NodeId> = ring.members().iter().filter(is_wanted).map(|member| member.node).collect();
        if let Some(unknown) = nodes.iter().find(|node| !members.contains(node)) {
            return Err(ClientError::UnknownNode(*unknown));
        }
        let (mut snapshots, mut missing, mut failure) = (vec![], vec![], None);
        missing.extend(failed.iter().map(|node| (*node, "it failed during the previous attempt".to_owned())));
        let asked = members.into_iter().filter(|node| !failed.contains(node));
        for (node, answer) in self.ask_all(asked.map(|node| (node, BackupCommand::Take))).await {
            match answer {
                Ok(ClientResponse::Backup(BackupAnswer::Taken(snapshot))) => snapshots.push(snapshot),
                Ok(_) => missing.push((node, "unexpected response to a backup request".into())),
                Err(error) if !nodes.is_empty() || error.is_denied() => failure = failure.or(Some(error)),
                Err(error) => missing.push((node, error.to_string())),
            }
        }
        snapshots.cold_sort_by_key(|snapshot| snapshot.node);
        let uncovered = uncovered(ring, |node| snapshots.iter().any(|snapshot| snapshot.node == node));
        if let (Some((partition, needed, owners)), true, None) = (uncovered, nodes.is_empty(), &failure)
            && (!tolerates_loss || self.losses().await.is_empty())
        {
            failure = Some(Failure::NotCovered { partition, needed, owners, missing: missing.clone() }.into());
        }
        let source = |taken: &SnapshotReport| Source::new(taken.node, taken.snapshot, None);
        let mut backup = Backup {
            client: self.clone(),
            merger: Merger::new(snapshots.iter().map(source).collect(), ring.partitions()),
            completeness: Completeness {
                report: report.clone(),
                snapshots: snapshots.iter().map(|taken| (taken.node, SnapshotHealth::new(taken.store))).collect(),
                damaged_shards: vec![],
                is_selection: !nodes.is_empty(),
            },
            snapshots,
            missing,
            missing_buckets: vec![],
            strays: uncovered.is_none(),
            has_buckets: !transactional.is_empty(),
            tolerates_loss,
            failed_node: None,
            kept: Instant::now(),
        };
        if failure.is_none() {
            failure = backup.read_repair_marks().await.err();
        }
        // Without strays, a node omits some partitions whatever their roots.
        if failure.is_none() && backup.strays {
            failure = backup.compare_roots().await.err();
        }
        let mut routes = if transactional.is_empty() { ShardRoutes::new() } else { self.admin().shard_routes().await };
        for (name, _) in transactional {
            if failure.is_none() && buckets.is_none_or(|buckets| buckets.contains(name.as_bytes())) {
                let shards = routes.remove(name).unwrap_or_else(|| vec![only_shard(ring, name)]);
                failure = backup.add_transactional(name, shards, nodes.is_empty()).await.err();
            }
        }
        let Some(failure) = failure else { return Ok(backup) };
        backup.release().await;
        Err(failure)
    }

    /// Restores an object from a backup by merging it into the key's current state. It replaces only the versions that
    /// it had already replaced, and repeating the call is safe. `held_ms` is the Unix time of the backup in
    /// milliseconds. A transactional bucket keeps a value that it already has, and then reports two `siblings`.
    ///
    /// # Errors
    /// [`Failure::Outdated`] if the backup is so old that restoring it could resurrect deleted keys. `held_ms: None`
    /// skips this check.
    pub async fn merge(&self, key: Key, object: Bytes, held_ms: Option<u64>) -> Result<Written, ClientError> {
        let request = Request { operation: Operation::Merge { key, object, held_ms }, options: Options::default() };
        let mut attempts = 0;
        loop {
            attempts += 1;
            match dispatch::perform(&self.topology, request.clone(), None).await {
                Err(error) if (error.retryable() || error.outcome_unknown()) && attempts < ATTEMPTS => {
                    sleep(BACKOFF.delay(attempts - 1)).await;
                }
                other => return other.and_then(|(answer, address)| Written::from_answer(answer, &address)),
            }
        }
    }

    /// The data that waits for an operator to accept its loss. Waiting makes no backup complete then, so a backup saves
    /// what is left. Empty if the node does not tell.
    async fn losses(&self) -> Losses {
        match self.admin().request(None, ClientRequest::Losses).await {
            Ok(ClientResponse::Losses(losses)) => losses,
            _ => Losses::default(),
        }
    }

    /// Sends the requests concurrently and returns the responses in order.
    async fn ask_all(
        &self,
        requests: impl Iterator<Item = (NodeId, BackupCommand)>,
    ) -> Vec<(NodeId, Result<ClientResponse, ClientError>)> {
        let ask = |(node, request)| {
            let client = self.clone();
            (node, tokio::spawn(async move { client.ask_for_backup(node, request).await }))
        };
        let mut requests = Vec::from_iter(requests).into_iter();
        let mut asked =
            VecDeque::from_iter(requests.by_ref().take(self.ring().ring.members().len() + REQUESTS_MAX).map(ask));
        let mut answers = vec![];
        while let Some((node, answer)) = asked.pop_front() {
            answers.push((node, answer.await.unwrap_or_else(|_| Err(Failure::ShuttingDown.into()))));
            asked.extend(requests.next().map(ask));
        }
        answers
    }

    #[boxed(Sync)]
    async fn ask_for_backup(&self, node: NodeId, request: BackupCommand) -> Result<ClientResponse, ClientError> {
        let mut attempts = 0;
        loop {
            attempts += 1;
            let error = match self.admin().request(Some(node), ClientRequest::Backup(request.clone())).await {
                Ok(ClientResponse::Backup(BackupAnswer::Refused(reason))) => {
                    Failure::Unavailable { node, reason }.into()
                }
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            // A retry could create a second snapshot, and would only delay skipping a node that is down.
            let takes_snapshot = matches!(
                request,
                BackupCommand::Take
                    | BackupCommand::TakeBucket { .. }
                    | BackupCommand::TakeShard { .. }
                    | BackupCommand::TakeDamagedShard { .. }
            );
            if !error.retryable() || attempts >= ATTEMPTS || takes_snapshot {
                return Err(error);
            }
            sleep(BACKOFF.delay(attempts - 1)).await;
        }
    }
}

fn unexpected_response(node: NodeId) -> ClientError {
    crate::unexpected_response(&format!("node {node}"), "a backup")
}

/// The first partition without a majority of available primaries, with the numbers of needed and of all primaries.
fn uncovered(ring: &Ring, is_available: impl Fn(NodeId) -> bool) -> Option<(Partition, u8, u8)> {
    (0..ring.partitions()).map(|number| Partition(number as u16)).find_map(|partition| {
        let owners = ring.owners(partition);
        let (all, available) = (owners.len(), owners.filter(|owner| is_available(owner.node)).count());
        let needed = all / 2 + 1;
        (available < needed).then_some((partition, needed as u8, all as u8))
    })
}

/// The part of a [`Backup`] that only KV's own tools use. The crate `kv` does not export it.
#[derive(Clone, Copy)]
pub struct BackupAdmin<'b>(&'b Backup);

impl BackupAdmin<'_> {
    /// The node whose failure has ended the backup. A new backup may succeed without it.
    pub fn failed_node(self) -> Option<NodeId> {
        self.0.failed_node
    }

    /// The buckets that this backup covers.
    pub fn buckets(self) -> BucketMap {
        self.0.completeness.report.buckets.settings.clone()
    }

    /// The buckets of which the backup may lack keys or versions.
    pub fn incomplete_buckets(self) -> Vec<IncompleteBucket> {
        self.0.completeness.incomplete_buckets()
    }

    /// For a backup that runs within `node`, where round trips are cheap: reads its shards in small pages, which delay
    /// its other requests less.
    pub async fn shrink_pages_of(self, node: NodeId) -> Result<(), ClientError> {
        let own = self.0.merger.sources.iter().filter(|source| source.node == node);
        let requests = own.map(|source| (node, BackupCommand::ShrinkPages { snapshot: source.snapshot }));
        self.0.client.ask_all(requests).await.into_iter().try_for_each(|(_, answer)| answer.map(drop))
    }
}

impl Backup {
    /// What KV's own tools need. It may change in any release.
    pub fn admin(&self) -> BackupAdmin<'_> {
        BackupAdmin(self)
    }

    /// The snapshots that make up the backup, sorted by node.
    pub fn snapshots(&self) -> &[SnapshotReport] {
        &self.snapshots
    }

    /// The members that were skipped, with the reasons.
    pub fn missing(&self) -> &[(NodeId, String)] {
        &self.missing
    }

    /// The transactional buckets that a backup of named nodes lacks, with the reasons.
    pub fn missing_buckets(&self) -> &[(String, String)] {
        &self.missing_buckets
    }

    /// The cluster's total number of partitions.
    pub fn partitions(&self) -> u32 {
        self.merger.partitions
    }

    /// How many corrupt records were skipped so far. Other nodes' copies of those keys are included.
    pub fn unreadable(&self) -> u64 {
        self.merger.unreadable
    }

    /// Whether the backup has every write that its bucket's quorum acknowledged, despite the skipped members and the
    /// unreadable records. Check this after the last page, and before you delete an older backup.
    pub fn is_complete(&self) -> bool {
        self.missing_buckets.is_empty() && self.completeness.incomplete_buckets().is_empty()
    }

    /// Returns the next page. At the end it releases the snapshots and returns `None`.
    ///
    /// # Errors
    /// If a node stops answering, has restarted or has lost a record. The backup cannot be resumed.
    pub async fn next_page(&mut self) -> Result<Option<Copied>, ClientError> {
        let (buffered, partitions_done) = loop {
            self.keep().await?;
            while self.merger.sources.iter().any(|source| source.next_read().is_some()) {
                self.refill().await?;
            }
            if self.merger.is_finished() {
                self.release().await;
                return Ok(None);
            }
            let buffered = match self.merger.take_common() {
                Ok(buffered) => buffered,
                Err(missed) => return Err(self.start_repair(missed).await),
            };
            if let Some(last) = buffered.keys().next_back().map(|stored| partition_of(stored)) {
                break (buffered, last.0.into());
            }
        };
        let ring = self.client.ring();
        let conflict = |key: &Key| {
            let bucket = str::from_utf8(&key.bucket).ok().and_then(|name| ring.buckets.get(name));
            bucket.map_or(Conflict::default(), |bucket| bucket.conflict)
        };
        let merge = |(key, copies): (Key, Vec<Bytes>)| {
            let merged = merged(copies, conflict(&key))?;
            Some((key, merged))
        };
        Ok(Some(Copied { objects: buffered.into_values().filter_map(merge).collect(), partitions_done }))
    }

    /// Releases the snapshots of an unfinished backup. Otherwise the nodes drop them after a minute.
    pub async fn release(&mut self) {
        self.release_from(0).await;
    }

    async fn release_from(&mut self, first: usize) {
        let release = |source: Source| (source.node, BackupCommand::Release { snapshot: source.snapshot });
        let mut sources = self.merger.sources.split_off(first);
        sources.retain(|source| Some(source.node) != self.failed_node);
        self.client.ask_all(sources.into_iter().map(release)).await;
    }

    /// The ring that this backup began with may have come from a node that is cut off from the others.
    async fn ring_with_newer_buckets(&self) -> Result<Option<Arc<RingReport>>, ClientError> {
        let known = &self.completeness.report;
        let newer = self.snapshots.iter().filter(|snapshot| snapshot.epoch > known.ring.epoch);
        let Some(newest) = newer.max_by_key(|snapshot| snapshot.epoch) else { return Ok(None) };
        let Inspection::Ring(report) = self.client.inspect(newest.node, Inspect::Ring).await? else {
            return Err(unexpected_response(newest.node));
        };
        Ok((report.ring.epoch > known.ring.epoch && report.buckets != known.buckets).then(|| report.into()))
    }

    async fn read_repair_marks(&mut self) -> Result<(), ClientError> {
        for (node, snapshot) in &mut self.completeness.snapshots {
            let Inspection::AntiEntropy(report) = self.client.inspect(*node, Inspect::AntiEntropy).await? else {
                return Err(unexpected_response(*node));
            };
            snapshot.needs_repair = report.needs_sync.iter().map(|marked| marked.partition).collect();
        }
        Ok(())
    }

    #[boxed(Sync)]
    async fn compare_roots(&mut self) -> Result<(), ClientError> {
        let request = |source: &Source| (source.node, BackupCommand::Roots { snapshot: source.snapshot });
        let mut roots = vec![];
        for (_, answer) in self.client.ask_all(self.merger.sources.iter().map(request)).await {
            roots.push(if let ClientResponse::Roots(known) = answer? { known } else { SnapshotRoots::default() });
        }
        self.merger.skip_duplicates(&roots);
        // Both are sorted by node.
        for (snapshot, roots) in self.completeness.snapshots.values_mut().zip(roots) {
            snapshot.roots = roots;
        }
        Ok(())
    }

    /// Makes the nodes verify their Merkle trees, so that the next backup reads the replicas that differ.
    async fn start_repair(&self, MissedVersion { node }: MissedVersion) -> ClientError {
        let request = |source: &Source| (source.node, BackupCommand::Verify { snapshot: source.snapshot });
        self.client.ask_all(self.merger.sources.iter().filter(|source| source.has_roots()).map(request)).await;
        let reason = "its records differ from those of a replica with the same Merkle root, and both are being \
                      repaired; start the backup again, and check the nodes' disks";
        Failure::Unavailable { node, reason: reason.into() }.into()
    }

    /// Keeps the snapshots from lapsing while the caller reads no page.
    pub async fn keep(&mut self) -> Result<(), ClientError> {
        if self.kept.elapsed() < KEEP_EVERY {
            return Ok(());
        }
        self.kept = Instant::now();
        let waiting = self.merger.sources.iter().filter(|source| source.may_be_read());
        let keep = |source: &Source| (source.node, BackupCommand::Keep { snapshot: source.snapshot });
        let answers = self.client.ask_all(waiting.map(keep)).await;
        answers
            .into_iter()
            .try_for_each(|(node, answer)| answer.map(drop).inspect_err(|_| self.failed_node = Some(node)))
    }

    /// Fetches a page for every source whose buffer is empty.
    #[boxed(Sync)]
    async fn refill(&mut self) -> Result<(), ClientError> {
        let strays = self.strays;
        let request = |source: &Source| {
            let snapshot = source.snapshot;
            let command = match source.next_read()? {
                None => BackupCommand::Start { snapshot, strays, has_buckets: self.has_buckets },
                Some(after) => BackupCommand::Continue { snapshot, strays, after },
            };
            Some((source.node, command))
        };
        let mut pages = vec![];
        for (node, answer) in self.client.ask_all(self.merger.sources.iter().filter_map(request)).await {
            let answer = answer.inspect_err(|_| self.failed_node = Some(node))?;
            let ClientResponse::Backup(BackupAnswer::Page(page)) = answer else {
                return Err(unexpected_response(node));
            };
            for stored in &page.unreadable {
                self.completeness.on_unreadable(node, stored);
            }
            pages.push(page);
        }
        self.merger.add(pages);
        Ok(())
    }
}
