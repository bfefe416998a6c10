//! Merges a whole backup into a cluster, or only verifies it.

use kv_admin::buckets::is_empty;
use kv_admin::{EvictionCheck, Tree};
use kv_archive::recovery::Recovered;
use kv_backup::manifest::Manifest;
use kv_backup::metadata::Metadata;
use kv_backup::restore::{Report, limits, objects, refusal};
use kv_backup::stored::StoredBackup;
use kv_cli_runtime::{CliError, Exit, Interrupt, Progress, count, note};
use kv_client::Client;
use kv_coordination::registry::{CLUSTER, ClusterRecord};
use kv_import::rewind::{Comparison, Keys, Selection};
use serde_json::json;

use super::Restore;
use super::checks::check_buckets;
use super::metadata::{MetadataPlan, restore_indexes};
use crate::connection::ConnectOptions;
use crate::output::Output;

const CONFLICT_ADVICE: &str = "Add --replace to make the keys equal to the backup, which also deletes those that were \
                               added since. Or add --skip-existing to keep these values and restore the missing keys.";

/// The backup's keys that the cluster's transactional buckets have.
#[derive(Default)]
struct ExistingKeys {
    equal: u64,
    different: Keys,
}

impl Restore {
    pub(super) async fn merge(
        &self,
        backup: &StoredBackup,
        recovered: Option<&Recovered>,
        connection: &ConnectOptions,
        output: &mut Output,
    ) -> Result<Exit, CliError> {
        let manifest = &backup.manifest;
        let mut reader = backup.objects().await?;
        let metadata = if self.data_only { None } else { backup.metadata().await? };
        metadata.iter().for_each(Metadata::warn_if_incomplete);
        let client = if self.check { None } else { Some(connection.connect(None).await?) };
        let mut interrupt = Interrupt::listen()?;
        let advised = |error| self.advised(error, &self.time.as_arguments(recovered), &connection.as_arguments(None));
        let mut report = Report::default();
        let mut equal_keys = 0;
        let mut target = None;
        if let Some(client) = client {
            let held_ms = if self.force { None } else { Some(held_ms(&client, manifest).await) };
            let prepared = self.prepare_merge(&client, backup, metadata.as_ref(), held_ms, &mut interrupt).await;
            (report, equal_keys) = prepared.map_err(advised)?;
            let evictions = EvictionCheck::start(&client).await;
            let concurrency = self.concurrency;
            target = Some(objects::Target { client, held_ms, concurrency, evictions, existing: 0, expired: 0 });
        }
        let mut progress = Progress::of_bytes(Some(manifest.bytes));
        let merged = objects::merge(&mut reader, &mut target, &mut progress, &mut interrupt).await;
        progress.end();
        let (keys_read, bytes) =
            merged.inspect_err(|_| note(format_args!("note: stopped after {progress}"))).map_err(advised)?;
        let unchanged_keys = target.as_ref().map_or(0, |target| target.existing);
        let expired_keys = target.as_ref().map_or(0, |target| target.expired);
        progress.discount_keys(unchanged_keys + expired_keys);
        let mut finished = Ok(());
        if let Some(objects::Target { client, .. }) = &target {
            let definitions = metadata.iter().flat_map(|metadata| &metadata.indexes);
            finished = restore_indexes(client, definitions, self.overwrite_metadata, &mut report, &mut interrupt).await;
            if !self.skip_existing && unchanged_keys != equal_keys {
                finished = check_no_new_conflicts(client, backup, &mut interrupt).await.and(finished);
            }
        }
        let finished = finished.map_err(advised);
        let is_complete = manifest.is_complete() && finished.is_ok();
        let is_intact = reader.damage().is_none();
        if output.is_json() {
            output.json(&json!({
                "folder": backup.path.to_string_lossy(), "manifest": manifest, "keys": progress.keys(),
                "merged": !self.check, "intact": is_intact, "restored": report.restored, "kept": report.kept,
                "complete": is_complete, "unchanged_keys": unchanged_keys, "expired": expired_keys,
                "at_ms": recovered.map(|recovered| recovered.time_ms),
            }));
        } else {
            let verb = match (self.check, is_intact && is_complete) {
                (true, true) => "verified",
                (true, false) => "readable",
                (false, _) => "merged",
            };
            output.line(format_args!("{verb}: {progress}"));
            if self.check && !self.data_only {
                output.line(format_args!("metadata: {}", manifest.describe_metadata()));
            }
            super::print_restored(&report.restored, output);
            if unchanged_keys > 0 {
                let keys = count(unchanged_keys, "key");
                output.line(format_args!("left unchanged: {keys} that a transactional bucket already had"));
            }
            super::print_expired(expired_keys, output);
        }
        let evicted = match target {
            Some(mut target) => target.evictions.finish().await,
            None => None,
        };
        // Missing keys matter more than a missing index, so the checks of the backup come first.
        let Some(damage) = reader.damage() else {
            backup.check_complete(|gap| gap.affects_keys() || !self.data_only)?;
            return finished.map(|()| evicted.unwrap_or(Exit::Done));
        };
        let unreadable = manifest.bytes.saturating_sub(bytes);
        let lost = manifest.keys.saturating_sub(keys_read);
        let what = format!("{unreadable} bytes are unreadable and {lost} of {} keys are missing", manifest.keys);
        Err(CliError::file(&self.folder, format!("the backup is corrupt or truncated: {what}; {damage}")))
    }

