//! Compares some keys of the source with their copies.

use futures_util::{StreamExt, TryStreamExt, stream};
use kv_backup::snapshot::{Snapshot, Stored, read_whole};
use kv_cli_runtime::CliError;
use kv_client::Client;
use kv_core::key::Key;

use super::target::Target;
use crate::compare::difference;
use crate::dataset::Found;
use crate::entry::{Value, from_stored};
use crate::redis::primaries::Primaries;

const BATCH_BYTES: usize = 8 << 20;
const CONCURRENCY: usize = 32;

#[derive(Clone, Copy, PartialEq)]
pub enum Difference {
    OnlyInSource,
    OnlyInKv,
    Value,
}

pub fn find(primaries: &mut Primaries, target: &Target, keys: &[Key]) -> Result<Vec<(Key, Difference)>, CliError> {
    let mut differences = vec![];
    let mut flush = |batch: Vec<_>| {
        target.request(async |client| compare(client, &batch).await).map(|found| differences.extend(found))
    };
    let mut batch = vec![];
    let mut bytes = 0;
    let mut result = Ok(());
    primaries.read(keys, &mut |key, found| {
        bytes += found.memory();
        batch.push((key, found));
        if bytes >= BATCH_BYTES {
            bytes = 0;
            result = flush(std::mem::take(&mut batch));
        }
        result.is_ok()
    })?;
    result.and_then(|()| flush(batch))?;
    Ok(differences)
}

async fn compare(client: &Client, batch: &[(Key, Found)]) -> Result<Vec<(Key, Difference)>, CliError> {
    let reads = batch.iter().map(async |(key, found)| read_whole(client, key).await.map(|stored| (key, found, stored)));
    let mut reads = stream::iter(reads).buffer_unordered(CONCURRENCY);
    let mut differences = vec![];
    let mut oversized = vec![];
    while let Some((key, found, stored)) = reads.try_next().await? {
        match stored {
            Some(values) => differences.extend(classify(key, found, &from_stored(Stored::Values(values)))),
            None => oversized.push((key, found)),
        }
    }
    for (key, found) in oversized {
        differences.extend(classify(key, found, &read_oversized(client, key).await?));
    }
    Ok(differences)
}

async fn read_oversized(client: &Client, key: &Key) -> Result<Vec<Value>, CliError> {
    let mut snapshot = Snapshot::take(client).await?;
    let mut values = vec![];
    while let Some(page) = snapshot.next_page(&|other| other == key).await? {
        values.extend(page.items.into_iter().flat_map(|(_, stored)| from_stored(stored)));
    }
    Ok(values)
}

fn classify(key: &Key, source: &Found, copy: &[Value]) -> Option<(Key, Difference)> {
    let kind = match source {
        // A copy that is about to expire does not differ from an absent key.
        Found::Gone => copy.iter().find_map(|value| difference(value, &[])).map(|_| Difference::OnlyInKv)?,
        Found::Value(value) if difference(value, copy).is_none() => return None,
        _ if copy.is_empty() => Difference::OnlyInSource,
        _ => Difference::Value,
    };
    Some((key.clone(), kind))
}
