//! Brings the records of a listing or of a step of background work into memory, on other threads.
//!
//! The results are discarded. The replica reads the records again within one turn, because only there are they
//! consistent with its writes in flight. A prefetch that fails or falls short therefore costs only time.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{FutureExt, join_all};
use kv_core::hint;
use kv_core::id::{Partition, StoreId};
use kv_core::listing::{PAGE_BYTES_MAX, PAGE_KEYS_MAX};
use kv_core::reap::ReapQuestion;
use kv_storage::{Engine, Prefetched, Space, StorageError};
use kv_wire::message::ToReplica;
use kv_wire::peer::{PeerMessage, PeerRequest, RepairRequest};

use super::exchange::{BUDGET, LOOKUPS_MAX};
use super::expiry::Cursor;
use super::live_listing::FIRST_STEP;
use super::messages::{Envelope, OwnQuestion, Question};
use super::records::RecordStore;
use crate::runtime::workers::Workers;

/// The threads that share a list of keys.
const THREADS: usize = 8;
/// A thread reads no further key after this much, or after a large record.
const LOOKUP_BYTES_MAX: usize = 4 << 20;

pub(super) enum Prefetch {
    /// Stored keys.
    Keys(Vec<Bytes>),
    Range {
        prefix: Bytes,
        after: Option<Bytes>,
        keys_max: usize,
        bytes_max: usize,
    },
    /// The next chunk of an expiry sweep.
    Expired {
        partition: Partition,
        cursor: Cursor,
        until_ms: u64,
    },
    Hints {
        target: StoreId,
        after: Option<Bytes>,
        limit: usize,
    },
}

impl Prefetch {
    /// `None` unless the request reads many records, and may need the disk for them.
    pub fn of_request(envelope: &Envelope, records: &mut RecordStore) -> Option<Prefetch> {
        Some(match &envelope.question {
            Question::Any(ToReplica::Reap { question: ReapQuestion::Held(keys), .. }) => {
                Prefetch::of_uncached(keys.iter().map(|(stored, _)| stored), envelope.partition, records)?
            }
            Question::Any(ToReplica::Reap { question: ReapQuestion::Remove(removals), .. }) => {
                Prefetch::of_uncached(removals.iter().map(|removal| &removal.stored), envelope.partition, records)?
            }
            _ if !records.engine().has_slow_reads() => return None,
            Question::Any(ToReplica::Objects { keys, .. }) => {
                Prefetch::Keys(keys.iter().take(LOOKUPS_MAX).cloned().collect())
            }
            Question::Any(PeerMessage {
                request: PeerRequest::Repair { partition, request: RepairRequest::SearchLog(query) },
                ..
            }) => {
                let keys =
                    query.leaves.iter().flat_map(|leaf| records.merkle().candidates(*partition, leaf, query.depth));
                Prefetch::Keys(keys.take(LOOKUPS_MAX).collect())
            }
            Question::Any(ToReplica::ScanNames { scan, names, .. }) => {
                Prefetch::Keys(names.iter().take(PAGE_KEYS_MAX as usize).map(|name| scan.stored(name)).collect())
            }
            Question::Any(ToReplica::Scan { scan, .. } | ToReplica::ScanValues { scan, .. }) => Prefetch::Range {
                prefix: scan.stored(&scan.prefix),
                after: scan.after.as_ref().map(|after| scan.stored(after)),
                keys_max: scan.keys_max.min(PAGE_KEYS_MAX) as usize + FIRST_STEP,
                bytes_max: PAGE_BYTES_MAX,
            },
            Question::Any(ToReplica::Clocks { after, .. }) => Prefetch::of_walk(envelope.partition, after.clone()),
            Question::Own(OwnQuestion::ScanHints { target, after, limit, .. }) => {
                Prefetch::Hints { target: *target, after: after.clone(), limit: *limit }
            }
            _ => return None,
        })
    }

    /// One step of a [walk](super::walk).
    pub fn of_walk(partition: Partition, after: Option<Bytes>) -> Prefetch {
        let prefix = Bytes::copy_from_slice(&partition.0.to_be_bytes());
        Prefetch::Range { prefix, after, keys_max: BUDGET.keys, bytes_max: BUDGET.bytes }
    }

    /// Caches the partition's keys up to the first that needs the disk, and returns the rest.
    fn of_uncached<'a>(
        keys: impl Iterator<Item = &'a Bytes>,
        partition: Partition,
        records: &mut RecordStore,
    ) -> Option<Prefetch> {
        let keys = keys.filter(|stored| stored.starts_with(&partition.0.to_be_bytes()));
        let rest = Vec::from_iter(keys.skip_while(|stored| records.try_load(stored)).cloned());
        (!rest.is_empty()).then_some(Prefetch::Keys(rest))
    }

    /// Roughly the memory that the prefetch and its request hold.
    pub fn bytes(&self) -> usize {
        let Prefetch::Keys(keys) = self else { return 0 };
        keys.iter().map(|key| 2 * size_of::<Bytes>() + key.len()).sum()
    }

    pub fn start(self, workers: &Workers, engine: &Arc<dyn Engine>) -> impl Future<Output = ()> + use<> {
        let parts = match self {
            Prefetch::Keys(keys) => {
                keys.chunks(keys.len().div_ceil(THREADS).max(1)).map(|keys| Prefetch::Keys(keys.into())).collect()
            }
            whole => vec![whole],
        };
        join_all(parts.into_iter().map(|part| workers.read_engine(engine, |engine| part.read(engine).ok()))).map(drop)
    }

    fn read(self, engine: &dyn Engine) -> Result<(), StorageError> {
        let (mut count, mut bytes) = (0, 0);
        match self {
            Prefetch::Keys(keys) => {
                for key in keys {
                    let Some(Prefetched::Value(record)) = engine.prefetch(Space::Objects, &key, true) else { break };
                    bytes += record.map_or(0, |record| record.len());
                    if bytes >= LOOKUP_BYTES_MAX {
                        break;
                    }
                }
            }
            Prefetch::Range { prefix, mut after, keys_max, bytes_max } => {
                while count < keys_max && bytes < bytes_max {
                    let limits = (keys_max - count, bytes_max - bytes);
                    let page = engine.scan_bytes(Space::Objects, &prefix, after.as_deref(), limits)?;
                    if page.next.is_none() || page.entries.is_empty() {
                        break;
                    }
                    bytes += page.entries.iter().map(|(key, record)| key.len() + record.len()).sum::<usize>();
                    (count, after) = (count + page.entries.len(), page.next);
                }
            }
            Prefetch::Expired { partition, cursor, until_ms } => {
                let (entries, _) = cursor.read(engine, partition, until_ms)?;
                Prefetch::Keys(entries.into_iter().map(|entry| entry.stored).collect()).read(engine)?;
            }
            Prefetch::Hints { target, after, limit } => {
                let hints = engine.scan_page(Space::Hints, &hint::prefix(target), after.as_deref(), limit)?.entries;
                let keys = hints.iter().filter_map(|(key, _)| hint::from_stored(key)).map(|(_, stored)| stored);
                Prefetch::Keys(keys.collect()).read(engine)?;
            }
        }
        Ok(())
    }
}
