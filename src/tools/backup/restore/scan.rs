//! Searches a backup for objects that a restore would harm.

use std::collections::BTreeSet;

use bytes::Bytes;
use kv_cli_runtime::{CliFuture, Interrupt, Name, now_ms};
use kv_core::bucket::Buckets;
use kv_core::key::Key;
use kv_core::version::Object;

use crate::objects::Chunk;
use crate::stored::StoredBackup;

/// The most buckets or keys to name in a list.
const NAMED_MAX: usize = 10;

/// Lists what `report` returns for the objects of the selected buckets. Stops reading once it has named them all.
pub fn find<'a>(
    backup: &'a StoredBackup,
    target: &'a Buckets,
    is_selected: &'a dyn Fn(&[u8]) -> bool,
    report: fn(&Key, &Bytes) -> Option<String>,
    interrupt: &'a mut Interrupt,
) -> CliFuture<'a, Option<String>> {
    Box::pin(async move {
        let source = Buckets::resolve(backup.manifest.buckets.clone());
        // One name stands for all databases that were ordinary in the source and will be created on demand.
        let mut databases = (0..target.databases().databases_on_demand).map(|it| target.database_zero().bucket_of(it));
        let unlisted =
            databases.find(|it| target.is_unused_database(it.as_bytes()) && !source.is_transactional(it.as_bytes()));
        let names = source.configured().keys().chain(target.configured().keys()).chain(&unlisted).map(String::as_bytes);
        let selected = BTreeSet::from_iter(names.filter(|name| is_selected(name)).map(|it| Name::new(it).argument()));
        if selected.is_empty() {
            return Ok(None);
        }
        let mut reader = backup.objects().await?;
        let mut affected = BTreeSet::new();
        while !selected.is_subset(&affected)
            && let Some(chunk) = interrupt.cancels(reader.next()).await?
        {
            interrupt.check().await?;
            let Chunk::Intact(objects, _) = chunk else { continue };
            let by_bucket = objects.chunk_by(|(one, _), (next, _)| one.bucket == next.bucket);
            for (key, object) in by_bucket.filter(|objects| is_selected(&objects[0].0.bucket)).flatten() {
                if affected.len() < NAMED_MAX {
                    affected.extend(report(key, object));
                }
            }
        }
        Ok((!affected.is_empty()).then(|| Vec::from_iter(affected).join(", ")))
    })
}

/// Makes [`find`] list the selected buckets that have any object.
pub fn bucket_name(key: &Key, _: &Bytes) -> Option<String> {
    Some(Name::new(&key.bucket[..]).argument())
}

/// Whether an encoded object has several values that have not expired.
pub fn has_siblings(object: &Bytes) -> bool {
    Object::decode(object).is_ok_and(|object| object.values_count(now_ms()) > 1)
}
