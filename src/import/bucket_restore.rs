//! `kv-cli restore --bucket`: copies one bucket of a backup as new writes.
//!
//! A merge cannot do this, because the tombstones of a `FLUSHDB` are newer than the backup's versions. Each write
//! requires its key to be absent, so it never replaces what an application has written meanwhile.

use bytes::Bytes;
use kv_client::{Client, TypedValue};
use kv_core::bucket::{BucketSettings, Buckets, Conflict};
use kv_core::key::Key;
use kv_core::limits::Limits;
use serde_json::json;

use super::limits::{RefusedKeys, check_write, read_limits};
use super::size_limit::SizeLimit;
use super::{Report, is_transient, read_target, refusal};
use crate::backup::retry::with_retries;
use crate::backup::stored::StoredBackup;
use crate::backup::tree::Tree;
use crate::connection::ConnectOptions;
use crate::databases::is_empty;
use crate::exit::{CliError, Exit};
use crate::import::entry::{Data, Entry, Value};
use crate::import::scheduler::Scheduler;
use crate::import::writer::{self, Outcome, WriteOptions};
use crate::interrupt::Interrupt;
use crate::name::Name;
use crate::output::{Output, note};
use crate::progress::Progress;
use crate::snapshot::{Snapshot, Stored};
use crate::text::count;

pub struct BucketRestore<'a> {
    pub backup: &'a StoredBackup,
    pub source: &'a Name,
    pub target: &'a Name,
    pub skip_existing: bool,
    pub drop_siblings: bool,
    pub concurrency: u16,
}

#[derive(Default)]
struct Totals {
    restored: u64,
    existing: u64,
    expired: u64,
    refused: RefusedKeys,
}

impl BucketRestore<'_> {
    pub async fn run(self, connection: &ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let (client, mut interrupt) = (connection.connect(None).await?, Interrupt::listen()?);
        let (settings, keys) = self.prepare(&client, &mut interrupt).await?;
        // A new client knows the new bucket properties.
        let client = crate::import::connect(connection).await?;
        let options = WriteOptions { skip_existing: true, uses_commands: true, ..WriteOptions::default() };
        let mut scheduler = Scheduler::new(client.clone(), options, self.concurrency).await;
        let limit = match self.target.as_text() {
            Some(bucket) => SizeLimit::save(&client, bucket, &settings).await?,
            None => None,
        };
        let copy = async {
            if let Some(limit) = &limit {
                limit.suspend(&mut interrupt).await?;
            }
            self.copy_until_interrupted(&settings, keys, &mut scheduler, &mut interrupt).await
        };
        let copied = copy.await;
        if let Some(limit) = &limit {
            let reinstated = limit.reinstate(&mut interrupt).await;
            if copied.is_ok() {
                reinstated?;
            }
        }
        let Totals { restored, existing, expired, refused } = copied?;
        let buckets = &self.backup.manifest.buckets;
        let complete =
            refused.finish().and(self.backup.check_complete(|gap| gap.affects_bucket(self.source.as_ref(), buckets)));
        if output.is_json() {
            output.json(&json!({
                "folder": self.backup.directory().path.to_string_lossy(), "bucket": self.source.as_json(),
                "into": self.target.as_json(), "keys": restored, "skipped": existing, "expired": expired,
                "complete": complete.is_ok(),
            }));
        } else {
            let skipped = if existing > 0 { format!(", {existing} already present") } else { String::new() };
            output.line(format_args!("restored {} into bucket {}{skipped}", count(restored, "key"), self.target));
        }
        let evicted = scheduler.evictions.finish().await;
        complete.map(|()| evicted.unwrap_or(Exit::Done))
    }

    /// Changes nothing until all checks pass. Returns the target's properties and the number of keys.
    async fn prepare(&self, client: &Client, interrupt: &mut Interrupt) -> Result<(BucketSettings, u64), CliError> {
        let BucketRestore { backup, source, target, .. } = self;
        let is_empty = interrupt.cancels(async { Ok(is_empty(client, target).await?) }).await?;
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
    async fn check(&self, client: &Client, settings: &BucketSettings) -> Result<u64, CliError> {
        let limits = read_limits(client, settings.transactions).await?;
        let mut snapshot = self.open().await?;
        let mut keys = 0;
        while let Some(page) = snapshot.next_page(|key| key.bucket == self.source.as_ref()).await? {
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
        Snapshot::open_with(self.backup, |_| false).await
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

    async fn copy(
        &self,
        settings: &BucketSettings,
        scheduler: &mut Scheduler,
        progress: &mut Progress,
    ) -> Result<Totals, CliError> {
        let (mut snapshot, mut totals) = (self.open().await?, Totals::default());
        let bucket = Bytes::copy_from_slice(self.target.as_ref());
        while let Some(page) = snapshot.next_page(|key| key.bucket == self.source.as_ref()).await? {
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
            Ok(Outcome::Written(_)) => self.restored += 1,
            Ok(Outcome::Skipped) => self.existing += 1,
            Ok(Outcome::Expired) => self.expired += 1,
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
fn values_of(stored: Stored, bucket: &BucketSettings) -> Vec<Value> {
    let convert = |value| match value {
        TypedValue::String(value) => {
            let (bytes, metadata) =
                (value.bytes.to_vec().into(), value.metadata.as_deref().map(Bytes::copy_from_slice));
            Value { data: Data::String { bytes, metadata }, expires_ms: value.expires_ms }
        }
        TypedValue::Collection { contents, expires_ms, .. } => {
            Value { data: Data::Collection(contents.expect("a snapshot has the elements")), expires_ms }
        }
    };
    match stored {
        Stored::Large { collection, expires_ms, .. } => vec![Value { data: Data::Large(collection), expires_ms }],
        Stored::Values(mut values) => {
            values.truncate(storable(&values, bucket));
            values.into_iter().map(convert).collect()
        }
    }
}
