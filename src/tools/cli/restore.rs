//! `kv-cli restore`: merges a backup into a cluster, or copies one of its buckets.

mod checks;

use std::path::{Path, PathBuf};

use clap::Args;
use kv_admin::{EvictionCheck, Tree};
use kv_archive::recovery::Recovered;
use kv_backup::manifest::Manifest;
use kv_backup::metadata::Metadata;
use kv_backup::place::Place;
use kv_backup::restore::buckets::{self, read_target};
use kv_backup::restore::{Names, Policy, Report, indexes, limits, metadata, objects, refusal};
use kv_backup::stored::StoredBackup;
use kv_cli_runtime::{CliError, Exit, Interrupt, MAX_IN_FLIGHT, Name, Progress, count, is_transient, note, quoted};
use kv_client::{Client, ClientError, Failure};
use kv_coordination::registry::{CLUSTER, ClusterRecord};
use kv_core::compat::decode_buckets;
use kv_import::bucket_restore::{BucketRestore, Totals};
use kv_import::scheduler::Scheduler;
use kv_import::tally::Tally;
use kv_import::writer::WriteOptions;
use serde_json::json;

use self::checks::check_buckets;
use crate::connection::ConnectOptions;
use crate::databases::note_if_mistaken;
use crate::options::{KeyOption, TimeOptions, name, path};
use crate::output::Output;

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

--at and --before-flush read the archive that `kv-cli backup --follow` has written. They first replay it in a \
temporary directory, which needs about three times the size of the data; TMPDIR selects it.

Examples:
  kv-cli restore monday
  kv-cli restore shop --before-flush       undo the last FLUSHDB or FLUSHALL
  kv-cli restore shop --at '10m ago' --bucket db1 --into db9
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
    #[command(flatten)]
    time: TimeOptions,
    /// Copy only this bucket, as new writes into an empty bucket
    #[arg(long, conflicts_with_all = &WHOLE_BACKUP_OPTIONS[1..], value_parser = name())]
    bucket: Option<Name>,
    /// The bucket that receives the keys [default: the same as --bucket]
    #[arg(long, value_name = "BUCKET", requires = "bucket", conflicts_with_all = WHOLE_BACKUP_OPTIONS)]
    #[arg(value_parser = name())]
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

