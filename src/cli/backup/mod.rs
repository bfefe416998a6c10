//! `kv-cli backup`: takes an online backup of a cluster.
//!
//! All nodes take a snapshot at the same time and keep serving. The snapshots are read together and merged, so the
//! backup stores each key once rather than once per replica. See [`kv_client::Backup`].

pub mod folder;
pub mod history;
mod manifest;
pub mod metadata;
pub mod objects;
pub mod tree;

use std::path::PathBuf;
use std::time::Instant;

use clap::Args;
use kv_client::{Backup as BackupReader, Client};
use kv_core::bucket::{BucketMap, Property};
use kv_core::compat::{decode_buckets, is_extension};
use kv_core::id::NodeId;
use kv_core::transfer::Pace;
use kv_wire::tree::{TreeAnswer, TreeRequest};
use serde_json::json;
use tokio::time::sleep;

use self::folder::BackupWriter;
pub use self::manifest::Manifest;
use self::metadata::Metadata;
use self::tree::Tree;
use crate::compat::read_extensions;
use crate::connection::ConnectOptions;
use crate::exit::{CliError, Exit};
use crate::interrupt::Interrupt;
use crate::options::path;
use crate::output::{Output, note};
use crate::progress::Progress;
use crate::text::count;

const AFTER_HELP: &str = "\
All nodes take a snapshot at the same time and keep serving requests. The backup contains every write acknowledged \
before then. Each key is stored once, merged from all replicas, with its siblings, causal context and tombstones. \
The backup also has the bucket properties, the users with their permissions and secret hashes, and the persistent \
znodes outside /kv.

FOLDER is created only when the backup is complete, and only you can read it. An error, Ctrl-C, SIGTERM or SIGHUP \
leaves nothing behind and releases the snapshots. A node that is down is skipped if a majority of each partition's \
primaries remains. The backup fails if a node restarts during it.

Use `kv-cli restore` to restore it. Tombstones are kept for reap.grace (one day by default), and restoring an older \
backup into the same cluster can resurrect deleted keys. Back up more often than that.

Examples:
  kv-cli backup /backups/shop-$(date +%F)
  kv-cli backup monday --mib-per-s 50      limit the load on the nodes
  kv-cli backup node2 --node 2             only node 2's partitions";

/// Take an online backup of the cluster
#[derive(Args, Debug)]
#[command(after_help = AFTER_HELP)]
pub struct Backup {
    /// Directory to create
    #[arg(value_parser = path())]
    folder: PathBuf,
    /// Back up only this node's data; may be repeated
    #[arg(long, value_name = "ID")]
    node: Vec<u32>,
    /// Limit the read rate, in MiB per second
    #[arg(long, value_name = "MIB", value_parser = clap::value_parser!(u32).range(1..))]
    mib_per_s: Option<u32>,
}

impl Backup {
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let mut interrupt = Interrupt::listen()?;
        let writer = BackupWriter::begin(&self.folder)?;
        let prepare = async {
            let client = connection.connect(None).await?;
            read_metadata(&client).await.map(|metadata| (client, metadata))
        };
        let (client, (buckets, metadata)) = tokio::select! {
            biased;
            exit = interrupt.recv() => return Err(CliError::Interrupted(exit)),
            prepared = prepare => prepared?,
        };
        let nodes: Vec<NodeId> = self.node.iter().copied().map(NodeId).collect();
        // Cancelling this would abandon the snapshots that have been taken.
        let mut backup = client.backup(&nodes).await?;
        for (node, reason) in backup.missing() {
            note(format_args!("note: node {node} is skipped; other primaries cover its partitions: {reason}"));
        }
        for (bucket, reason) in backup.missing_buckets() {
            note(format_args!("warning: this backup will not include the transactional bucket {bucket}: {reason}"));
        }
        let manifest = Manifest::begin(&backup, &client.ring().cluster, buckets);
        let mut progress = Progress::of_partitions();
        let copied = tokio::select! {
            biased;
            exit = interrupt.recv() => Err(CliError::Interrupted(exit)),
            copied = copy(&mut backup, writer, self.mib_per_s, &mut progress) => copied,
        };
        progress.end();
        backup.release().await;
        let writer = copied.inspect_err(|_| note(format_args!("note: {} was not written", self.folder.display())))?;
        let manifest = writer.finish(Manifest { unreadable: backup.unreadable(), ..manifest }, metadata.as_ref())?;
        if manifest.unreadable > 0 {
            let records = count(manifest.unreadable, "record");
            note(format_args!("note: one node could not read {records}; other replicas' copies were used"));
        }
        self.print(&manifest, &progress, output);
        Ok(Exit::Done)
    }

    fn print(&self, manifest: &Manifest, progress: &Progress, output: &mut Output) {
        if output.is_json() {
            return output.json(&json!({ "folder": self.folder, "manifest": manifest }));
        }
        let nodes: Vec<String> = manifest.nodes.iter().map(|part| part.node.to_string()).collect();
        output.line(format_args!("backed up {progress}, from node {}, to {}", nodes.join(", "), self.folder.display()));
        output.line(format_args!("metadata: {}", manifest.describe_metadata()));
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

async fn copy(
    backup: &mut BackupReader,
    mut writer: BackupWriter,
    mib_per_s: Option<u32>,
    progress: &mut Progress,
) -> Result<BackupWriter, CliError> {
    let began = Instant::now();
    let mut pace = mib_per_s.map(|mib| Pace::new(u64::from(mib) << 20, began.elapsed()));
    while let Some(copied) = backup.next_page().await? {
        let keys = objects::count_keys(&copied.objects);
        let bytes = writer.add(copied.objects)?;
        progress.advance(copied.partitions_done.into(), backup.partitions().into(), keys, bytes);
        if let Some(pace) = &mut pace {
            pace.spend(bytes);
            sleep(pace.wait(began.elapsed())).await;
        }
    }
    Ok(writer)
}