    /// Runs the checks, then restores everything but the keys. Also returns [`ExistingKeys::equal`].
    async fn prepare_merge(
        &self,
        client: &Client,
        backup: &StoredBackup,
        metadata: Option<&Metadata>,
        held_ms: Option<u64>,
        interrupt: &mut Interrupt,
    ) -> Result<(Report, u64), CliError> {
        let mut existing = ExistingKeys::default();
        if backup.manifest.keys > 0 {
            objects::check_age(client, held_ms).await?;
            interrupt.cancels(limits::check_names(client, backup)).await?;
        }
        let plan = MetadataPlan::of_cluster(self, client, backup, metadata, interrupt).await?;
        if backup.manifest.keys > 0 && !self.skip_existing {
            existing = find_existing(client, backup, interrupt).await?;
        }
        if existing.different.count > 0 {
            return Err(refusal(format!("{}\n{CONFLICT_ADVICE}", describe_conflicts(&existing.different))));
        }
        check_buckets(backup, plan.buckets(), self.drop_siblings, interrupt).await?;
        Ok((plan.apply(client, backup, interrupt).await?, existing.equal))
    }
}

/// A transactional bucket cannot keep both values of a key, as an ordinary one does.
async fn find_existing(
    client: &Client,
    backup: &StoredBackup,
    interrupt: &mut Interrupt,
) -> Result<ExistingKeys, CliError> {
    let mut buckets = vec![];
    for (name, _) in client.ring().buckets.iter().filter(|(_, bucket)| bucket.transactions) {
        // A bucket that is down must not delay the others. If it gets keys, the merge counts those that it had.
        match interrupt.cancels(is_empty(client, name.as_bytes())).await {
            Ok(false) => buckets.push(name.clone().into()),
            Err(error) if error.exit() == Exit::Denied => buckets.push(name.clone().into()),
            Err(error @ CliError::Interrupted(_)) => return Err(error),
            Ok(true) | Err(_) => {}
        }
    }
    if buckets.is_empty() {
        return Ok(ExistingKeys::default());
    }
    let selection = Selection { buckets: Some(buckets.into_iter().collect()), ..Selection::default() };
    let mut comparison = Comparison::start(client, backup, &selection).await?;
    let different = interrupt.cancels(comparison.conflicts()).await;
    comparison.close().await;
    Ok(ExistingKeys { different: different?, equal: comparison.equal })
}

/// An application may have created keys between the first check and their merges.
async fn check_no_new_conflicts(
    client: &Client,
    backup: &StoredBackup,
    interrupt: &mut Interrupt,
) -> Result<(), CliError> {
    let ExistingKeys { different, .. } = find_existing(client, backup, interrupt).await?;
    if different.count == 0 {
        return Ok(());
    }
    let conflicts = describe_conflicts(&different);
    Err(CliError::Usage(format!("others wrote during the restore, and now {conflicts}\n{CONFLICT_ADVICE}")))
}

fn describe_conflicts(keys: &Keys) -> String {
    format!("transactional buckets have other values under {} of the backup: {keys}", count(keys.count, "key"))
}

/// Returns the time from which the backup's age is measured. A cluster has no deletes from before its creation, so that
/// time is used if it is later and the coordination service reports it.
async fn held_ms(client: &Client, manifest: &Manifest) -> u64 {
    let cluster = Tree { client, sync: false }.read::<ClusterRecord>(CLUSTER).await;
    manifest.taken_ms.max(cluster.ok().flatten().map_or(0, |cluster| cluster.value.made_ms))
}
