//! Copies one bucket of a backup as new writes.
//!
//! A merge cannot do this, because the tombstones of a `FLUSHDB` are newer than the backup's versions. Each write
//! requires its key to be absent, so it never replaces what an application has written meanwhile.

use bytes::Bytes;
use kv_admin::Tree;
use kv_admin::buckets::is_empty;
use kv_backup::restore::buckets::read_target;
use kv_backup::restore::limits::{RefusedKeys, read_limits, require};
use kv_backup::restore::size_limit::SizeLimit;
use kv_backup::restore::{Report, refusal};
use kv_backup::retry::with_retries;
use kv_backup::snapshot::{Snapshot, Stored};
use kv_backup::stored::StoredBackup;
use kv_cli_runtime::{CliError, CliFuture, Interrupt, Name, Progress, is_transient, note};
use kv_client::{Client, TypedValue};
use kv_core::bucket::{BucketSettings, Buckets, Conflict};
use kv_core::key::Key;
use kv_core::limits::Limits;

use crate::entry::{Data, Entry, Value, from_stored};
use crate::scheduler::Scheduler;
use crate::tally::Tally;
use crate::writer;

pub struct BucketRestore<'a> {
    pub backup: &'a StoredBackup,
    pub source: &'a Name,
    pub target: &'a Name,
    pub skip_existing: bool,
    pub drop_siblings: bool,
}

#[derive(Default)]
pub struct Totals {
    pub tally: Tally,
    pub refused: RefusedKeys,
}

impl BucketRestore<'_> {
    /// Takes the results of [`BucketRestore::prepare`].
    pub async fn run(
        &self,
        settings: &BucketSettings,
        keys: u64,
        scheduler: &mut Scheduler,
        interrupt: &mut Interrupt,
    ) -> Result<Totals, CliError> {
        let client = scheduler.client.clone();
        let limit = match self.target.as_text() {
            Some(bucket) => SizeLimit::save(&client, bucket, settings).await?,
            None => None,
        };
        let copy = async {
            if let Some(limit) = &limit {
                limit.suspend(interrupt).await?;
            }
            self.copy_until_interrupted(settings, keys, scheduler, interrupt).await
        };
        let copied = copy.await;
        if let Some(limit) = &limit {
            let reinstated = limit.reinstate(interrupt).await;
            if copied.is_ok() {
                reinstated?;
            }
        }
        copied
    }

    /// Changes nothing until all checks pass. Returns the target's properties and the number of keys.
    pub async fn prepare(&self, client: &Client, interrupt: &mut Interrupt) -> Result<(BucketSettings, u64), CliError> {
        let BucketRestore { backup, source, target, .. } = self;
        let is_empty = interrupt.cancels(is_empty(client, target.as_ref())).await?;
        if !is_empty && !self.skip_existing {
            return Err(refusal(format!(
                "bucket {target} is not empty. Choose another with --into, or add --skip-existing to keep its keys."
            )));
        }
        let original = Buckets::resolve(backup.manifest.buckets.clone()).settings(source.as_ref()).clone();
        let (_, current) = read_target(Tree { client, sync: true }).await?;
        let plan = target.as_text().filter(|_| is_empty).map(|name| current.plan_copy(name, &original));
        let plan = plan.unwrap_or_default();
        let settings = Buckets::resolve(current.after(&plan)).settings(target.as_ref()).clone();
        let keys = interrupt.cancels(self.check(client, &settings)).await?;
        plan.apply(client, &current, &mut Report::default(), interrupt).await?;
        if (settings.transactions, settings.collections) != (original.transactions, original.collections) {
            note(format_args!(
                "warning: bucket {target} keeps its properties, so it is of another kind than {source} was"
            ));
        }
        Ok((settings, keys))
    }

    /// Reads the whole backup.
    fn check<'a>(&'a self, client: &'a Client, settings: &'a BucketSettings) -> CliFuture<'a, u64> {
        Box::pin(async move {
            let limits = read_limits(client, settings.transactions).await?;
            let mut snapshot = self.open().await?;
            let mut keys = 0;
            while let Some(page) = snapshot.next_page(&|key| key.bucket == self.source.as_ref()).await? {
                keys += page.items.len() as u64;
                for (key, stored) in page.items {
                    let Err(reason) = self.check_key(&key, stored, settings, limits.as_ref()) else { continue };
                    // A key that exists is not written.
                    let read = client.get(&key.name).bucket(self.target).without_elements().await;
                    if !read.is_ok_and(|read| !read.values.is_empty()) {
                        return Err(refusal(format!("{key} {reason}")));
                    }
                }
            }
            if keys > 0 { Ok(keys) } else { Err(refusal(format!("the backup has no keys in bucket {}", self.source))) }
        })
    }

    fn check_key(
        &self,
        key: &Key,
        stored: Stored,
        settings: &BucketSettings,
        limits: Option<&Limits>,
    ) -> Result<(), String> {
        let target = self.target;
        match &stored {
            Stored::Large { .. } if !settings.transactions => {
                Err(format!("is too large for the ordinary bucket {target}. Choose another with --into."))
            }
            Stored::Values(values) if !self.drop_siblings && storable(values, settings) < values.len() => Err(format!(
                "has siblings that cannot be written to bucket {target}. To keep only the newest, add --drop-siblings."
            )),
            _ => {
                let Some(limits) = limits else { return Ok(()) };
                let entry = Entry { line: 0, key: key.clone(), values: values_of(stored, settings) };
                check_write(&entry, limits, settings.transactions).map_err(|reason| {
                    format!(
                        "{reason} in bucket {target}. Raise it on every node, or choose another bucket with --into."
                    )
                })
            }
        }
    }

    /// An incomplete backup is reported after its keys have been restored.
    async fn open(&self) -> Result<Snapshot, CliError> {
        Snapshot::open(self.backup, |_| false).await
    }

    async fn copy_until_interrupted(
        &self,
        settings: &BucketSettings,
        keys: u64,
        scheduler: &mut Scheduler,
        interrupt: &mut Interrupt,
    ) -> Result<Totals, CliError> {
        let mut progress = Progress::of_keys(keys);
        let copied = interrupt.cancels(self.copy(settings, scheduler, &mut progress)).await;
        progress.end();
        if copied.is_err() {
            note(format_args!("note: stopped after {progress}; to continue, run it again with --skip-existing"));
            // A key with siblings takes several writes.
            while interrupt.cancels(async { scheduler.next().await.transpose() }).await?.is_some() {}
        }
        copied
    }

    fn copy<'a>(
        &'a self,
        settings: &'a BucketSettings,
        scheduler: &'a mut Scheduler,
        progress: &'a mut Progress,
    ) -> CliFuture<'a, Totals> {
        Box::pin(async move {
            let mut snapshot = self.open().await?;
            let mut totals = Totals::default();
            let bucket = Bytes::copy_from_slice(self.target.as_ref());
            while let Some(page) = snapshot.next_page(&|key| key.bucket == self.source.as_ref()).await? {
                for (key, stored) in page.items {
                    while !scheduler.has_room() {
                        totals.finish_one(scheduler, progress).await?;
                    }
                    let values = values_of(stored, settings);
                    let bytes = values.iter().map(|value| value.data.memory()).sum();
                    scheduler.begin(Entry { line: 0, key: Key::new(bucket.clone(), key.name.to_vec()), values }, bytes);
                }
            }
            while !scheduler.is_done() {
                totals.finish_one(scheduler, progress).await?;
            }
            Ok(totals)
        })
    }
}

