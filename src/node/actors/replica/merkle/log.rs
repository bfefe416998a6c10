//! Writes a replica's change log and the checkpoints of its Merkle trees, from which a start [recovers](super::saved)
//! the trees without a scan.
//!
//! The log is a stream of [`TreeChange`]s, and a *position* is an offset in it. Each disk batch includes its own
//! changes, so the log ends exactly where the data does. It consists of *segments* and a *head*, which has the log's
//! bounds and the changes since the last segment. A small batch thus adds only one entry to the engine.
//!
//! A *checkpoint* is one tree with the position up to which it includes the log. Whenever the log has grown by a
//! multiple of the trees' size, a *round* saves the trees that have changed, a few with each batch, and then truncates
//! the log.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use kv_core::mutant;
use kv_storage::{Batch, Space};

use super::change::TreeChange;
use super::saved::Checkpoint;
use super::trees::Trees;
use crate::store::disk::{RejectionMarker, Ticket};

/// Followed by a [`LogId`] and one of the kinds below.
pub const PREFIX: &[u8] = b"changes/";
/// The first position that recovery needs, and then the changes since the last segment: their start, end and bytes.
pub const HEAD: u8 = b'h';
/// Followed by the segment's position.
pub const SEGMENT: u8 = b's';
/// The end position of the last batch that the engine rejected. Later batches may have been written all the same, so
/// the log is wrong for any checkpoint up to there.
pub const REJECTED: u8 = b'r';

const SEGMENT_BYTES_MIN: usize = 512;
/// The journal would try to compress a value of 4 KiB, which costs more than another entry.
const SEGMENT_BYTES_FULL: usize = 3584;
/// A batch removes up to this many more segments than it adds.
const REMOVALS_MAX: usize = 8;
/// Checkpoints add at most one part in this many to the bytes of the log.
const ROUND_FACTOR: u64 = 4;
const ROUND_BYTES_MIN: u64 = 1 << 20;

/// Each start of a store has one log per event loop.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, serde::Serialize, serde::Deserialize)]
pub struct LogId {
    pub start: u64,
    pub arbiter: u16,
}

impl LogId {
    pub fn key(self, kind: u8) -> Bytes {
        [PREFIX, &self.start.to_be_bytes(), &self.arbiter.to_be_bytes(), &[kind]].concat().into()
    }

    fn segment_key(self, position: u64) -> Vec<u8> {
        [PREFIX, &self.start.to_be_bytes(), &self.arbiter.to_be_bytes(), &[SEGMENT], &position.to_be_bytes()].concat()
    }
}

#[derive(Default)]
pub struct ChangeLog {
    id: LogId,
    head_key: Bytes,
    rejected_key: Bytes,
    /// Overrides the distance between rounds.
    round_bytes: Option<u64>,
    /// The start and end of each stored segment.
    segments: VecDeque<(u64, u64)>,
    /// The new segments of the next batch.
    unwritten: Batch,
    tail: BytesMut,
    tail_start: u64,
    /// Every checkpoint includes its tree's changes before this position.
    first: u64,
    /// Where the last round began. It is running while this exceeds `first`.
    round: u64,
    /// The position that the trees reflect. Less than `first` from a failed write until the next successful one.
    durable: u64,
    /// The end of the last submitted batch.
    submitted: u64,
    in_flight: VecDeque<(Ticket, u64)>,
    head_bytes: usize,
    /// The size of the entries that batches have replaced or removed, until it is reported to the engine.
    pub replaced_bytes: usize,
}

impl ChangeLog {
    pub fn new(id: LogId, round_bytes: Option<u64>) -> ChangeLog {
        ChangeLog { id, head_key: id.key(HEAD), rejected_key: id.key(REJECTED), round_bytes, ..ChangeLog::default() }
    }

    fn end(&self) -> u64 {
        self.tail_start + self.tail.len() as u64
    }

