//! Merges a backup's objects into a cluster.
//!
//! Each object is sent unchanged to the current primaries of its key, which merge it with their own copy. No new
//! versions are created and no store continues another store's counters. The result is therefore independent of the
//! source cluster, the number of nodes and the order of keys. Only the segments of a large collection need an order.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use bytes::Bytes;
use kv_admin::EvictionCheck;
use kv_admin::buckets::{is_empty, transactional};
use kv_cli_runtime::{CliError, CliFuture, InFlight, Interrupt, MAX_IN_FLIGHT, Progress, is_transient};
use kv_client::{Client, ClientError, Failure};
use kv_core::collection::patch::Segment;
use kv_core::key::Key;
use tokio::task::JoinSet;

use super::bulk::BulkRestore;
use super::limits::RefusedKeys;
use crate::objects::Chunk;
use crate::retry::with_retries;
use crate::stored::Reader;

pub struct Target {
    pub client: Client,
    /// See [`Client::merge`].
    pub held_ms: Option<u64>,
    pub concurrency: u16,
    pub evictions: EvictionCheck,
    pub existing: ExistingKeys,
}

/// Counts the keys that a transactional bucket leaves unchanged, because it has them already.
#[derive(Default)]
pub struct ExistingKeys {
    count: Arc<AtomicU64>,
    /// Whether each bucket needs a read for each key, which an empty or an ordinary one does not.
    needs_reads: HashMap<Bytes, bool>,
}

impl ExistingKeys {
    pub fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    async fn needs_read(&mut self, client: &Client, bucket: &Bytes) -> bool {
        if let Some(needs_read) = self.needs_reads.get(bucket) {
            return *needs_read;
        }
        let needs_read = transactional(client, bucket).is_some() && !is_empty(client, bucket).await.unwrap_or(false);
        self.needs_reads.insert(bucket.clone(), needs_read);
        needs_read
    }
}

struct MergeResult {
    key: Key,
    size: usize,
    sent: Instant,
    error: Option<ClientError>,
}

/// Fails if the cluster rejects a backup of this age. Only the nodes know the limit. They check it before they decode
/// the object, and an empty object is invalid, so nothing is written.
pub async fn check_age(client: &Client, held_ms: Option<u64>) -> Result<(), CliError> {
    match client.merge(Key::bare("restore"), Bytes::new(), held_ms).await {
        Err(error @ ClientError::Failure(Failure::Outdated { .. })) => Err(error.into()),
        _ => Ok(()),
    }
}

/// Returns the number and the size of the readable objects. Without a target, only reads them.
pub fn merge<'a>(
    reader: &'a mut Reader,
    target: &'a mut Option<Target>,
    progress: &'a mut Progress,
    interrupt: &'a mut Interrupt,
) -> CliFuture<'a, (u64, u64)> {
    Box::pin(async move {
        let mut keys = 0;
        let mut bytes = 0;
        let mut next_segment = None;
        let mut bulk = BulkRestore::default();
        let mut running = JoinSet::<MergeResult>::new();
        let mut refused = RefusedKeys::default();
        let mut in_flight = InFlight::new(target.as_ref().map_or(1, |target| target.concurrency));
        while let Some(chunk) = interrupt.cancels(reader.next()).await? {
            interrupt.check().await?;
            let Chunk::Intact(objects, chunk_bytes) = chunk else { continue };
            let mut chunk_keys = 0;
            // A lower concurrency limits the load, which pages would exceed.
            let is_restored = match target.as_ref().filter(|target| target.concurrency >= MAX_IN_FLIGHT) {
                Some(target) => bulk.restore(&target.client, target.held_ms, &objects).await,
                None => vec![false; objects.len()],
            };
            for ((key, object), is_restored) in objects.into_iter().zip(is_restored) {
                let mut follows_segment = false;
                if let Some(Segment { offset, pages, .. }) = Segment::decode(&object) {
                    follows_segment = offset > 0;
                    // An earlier segment was in a corrupt chunk, so the key is lost.
                    if follows_segment && next_segment != Some((key.clone(), offset)) {
                        continue;
                    }
                    next_segment = Some((key.clone(), offset + pages.len() as u64));
                }
                chunk_keys += u64::from(Segment::ends_key(&object));
                let Some(Target { client, held_ms, evictions, existing, .. }) = target else { continue };
                evictions.on_write(&key.bucket);
                if is_restored {
                    continue;
                }
                while !in_flight.has_room() || follows_segment && !running.is_empty() {
                    interrupt.cancels(finish_one(&mut running, &mut in_flight, &mut refused)).await?;
                }
                let needs_read = !follows_segment && existing.needs_read(client, &key.bucket).await;
                let existing_count = existing.count.clone();
                let client = client.clone();
                let held_ms = *held_ms;
                let size = object.len();
                let sent = Instant::now();
                in_flight.begin(size);
                running.spawn(async move {
                    if needs_read && exists(&client, &key).await {
                        existing_count.fetch_add(1, Ordering::Relaxed);
                    }
                    let merged =
                        with_retries(is_transient, || client.merge(key.clone(), object.clone(), held_ms)).await;
                    MergeResult { key, size, sent, error: merged.err() }
                });
            }
            keys += chunk_keys;
            bytes += chunk_bytes;
            progress.advance_by(chunk_bytes, chunk_keys);
        }
        while !running.is_empty() {
            interrupt.cancels(finish_one(&mut running, &mut in_flight, &mut refused)).await?;
        }
        refused.finish()?;
        Ok((keys, bytes))
    })
}

/// The merge reports a lasting failure, so the count may ignore it.
async fn exists(client: &Client, key: &Key) -> bool {
    let read = || async { client.get(&key.name).bucket(&key.bucket).without_elements().await };
    with_retries(is_transient, read).await.is_ok_and(|found| !found.values.is_empty())
}

async fn finish_one(
    running: &mut JoinSet<MergeResult>,
    in_flight: &mut InFlight,
    refused: &mut RefusedKeys,
) -> Result<(), CliError> {
    let Some(merged) = running.join_next().await.transpose()? else { return Ok(()) };
    in_flight.end(merged.size, merged.sent, Instant::now());
    merged.error.map_or(Ok(()), |error| refused.add(&merged.key, error))
}
