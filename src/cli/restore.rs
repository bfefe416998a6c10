//! `kv-cli restore`: merges a backup into a cluster.
//!
//! All checks come first. Then [`buckets`] applies the bucket properties, which decide how objects merge; [`metadata`]
//! restores znodes and users; and [`objects`] merges the keys. Every step is idempotent.

mod buckets;
mod bulk;
mod checks;
mod limits;
mod metadata;
mod objects;
mod propagation;
mod single_bucket;
mod size_limit;
mod znodes;

use std::path::PathBuf;

use clap::Args;
use kv_client::{Client, ClientError, Failure};
use kv_coordination::registry::{CLUSTER, ClusterRecord};
use kv_core::bucket::{BucketMap, Buckets};
use kv_core::compat::decode_buckets;
use serde::Serialize;
use serde_json::json;

use self::buckets::CurrentBuckets;
use self::single_bucket::BucketRestore;
use crate::backup::Manifest;
use crate::backup::codec::KeyOption;
use crate::backup::metadata::Metadata;
use crate::backup::stored::StoredBackup;
use crate::backup::tree::Tree;
use crate::connection::ConnectOptions;
use crate::evictions::EvictionCheck;
use crate::exit::{CliError, Exit};
use crate::in_flight::MAX_IN_FLIGHT;
use crate::interrupt::Interrupt;
use crate::name::Name;
use crate::options::path;
use crate::output::{Output, note};
use crate::progress::Progress;
use crate::text::{count, quoted};

const WHOLE_BACKUP_OPTIONS: [&str; 4] = ["check", "data_only", "overwrite_metadata", "force"];

const AFTER_HELP: &str = "\
Restores bucket properties, znodes and users, and then merges each key with the cluster's current data. The target can \
be the original cluster or a new one of any size. A restore is idempotent, so an interrupted one can be run again.

Later changes stay in effect: writes and deletes, `bucket set`, and changes to users and znodes. Users and znodes are \
restored only into a new cluster, and only once. A note lists what was left different from the backup.

Transactional buckets are the exception: they keep no record of deletes, so keys deleted since the backup return, such \
as finished jobs. Stop their applications first. The exit code is 2 if a bucket evicts keys during the restore, \
or if the backup is incomplete.

Nothing is restored if a bucket would discard the backup's siblings, or if the backup is older than the tombstone \
grace period (reap.grace, one day by default) and could resurrect deleted keys. A new cluster accepts a backup of any \
age.

--bucket instead copies one bucket as new writes, whatever the backup's age, and never replaces a key. That undoes a \
FLUSHDB. To recover values that were overwritten, import them:
  kv-cli export --backup monday --bucket carts --prefix ann | kv-cli import -

Examples:
  kv-cli restore monday
  kv-cli restore s3://backups/shop --key-file backup.key
  kv-cli restore monday --bucket db1 --into db9
  kv-cli restore monday --check            verify the backup without restoring it
  kv-cli restore monday --data-only        for a test cluster with its own users";

/// Merge a backup into the cluster
#[derive(Args, Debug)]
#[command(after_help = AFTER_HELP)]
pub struct Restore {
    /// A backup, or a series for its newest backup with all keys: a directory or s3://BUCKET/PREFIX
    #[arg(value_name = "PLACE", value_parser = path())]
    folder: PathBuf,
    #[command(flatten)]
    key: KeyOption,
    /// Copy only this bucket, as new writes into an empty bucket
    #[arg(long, conflicts_with_all = WHOLE_BACKUP_OPTIONS)]
    bucket: Option<Name>,
    /// The bucket that receives the keys [default: the same as --bucket]
    #[arg(long, value_name = "BUCKET", requires = "bucket", conflicts_with_all = WHOLE_BACKUP_OPTIONS)]
    into: Option<Name>,
    /// Allow that bucket to have keys, and leave them unchanged
    #[arg(long, requires = "bucket", conflicts_with_all = WHOLE_BACKUP_OPTIONS)]
    skip_existing: bool,
    /// Only verify that the whole backup is readable
    #[arg(long)]
    check: bool,
    /// Restore only keys, not bucket properties, users or znodes
    #[arg(long)]
    data_only: bool,
    /// Undo later changes to the backup's buckets, users and znodes, including revocations
    #[arg(long, conflicts_with_all = ["check", "data_only"])]
    overwrite_metadata: bool,
    /// Restore even if a last-write-wins bucket discards siblings
    #[arg(long, conflicts_with = "check")]
    drop_siblings: bool,
    /// Restore even if deleted keys could be resurrected
    #[arg(long, conflicts_with = "check")]
    force: bool,
    /// Maximum concurrent merges; reduced automatically when the cluster is slow
    #[arg(long, value_name = "KEYS", default_value_t = MAX_IN_FLIGHT)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=4096))]
    concurrency: u16,
}

