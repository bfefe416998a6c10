//! The cluster's side of a backup: its metadata and its snapshots.

use std::pin::pin;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use kv_admin::buckets::complete;
use kv_admin::{Tree, indexes};
use kv_cli_runtime::{CliError, Exit, Interrupt, Progress, note};
use kv_client::{Backup, Client};
use kv_coordination::registry::Policies;
use kv_core::bucket::BucketMap;
use kv_core::id::NodeId;
use kv_core::transfer::Pace;
use kv_wire::tree::{TreeAnswer, TreeRequest};
use tokio::time::{sleep, timeout};

use crate::gap::Gap;
use crate::losses::{self, LossIds};
use crate::manifest::Manifest;
use crate::metadata::Metadata;
use crate::objects::{Entry, count_keys};

pub struct Source {
    pub snapshots: Backup,
    pub manifest: Manifest,
    pub metadata: Option<Metadata>,
    pub progress: Progress,
}

impl Source {
    /// The caller must [`close`](Source::close) it.
    pub async fn open(
        client: &Client,
        nodes: &[u32],
        failed: &[NodeId],
        interrupt: &mut Interrupt,
    ) -> Result<Source, CliError> {
        let (buckets, mut metadata, losses) = interrupt.cancels(read_metadata(client)).await?;
        let mut unread_indexes = interrupt.cancels(read_indexes(client, &buckets, metadata.as_mut())).await?;
        // Cancelling this would abandon the snapshots that have been taken.
        let snapshots =
            client.admin().backup_despite_loss(&Vec::from_iter(nodes.iter().copied().map(NodeId)), failed).await?;
        for (node, reason) in snapshots.missing() {
            note(format_args!("note: node {node} is skipped: {reason}"));
        }
        for (bucket, reason) in snapshots.missing_buckets() {
            note(format_args!("warning: this backup will not include the transactional bucket {bucket}: {reason}"));
            unread_indexes.retain(|(name, _)| name != bucket);
        }
        let mut manifest = Manifest::begin(&snapshots, &client.ring().cluster, buckets);
        manifest.losses = losses;
        manifest.has_chosen_nodes = Some(!nodes.is_empty());
        for (name, bucket) in snapshots.admin().buckets() {
            if bucket.transactions && !manifest.buckets.get(&name).is_some_and(|known| known.transactions) {
                manifest.gaps.push(Gap::in_metadata(format!("they were read from a node without bucket {name}")));
                manifest.buckets.insert(name, bucket);
            }
        }
        for (bucket, error) in unread_indexes {
            manifest.gaps.push(Gap::in_metadata(format!("the indexes of bucket {bucket} could not be read: {error}")));
        }
        // A backup of named nodes is meant to work without the coordination service.
        if metadata.is_none() && nodes.is_empty() {
            manifest.gaps.push(Gap::in_metadata("they could not be read"));
        }
        if metadata.as_ref().is_some_and(|metadata| !metadata.truncated.is_empty()) {
            manifest.gaps.push(Gap::in_metadata("a znode has too many children to list"));
        }
        Ok(Source { snapshots, manifest, metadata, progress: Progress::of_partitions() })
    }

    /// `write` returns the size of a page, or `None` to stop. Returns whether all keys were copied.
    pub async fn copy(
        &mut self,
        mib_per_s: Option<u32>,
        mut write: impl AsyncFnMut(Vec<Entry>) -> Result<Option<u64>, CliError>,
    ) -> Result<bool, CliError> {
        let began = Instant::now();
        let mut pace = mib_per_s.map(|mib| Pace::new(u64::from(mib) << 20, began.elapsed()));
        while let Some(page) = self.snapshots.next_page().await? {
            let keys = count_keys(&page.objects);
            self.manifest.longest_names.get_or_insert_default().include(&page.objects);
            let Some(bytes) = keep_during(&mut self.snapshots, write(page.objects)).await?? else { return Ok(false) };
            self.progress.advance(page.partitions_done.into(), self.manifest.partitions.into(), keys, bytes);
            if let Some(pace) = &mut pace {
                pace.spend(bytes);
                keep_during(&mut self.snapshots, sleep(pace.wait(began.elapsed()))).await?;
            }
        }
        self.manifest.unreadable = self.snapshots.unreadable();
        self.manifest.gaps.extend(self.snapshots.admin().incomplete_buckets().into_iter().map(Gap::from));
        Ok(true)
    }

    pub async fn close(&mut self) {
        self.progress.end();
        self.snapshots.release().await;
    }
}

/// Runs work that may take longer than the nodes keep an idle snapshot.
pub async fn keep_during<T>(snapshots: &mut Backup, work: impl Future<Output = T>) -> Result<T, CliError> {
    let mut work = pin!(work);
    loop {
        match timeout(Duration::from_secs(1), &mut work).await {
            Ok(result) => return Ok(result),
            Err(_) => snapshots.keep().await?,
        }
    }
}

/// Returns the buckets that have not answered.
async fn read_indexes(
    client: &Client,
    buckets: &BucketMap,
    metadata: Option<&mut Metadata>,
) -> Result<Vec<(String, CliError)>, CliError> {
    let Some(metadata) = metadata else { return Ok(vec![]) };
    let names = buckets.iter().filter(|(_, bucket)| bucket.transactions).map(|(name, _)| name);
    let mut unread = vec![];
    for (name, result) in join_all(names.map(async |name| (name.clone(), indexes::read(client, name).await))).await {
        match result {
            Ok(found) => metadata.indexes.extend((!found.is_empty()).then_some((name, found))),
            Err(error) if error.exit() == Exit::Denied => return Err(error),
            Err(error) => unread.push((name, error)),
        }
    }
    Ok(unread)
}

/// Keys are backed up even while the coordination service is unavailable, with whatever metadata can be read.
async fn read_metadata(client: &Client) -> Result<(BucketMap, Option<Metadata>, LossIds), CliError> {
    let (reported, sync) = match client.tree(TreeRequest::Buckets).await {
        Ok(TreeAnswer::Buckets(report)) => (report.buckets, true),
        _ => (client.ring().buckets.clone(), false),
    };
    let tree = Tree { client, sync };
    let (buckets, metadata) = match tokio::try_join!(complete(tree, &reported), Metadata::read(tree)) {
        Ok(read) => read,
        Err(error) if error.exit() == Exit::Denied => return Err(error),
        Err(error) => {
            note(format_args!("warning: this backup will not include users or znodes, nor indexes: {error}"));
            if !reported.is_complete {
                note(format_args!("warning: nor will it include the properties {}", Policies::names()));
            }
            return Ok((reported.settings, None, LossIds::new()));
        }
    };
    if !sync {
        note("warning: the coordination service is unavailable; the backup may lack recent changes to metadata");
    }
    metadata.warn_if_incomplete();
    // Without them, the backup counts as older than every loss, and is kept longer.
    let losses = losses::read(tree).await.unwrap_or_default();
    Ok((buckets, Some(metadata), losses))
}