impl Totals {
    async fn finish_one(&mut self, scheduler: &mut Scheduler, progress: &mut Progress) -> Result<(), CliError> {
        let Some((entry, mut result)) = scheduler.next().await.transpose()? else { return Ok(()) };
        // A new attempt would skip a key that has got only some of its siblings.
        if result.as_ref().is_err_and(is_transient) && entry.values.len() == 1 {
            result = with_retries(is_transient, || writer::write(&scheduler.client, &entry, scheduler.options)).await;
        }
        match result {
            Ok(outcome) => self.tally.record(outcome),
            Err(error) => {
                let added = self.refused.add(&entry.key, error);
                added.inspect_err(|_| progress.note(format_args!("note: cannot write {}", entry.key)))?;
            }
        }
        progress.count_bytes(entry.values.iter().map(|value| value.data.bytes() as u64).sum());
        progress.count_key();
        Ok(())
    }
}

/// How many of a key's siblings can be written to a bucket.
fn storable(values: &[TypedValue], bucket: &BucketSettings) -> usize {
    let keeps_siblings = !bucket.transactions && bucket.conflict != Conflict::Lww;
    if keeps_siblings && values.iter().all(|value| matches!(value, TypedValue::String(_))) { values.len() } else { 1 }
}

/// Strings are copied, so that a pending write does not keep a whole part of the backup in memory.
fn values_of(mut stored: Stored, bucket: &BucketSettings) -> Vec<Value> {
    if let Stored::Values(values) = &mut stored {
        values.truncate(storable(values, bucket));
        for value in values {
            if let TypedValue::String(value) = value {
                value.bytes = Bytes::copy_from_slice(&value.bytes);
                value.metadata = value.metadata.as_deref().map(Bytes::copy_from_slice);
            }
        }
    }
    from_stored(stored)
}

/// Checks an entry that becomes a new write. The error continues a sentence that starts with its key.
fn check_write(entry: &Entry, limits: &Limits, is_transactional: bool) -> Result<(), String> {
    require("key_bytes_max", entry.key.name.len(), limits.key_bytes_max)?;
    require("siblings_max", entry.values.len(), limits.siblings_max)?;
    let mut object_bytes = 0;
    for value in &entry.values {
        match &value.data {
            Data::String { bytes, metadata } => {
                let metadata_bytes = metadata.as_ref().map_or(0, |metadata| metadata.len());
                require("value_bytes_max", bytes.len(), limits.value_bytes_max)?;
                require("metadata_bytes_max", metadata_bytes, limits.metadata_bytes_max)?;
                object_bytes += bytes.len() + metadata_bytes;
            }
            Data::Collection(contents) => {
                require("value_bytes_max", contents.longest_string(), limits.value_bytes_max)?;
                if !is_transactional {
                    object_bytes += contents.to_collection().map_err(|error| format!("is malformed: {error}"))?.bytes();
                }
            }
            // Its segments are merged.
            Data::Large(_) => {}
        }
    }
    require("object_bytes_max", object_bytes, limits.object_bytes_max)
}
