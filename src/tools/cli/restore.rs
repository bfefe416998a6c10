//! `kv-cli restore`: merges a backup into a cluster, rewinds the cluster to it, or copies one of its buckets.

mod checks;
mod merge;
mod metadata;
mod replace;
mod undo;

use std::path::{Path, PathBuf};

use clap::Args;
use kv_archive::recovery::Recovered;
use kv_backup::place::Place;
use kv_backup::restore::{Names, indexes, refusal};
use kv_backup::stored::StoredBackup;
use kv_cli_runtime::{CliError, Exit, Interrupt, MAX_IN_FLIGHT, Name, count, is_transient, note, quoted};
use kv_client::{ClientError, Failure};
use kv_import::bucket_restore::{BucketRestore, Totals};
use kv_import::rewind::Keys;
use kv_import::scheduler::Scheduler;
use kv_import::tally::Tally;
use kv_import::writer::WriteOptions;
use serde_json::json;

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
as finished jobs. Stop their applications first. If they have other values under the backup's keys, the restore needs \
--replace or --skip-existing. The exit code is 2 if a bucket evicts keys meanwhile, or if the backup is incomplete.

Nothing is restored if a bucket would discard the backup's siblings, or if the backup is older than the tombstone \
grace period (reap.grace, one day by default) and could resurrect deleted keys. A new cluster accepts a backup of any \
age.

--replace instead makes the keys equal to the backup, whatever its age: it changes, restores and deletes only those \
that differ, after showing them and asking. --bucket and --prefix narrow it. If an application writes one of those \
keys after the comparison, it is left alone, and the exit code is 2.

Without --replace, --bucket copies one bucket as new writes, whatever the backup's age, and never replaces a key.

--at and --before-flush read the archive that `kv-cli backup --follow` has written. They first replay it in a \
temporary directory, which needs about three times the size of the data; TMPDIR selects it.

Examples:
  kv-cli restore monday
  kv-cli restore shop --before-flush --replace    undo the last FLUSHDB or FLUSHALL
  kv-cli restore shop --at 14:05 --replace --bucket db0 --prefix cart:
  kv-cli restore monday --replace --dry-run       list the keys that differ
  kv-cli restore shop --at '10m ago' --bucket db1 --into db9
  kv-cli restore s3://backups/shop --key-file backup.key
  kv-cli restore monday --bucket db1 --into db9
  kv-cli restore monday --check                   verify the backup without restoring it
  kv-cli restore monday --data-only               for a test cluster with its own users";

