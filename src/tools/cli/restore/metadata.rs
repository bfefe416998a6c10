//! Plans and restores everything but the keys.

use kv_admin::Tree;
use kv_backup::manifest::Manifest;
use kv_backup::metadata::Metadata;
use kv_backup::restore::buckets::{self, CurrentBuckets, read_target};
use kv_backup::restore::{Names, Policy, Report, indexes, metadata};
use kv_backup::stored::StoredBackup;
use kv_cli_runtime::{CliError, Exit, Interrupt, note};
use kv_client::Client;
use kv_core::bucket::BucketMap;
use kv_core::id::ClusterId;
use kv_import::rewind::Selection;
use kv_wire::index::IndexDefinition;

use super::Restore;

/// Making one changes nothing.
pub enum MetadataPlan<'a> {
    /// Keys can be restored without the coordination service.
    Nothing(BucketMap),
    Changes {
        current: CurrentBuckets,
        buckets: buckets::Plan,
        tree: Option<TreePlan<'a>>,
    },
}

/// Users and znodes.
pub struct TreePlan<'a> {
    cluster: ClusterId,
    policy: Policy,
    /// `None` if the backup has none.
    metadata: Option<&'a Metadata>,
}

impl<'a> MetadataPlan<'a> {
    pub async fn of_cluster(
        options: &Restore,
        client: &Client,
        backup: &StoredBackup,
        metadata: Option<&'a Metadata>,
        interrupt: &mut Interrupt,
    ) -> Result<MetadataPlan<'a>, CliError> {
        let manifest = &backup.manifest;
        let (cluster, current) = match read_target(Tree { client, sync: true }).await {
            Ok(target) => target,
            Err(error)
                if error.exit() == Exit::QuorumNotMet && (options.data_only || has_source_store(client, manifest)) =>
            {
                note(format_args!("note: restoring only keys: {error}"));
                return Ok(MetadataPlan::Nothing(client.ring().buckets.settings.clone()));
            }
            Err(error) => return Err(error),
        };
        let policy = match options.overwrite_metadata {
            true => Policy::Overwrite,
            false if cluster.id == manifest.cluster_id => Policy::Keep,
            false => Policy::Fill,
        };
        if let Some(metadata) = metadata {
            metadata::check(client, metadata, policy).await?;
        }
        let mut buckets = buckets::Plan::default();
        if !options.data_only {
            buckets = current.plan(client, backup, policy, interrupt).await?;
        } else if policy != Policy::Keep {
            current.plan_database_zero(&mut buckets, client, backup, interrupt).await?;
        }
        let tree = (!options.data_only).then_some(TreePlan { cluster: cluster.id, policy, metadata });
        Ok(MetadataPlan::Changes { current, buckets, tree })
    }

    /// Only creates those of the selected buckets that the cluster does not have.
    pub async fn of_missing_buckets(
        client: &Client,
        backup: &StoredBackup,
        selection: &Selection,
        interrupt: &mut Interrupt,
    ) -> Result<MetadataPlan<'a>, CliError> {
        let (_, current) = read_target(Tree { client, sync: true }).await?;
        let known = current.after(&buckets::Plan::default());
        let mut manifest = backup.manifest.clone();
        manifest.buckets.retain(|name, _| selection.has_bucket(name.as_bytes()) && !known.contains_key(name));
        let buckets = current.plan_properties(client, &manifest, Policy::Keep, interrupt).await?;
        Ok(MetadataPlan::Changes { current, buckets, tree: None })
    }

    /// The properties of all buckets once the plan is applied.
    pub fn buckets(&self) -> BucketMap {
        match self {
            MetadataPlan::Nothing(buckets) => buckets.clone(),
            MetadataPlan::Changes { current, buckets, .. } => current.after(buckets),
        }
    }

    pub async fn apply(
        self,
        client: &Client,
        backup: &StoredBackup,
        interrupt: &mut Interrupt,
    ) -> Result<Report, CliError> {
        let mut report = Report::default();
        let MetadataPlan::Changes { current, buckets, tree } = self else { return Ok(report) };
        buckets.apply(client, &current, &mut report, interrupt).await?;
        match tree {
            Some(TreePlan { cluster, policy, metadata: Some(metadata) }) => {
                let tree = Tree { client, sync: true };
                metadata::restore(tree, cluster, &backup.manifest, metadata, policy, &mut report, interrupt).await?;
            }
            Some(TreePlan { policy, .. }) if policy != Policy::Keep => {
                note("warning: this backup does not include users or znodes; recreate any that the cluster had");
            }
            _ => {}
        }
        note_kept(&report.kept);
        Ok(report)
    }
}

/// Goes on after an error in one bucket, and returns the first.
pub async fn restore_indexes(
    client: &Client,
    definitions: impl IntoIterator<Item = (&String, &Vec<IndexDefinition>)>,
    overwrites: bool,
    report: &mut Report,
    interrupt: &mut Interrupt,
) -> Result<(), CliError> {
    let mut result = Ok(());
    for (bucket, definitions) in definitions {
        match interrupt.cancels(indexes::restore(client, bucket, definitions, overwrites)).await {
            Ok(names) => report.restored.indexes.extend(names),
            Err(error @ CliError::Interrupted(_)) => return Err(error),
            Err(error) => result = result.and(Err(error)),
        }
    }
    result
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