impl Restore {
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        if self.check && self.bucket.is_some() && !self.time.is_set() {
            return Err(CliError::Usage(
                "--check cannot be used with --bucket, except with --at or --before-flush".into(),
            ));
        }
        let Some(recovered) = self.time.recover(&self.folder, &self.key, self.bucket.as_ref()).await? else {
            let backup = StoredBackup::open(&self.folder, &self.key.codec()?).await?;
            note_archive(&self.folder).await;
            return self.restore(&backup, None, connection, output).await;
        };
        let exit = self.restore(&recovered.backup, Some(&recovered), connection, output).await?;
        if self.check && !recovered.damage.is_empty() {
            return Err(CliError::file(&self.folder, "this state is intact, but other files of the archive are not"));
        }
        Ok(exit)
    }

    async fn restore(
        &self,
        backup: &StoredBackup,
        recovered: Option<&Recovered>,
        connection: ConnectOptions,
        output: &mut Output,
    ) -> Result<Exit, CliError> {
        let at_ms = recovered.map(|recovered| recovered.time_ms);
        if let Some(source) = self.bucket.as_ref().filter(|_| !self.check) {
            return self.restore_bucket(backup, at_ms, source, &connection, output).await;
        }
        let manifest = &backup.manifest;
        let mut reader = backup.objects().await?;
        let metadata = if self.data_only { None } else { backup.metadata().await? };
        metadata.iter().for_each(Metadata::warn_if_incomplete);
        let client = if self.check { None } else { Some(connection.connect(None).await?) };
        let mut interrupt = Interrupt::listen()?;
        let advised = |error| self.advised(error, &self.time.as_arguments(recovered), &connection.as_arguments(None));
        let mut report = Report::default();
        let mut target = None;
        if let Some(client) = client {
            let held_ms = if self.force { None } else { Some(held_ms(&client, manifest).await) };
            let restored = self.restore_metadata(&client, backup, metadata.as_ref(), held_ms, &mut interrupt).await;
            report = restored.map_err(advised)?;
            note_kept(&report.kept);
            let evictions = EvictionCheck::start(&client).await;
            target = Some(objects::Target {
                client,
                held_ms,
                concurrency: self.concurrency,
                evictions,
                existing: Default::default(),
            });
        }
        let mut progress = Progress::of_bytes(Some(manifest.bytes));
        let merged = objects::merge(&mut reader, &mut target, &mut progress, &mut interrupt).await;
        progress.end();
        let (keys, bytes) =
            merged.inspect_err(|_| note(format_args!("note: stopped after {progress}"))).map_err(advised)?;
        // Missing keys matter more than a missing index, so the checks of the keys come first.
        let mut indexed = Ok(());
        if let Some((target, metadata)) = target.as_ref().zip(metadata) {
            for (bucket, definitions) in &metadata.indexes {
                let restore = indexes::restore(&target.client, bucket, definitions, self.overwrite_metadata);
                match interrupt.cancels(restore).await {
                    Ok(names) => report.restored.indexes.extend(names),
                    Err(error @ CliError::Interrupted(_)) => return Err(advised(error)),
                    Err(error) => indexed = indexed.and(Err(advised(error))),
                }
            }
        }
        let is_complete = manifest.is_complete() && indexed.is_ok();
        let is_intact = reader.damage().is_none();
        let unchanged_keys = target.as_ref().map_or(0, |target| target.existing.count());
        if output.is_json() {
            output.json(&json!({
                "folder": backup.path.to_string_lossy(), "manifest": manifest, "keys": keys,
                "merged": !self.check, "intact": is_intact, "restored": report.restored, "kept": report.kept,
                "complete": is_complete, "unchanged_keys": unchanged_keys, "at_ms": at_ms,
            }));
        } else {
            self.print(manifest, &report.restored, is_intact && is_complete, &progress, output);
            if unchanged_keys > 0 {
                output.line(format_args!(
                    "left unchanged: {} that a transactional bucket already had. To replace them, restore into an \
                     empty bucket",
                    count(unchanged_keys, "key")
                ));
            }
        }
        let evicted = match target {
            Some(mut target) => target.evictions.finish().await,
            None => None,
        };
        let Some(damage) = reader.damage() else {
            backup.check_complete(|gap| gap.affects_keys() || !self.data_only)?;
            return indexed.map(|()| evicted.unwrap_or(Exit::Done));
        };
        let unreadable = manifest.bytes.saturating_sub(bytes);
        let lost = manifest.keys.saturating_sub(keys);
        let what = format!("{unreadable} bytes are unreadable and {lost} of {} keys are missing", manifest.keys);
        Err(CliError::file(&self.folder, format!("the backup is corrupt or truncated: {what}; {damage}")))
    }

    async fn restore_bucket(
        &self,
        backup: &StoredBackup,
        at_ms: Option<u64>,
        source: &Name,
        connection: &ConnectOptions,
        output: &mut Output,
    ) -> Result<Exit, CliError> {
        let Restore { skip_existing, drop_siblings, .. } = *self;
        let target = self.into.as_ref().unwrap_or(source);
        let restore = BucketRestore { backup, source, target, skip_existing, drop_siblings };
        let client = connection.connect(None).await?;
        let was_database = backup.manifest.database_zero().database_of(source.as_ref()).is_some();
        if self.into.is_some() {
            note_if_mistaken(&client, self.into.as_ref()).await;
        } else if was_database {
            let zero = kv_admin::buckets::database_zero(&client).await?;
            if zero.database_of(source.as_ref()).is_none() {
                return Err(refusal(format!(
                    "the bucket {source} is Redis database 0 in the backup, but not in this cluster.\nAdd --into {} \
                     for Redis clients, or --into {source} to keep the name.",
                    zero.bucket()
                )));
            }
        }
        let mut interrupt = Interrupt::listen()?;
        let (settings, keys) = restore.prepare(&client, &mut interrupt).await?;
        // A new client knows the new bucket properties.
        let client = crate::import::connect(connection).await?;
        let options = WriteOptions { skip_existing: true, uses_commands: true, ..WriteOptions::default() };
        let mut scheduler = Scheduler::new(client, options, self.concurrency).await;
        let Totals { tally, refused } = restore.run(&settings, keys, &mut scheduler, &mut interrupt).await?;
        let mut indexed = Ok(());
        if backup.manifest.metadata.as_ref().is_some_and(|summary| summary.indexes.is_some())
            && let Some(metadata) = backup.metadata().await?
            && let Some(definitions) = metadata.indexes.get(&*String::from_utf8_lossy(source.as_ref()))
        {
            let bucket = String::from_utf8_lossy(target.as_ref());
            indexed = indexes::restore(&scheduler.client, &bucket, definitions, false).await.map(drop);
        }
        let Tally { keys: restored, existing, expired, .. } = tally;
        let buckets = &backup.manifest.buckets;
        let complete = refused.finish().and(backup.check_complete(|gap| gap.affects_bucket(source.as_ref(), buckets)));
        let complete = complete.and(indexed);
        if output.is_json() {
            output.json(&json!({
                "folder": backup.path.to_string_lossy(), "bucket": source.as_json(),
                "into": target.as_json(), "keys": restored, "skipped": existing, "expired": expired,
                "complete": complete.is_ok(), "at_ms": at_ms,
            }));
        } else {
            let skipped = if existing > 0 { format!(", {existing} already present") } else { String::new() };
            output.line(format_args!("restored {} into bucket {target}{skipped}", count(restored, "key")));
        }
        let evicted = scheduler.evictions.finish().await;
        complete.map(|()| evicted.unwrap_or(Exit::Done))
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
        let manifest = &backup.manifest;
        let tree = Tree { client, sync: true };
        let mut report = Report::default();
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
                check_buckets(backup, decode_buckets(&client.ring().buckets), self.drop_siblings, interrupt).await?;
                return Ok(report);
            }
            Err(error) => return Err(error),
        };
        let policy = match self.overwrite_metadata {
            true => Policy::Overwrite,
            false if cluster.id == manifest.cluster_id => Policy::Keep,
            false => Policy::Fill,
        };
        if let Some(metadata) = metadata {
            metadata::check(client, metadata, policy).await?;
        }
        let mut plan = buckets::Plan::default();
        if !self.data_only {
            plan = current.plan(client, backup, policy, interrupt).await?;
        } else if policy != Policy::Keep {
            current.plan_database_zero(&mut plan, client, backup, interrupt).await?;
        }
        check_buckets(backup, current.after(&plan), self.drop_siblings, interrupt).await?;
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

    /// `time` and `cluster` hold the options to repeat in suggested commands.
    fn advised(&self, error: CliError, time: &str, cluster: &str) -> CliError {
        let error = match error {
            CliError::Client(error) if !error.is_denied() => error,
            other => return other,
        };
        let folder = quoted(self.folder.display().to_string()) + &self.key.as_argument() + time;
        let advice = match &error {
            ClientError::Failure(Failure::Outdated { .. }) => format!(
                "To restore anyway: kv-cli restore {folder} --force{cluster}\nTo import values as new writes: kv-cli \
                 export --backup {folder} | kv-cli import -{cluster}"
            ),
            error if is_transient(error) => {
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
            let counts = [count(buckets, "bucket"), count(users, "user"), count(znodes, "znode")];
            output.line(format_args!("restored: {}", counts.join(", ")));
        }
        if !restored.indexes.is_empty() {
            output.line(format_args!("restored: {}", count(restored.indexes.len(), "index definition")));
        }
    }
}

async fn note_archive(path: &Path) {
    if let Ok(place) = Place::open(path)
        && place.list().await.is_ok_and(|listing| listing.directories.contains(kv_archive::format::DIRECTORY))
    {
        note("note: this place also has an archive, which may have later writes; --at latest restores those");
    }
}

fn note_kept(Names { buckets, users, znodes, .. }: &Names) {
    const NAMED_MAX: usize = 20;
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
