//! Detects a restore that would lose siblings or undo deletes, or has keys that their bucket cannot store.
//!
//! A last-write-wins bucket keeps only the newest sibling but remembers the versions of the others, so a later restore
//! cannot bring them back.

use bytes::Bytes;
use kv_backup::manifest::Manifest;
use kv_backup::restore::refusal;
use kv_backup::restore::scan::{bucket_name, find, has_siblings};
use kv_backup::stored::StoredBackup;
use kv_cli_runtime::{CliError, Interrupt, Name, note};
use kv_core::bucket::{BucketMap, Buckets, Conflict};
use kv_core::collection::patch::Segment;
use kv_core::key::Key;

/// `target` has the properties that the buckets will have during the merge.
pub async fn check_buckets(
    backup: &StoredBackup,
    target: BucketMap,
    drop_siblings: bool,
    interrupt: &mut Interrupt,
) -> Result<(), CliError> {
    let target = &Buckets::resolve(target);
    let becomes_ordinary = |name: &[u8]| was_transactional(&backup.manifest, name) && !target.is_transactional(name);
    let large_key = |key: &Key, object: &Bytes| Segment::is_segment(object).then(|| key.to_string());
    if let Some(keys) = find(backup, target, &becomes_ordinary, large_key, interrupt).await? {
        return Err(refusal(format!(
            "these collections are too large for an ordinary bucket (limits.object_bytes_max): {keys}\nRun `kv-cli \
             bucket set BUCKET transactions=true` while the bucket is empty and restore again, or use `kv-cli export \
             --backup`."
        )));
    }

    let refuses = |name: &[u8]| target.is_transactional(name) && !was_transactional(&backup.manifest, name);
    if let Some(buckets) = find(backup, target, &refuses, bucket_with_siblings, interrupt).await? {
        return Err(refusal(format!(
            "the backup has siblings, which these transactional buckets cannot store: {buckets}\nRun `kv-cli bucket \
             set BUCKET transactions=false` and restore again, or use `kv-cli export --backup`."
        )));
    }

    let before = Buckets::resolve(backup.manifest.buckets.clone());
    let discards = |name: &[u8]| {
        before.settings(name).conflict != Conflict::Lww && target.settings(name).conflict == Conflict::Lww
    };
    if !drop_siblings && let Some(buckets) = find(backup, target, &discards, bucket_with_siblings, interrupt).await? {
        return Err(refusal(format!(
            "the backup has siblings that these buckets would discard, because they now have conflict=lww: {buckets}\n\
             To keep the siblings, run `kv-cli bucket set BUCKET conflict=siblings` and restore again. To keep only \
             the newest value of each key, add --drop-siblings."
        )));
    }

    for (name, before) in &backup.manifest.buckets {
        if before.transactions && !target.is_transactional(name.as_bytes()) {
            note(format_args!(
                "warning: bucket {name} was transactional, but stays ordinary because it is not empty or keeps \
                 its current properties; see docs/concepts/transactions.md to move it"
            ));
        }
    }

    let lacks_tombstones = |name: &[u8]| was_transactional(&backup.manifest, name) || target.is_transactional(name);
    if let Some(buckets) = find(backup, target, &lacks_tombstones, bucket_name, interrupt).await? {
        note(format_args!(
            "warning: transactional buckets keep no record of deletes, so keys deleted since the backup return, such \
             as finished jobs and released locks. Check these buckets before their applications resume: {buckets}"
        ));
    }
    Ok(())
}

fn was_transactional(manifest: &Manifest, bucket: &[u8]) -> bool {
    str::from_utf8(bucket).ok().and_then(|name| manifest.buckets.get(name)).is_some_and(|bucket| bucket.transactions)
}

fn bucket_with_siblings(key: &Key, object: &Bytes) -> Option<String> {
    has_siblings(object).then(|| Name::new(&key.bucket[..]).argument())
}
