//! Reads the applied batches that follow a position from a replica's Raft log.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kv_core::mutant;
use kv_node::runtime::env::now;
use kv_wire::history::{BatchPage, CLOCK_SET_BACK, Flush, HistoryResponse, Position};
use openraft::{EntryPayload, LogIdOptionExt};
use serde::{Deserialize, Serialize};
use tokio::time::timeout_at;

use super::{at_header, is_reply};
use crate::group::Group;
use crate::message::encode_bulk;
use crate::raft::RaftReplica;
use crate::raft::types::LogId;
use crate::state::native::NativeStep;
use crate::state::{Batch, BatchId, Header, SKEW_MS_MAX, keys, strings};

/// Without a leader, a read still returns what the replica has applied.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(1);

/// An element of [`BatchPage::batches`].
#[derive(Serialize, Deserialize)]
pub struct TimedBatch {
    /// The batch's own time, or [`Position::next_ms`] if that is later.
    pub time_ms: u64,
    pub batch: Batch,
}

#[derive(Debug)]
pub enum ReadError {
    /// The replica no longer has the next batch.
    Truncated,
    /// The replica's state does not follow the position. It may only be behind.
    Unrelated,
    Unreadable(String),
}

/// The batches of one page.
pub struct BatchReader {
    pub position: Position,
    pub batches: Vec<TimedBatch>,
    pub flushes: Vec<Flush>,
    pub has_more: bool,
}

/// See [`kv_wire::history::HistoryCommand::ReadBatches`].
pub async fn serve(group: Arc<Group>, after: Position) -> HistoryResponse {
    let began_ms = group.host.node().env.wall_ms();
    let Some(replica) = group.replica() else { return HistoryResponse::Refused("it has no replica".into()) };
    let is_confirmed = catch_up(&group, &replica).await;
    // Only a current replica can tell that the history does not continue.
    let mismatch = |reason: &str| match is_confirmed {
        true => HistoryResponse::Gap(reason.into()),
        false => HistoryResponse::Refused("its replica is behind, or has no leader".into()),
    };
    if after.group != group.id() && after.group != 0 {
        return mismatch("the bucket has new shards");
    } else if after.generation != replica.generation {
        return mismatch("the shard has recovered from the loss of a majority");
    } else if after.next_ms > group.host.now_ms(after.next_ms) + SKEW_MS_MAX {
        // All later batches would get the same time.
        return mismatch(CLOCK_SET_BACK);
    }

    let start = Position { group: group.id(), ..after };
    let bytes_max = group.host.chunk_bytes();
    let read = move || BatchReader::read(&replica, start, bytes_max).map(BatchReader::into_page);
    match group.host.blocking(read).await {
        Ok(mut page) => {
            page.is_confirmed = is_confirmed && !page.has_more;
            if page.is_confirmed {
                page.end.next_ms = page.end.next_ms.max(began_ms);
            }
            HistoryResponse::Batches(page)
        }
        Err(ReadError::Truncated) => mismatch("the nodes have truncated their logs"),
        Err(ReadError::Unrelated) => mismatch("the shard has returned to an earlier state"),
        Err(ReadError::Unreadable(reason)) => HistoryResponse::Refused(reason),
    }
}

/// Returns whether the replica has applied every write that was acknowledged before the call.
async fn catch_up(group: &Arc<Group>, replica: &RaftReplica) -> bool {
    let deadline = now() + CONFIRMATION_TIMEOUT;
    if group.run_step::<()>(&NativeStep::Barrier, Some(deadline)).await.is_err()
        || replica.generation != group.client.tracker.known().route.generation
    {
        return false;
    }
    timeout_at(deadline, replica.machine.await_applied(group.client.seen_index())).await.is_ok()
}

