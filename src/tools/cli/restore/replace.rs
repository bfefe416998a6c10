//! `kv-cli restore --replace`: makes the cluster's keys equal to those of a backup.

use std::thread;

use kv_admin::{EvictionCheck, Tree};
use kv_archive::recovery::Recovered;
use kv_archive::time::format_ms;
use kv_backup::gap::describe_gaps;
use kv_backup::restore::refusal;
use kv_backup::stored::StoredBackup;
use kv_cli_runtime::{CliError, Exit, Interrupt, Name, count, note};
use kv_client::Client;
use kv_coordination::registry::{CLUSTER, ClusterRecord};
use kv_core::bucket::Buckets;
use kv_core::database::DatabaseZero;
use kv_core::key::Key;
use kv_import::rewind::{Action, Plan, Selection, Target, Written};
use serde_json::json;
use tokio::sync::oneshot;

use super::metadata::{MetadataPlan, restore_indexes};
use super::undo::Undo;
use super::{Restore, check_conflicts};
use crate::confirm::confirmed;
use crate::connection::ConnectOptions;
use crate::databases::note_if_mistaken;
use crate::output::Output;

/// The summary has a line for each bucket and action.
const SUMMARY_LINES_MAX: usize = 30;

impl Restore {
    pub(super) async fn replace(
        &self,
        backup: &StoredBackup,
        recovered: Option<&Recovered>,
        connection: &ConnectOptions,
        output: &mut Output,
    ) -> Result<Exit, CliError> {
        let selection = self.selection(recovered)?;
        let client = connection.connect(None).await?;
        note_if_mistaken(&client, self.bucket.as_ref()).await;
        check_describes(backup, &selection, recovered.is_some(), &client)?;
        note_if_foreign(backup, &client).await;
        let mut interrupt = Interrupt::listen()?;
        let metadata = if self.data_only { None } else { backup.metadata().await? };
        let is_whole = self.bucket.is_none() && self.prefix.is_none() && !self.time.before_flush;
        let metadata_plan = match is_whole {
            true => MetadataPlan::of_cluster(self, &client, backup, metadata.as_ref(), &mut interrupt).await?,
            false => MetadataPlan::of_missing_buckets(&client, backup, &selection, &mut interrupt).await?,
        };
        let buckets = Buckets::resolve(metadata_plan.buckets());
        self.check_database_zero(backup, &selection, buckets.database_zero())?;
        let target = Target { client: &client, buckets, drop_siblings: self.drop_siblings };
        let mut plan = Plan::prepare(backup, &selection, target, &mut interrupt).await?;
        self.check_selects_keys(&plan)?;
        if self.dry_run {
            return list(&mut plan, output).map(|()| Exit::Done);
        }
        let has_writes = plan.count(None) > 0;
        if !output.is_json() {
            summarize(&plan, output);
        }
        output.flush()?;
        let undo = Undo::find(self, &client, &plan).await;
        undo.warn();
        if has_writes && !self.yes && !interrupt.cancels(ask(output.is_json())).await? {
            note("nothing was restored");
            return Ok(Exit::Usage);
        }

        let undo_ms = undo.choose_time_ms(plan.clock).await;
        if has_writes {
            note(format_args!("note: the state before the first write is that of {}", format_ms(undo_ms)));
            undo.print_commands(undo_ms, self.prefix.as_ref(), connection);
        }
        let advised = |error| self.advised(error, &self.time.as_arguments(recovered), &connection.as_arguments(None));
        let mut report = metadata_plan.apply(&client, backup, &mut interrupt).await.map_err(advised)?;
        // A new client knows the new bucket properties.
        let client = crate::import::connect(connection).await?;
        let mut evictions = EvictionCheck::start(&client).await;
        plan.growing_buckets().into_iter().for_each(|bucket| evictions.on_write(bucket));
        let written = plan.write(&client, self.concurrency, &mut interrupt).await.map_err(advised)?;
        // An index covers more than a prefix.
        let has_indexes = |bucket: &str| selection.prefix.is_empty() && selection.has_bucket(bucket.as_bytes());
        let definitions = metadata.iter().flat_map(|it| &it.indexes).filter(|(bucket, _)| has_indexes(bucket));
        let indexed = restore_indexes(&client, definitions, self.overwrite_metadata, &mut report, &mut interrupt).await;
        let evicted = evictions.finish().await;
        let complete = check_conflicts(&written.conflicts).and(written.refused.finish()).and(indexed.map_err(advised));
        let complete = complete.and(backup.check_complete(|gap| !gap.affects_keys() && is_whole && !self.data_only));
        let Written { changed, restored, deleted, conflicts, .. } = written;
        if output.is_json() {
            output.json(&json!({
                "folder": backup.path.to_string_lossy(), "at_ms": recovered.map(|it| it.time_ms), "undo_ms": undo_ms,
                "changed": changed, "restored": restored, "deleted": deleted, "equal": plan.equal,
                "expired": plan.expired, "conflicts": conflicts.count,
                "complete": complete.is_ok() && evicted.is_none(),
            }));
        } else {
            if has_writes {
                output.line(format_args!("changed {}, restored {restored}, deleted {deleted}", count(changed, "key")));
            }
            super::print_restored(&report.restored, output);
        }
        complete.map(|()| evicted.unwrap_or(Exit::Done))
    }

