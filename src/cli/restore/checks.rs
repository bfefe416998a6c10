//! Detects a restore that would lose siblings or undo deletes, or has keys that their bucket cannot store.
//!
//! A last-write-wins bucket keeps only the newest sibling but remembers the versions of the others, so a later restore
//! cannot bring them back.

use std::collections::BTreeSet;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use kv_core::bucket::{Buckets, Conflict};
use kv_core::collection::patch::Segment;
use kv_core::key::Key;
use kv_core::version::Object;

use crate::backup::Manifest;
use crate::backup::objects::Chunk;
use crate::backup::stored::StoredBackup;
use crate::exit::CliError;
use crate::interrupt::Interrupt;
use crate::name::Name;
use crate::output::note;

/// The most buckets or keys to name in the error.
const NAMED_MAX: usize = 10;

/// Fails if the backup has siblings that a cluster with the buckets `target` would discard.
pub async fn check_siblings(
    backup: &StoredBackup,
    target: &Buckets,
    interrupt: &mut Interrupt,
) -> Result<(), CliError> {
    let before = Buckets::resolve(backup.manifest.buckets.clone());
    let discards = |name: &[u8]| {
        before.settings(name).conflict != Conflict::Lww && target.settings(name).conflict == Conflict::Lww
    };
    let affected = find(backup, target, discards, bucket_with_siblings, interrupt).await?;
    if affected.is_empty() {
        return Ok(());
    }
    Err(CliError::Usage(format!(
        "nothing was restored: the backup has siblings that these buckets would discard, because they now have \
         conflict=lww: {}\nTo keep the siblings, run `kv-cli bucket set BUCKET conflict=siblings` and restore again. \
         To keep only the newest value of each key, add --drop-siblings.",
        Vec::from_iter(affected).join(", ")
    )))
}

/// Fails if the backup has siblings for a bucket that is transactional in `target`.
pub async fn check_transactional(
    backup: &StoredBackup,
    target: &Buckets,
    interrupt: &mut Interrupt,
) -> Result<(), CliError> {
    let refuses = |name: &[u8]| target.is_transactional(name) && !was_transactional(&backup.manifest, name);
    let affected = find(backup, target, refuses, bucket_with_siblings, interrupt).await?;
    if affected.is_empty() {
        return Ok(());
    }
    Err(CliError::Usage(format!(
        "nothing was restored: the backup has siblings, which these transactional buckets cannot store: {}\nRun \
         `kv-cli bucket set BUCKET transactions=false` and restore again, or use `kv-cli export --backup`.",
        Vec::from_iter(affected).join(", ")
    )))
}

/// Fails if the backup has a collection in segments for a bucket that is ordinary in `target`.
pub async fn check_sizes(backup: &StoredBackup, target: &Buckets, interrupt: &mut Interrupt) -> Result<(), CliError> {
    let refuses = |name: &[u8]| was_transactional(&backup.manifest, name) && !target.is_transactional(name);
    let large_key = |key: &Key, object: &Bytes| Segment::is_segment(object).then(|| key.to_string());
    let affected = find(backup, target, refuses, large_key, interrupt).await?;
    if affected.is_empty() {
        return Ok(());
    }
    Err(CliError::Usage(format!(
        "nothing was restored: these collections are too large for an ordinary bucket (limits.object_bytes_max): {}\n\
         Run `kv-cli bucket set BUCKET transactions=true` while the bucket is empty and restore again, or use `kv-cli \
         export --backup`.",
        Vec::from_iter(affected).join(", ")
    )))
}

/// Warns if the backup has keys of a bucket that is or was transactional, because its deletes leave no tombstones.
pub async fn warn_of_undone_deletes(
    backup: &StoredBackup,
    target: &Buckets,
    interrupt: &mut Interrupt,
) -> Result<(), CliError> {
    let lacks_tombstones = |name: &[u8]| was_transactional(&backup.manifest, name) || target.is_transactional(name);
    let bucket = |key: &Key, _: &Bytes| Some(Name::from(&key.bucket[..]).argument());
    let affected = find(backup, target, lacks_tombstones, bucket, interrupt).await?;
    if !affected.is_empty() {
        note(format_args!(
            "warning: transactional buckets keep no record of deletes, so keys deleted since the backup return, such \
             as finished jobs and released locks. Check these buckets before their applications resume: {}",
            Vec::from_iter(affected).join(", ")
        ));
    }
    Ok(())
}

fn was_transactional(manifest: &Manifest, bucket: &[u8]) -> bool {
    str::from_utf8(bucket).ok().and_then(|name| manifest.buckets.get(name)).is_some_and(|bucket| bucket.transactions)
}

fn bucket_with_siblings(key: &Key, object: &Bytes) -> Option<String> {
    has_siblings(object).then(|| Name::from(&key.bucket[..]).argument())
}

/// What `report` returns for the objects of the selected buckets. Stops reading once it has named them all.
async fn find(
    backup: &StoredBackup,
    target: &Buckets,
    is_selected: impl Fn(&[u8]) -> bool,
    report: fn(&Key, &Bytes) -> Option<String>,
    interrupt: &mut Interrupt,
) -> Result<BTreeSet<String>, CliError> {
    let configured = backup.manifest.buckets.keys().chain(target.configured().keys()).map(String::as_bytes);
    let selected = BTreeSet::from_iter(configured.filter(|name| is_selected(name)).map(|it| Name::from(it).argument()));
    if selected.is_empty() {
        return Ok(BTreeSet::new());
    }
    let (mut reader, mut affected) = (backup.objects().await?, BTreeSet::new());
    while !selected.is_subset(&affected)
        && let Some(chunk) = interrupt.cancels(reader.next()).await?
    {
        interrupt.check().await?;
        let Chunk::Intact(objects, _) = chunk else { continue };
        for (key, object) in objects {
            if affected.len() < NAMED_MAX && is_selected(&key.bucket) {
                affected.extend(report(&key, &object));
            }
        }
    }
    Ok(affected)
}

/// Whether an encoded object has several values that have not expired.
pub fn has_siblings(object: &Bytes) -> bool {
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64);
    Object::decode(object).is_ok_and(|object| object.values_count(now_ms) > 1)
}