/// Merge a backup into the cluster, or rewind the cluster to it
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
    /// Make the keys equal to the backup: change, restore and delete those that differ
    #[arg(long, conflicts_with_all = ["check", "skip_existing", "force"])]
    replace: bool,
    /// With --replace, only the keys with this prefix
    #[arg(long, requires = "replace", conflicts_with_all = WHOLE_BACKUP_OPTIONS, value_parser = name())]
    #[arg(conflicts_with = "skip_existing")]
    prefix: Option<Name>,
    /// With --replace, list the keys that differ and write nothing
    #[arg(long, requires = "replace", conflicts_with_all = ["check", "skip_existing", "force"])]
    dry_run: bool,
    /// With --replace, do not ask for confirmation
    #[arg(long, short, requires = "replace")]
    yes: bool,
    /// Only this bucket; without --replace, copy it as new writes into an empty bucket
    #[arg(long, conflicts_with_all = &WHOLE_BACKUP_OPTIONS[1..], value_parser = name())]
    bucket: Option<Name>,
    /// The bucket that receives the keys [default: the same as --bucket]
    #[arg(long, value_name = "BUCKET", requires = "bucket", conflicts_with_all = WHOLE_BACKUP_OPTIONS)]
    #[arg(value_parser = name())]
    into: Option<Name>,
    /// Keep the values that a transactional bucket, or the target of --bucket, already has
    #[arg(long, conflicts_with = "check")]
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
    /// Maximum concurrent writes; reduced automatically when the cluster is slow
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
        let result = match &self.bucket {
            _ if self.replace => Box::pin(self.replace(backup, recovered, &connection, output)).await,
            Some(source) if !self.check => {
                let at_ms = recovered.map(|recovered| recovered.time_ms);
                self.restore_bucket(backup, at_ms, source, &connection, output).await
            }
            _ => self.merge(backup, recovered, &connection, output).await,
        };
        // The same command could read a later state, such as the one that the operator wants to undo.
        let source = match recovered {
            Some(_) if !self.time.is_fixed() => self.place_arguments() + &self.time.as_arguments(recovered),
            None if backup.path != self.folder => quoted(backup.path.display().to_string()),
            _ => return result,
        };
        match result {
            Err(CliError::Interrupted(exit)) => {
                note(format_args!("error: interrupted; to read the same state, run it again with: {source}"));
                Ok(exit)
            }
            Err(error) if !self.check => {
                note(format_args!("note: if you repeat the restore, select the same state with: {source}"));
                Err(error)
            }
            result => result,
        }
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
        let Totals { tally, refused, conflicts } = restore.run(&settings, keys, &mut scheduler, &mut interrupt).await?;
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
        let complete = check_conflicts(&conflicts).and(complete).and(indexed);
        if output.is_json() {
            output.json(&json!({
                "folder": backup.path.to_string_lossy(), "bucket": source.as_json(),
                "into": target.as_json(), "keys": restored, "skipped": existing, "expired": expired,
                "complete": complete.is_ok(), "at_ms": at_ms,
            }));
        } else {
            let skipped = if existing > 0 { format!(", {existing} already present") } else { String::new() };
            output.line(format_args!("restored {} into bucket {target}{skipped}", count(restored, "key")));
            print_expired(expired, output);
        }
        let evicted = scheduler.evictions.finish().await;
        complete.map(|()| evicted.unwrap_or(Exit::Done))
    }

    fn place_arguments(&self) -> String {
        quoted(self.folder.display().to_string()) + &self.key.as_argument()
    }

    /// `time` and `cluster` hold the options to repeat in suggested commands.
    fn advised(&self, error: CliError, time: &str, cluster: &str) -> CliError {
        let error = match error {
            CliError::Client(error) if !error.is_denied() => error,
            other => return other,
        };
        let folder = self.place_arguments() + time;
        let advice = match &error {
            ClientError::Failure(Failure::Outdated { .. }) => format!(
                "To restore anyway: kv-cli restore {folder} --force{cluster}\nTo import values as new writes: kv-cli \
                 export --backup {folder} | kv-cli import -{cluster}\nTo discard all later changes, add --replace."
            ),
            error if is_transient(error) => {
                format!("The restore is incomplete. Check `kv-cli{cluster} cluster status`, then run it again.")
            }
            _ => "The restore is incomplete. Fix the error, then run it again.".into(),
        };
        CliError::Advised { error, advice }
    }
}

async fn note_archive(path: &Path) {
    if let Ok(place) = Place::open(path)
        && place.list().await.is_ok_and(|listing| listing.directories.contains(kv_archive::format::DIRECTORY))
    {
        note("note: this place also has an archive, which may have later writes; --at latest restores those");
    }
}

fn check_conflicts(conflicts: &Keys) -> Result<(), CliError> {
    if conflicts.count == 0 {
        return Ok(());
    }
    Err(CliError::Usage(format!(
        "the restore is incomplete: it left {} unchanged that others wrote meanwhile: {conflicts}\nTo replace those \
         values, stop the applications that write them, and repeat the restore with --replace.",
        count(conflicts.count, "key")
    )))
}

fn print_restored(restored: &Names, output: &mut Output) {
    let [buckets, users, znodes] = [&restored.buckets, &restored.users, &restored.znodes].map(Vec::len);
    if buckets + users + znodes > 0 {
        let counts = [count(buckets, "bucket"), count(users, "user"), count(znodes, "znode")];
        output.line(format_args!("restored: {}", counts.join(", ")));
    }
    if !restored.indexes.is_empty() {
        output.line(format_args!("restored: {}", count(restored.indexes.len(), "index definition")));
    }
}

fn print_expired(keys: u64, output: &mut Output) {
    if keys > 0 {
        output.line(format_args!(
            "not restored: {} that expired; `kv-cli export --backup` shows them as JSON",
            count(keys, "key")
        ));
    }
}
