//! `kv-cli restore`: merges a backup into a cluster.
//!
//! Each object is sent unchanged to the current primaries of its key, which merge it with their own copy. No new
//! versions are created and no store continues another store's counters. A restore is therefore idempotent and
//! independent of the source cluster, the number of nodes and the order of keys.

use std::path::PathBuf;
use std::pin::pin;
use std::time::Instant;

use clap::Args;
use kv::client::{Client, ClientError, Failure};
use kv::coordination::registry::{CLUSTER, ClusterRecord, properties};
use kv::wire::tree::{TreeAnswer, TreeRequest};
use serde_json::json;
use tokio::task::{JoinError, JoinSet};

use crate::backup::Manifest;
use crate::backup::folder;
use crate::backup::objects::Chunk;
use crate::connection::ConnectOptions;
use crate::exit::{CliError, Exit};
use crate::in_flight::{InFlight, MAX_IN_FLIGHT};
use crate::options::path;
use crate::output::{Output, note};
use crate::progress::Progress;
use crate::text::quoted;

const AFTER_HELP: &str = "\
Merges each key with the cluster's current data, like a replica that was offline since the backup. Missing data is \
restored; later writes and deletes are kept. The target can be the original cluster or a new one with different nodes. \
A restore is idempotent, so an interrupted one can be run again.

A backup older than the tombstone grace period (reap.grace, one day by default) is rejected because it could resurrect \
deleted keys; --force overrides this. A new cluster accepts a backup of any age.

To recover values that were deleted or overwritten, import them as new writes:
  kv-cli export --backup monday --bucket carts --prefix ann | kv-cli import -

Examples:
  kv-cli restore monday
  kv-cli restore monday --check            verify the backup without restoring it";

/// Merge a backup into the cluster
#[derive(Args, Debug)]
#[command(after_help = AFTER_HELP)]
pub struct Restore {
    /// Directory created by `kv-cli backup`
    #[arg(value_parser = path())]
    folder: PathBuf,
    /// Only verify that the whole backup is readable
    #[arg(long)]
    check: bool,
    /// Restore even if deleted keys could be resurrected
    #[arg(long, conflicts_with = "check")]
    force: bool,
    /// Maximum concurrent merges; reduced automatically when the cluster is slow
    #[arg(long, value_name = "KEYS", default_value_t = MAX_IN_FLIGHT)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=4096))]
    concurrency: u16,
}

/// The size of a merged object and the time it was sent.
type MergeResult = Result<(usize, Instant), ClientError>;