    fn selection(&self, recovered: Option<&Recovered>) -> Result<Selection, CliError> {
        if self.into.is_some() && self.into != self.bucket {
            return Err(CliError::Usage(
                "--replace works in place; --into must name the same bucket as --bucket".into(),
            ));
        }
        let recovered = recovered.and_then(|recovered| recovered.buckets.clone());
        let recovered = recovered.map(|buckets| buckets.into_iter().map(Into::into).collect());
        let buckets = self.bucket.clone().map(|bucket| [bucket.into()].into()).or(recovered);
        Ok(Selection { buckets, prefix: self.prefix.clone().map_or_default(Into::into) })
    }

    /// Redis clients would find neither the restored keys nor their own.
    fn check_database_zero(
        &self,
        backup: &StoredBackup,
        selection: &Selection,
        own: DatabaseZero,
    ) -> Result<(), CliError> {
        let own = own.bucket();
        let stored = backup.manifest.database_zero().bucket();
        let is_selected = [own, stored].iter().any(|bucket| selection.has_bucket(bucket.as_bytes()));
        if own == stored || !is_selected || self.into.is_some() {
            return Ok(());
        }
        Err(refusal(format!(
            "Redis database 0 is the bucket {stored} in the backup, but {own} in this cluster.\nTo get it back, empty \
             database 0 and restore with --bucket {stored} --into {own}, without --replace. To rewind the bucket \
             {stored} itself, use --replace --bucket {stored} --into {stored}."
        )))
    }

    /// Buckets need not be created, so only an empty result reveals a mistyped name or prefix.
    fn check_selects_keys(&self, plan: &Plan) -> Result<(), CliError> {
        if plan.count(None) + plan.equal + plan.expired > 0 || self.bucket.is_none() && self.prefix.is_none() {
            return Ok(());
        }
        Err(refusal("neither the backup nor the cluster has such keys. Check --bucket and --prefix.".into()))
    }
}

/// A key is deleted because the backup lacks it, which needs evidence that the backup has all keys.
fn check_describes(
    backup: &StoredBackup,
    selection: &Selection,
    is_replayed: bool,
    client: &Client,
) -> Result<(), CliError> {
    let manifest = &backup.manifest;
    let gaps = manifest.gaps.iter().filter(|gap| selection.is_affected_by(gap, &manifest.buckets));
    if let Some(gaps) = describe_gaps(gaps) {
        let (source, advice) = match is_replayed {
            true => ("the state from the archive", "Rewind each transactional bucket with --bucket"),
            false => ("the backup", "Choose other buckets with --bucket, or another backup"),
        };
        return Err(refusal(format!("{source} {gaps}.\n--replace would delete those keys. {advice}.")));
    }
    let ring = client.ring();
    let members = ring.ring.members();
    let has_member = |store| manifest.nodes.iter().any(|node| node.store == store);
    let lacks_members = members.iter().any(|member| has_member(member.store))
        && members.iter().any(|member| !has_member(member.store) && !manifest.missing.contains(&member.node));
    if !is_replayed && manifest.has_chosen_nodes.unwrap_or(lacks_members) {
        return Err(refusal(
            "the backup has the keys of only some nodes, and --replace would delete the others. Use a backup that was \
             taken without --node, or restore without --replace."
                .into(),
        ));
    }
    Ok(())
}

/// That is allowed, but a mistyped place or server would otherwise look like an ordinary rewind.
async fn note_if_foreign(backup: &StoredBackup, client: &Client) {
    // Rewinding a bucket needs neither the coordination service nor the permission to read it.
    let cluster = Tree { client, sync: false }.read::<ClusterRecord>(CLUSTER).await.ok().flatten();
    if cluster.is_some_and(|cluster| cluster.value.id != backup.manifest.cluster_id) {
        note("warning: the backup is from another cluster; its keys will replace those of this one");
    }
}

fn summarize(plan: &Plan, output: &mut Output) {
    for ((bucket, action), keys) in plan.keys.iter().take(SUMMARY_LINES_MAX) {
        let bucket = Name::new(&bucket[..]);
        output.line(format_args!("{bucket}: {} {}: {}", action.verb(), count(keys.count, "key"), keys.names()));
    }
    if plan.keys.len() > SUMMARY_LINES_MAX {
        output.line("...; --dry-run lists all keys");
    }
    output.line(describe_totals(plan));
}

fn describe_totals(plan: &Plan) -> String {
    let [change, restore, delete] = [Action::Change, Action::Restore, Action::Delete].map(|it| plan.count(Some(it)));
    let expired = match plan.expired {
        0 => String::new(),
        keys => format!(", and {keys} of the backup's have expired since"),
    };
    let change = count(change, "key");
    format!("{change} to change, {restore} to restore, {delete} to delete; {} already equal{expired}", plan.equal)
}

fn list(plan: &mut Plan, output: &mut Output) -> Result<(), CliError> {
    plan.for_each(&mut |key: &Key, action| {
        let bucket = Name::new(&key.bucket[..]);
        let name = Name::new(&key.name[..]);
        if output.is_json() {
            output.json_line(&json!({ "action": action.verb(), "bucket": bucket.as_json(), "key": name.as_json() }));
        } else {
            output.line(format_args!("{} {bucket} {name}", action.verb()));
        }
        output.flush()
    })?;
    note(format_args!("dry run: {}", describe_totals(plan)));
    Ok(())
}

/// Asks on a thread of its own, which a signal need not wait for.
async fn ask(is_json: bool) -> Result<bool, CliError> {
    let (sender, answer) = oneshot::channel();
    thread::spawn(move || sender.send(confirmed("Write these changes?", false, &mut Output::new(is_json))));
    answer.await.map_err(CliError::standard_input)?
}
