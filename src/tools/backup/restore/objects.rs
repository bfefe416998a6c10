//! Merges a backup's objects into a cluster.
//!
//! Each object is sent unchanged to the current primaries of its key, which merge it with their own copy. No new
//! versions are created and no store continues another store's counters. The result is therefore independent of the
//! source cluster, the number of nodes and the order of keys. Only the segments of a large collection need an order.

use std::time::Instant;

use bytes::Bytes;
use kv_admin::EvictionCheck;
use kv_admin::buckets::transactional;
use kv_cli_runtime::{CliError, CliFuture, InFlight, Interrupt, MAX_IN_FLIGHT, Progress, is_transient, now_ms};
use kv_client::{Client, ClientError, Failure};
use kv_core::collection::patch::Segment;
use kv_core::key::Key;
use tokio::task::JoinSet;

use super::bulk::BulkRestore;
use super::limits::RefusedKeys;
use crate::objects::Chunk;
use crate::retry::with_retries;
use crate::snapshot::has_expired;
use crate::stored::Reader;

pub struct Target {
    pub client: Client,
    /// See [`Client::merge`].
    pub held_ms: Option<u64>,
    pub concurrency: u16,
    pub evictions: EvictionCheck,
    /// The keys that a transactional bucket has left unchanged, because it has them already.
    pub existing: u64,
    /// The keys whose deadlines have passed.
    pub expired: u64,
}

struct MergeResult {
    key: Key,
    size: usize,
    sent: Instant,
    /// Whether it counts as [`Target::existing`].
    result: Result<bool, ClientError>,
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
            let now_ms = now_ms();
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
                let Some(Target { client, held_ms, evictions, existing, expired, .. }) = target else { continue };
                // It is merged nevertheless, because it supersedes older versions.
                let is_expired = has_expired(&object, now_ms);
                *expired += u64::from(is_expired);
                evictions.on_write(&key.bucket);
                if is_restored {
                    continue;
                }
                while !in_flight.has_room() || follows_segment && !running.is_empty() {
                    *existing += interrupt.cancels(finish_one(&mut running, &mut in_flight, &mut refused)).await?;
                }
                let client = client.clone();
                let held_ms = *held_ms;
                let size = object.len();
                let sent = Instant::now();
                in_flight.begin(size);
                running.spawn(async move {
                    let merged =
                        with_retries(is_transient, || client.merge(key.clone(), object.clone(), held_ms)).await;
                    let is_counted = || !is_expired && Segment::ends_key(&object);
                    let is_transactional = || transactional(&client, &key.bucket).is_some();
                    let result = merged.map(|written| written.siblings > 1 && is_counted() && is_transactional());
                    MergeResult { key, size, sent, result }
                });
            }
            keys += chunk_keys;
            bytes += chunk_bytes;
            progress.advance_by(chunk_bytes, chunk_keys);
        }
        while let Some(target) = target
            && !running.is_empty()
        {
            target.existing += interrupt.cancels(finish_one(&mut running, &mut in_flight, &mut refused)).await?;
        }
        refused.finish()?;
        Ok((keys, bytes))
    })
}

/// Returns the number to add to [`Target::existing`].
async fn finish_one(
    running: &mut JoinSet<MergeResult>,
    in_flight: &mut InFlight,
    refused: &mut RefusedKeys,
) -> Result<u64, CliError> {
    let Some(merged) = running.join_next().await.transpose()? else { return Ok(0) };
    in_flight.end(merged.size, merged.sent, Instant::now());
    merged.result.map(u64::from).or_else(|error| refused.add(&merged.key, error).map(|()| 0))
}
