//! Adds the ordinary buckets to a recovery. They have no log, so each that may have had keys is reported as a gap.

use std::collections::BTreeSet;

use kv_backup::gap::{Gap, Scope};
use kv_backup::manifest::Manifest;
use kv_backup::objects::Chunk;
use kv_backup::rescue::OtherKeys;
use kv_backup::series::Series;
use kv_backup::stored::StoredBackup;
use kv_cli_runtime::{CliError, note};
use kv_core::bucket::Buckets;
use kv_transactions::state::SKEW_MS_MAX;

use crate::flushes::ONLY_IN_BACKUPS;
use crate::format::OrdinaryKeys;
use crate::plan::Plan;
use crate::recovery::Recovery;
use crate::time::format_ms;

impl Recovery<'_> {
    /// Takes their keys from the last backup before the time. A later one could have the writes that are to be undone.
    pub(crate) async fn add_ordinary(
        &self,
        plan: &mut Plan<'_>,
        manifest: &Manifest,
    ) -> Result<Option<OtherKeys>, CliError> {
        let recorded = recorded_keys(plan);
        if recorded.as_ref().is_some_and(|recorded| recorded.is_complete && recorded.buckets.is_empty()) {
            return Ok(None);
        }
        let backup = self.backup_before(manifest).await?;
        let is_recorded = recorded.is_some();
        let OrdinaryKeys { mut buckets, is_complete } = match recorded {
            Some(recorded) => recorded,
            None => infer_keys(manifest, backup.as_ref()).await?,
        };
        if !is_complete {
            buckets.extend(configured(manifest));
        }
        let transactional = BTreeSet::from_iter(
            manifest.buckets.iter().filter(|(_, bucket)| bucket.transactions).map(|(name, _)| name.clone()),
        );
        buckets.retain(|name| !transactional.contains(name));
        if !is_recorded {
            note("note: release 0.1.7 did not record whether other ordinary buckets had keys at that time");
            plan.buckets = Some(&buckets | &transactional);
        }

        let time = backup.as_ref().map(|backup| format_ms(backup.manifest.taken_ms));
        let reason = match &time {
            Some(time) => format!("not transactional, so as in the backup of {time}"),
            None => "not transactional, and the place has no backup from before that time".into(),
        };
        let scopes = buckets.iter().map(|bucket| Scope::Bucket { bucket: bucket.clone() });
        let scopes = scopes.chain((!is_complete).then_some(Scope::OtherBuckets));
        plan.gaps.extend(scopes.map(|scope| Gap { scope, reason: reason.clone() }));

        let Some((backup, time)) = backup.zip(time) else { return Ok(None) };
        let earlier = backup.manifest.buckets.clone();
        let includes = Box::new(move |bucket: &[u8]| {
            let name = &*String::from_utf8_lossy(bucket);
            let is_ordinary = !transactional.contains(name) && earlier.get(name).is_none_or(|it| !it.transactions);
            is_ordinary && (!is_complete || buckets.contains(name))
        });
        let found_note = format!("note: the buckets that are not transactional are as in the backup of {time}");
        Ok(Some(OtherKeys { objects: backup.objects().await?, backup, includes, found_note }))
    }

    /// For a flush of release 0.1.7 that may have been a `FLUSHALL`.
    pub(crate) async fn add_flushed_databases(&self, plan: &mut Plan<'_>, manifest: &Manifest) -> Result<(), CliError> {
        let buckets = Buckets::resolve(manifest.buckets.clone());
        let backup = self.backup_before(manifest).await?;
        for bucket in infer_keys(manifest, backup.as_ref()).await?.buckets {
            if buckets.database_of(bucket.as_bytes()).is_some() && !buckets.is_transactional(bucket.as_bytes()) {
                plan.buckets.get_or_insert_default().insert(bucket.clone());
                plan.gaps.push(Gap { scope: Scope::Bucket { bucket }, reason: ONLY_IN_BACKUPS.into() });
            }
        }
        Ok(())
    }

    async fn backup_before(&self, manifest: &Manifest) -> Result<Option<StoredBackup>, CliError> {
        let series = Series::list(&self.place).await?;
        let is_earlier =
            |backup: &Manifest| backup.cluster_id == manifest.cluster_id && backup.taken_ms <= manifest.taken_ms;
        let Some((name, _)) = series.complete().rfind(|(_, backup)| is_earlier(backup)) else { return Ok(None) };
        StoredBackup::open(&self.place.path.join(name), &self.codec).await.map(Some)
    }
}

pub(crate) fn had_no_ordinary_keys(plan: &Plan, bucket: &str) -> bool {
    recorded_keys(plan).is_some_and(|recorded| recorded.is_complete && !recorded.buckets.contains(bucket))
}

/// What the catalogs around the time say. `None` if release 0.1.7 wrote one of them.
fn recorded_keys(plan: &Plan) -> Option<OrdinaryKeys> {
    let index = &plan.era.index;
    // The archiver sees a key only in its next round, and the nodes' counts can be a second old.
    let later = index.catalogs.range(plan.time_ms + 1..).map(|(_, catalog)| catalog);
    let later = later.take_while(|later| later.previous.is_none_or(|it| it.end_ms <= plan.time_ms + SKEW_MS_MAX));
    let mut all = OrdinaryKeys { buckets: BTreeSet::new(), is_complete: true };
    for catalog in index.catalog_at(plan.time_ms).into_iter().chain(later) {
        let ordinary = catalog.ordinary.as_ref()?;
        all.buckets.extend(ordinary.buckets.iter().cloned());
        all.is_complete &= ordinary.is_complete;
    }
    Some(all)
}

/// The ordinary buckets that have properties of their own, or keys in the backup.
async fn infer_keys(manifest: &Manifest, backup: Option<&StoredBackup>) -> Result<OrdinaryKeys, CliError> {
    let mut keys = OrdinaryKeys { buckets: configured(manifest).collect(), is_complete: true };
    let Some(backup) = backup else { return Ok(keys) };
    let mut objects = backup.objects().await?;
    while let Some(chunk) = objects.next().await? {
        let Chunk::Intact(entries, _) = chunk else { continue };
        let names = BTreeSet::from_iter(entries.iter().map(|(key, _)| String::from_utf8_lossy(&key.bucket)));
        let is_ordinary = |name: &str| backup.manifest.buckets.get(name).is_none_or(|bucket| !bucket.transactions);
        keys.buckets.extend(names.into_iter().filter(|name| is_ordinary(name)).map(String::from));
    }
    Ok(keys)
}

fn configured(manifest: &Manifest) -> impl Iterator<Item = String> {
    manifest.buckets.iter().filter(|(_, bucket)| !bucket.transactions).map(|(name, _)| name.clone())
}
