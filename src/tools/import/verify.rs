//! Compares a dataset with the cluster, in both directions.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};

use futures_util::{TryStreamExt, stream};
use kv_backup::snapshot::{Snapshot, Stored, read_whole};
use kv_cli_runtime::page_file::LARGE_BYTES;
use kv_cli_runtime::{CliError, CliFuture, Exit, Progress};
use kv_client::{Client, TypedValue};
use kv_core::key::Key;

use crate::compare::{difference, expires_soon};
use crate::copy::{LISTED_MAX, failure_json};
use crate::databases::describe;
use crate::dataset::{Found, Keys, Overview};
use crate::entry::{Value, from_stored};
use crate::libraries;

const CONCURRENCY: usize = 32;

struct Verifier<'a> {
    client: &'a Client,
    progress: Progress,
    hasher: RandomState,
    /// The hash of each key of the source.
    seen: Vec<u64>,
    /// The keys that only a snapshot can read.
    oversized: BTreeMap<Key, Value>,
    result: Comparison,
}

#[derive(Default)]
pub struct Comparison {
    /// The number of keys in the source.
    pub keys: usize,
    pub differing: u64,
    pub listed: Vec<serde_json::Value>,
}

pub fn verify<'a>(overview: &'a Overview, keys: Keys, client: &'a Client) -> CliFuture<'a, Comparison> {
    Box::pin(async move {
        let mut verifier = Verifier {
            client,
            progress: Progress::of_keys(overview.keys),
            hasher: RandomState::new(),
            seen: vec![],
            oversized: BTreeMap::new(),
            result: Comparison::default(),
        };
        verifier.compare_keys(keys).await?;
        verifier.compare_oversized().await?;
        verifier.seen.sort_unstable();
        verifier.seen.dedup();
        for database in &overview.databases | &overview.mapping.covered_databases(client).await? {
            verifier.find_extra_keys(overview.mapping.bucket_of(database)).await?;
        }
        verifier.progress.end();
        Ok(Comparison { keys: verifier.seen.len(), ..verifier.result })
    })
}

pub async fn compare_libraries(overview: &Overview, client: &Client) -> Result<Vec<String>, CliError> {
    let source = &overview.libraries;
    let stored = match libraries::read(client).await {
        Err(error) if error.exit() == Exit::Denied && source.loaded.is_empty() => vec![],
        read => read?.0,
    };
    let changed = source.loaded.iter().filter(|it| stored.iter().all(|other| other.source != it.source));
    let changed = changed.map(|it| format!("function library {} differs or is missing in KV", it.name));
    let extra = stored.iter().filter(|it| source.loaded.iter().all(|other| other.name != it.name));
    let extra = extra
        .filter(|_| overview.mapping.only().is_none())
        .map(|it| format!("function library {} is only in KV", it.name));
    Ok(changed.chain(extra).chain(source.errors.iter().map(|(message, _)| message.clone())).collect())
}

impl Verifier<'_> {
    async fn compare_keys(&mut self, keys: Keys) -> Result<(), CliError> {
        let client = self.client;
        let read = move |(key, found): (Key, Found)| async move {
            let is_huge = matches!(&found, Found::Value(value) if value.data.bytes() > 8 * LARGE_BYTES);
            let stored = if is_huge { Ok(None) } else { read_whole(client, &key).await.map_err(CliError::from) };
            match stored {
                Err(error) if error.exit() == Exit::Usage => Ok((key, Found::Skipped(error.to_string()), None)),
                stored => stored.map(|stored| (key, found, stored)),
            }
        };
        let keys = stream::try_unfold(keys, async |mut keys| keys.next().await.map(|next| next.zip(Some(keys))));
        let mut pairs = std::pin::pin!(keys.map_ok(read).try_buffer_unordered(CONCURRENCY));
        while let Some((key, found, stored)) = pairs.try_next().await? {
            self.progress.count_key();
            self.seen.extend((!matches!(found, Found::Gone)).then(|| self.hasher.hash_one(&key)));
            match (found, stored) {
                (Found::Gone, _) => {}
                (Found::Skipped(reason), _) => self.report(&key, Some(reason)),
                (Found::Value(value), None) => _ = self.oversized.insert(key, value),
                (Found::Value(value), Some(all)) => {
                    self.report(&key, difference(&value, &from_stored(Stored::Values(all))))
                }
            }
        }
        Ok(())
    }

    async fn compare_oversized(&mut self) -> Result<(), CliError> {
        if self.oversized.is_empty() {
            return Ok(());
        }
        let mut snapshot = Snapshot::take(self.client).await?;
        while let Some(page) = snapshot.next_page(&|key| self.oversized.contains_key(key)).await? {
            for (key, stored) in page.items {
                let Some(value) = self.oversized.remove(&key) else { continue };
                self.report(&key, snapshot.run_slow(move || difference(&value, &from_stored(stored))).await?);
            }
        }
        std::mem::take(&mut self.oversized).iter().for_each(|(key, value)| self.report(key, difference(value, &[])));
        Ok(())
    }

    async fn find_extra_keys(&mut self, bucket: String) -> Result<(), CliError> {
        let mut listing = self.client.typed_entries(&bucket);
        let is_expiring = |value: &TypedValue| match value {
            TypedValue::String(value) => expires_soon(value.expires_ms),
            TypedValue::Collection { expires_ms, .. } => expires_soon(*expires_ms),
        };
        while let Some(page) = listing.next_page().await? {
            for entry in page.items.into_iter().filter(|entry| !entry.values.iter().all(is_expiring)) {
                let key = Key::new(bucket.clone(), entry.key);
                let is_extra = self.seen.binary_search(&self.hasher.hash_one(&key)).is_err();
                self.report(&key, is_extra.then(|| "it is only in KV".into()));
            }
        }
        Ok(())
    }

    fn report(&mut self, key: &Key, difference: Option<String>) {
        let Some(reason) = difference else { return };
        self.progress.note(format_args!("{}: {reason}", describe(key)));
        self.result.differing += 1;
        if self.result.listed.len() < LISTED_MAX {
            self.result.listed.push(failure_json(key, &reason));
        }
    }
}