    /// The write must be in the next batch.
    pub fn append(&mut self, key: &Bytes, change: &TreeChange) {
        change.encode(key, &mut self.tail);
        if self.tail.len() >= SEGMENT_BYTES_FULL {
            self.end_segment();
        }
    }

    fn end_segment(&mut self) {
        self.unwritten.put(Space::Queues, self.id.segment_key(self.tail_start), Bytes::copy_from_slice(&self.tail));
        self.segments.push_back((self.tail_start, self.end()));
        self.start_tail(self.end());
    }

    /// Adds the log's part to a batch that is being submitted. If checkpoints are due, they take `checkpoint_bytes`, or
    /// as much as the batch's changes.
    pub fn complete_batch(
        &mut self,
        (ticket, batch): (Ticket, &mut Batch),
        trees: &mut Trees,
        checkpoint_bytes: usize,
    ) -> RejectionMarker {
        let end = self.end();
        let growth = (end - std::mem::replace(&mut self.submitted, end)) as usize;
        self.in_flight.push_back((ticket, end));
        while let Some(partition) = trees.next_invalidated() {
            batch.remove(Space::Meta, Checkpoint::key(partition));
        }
        if self.durable >= self.first {
            self.advance_round(batch, trees, checkpoint_bytes.max(growth));
        }
        if self.tail.len() >= SEGMENT_BYTES_MIN {
            self.end_segment();
        }
        let added = self.unwritten.changes.len();
        batch.changes.append(&mut self.unwritten.changes);
        for _ in 0..added + REMOVALS_MAX {
            let Some((start, end)) = self.segments.pop_front_if(|(_, end)| *end <= self.first) else { break };
            batch.remove(Space::Queues, self.id.segment_key(start));
            self.replaced_bytes += (end - start) as usize;
        }
        let head = [[self.first, self.tail_start, end].map(u64::to_be_bytes).as_flattened(), &self.tail].concat();
        self.replaced_bytes += std::mem::replace(&mut self.head_bytes, self.head_key.len() + head.len());
        batch.put(Space::Queues, self.head_key.clone(), head);
        RejectionMarker { key: self.rejected_key.clone(), value: end }
    }

    fn advance_round(&mut self, batch: &mut Batch, trees: &mut Trees, mut bytes_left: usize) {
        debug_assert!(
            self.first <= self.round && self.round <= self.durable,
            "a round truncates the log only up to a position that its checkpoints include"
        );
        let distance = self.round_bytes.unwrap_or_else(|| ROUND_BYTES_MIN.max(ROUND_FACTOR * trees.bytes() as u64));
        if self.round == self.first && self.durable >= self.round + distance {
            self.round = self.durable;
            trees.begin_round();
        }
        while bytes_left > 0 {
            let Some((partition, tree)) = trees.next_unsaved() else { return self.first = self.round };
            let position = if mutant!(CheckpointAheadOfData) { self.end() } else { self.durable };
            let checkpoint = Checkpoint { log: self.id, position, tree }.encode();
            bytes_left = bytes_left.saturating_sub(checkpoint.len());
            self.replaced_bytes += if self.round > self.first { checkpoint.len() } else { 0 };
            batch.put(Space::Meta, Checkpoint::key(partition), checkpoint);
        }
    }

    fn start_tail(&mut self, position: u64) {
        self.tail_start = position;
        self.tail.clear();
    }

    pub fn on_flushed(&mut self, ticket: Ticket) {
        while let Some((_, end)) = self.in_flight.pop_front_if(|(submitted, _)| *submitted <= ticket) {
            debug_assert!(end >= self.durable, "the durable position of the change log only rises");
            self.durable = end;
        }
    }

    /// Starts anew after all changes so far, which may build on the failed ones. The caller invalidates all trees.
    pub fn on_failed(&mut self) {
        let position = self.end() + 1;
        (self.first, self.round) = (position, position);
        self.start_tail(position);
        self.in_flight.clear();
    }
}
