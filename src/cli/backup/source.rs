//! The cluster's side of a backup: its metadata, its snapshots, and its record of the last backup.

use std::pin::pin;
use std::time::{Duration, Instant};

use kv_client::{Backup, Client};
use kv_coordination::registry::LastBackup;
use kv_core::bucket::{BucketMap, Property};
use kv_core::compat::{decode_buckets, is_extension};
use kv_core::id::NodeId;
use kv_core::transfer::Pace;
use kv_wire::tree::{TreeAnswer, TreeRequest};
use tokio::time::{sleep, timeout};

use super::manifest::{Manifest, to_json};
use super::metadata::Metadata;
use super::objects::{Entry, count_keys};
use super::tree::Tree;
use crate::compat::read_extensions;
use crate::exit::{CliError, Exit};
use crate::import::now_ms;
use crate::interrupt::Interrupt;
use crate::output::note;
use crate::progress::Progress;

pub struct Source {
    pub snapshots: Backup,
    pub manifest: Manifest,
    pub metadata: Option<Metadata>,
    pub progress: Progress,
}

impl Source {
    /// The caller must [`close`](Source::close) it.
    pub async fn open(client: &Client, nodes: &[u32], interrupt: &mut Interrupt) -> Result<Source, CliError> {
        let (buckets, metadata) = interrupt.cancels(read_metadata(client)).await?;
        // Cancelling this would abandon the snapshots that have been taken.
        let snapshots = client.backup(&Vec::from_iter(nodes.iter().copied().map(NodeId))).await?;
        for (node, reason) in snapshots.missing() {
            note(format_args!("note: node {node} is skipped; other primaries cover its partitions: {reason}"));
        }
        for (bucket, reason) in snapshots.missing_buckets() {
            note(format_args!("warning: this backup will not include the transactional bucket {bucket}: {reason}"));
        }
        let manifest = Manifest::begin(&snapshots, &client.ring().cluster, buckets);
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
            let Some(bytes) = keep_during(&mut self.snapshots, write(page.objects)).await?? else { return Ok(false) };
            self.progress.advance(page.partitions_done.into(), self.manifest.partitions.into(), keys, bytes);
            if let Some(pace) = &mut pace {
                pace.spend(bytes);
                keep_during(&mut self.snapshots, sleep(pace.wait(began.elapsed()))).await?;
            }
        }
        self.manifest.unreadable = self.snapshots.unreadable();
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

/// Keeps the record of a concurrent, later backup, but not a time in the future.
pub async fn record_backup(client: &Client, taken_ms: u64) -> Result<(), CliError> {
    let tree = Tree { client, sync: true };
    loop {
        let stored = tree.get(LastBackup::PATH).await?;
        let last = stored.as_ref().and_then(|stored| serde_json::from_slice::<LastBackup>(&stored.data).ok());
        let (record, version) = (to_json(&LastBackup { taken_ms }).into(), stored.map(|stored| stored.stat.version));
        if last.is_some_and(|last| (taken_ms..=now_ms()).contains(&last.taken_ms))
            || tree.put(LastBackup::PATH, record, version).await?.is_some()
        {
            return Ok(());
        }
    }
}

/// Keys are backed up even while the coordination service is unavailable, with whatever metadata can be read.
async fn read_metadata(client: &Client) -> Result<(BucketMap, Option<Metadata>), CliError> {
    let (buckets, sync) = match client.tree(TreeRequest::Buckets).await {
        Ok(TreeAnswer::Buckets(report)) => (report.buckets, true),
        _ => (client.ring().buckets.clone(), false),
    };
    let tree = Tree { client, sync };
    let (extensions, metadata) = match tokio::try_join!(read_extensions(tree), Metadata::read(tree)) {
        Ok(read) => read,
        Err(error) if error.exit() == Exit::Denied => return Err(error),
        Err(error) => {
            note(format_args!("warning: this backup will not include users or znodes: {error}"));
            note(format_args!("warning: nor will it include the properties {}", Property::names(is_extension)));
            return Ok((decode_buckets(&buckets), None));
        }
    };
    if !sync {
        note("warning: the coordination service is unavailable; the backup may lack recent changes to metadata");
    }
    metadata.warn_if_incomplete();
    Ok((extensions.join_report(&buckets), Some(metadata)))
}
