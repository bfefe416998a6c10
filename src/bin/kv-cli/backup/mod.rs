//! `kv-cli backup`: takes an online backup of a cluster.
//!
//! All nodes take a snapshot at the same time and keep serving. The snapshots are read together and merged, so the
//! backup stores each key once rather than once per replica. See [`kv::client::Backup`].

pub mod folder;
mod manifest;
pub mod objects;

use std::path::PathBuf;
use std::pin::pin;
use std::time::Instant;

use clap::Args;
use kv::client::Backup as BackupReader;
use kv::core::id::NodeId;
use kv::core::transfer::Pace;
use serde_json::json;
use tokio::time::sleep;

use self::folder::BackupWriter;
pub use self::manifest::Manifest;
use crate::connection::ConnectOptions;
use crate::exit::{CliError, Exit};
use crate::options::path;
use crate::output::{Output, note};
use crate::progress::Progress;

const AFTER_HELP: &str = "\
All nodes take a snapshot at the same time and keep serving requests. The backup contains every write acknowledged \
before then. Each key is stored once, merged from all replicas, with its siblings, causal context and tombstones. \
Coordination service data is not included, but bucket properties are recorded in manifest.json.

FOLDER is created only when the backup is complete. An error or Ctrl-C leaves nothing behind and releases the \
snapshots. A node that is down is skipped if a majority of each partition's primaries remains. The backup fails if a \
node restarts during it.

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
        let mut interrupt = pin!(tokio::signal::ctrl_c());
        let writer = BackupWriter::begin(&self.folder)?;
        let client = connection.connect(None).await?;
        let ring = client.ring();
        let nodes: Vec<NodeId> = self.node.iter().copied().map(NodeId).collect();
        let mut backup = client.backup(&nodes).await?;
        for (node, reason) in backup.missing() {
            note(format_args!("note: node {node} is skipped; other primaries cover its partitions: {reason}"));
        }
        let manifest = Manifest::begin(&backup, &ring.cluster, &ring.buckets);
        let mut progress = Progress::of_partitions();
        let copied = tokio::select! {
            biased;
            interrupted = &mut interrupt => Err(interrupted.map_err(CliError::Runtime)?),
            copied = copy(&mut backup, writer, self.mib_per_s, &mut progress) => Ok(copied),
        };
        progress.end();
        let writer = match copied {
            Ok(Ok(writer)) => writer,
            ended => {
                backup.release().await;
                note(format_args!("note: {} was not written", self.folder.display()));
                return ended.map_or(Ok(Exit::Interrupted), |failed| failed.map(|_| Exit::Done));
            }
        };
        let manifest = writer.finish(Manifest { unreadable: backup.unreadable(), ..manifest })?;
        if manifest.unreadable > 0 {
            let records = manifest.unreadable;
            note(format_args!("note: {records} records were unreadable on one node; other replicas' copies were used"));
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
    }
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
        let keys = copied.objects.len() as u64;
        let bytes = writer.add(copied.objects)?;
        progress.advance(copied.partitions_done.into(), backup.partitions().into(), keys, bytes);
        if let Some(pace) = &mut pace {
            pace.spend(bytes);
            sleep(pace.wait(began.elapsed())).await;
        }
    }
    Ok(writer)
}