/// What to do with metadata that differs from the backup's.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Policy {
    /// Only report it. The cluster already had the backup's metadata, so every difference is a later change.
    Keep,
    /// Add what is missing.
    Fill,
    Overwrite,
}

/// Names of buckets and users, and paths of znodes.
#[derive(Default, Serialize)]
struct Names {
    buckets: Vec<String>,
    users: Vec<String>,
    znodes: Vec<String>,
}

#[derive(Default)]
struct Report {
    restored: Names,
    /// Left different from the backup.
    kept: Names,
}

impl Restore {
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let backup = StoredBackup::open(&self.folder, &self.key.codec()?).await?;
        if let Some(source) = &self.bucket {
            let Restore { skip_existing, drop_siblings, concurrency, .. } = self;
            let target = self.into.as_ref().unwrap_or(source);
            let restore = BucketRestore { backup: &backup, source, target, skip_existing, drop_siblings, concurrency };
            return restore.run(&connection, output).await;
        }
        let (manifest, mut reader) = (&backup.manifest, backup.objects().await?);
        let metadata = if self.data_only { None } else { backup.metadata().await? };
        metadata.iter().for_each(Metadata::warn_if_incomplete);
        let client = if self.check { None } else { Some(connection.connect(None).await?) };
        let mut interrupt = Interrupt::listen()?;
        let advised = |error| self.advised(error, &connection.as_arguments(None));
        let (mut report, mut target) = (Report::default(), None);
        if let Some(client) = client {
            let held_ms = if self.force { None } else { Some(held_ms(&client, manifest).await) };
            let restored = self.restore_metadata(&client, &backup, metadata.as_ref(), held_ms, &mut interrupt).await;
            report = restored.map_err(advised)?;
            report.note_kept();
            let evictions = EvictionCheck::start(&client).await;
            target = Some(objects::Target { client, held_ms, concurrency: self.concurrency, evictions });
        }
        let mut progress = Progress::of_bytes(Some(manifest.bytes));
        let merged = objects::merge(&mut reader, &mut target, &mut progress, &mut interrupt).await;
        progress.end();
        let (keys, bytes) =
            merged.inspect_err(|_| note(format_args!("note: stopped after {progress}"))).map_err(advised)?;
        let is_intact = reader.damage().is_none();
        if output.is_json() {
            output.json(&json!({
                "folder": backup.directory().path.to_string_lossy(), "manifest": manifest, "keys": keys,
                "merged": !self.check, "intact": is_intact, "restored": report.restored, "kept": report.kept,
                "complete": manifest.is_complete(),
            }));
        } else {
            self.print(manifest, &report.restored, is_intact && manifest.is_complete(), &progress, output);
        }
        let evicted = match target {
            Some(mut target) => target.evictions.finish().await,
            None => None,
        };
        let Some(damage) = reader.damage() else {
            backup.check_complete(|gap| gap.affects_keys() || !self.data_only)?;
            return Ok(evicted.unwrap_or(Exit::Done));
        };
        let unreadable = manifest.bytes.saturating_sub(bytes);
        let lost = manifest.keys.saturating_sub(keys);
        let what = format!("{unreadable} bytes are unreadable and {lost} of {} keys are missing", manifest.keys);
        Err(CliError::file(&self.folder, format!("the backup is corrupt or truncated: {what}; {damage}")))
    }

    /// Runs the checks, then restores everything but the keys.
    async fn restore_metadata(
        &self,
        client: &Client,
        backup: &StoredBackup,
        metadata: Option<&Metadata>,
        held_ms: Option<u64>,
        interrupt: &mut Interrupt,
    ) -> Result<Report, CliError> {
        let (manifest, tree, mut report) = (&backup.manifest, Tree { client, sync: true }, Report::default());
        if manifest.keys > 0 {
            objects::check_age(client, held_ms).await?;
            interrupt.cancels(limits::check_names(client, backup)).await?;
        }
        let (cluster, current) = match read_target(tree).await {
            Ok(target) => target,
            // Keys can be restored without the coordination service.
            Err(error)
                if error.exit() == Exit::QuorumNotMet && (self.data_only || has_source_store(client, manifest)) =>
            {
                note(format_args!("note: restoring only keys: {error}"));
                self.check_buckets(backup, decode_buckets(&client.ring().buckets), interrupt).await?;
                return Ok(report);
            }
            Err(error) => return Err(error),
        };
        let policy = match self.overwrite_metadata {
            true => Policy::Overwrite,
            false if cluster.id == manifest.cluster_id => Policy::Keep,
            false => Policy::Fill,
        };
        let plan = match self.data_only {
            true => buckets::Plan::default(),
            false => current.plan(client, manifest, policy, interrupt).await?,
        };
        self.check_buckets(backup, current.after(&plan), interrupt).await?;
        plan.apply(client, &current, &mut report, interrupt).await?;
        match metadata {
            Some(metadata) => {
                metadata::restore(tree, cluster.id, manifest, metadata, policy, &mut report, interrupt).await?
            }
            None if self.data_only || policy == Policy::Keep => {}
            None => note("warning: this backup does not include users or znodes; recreate any that the cluster had"),
        }
        Ok(report)
    }

    async fn check_buckets(
        &self,
        backup: &StoredBackup,
        buckets: BucketMap,
        interrupt: &mut Interrupt,
    ) -> Result<(), CliError> {
        let buckets = &Buckets::resolve(buckets);
        checks::check_sizes(backup, buckets, interrupt).await?;
        checks::check_transactional(backup, buckets, interrupt).await?;
        if !self.drop_siblings {
            checks::check_siblings(backup, buckets, interrupt).await?;
        }
        for (name, before) in &backup.manifest.buckets {
            if before.transactions && !buckets.is_transactional(name.as_bytes()) {
                note(format_args!(
                    "warning: bucket {name} was transactional, but stays ordinary because it is not empty or keeps \
                     its current properties; see docs/concepts/transactions.md to move it"
                ));
            }
        }
        checks::warn_of_undone_deletes(backup, buckets, interrupt).await
    }

    /// `cluster` holds the connection options to repeat in suggested commands.
    fn advised(&self, error: CliError, cluster: &str) -> CliError {
        let error = match error {
            CliError::Client(error) if !error.is_denied() => error,
            other => return other,
        };
        let folder = quoted(self.folder.display().to_string()) + &self.key.as_argument();
        let advice = match &error {
            ClientError::Failure(Failure::Outdated { .. }) => format!(
                "To restore anyway: kv-cli restore {folder} --force{cluster}\nTo import values as new writes: kv-cli \
                 export --backup {folder} | kv-cli import -{cluster}"
            ),
            error if error.retryable() || error.outcome_unknown() => {
                format!("The restore is incomplete. Check `kv-cli{cluster} cluster status`, then run it again.")
            }
            _ => "The restore is incomplete. Fix the error, then run it again.".into(),
        };
        CliError::Advised { error, advice }
    }

    fn print(&self, manifest: &Manifest, restored: &Names, is_intact: bool, progress: &Progress, output: &mut Output) {
        let verb = match (self.check, is_intact) {
            (true, true) => "verified",
            (true, false) => "readable",
            (false, _) => "merged",
        };
        output.line(format_args!("{verb}: {progress}"));
        let [buckets, users, znodes] = [&restored.buckets, &restored.users, &restored.znodes].map(Vec::len);
        if self.check && !self.data_only {
            output.line(format_args!("metadata: {}", manifest.describe_metadata()));
        } else if buckets + users + znodes > 0 {
            let (buckets, users, znodes) = (count(buckets, "bucket"), count(users, "user"), count(znodes, "znode"));
            output.line(format_args!("restored: {buckets}, {users}, {znodes}"));
        }
    }
}