impl Restore {
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let (manifest, mut objects) = folder::open(&self.folder)?;
        let target = match self.check {
            true => None,
            false => {
                let client = connection.connect(None).await?;
                let held_ms = if self.force { None } else { Some(held_ms(&client, &manifest).await) };
                Some((client, held_ms))
            }
        };
        if let Some((client, _)) = &target {
            note_bucket_differences(&client.ring().buckets, &manifest, &connection);
        }
        let cluster = connection.as_arguments(None);
        let mut interrupt = pin!(tokio::signal::ctrl_c());
        let mut progress = Progress::of_bytes(Some(manifest.bytes));
        let (mut keys, mut damaged) = (0, 0);
        let (mut running, mut in_flight) = (JoinSet::<MergeResult>::new(), InFlight::new(self.concurrency));
        while let Some(chunk) = objects.next().map_err(|error| CliError::file(&self.folder, error))? {
            let (objects, chunk_bytes) = match chunk {
                Chunk::Corrupt(bytes) => {
                    damaged += bytes;
                    continue;
                }
                Chunk::Intact(objects, bytes) => (objects, bytes),
            };
            let some = objects.len() as u64;
            keys += some;
            for (key, object) in objects {
                let Some((client, held_ms)) = target.clone() else { break };
                while !in_flight.has_room() {
                    tokio::select! {
                        biased;
                        interrupted = &mut interrupt => {
                            interrupted.map_err(CliError::Runtime)?;
                            progress.end();
                            note(format_args!("interrupted after merging {progress}; run it again to finish"));
                            return Ok(Exit::Interrupted);
                        }
                        Some(done) = running.join_next() => {
                            let (bytes, sent) = self.merged(done, &progress, &cluster)?;
                            in_flight.end(bytes, sent, Instant::now());
                        }
                    }
                }
                let (bytes, sent) = (object.0.len(), Instant::now());
                in_flight.begin(bytes);
                running.spawn(async move { client.merge(key, object.0, held_ms).await.map(|_| (bytes, sent)) });
            }
            progress.advance_by(chunk_bytes, some);
        }
        while let Some(done) = running.join_next().await {
            self.merged(done, &progress, &cluster)?;
        }
        progress.end();
        self.print(&manifest, keys, &progress, output);
        if objects.checksum() == manifest.checksum {
            return Ok(Exit::Done);
        }
        let lost = manifest.keys.saturating_sub(keys);
        let what = format!("{damaged} bytes are unreadable and {lost} of {} keys are missing", manifest.keys);
        Err(CliError::file(&self.folder, format!("the backup is corrupt: {what}")))
    }

    fn merged(
        &self,
        done: Result<MergeResult, JoinError>,
        progress: &Progress,
        cluster: &str,
    ) -> Result<(usize, Instant), CliError> {
        done.map_err(|error| CliError::Runtime(error.into()))?.map_err(|error| {
            progress.end();
            let folder = quoted(self.folder.display().to_string());
            let advice = match &error {
                ClientError::Failure(Failure::Outdated { .. }) => format!(
                    "To restore anyway: kv-cli restore {folder} --force{cluster}\nTo import values as new writes: \
                     kv-cli export --backup {folder} | kv-cli import -{cluster}"
                ),
                error if error.retryable() || error.outcome_unknown() => format!(
                    "Merged {progress}. Check \
                    `kv-cli{cluster} status` for nodes that are down, then run the restore again."
                ),
                _ => format!("Merged {progress}. Fix the error, then run the restore again."),
            };
            CliError::Advised { error, advice }
        })
    }

    fn print(&self, manifest: &Manifest, keys: u64, progress: &Progress, output: &mut Output) {
        if output.is_json() {
            return output
                .json(&json!({ "folder": self.folder, "manifest": manifest, "keys": keys, "merged": !self.check }));
        }
        let done = if self.check { "verified" } else { "merged" };
        output.line(format_args!("{done}: {progress}"));
    }
}

/// Returns the time from which the backup's age is measured. A cluster has no deletes from before its creation, so that
/// time is used if it is later.
async fn held_ms(client: &Client, manifest: &Manifest) -> u64 {
    let get = TreeRequest::Get { path: CLUSTER.into(), sync: false };
    let made_ms = match client.tree(get).await {
        Ok(TreeAnswer::Node(node)) => {
            serde_json::from_slice::<ClusterRecord>(&node.data).ok().map(|record| record.made_ms)
        }
        // The creation time is unknown without the coordination service.
        _ => None,
    };
    manifest.taken_ms.max(made_ms.unwrap_or(0))
}

/// Bucket properties are not restored. Prints a command for each bucket whose properties differ from the backup's.
fn note_bucket_differences(
    present: &[(String, kv::core::bucket::Bucket)],
    manifest: &Manifest,
    connection: &ConnectOptions,
) {
    for (name, bucket) in &manifest.buckets {
        let now = present.iter().find(|(other, _)| other == name).map(|(_, bucket)| bucket.clone()).unwrap_or_default();
        let differing = properties(bucket).into_iter().zip(properties(&now)).filter(|(then, now)| then != now);
        let set: String = differing.map(|((property, value), _)| format!(" {property}={value}")).collect();
        if !set.is_empty() {
            let (name, cluster) = (quoted(name), connection.as_arguments(None));
            note(format_args!(
                "note: bucket {name} has different properties in the backup. To apply them:\n  kv-cli bucket set \
                 {name}{set}{cluster}"
            ));
        }
    }
}
