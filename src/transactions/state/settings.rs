//! What execution gets from the node: the [`Settings`] of a shard, and the [`Input`] of each run.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kv_core::id::{NodeId, Partition};
use kv_core::key::Token;
use kv_core::limits::Limits;
use kv_core::request::Interpret;
use kv_core::shard::{Shard, SlotRange};

use super::abort::Abort;
use super::cancellations::Cancellations;
use super::hash_slots::Counters;
use super::indexes::TaskMonitor;
use super::replay_mode::ReplayMode;
use super::time::Stopwatch;
use super::transaction::{Progress, Transaction};

/// Runs a step, given its request's context, and appends its reply.
pub type Execute = fn(&Bytes, Bytes, &mut Transaction, &mut BytesMut) -> Result<Progress, Abort>;

/// The functions that understand the steps of Redis clients.
#[derive(Clone, Copy)]
pub struct RedisSteps {
    pub execute: Execute,
    /// The names of the keys that a step will probably read.
    pub declared_keys: fn(Bytes) -> Vec<Bytes>,
    /// A quick guess at the first of them.
    pub likely_key: fn(&[u8]) -> Option<&[u8]>,
}

pub struct Settings {
    pub bucket: Bytes,
    pub group: u64,
    pub shard: Shard,
    pub slots: SlotRange,
    pub counters: Counters,
    pub cancellations: Cancellations,
    pub node: NodeId,
    pub partitions: u32,
    pub limits: Limits,
    /// The limit on a transaction's changes, and on its reply.
    pub bytes_max: usize,
    pub script_time_max: Duration,
    pub replay: ReplayMode,
    pub stopwatch: Stopwatch,
    /// `None` without a data directory.
    pub task_monitor: Option<Box<dyn TaskMonitor>>,
    pub redis: RedisSteps,
    pub interpret: Interpret,
}

impl Settings {
    /// For a whole step, with its indexes. Unlike the limit of scripts, it counts waits for the disk or a CPU.
    pub(crate) fn time_max(&self) -> Duration {
        4 * self.current_script_time_max()
    }

    pub(super) fn partition_of(&self, name: &[u8]) -> Partition {
        Token::of(&self.bucket, name).partition(self.partitions)
    }

    /// No step starts once the changes and replies of a batch have this size, so that every entry fits in a message.
    pub(super) fn batch_bytes_max(&self) -> usize {
        (self.bytes_max / 4).min(4 << 20)
    }
}

/// What execution needs to know about the world.
#[derive(Clone, Copy, Default)]
pub struct Input {
    pub now_ms: u64,
    /// Whether only transactions that add no data may commit.
    pub is_disk_full: bool,
    /// Whether all nodes name the command of a flush that has several parts.
    pub marks_flushes: bool,
    /// Whether all nodes can decode [`super::Header::cross_slot`], and a step without an effect may start a batch.
    pub records_cross_slot: bool,
}