impl BatchReader {
    /// Reads until the entries have `bytes_max`. Waits for the disk.
    pub fn read(replica: &RaftReplica, after: Position, bytes_max: usize) -> Result<BatchReader, ReadError> {
        let (applied, header) = replica.machine.applied_header();
        let end = if mutant!(ArchiveUncommittedBatch) { replica.log.last() } else { applied };
        let mut reader = BatchReader { position: after, batches: vec![], flushes: vec![], has_more: false };
        let first_index = replica.log.purged().map_or(0, |purged| purged + 1);
        if !reader.is_at(&header) || mutant!(ArchiveUncommittedBatch) {
            check_log_has(replica, applied)?;
            let mut bytes = 0;
            // If only entries without a batch are gone, the next batch still names the reader's last one.
            for index in after.next_index.max(first_index)..end.next_index() {
                if bytes >= bytes_max {
                    reader.has_more = true;
                    return Ok(reader);
                }
                let entry = replica.log.entry(index).map_err(ReadError::Unreadable)?.ok_or(ReadError::Truncated)?;
                bytes += Batch::OVERHEAD_BYTES;
                reader.position.next_index = index + 1;
                let EntryPayload::Normal(batch) = entry.payload else { continue };
                bytes += batch.bytes();
                if batch.base == BatchId::default() && batch.header.is_closed && batch.header.namespace > 0 {
                    // A child of a resharding. Its first batches are no state that the bucket has had.
                    return Err(ReadError::Truncated);
                } else if reader.is_followed_by(entry.log_id, &batch) {
                    reader.push(batch);
                } else if batch.base.number > reader.position.batch {
                    break;
                }
            }
        }
        if reader.is_at(&header) || mutant!(ArchiveUncommittedBatch) && !reader.batches.is_empty() {
            reader.position.next_index = end.next_index();
            Ok(reader)
        } else if after.next_index < first_index {
            Err(ReadError::Truncated)
        } else {
            Err(ReadError::Unrelated)
        }
    }

    fn is_at(&self, header: &Header) -> bool {
        at_header(self.position, header) == self.position
    }

    /// As in [`crate::state::Layers::apply`], a batch has no effect in another term or on another state.
    fn is_followed_by(&self, entry: LogId, batch: &Batch) -> bool {
        let Position { term, batch: number, log_bytes, .. } = self.position;
        let is_next = batch.base == BatchId { term, number }
            && batch.header.log_bytes == log_bytes + (Batch::OVERHEAD_BYTES + batch.bytes()) as u64;
        let hides_gap = mutant!(HideArchiveGap) && batch.base.number > number;
        batch.header.batch.term == entry.leader_id.term && (is_next || hides_gap)
    }

    fn push(&mut self, batch: Batch) {
        let time_ms = batch.header.time_ms.max(self.position.next_ms);
        if batch.header.namespace > self.position.namespace {
            self.note_flushes(&batch, time_ms);
        }
        self.position = Position { next_ms: time_ms, ..at_header(self.position, &batch.header) };
        let changes = without_replies(&batch.changes);
        let deltas = without_replies(&batch.deltas);
        // The archiver may be of release 0.1.7, which cannot decode the count.
        let header = Header { cross_slot: 0, ..batch.header };
        self.batches.push(TimedBatch { time_ms, batch: Batch { header, changes, deltas, created: vec![], ..batch } });
    }

    fn note_flushes(&mut self, batch: &Batch, time_ms: u64) {
        let written = batch.changes().filter(|(_, value)| !value.is_empty());
        let mut with_keys = BTreeSet::from_iter(written.filter_map(|(key, _)| Some(keys::split_record(key)?.0)));
        if self.position.keys > 0 {
            with_keys.insert(self.position.namespace);
        }
        for namespace in self.position.namespace..batch.header.namespace {
            let had_keys = with_keys.contains(&namespace);
            self.flushes.push(Flush { batch: batch.header.batch.number, time_ms, namespace, had_keys });
        }
    }

    fn into_page(self) -> BatchPage {
        let bytes = self.batches.iter().map(|timed| Batch::OVERHEAD_BYTES + timed.batch.bytes()).sum();
        let batches = if self.batches.is_empty() { Bytes::new() } else { encode_bulk(&self.batches, bytes) };
        BatchPage { batches, flushes: self.flushes, end: self.position, has_more: self.has_more, is_confirmed: false }
    }
}

/// After a snapshot was installed, the log can still have entries that were never committed. A log that has the applied
/// entry has only committed ones before it.
fn check_log_has(replica: &RaftReplica, applied: Option<LogId>) -> Result<(), ReadError> {
    let Some(applied) = applied else { return Ok(()) };
    match replica.log.entry(applied.index).map_err(ReadError::Unreadable)? {
        Some(entry) if entry.log_id == applied => Ok(()),
        _ => Err(ReadError::Truncated),
    }
}

fn without_replies(pairs: &Bytes) -> Bytes {
    let mut kept = BytesMut::with_capacity(pairs.len());
    for (key, value) in strings::pairs(pairs).filter(|(key, _)| !is_reply(key)) {
        strings::put(&mut kept, key);
        strings::put(&mut kept, value);
    }
    kept.freeze()
}