impl Report {
    fn note_kept(&self) {
        const NAMED_MAX: usize = 20;
        let Names { buckets, users, znodes } = &self.kept;
        let kinds = [("buckets", buckets), ("users", users), ("znodes", znodes)];
        for (kind, names) in kinds.iter().filter(|(_, names)| !names.is_empty()) {
            let (named, others) = names.split_at(names.len().min(NAMED_MAX));
            let more = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
            note(format_args!(
                "note: {kind} that differ from the backup and were not restored: {}{more}",
                named.join(", ")
            ));
        }
        if kinds.iter().any(|(_, names)| !names.is_empty()) {
            note("To undo these changes, including any revocations, restore with --overwrite-metadata.");
        }
    }
}

/// Every write of a restore is safe to repeat.
fn is_transient(error: &ClientError) -> bool {
    error.retryable() || error.outcome_unknown()
}

fn refusal(reason: String) -> CliError {
    CliError::Usage(format!("nothing was restored: {reason}"))
}

async fn read_target(tree: Tree<'_>) -> Result<(ClusterRecord, CurrentBuckets), CliError> {
    let cluster = tree.read::<ClusterRecord>(CLUSTER).await?.ok_or_else(CliError::unexpected_response)?.value;
    let buckets = CurrentBuckets::read(tree, cluster.replication).await?;
    Ok((cluster, buckets))
}

/// Recognizes the backup's own cluster without the coordination service.
fn has_source_store(client: &Client, manifest: &Manifest) -> bool {
    client.ring().ring.members().iter().any(|member| manifest.nodes.iter().any(|node| node.store == member.store))
}

/// Returns the time from which the backup's age is measured. A cluster has no deletes from before its creation, so that
/// time is used if it is later and the coordination service reports it.
async fn held_ms(client: &Client, manifest: &Manifest) -> u64 {
    let cluster = Tree { client, sync: false }.read::<ClusterRecord>(CLUSTER).await;
    manifest.taken_ms.max(cluster.ok().flatten().map_or(0, |cluster| cluster.value.made_ms))
}
