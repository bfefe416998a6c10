//! Copies one bucket of a backup as new writes.
//!
//! A merge cannot do this, because the tombstones of a `FLUSHDB` are newer than the backup's versions. Each write
//! requires its key to be absent, so it never replaces what an application has written meanwhile.

use bytes::Bytes;
use kv_admin::Tree;
use kv_admin::buckets::is_empty;
use kv_backup::restore::buckets::read_target;
use kv_backup::restore::limits::{RefusedKeys, read_limits};
use kv_backup::restore::size_limit::without_size_limits;
use kv_backup::restore::{Report, refusal};
use kv_backup::retry::with_retries;
use kv_backup::snapshot::{Snapshot, Stored};
use kv_backup::stored::StoredBackup;
use kv_cli_runtime::{CliError, CliFuture, Interrupt, Name, Progress, is_transient, note, now_ms};
use kv_client::Client;
use kv_core::bucket::{BucketSettings, Buckets};
use kv_core::key::Key;

use crate::entry::{Data, Entry, Value, from_stored};
use crate::restorable::{Rules, keep_storable};
use crate::rewind::Keys;
use crate::scheduler::Scheduler;
use crate::tally::Tally;
use crate::writer::{self, Outcome};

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
    /// Without `skip_existing`, the keys that others have created with other values since the check.
    pub conflicts: Keys,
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
        let bucket = (self.target.clone().into(), settings.clone());
        let copy =
            async |interrupt: &mut Interrupt| self.copy_until_interrupted(settings, keys, scheduler, interrupt).await;
        without_size_limits(&client, &[bucket], interrupt, copy).await
    }

    /// Changes nothing until all checks pass. Returns the target's properties and the number of keys.
    pub async fn prepare(&self, client: &Client, interrupt: &mut Interrupt) -> Result<(BucketSettings, u64), CliError> {
        let BucketRestore { backup, source, target, .. } = self;
        let is_empty = interrupt.cancels(is_empty(client, target.as_ref())).await?;
        if !is_empty && !self.skip_existing {
            return Err(refusal(format!(
                "bucket {target} is not empty. Add --replace to make it equal to the backup, --skip-existing to keep \
                 its keys and add the missing ones, or choose another bucket with --into."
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
            let rules = Rules { settings, limits: &limits, drop_siblings: self.drop_siblings };
            let mut snapshot = self.open().await?;
            let mut keys = 0;
            while let Some(page) = snapshot.next_page(&|key| key.bucket == self.source.as_ref()).await? {
                keys += page.items.len() as u64;
                for (key, stored) in page.items {
                    let Err(reason) = rules.fit(&key, &mut from_stored(stored)) else { continue };
                    // A key that exists is not written.
                    let read = client.get(&key.name).bucket(self.target).without_elements().await;
                    if !read.is_ok_and(|read| !read.values.is_empty()) {
                        return Err(refusal(format!("{key} {reason}")));
                    }
                }
            }
            match (keys, snapshot.expired) {
                (0, 0) => Err(refusal(format!("the backup has no keys in bucket {}", self.source))),
                _ => Ok(keys),
            }
        })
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
                        totals.finish_one(self.skip_existing, scheduler, progress).await?;
                    }
                    let values = values_of(stored, settings);
                    let bytes = values.iter().map(|value| value.data.memory()).sum();
                    scheduler.begin(Entry { line: 0, key: Key::new(bucket.clone(), key.name.to_vec()), values }, bytes);
                }
            }
            while !scheduler.is_done() {
                totals.finish_one(self.skip_existing, scheduler, progress).await?;
            }
            totals.tally.expired += snapshot.expired;
            Ok(totals)
        })
    }
}

impl Totals {
    async fn finish_one(
        &mut self,
        skip_existing: bool,
        scheduler: &mut Scheduler,
        progress: &mut Progress,
    ) -> Result<(), CliError> {
        let Some((entry, mut result)) = scheduler.next().await.transpose()? else { return Ok(()) };
        // A new attempt would skip a key that has got only some of its siblings.
        if result.as_ref().is_err_and(is_transient) && entry.values.len() == 1 {
            result = with_retries(is_transient, || writer::write(&scheduler.client, &entry, scheduler.options)).await;
        }
        // The value may also be that of an attempt with an unknown outcome.
        if !skip_existing && matches!(result, Ok(Outcome::Skipped)) {
            let has_values = || writer::has_values(&scheduler.client, &entry, now_ms());
            if !with_retries(is_transient, has_values).await? {
                self.conflicts.add(&entry.key);
            }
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

/// Strings are copied, so that a pending write does not keep a whole part of the backup in memory.
fn values_of(stored: Stored, bucket: &BucketSettings) -> Vec<Value> {
    let mut values = from_stored(stored);
    keep_storable(&mut values, bucket);
    for value in &mut values {
        if let Data::String { bytes, metadata } = &mut value.data {
            *bytes = Bytes::copy_from_slice(bytes);
            *metadata = metadata.as_deref().map(Bytes::copy_from_slice);
        }
    }
    values
}
