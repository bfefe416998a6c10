//! The locks and receipts of [transfers](crate::transfers) between databases.
//!
//! One entry of the map lists all locks of a shard, so they survive a change of leader. A step that uses a locked key
//! fails with [`Abort::Locked`], and the executor runs it again later. The leader keeps the locked names in a
//! [`LockIndex`], so that other keys cost no second lookup.

use bytes::Bytes;
use foldhash::HashSet;
use kv_core::collection::{PageError, PageResult};
use kv_core::key::Key;
use kv_core::version::Timestamp;
use kv_core::{msgpack, mutant};
use serde::{Deserialize, Serialize};

use super::abort::Abort;
use super::keys;
use super::layers::Layers;
use super::transaction::Transaction;

/// Further transfers wait. Each change of a lock writes all of them.
const LOCKS_MAX: usize = 256;
/// How often a leader with locks looks for overdue ones.
const REVIEW_INTERVAL_MS: u64 = 100;

/// One attempt to move or copy a key to another database.
#[derive(Clone, Serialize, Deserialize)]
pub struct Transfer {
    /// Chosen at random, so that attempts on the same keys have different identifiers.
    pub id: u64,
    pub source: Key,
    pub destination: Key,
    pub deletes_source: bool,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Lock {
    pub transfer: Transfer,
    /// That of the source.
    pub version: Timestamp,
    term: u64,
    since_ms: u64,
    patience_ms: u64,
}

impl Lock {
    /// Whether the leader should end the transfer itself. Its origin has often failed with an earlier leader.
    fn is_overdue(&self, term: u64, now_ms: u64) -> bool {
        self.term != term || now_ms.abs_diff(self.since_ms) > self.patience_ms
    }
}

/// A destination's final decision about a transfer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Receipt {
    Cancelled,
    Delivered,
}

/// The names that may be locked. A rollback leaves it alone, so only the map's entry is exact.
#[derive(Default)]
pub(super) struct LockIndex {
    names: HashSet<Bytes>,
    /// Whether the locks of earlier terms have yet to be read.
    is_incomplete: bool,
    /// Set during the leader's own work, such as expiry and eviction, which cannot wait.
    pub is_ignored: bool,
    /// Whether a lock has ended since the executor last ran the requests that wait.
    pub has_released: bool,
    /// Whether a flush is among those requests. New transfers then wait too, or they could delay it for ever.
    pub is_flush_waiting: bool,
    /// `None` while there is no lock.
    pub review_due_ms: Option<u64>,
}

impl LockIndex {
    pub fn of_new_term() -> LockIndex {
        LockIndex { is_incomplete: true, review_due_ms: Some(0), ..LockIndex::default() }
    }

    #[inline]
    pub fn may_block(&self, name: &Bytes) -> bool {
        self.review_due_ms.is_some() && !self.is_ignored && (self.is_incomplete || self.names.contains(name))
    }

    /// Also true after the clock has gone back.
    pub fn is_review_due(&self, now_ms: u64) -> bool {
        self.review_due_ms.is_some_and(|due_ms| due_ms <= now_ms || due_ms > now_ms + REVIEW_INTERVAL_MS)
    }
}

impl Layers {
    pub(super) fn locks(&mut self) -> PageResult<Vec<Lock>> {
        match self.get(&keys::locks())? {
            Some(encoded) => msgpack::decode(&encoded).map_err(|_| PageError::Corrupt),
            None => Ok(vec![]),
        }
    }

    #[cold]
    pub(super) fn is_locked(&mut self, name: &Bytes) -> PageResult<bool> {
        if mutant!(MoveUnlockedSource) {
            return Ok(false);
        }
        Ok(self.locks()?.iter().any(|lock| lock.transfer.source.name == *name))
    }
}

impl Transaction {
    /// Locks the source, which must exist, and returns its version. After `patience_ms` the leader ends the transfer.
    pub fn lock_source(&mut self, transfer: Transfer, patience_ms: u64) -> Result<Timestamp, Abort> {
        let name = Bytes::copy_from_slice(&transfer.source.name);
        let stored = self.stored(&name)?;
        debug_assert!(stored.is_some(), "only an existing key is locked");
        let version = stored.map_or(0, |stored| stored.version);
        let mut locks = self.layers.lock().locks()?;
        if locks.len() >= LOCKS_MAX || self.layers.lock().speculation.locks.is_flush_waiting {
            return Err(Abort::Locked);
        }
        let term = self.layers.lock().term();
        locks.push(Lock { transfer, version, term, since_ms: self.input.now_ms, patience_ms });
        self.store_locks(&locks)?;
        let index = &mut self.layers.lock().speculation.locks;
        index.names.insert(name);
        index.review_due_ms.get_or_insert(self.input.now_ms + REVIEW_INTERVAL_MS);
        Ok(version)
    }

    /// Ends a transfer at its source. Returns `false` if its lock was gone, and the key no longer has this version.
    pub(super) fn unlock_source(
        &mut self,
        transfer: &Transfer,
        version: Timestamp,
        is_delivered: bool,
    ) -> Result<bool, Abort> {
        let mut locks = self.layers.lock().locks()?;
        let position = locks.iter().position(|lock| lock.transfer.id == transfer.id);
        if let Some(position) = position {
            locks.remove(position);
            self.store_locks(&locks)?;
            self.layers.lock().speculation.locks.has_released = true;
        }
        if !is_delivered || !transfer.deletes_source {
            return Ok(true);
        }
        let name = &transfer.source.name;
        // A later transfer may have locked a newer value. Waiting for it could keep the leader from ending that one,
        // because the leader ends no further locks until this step has replied.
        if locks.iter().any(|lock| lock.transfer.source.name == *name && lock.version != version) {
            return Ok(false);
        }
        let stored = self.stored(name)?;
        // A resharding drops the locks. The version then proves that the destination has this very value.
        let is_same = position.is_some() || stored.as_ref().is_some_and(|stored| stored.version == version);
        if is_same && stored.is_some() {
            // Otherwise the deletion would be reported as `del`.
            self.is_native = false;
            self.set(name, None)?;
            self.notify(b'g', "move_from", name)?;
        }
        Ok(is_same)
    }

    fn store_locks(&mut self, locks: &[Lock]) -> Result<(), Abort> {
        let encoded = if locks.is_empty() { vec![] } else { msgpack::encode(locks) };
        self.put(keys::locks(), encoded)
    }

    pub fn is_locked(&mut self, name: &Bytes) -> Result<bool, Abort> {
        let mut layers = self.layers.lock();
        Ok(layers.speculation.locks.may_block(name) && layers.is_locked(name)?)
    }

    /// Makes a listing wait for the moves that a failure has interrupted, whose keys may be in two databases.
    pub fn await_interrupted_moves(&mut self) -> Result<(), Abort> {
        let mut layers = self.layers.lock();
        if layers.speculation.locks.review_due_ms.is_none() {
            return Ok(());
        }
        let term = layers.term();
        let is_interrupted = |lock: &Lock| lock.transfer.deletes_source && lock.is_overdue(term, self.input.now_ms);
        if layers.locks()?.iter().any(is_interrupted) { Err(Abort::Locked) } else { Ok(()) }
    }

    /// Makes a flush wait for all transfers, whose keys could otherwise reach their destinations after its reply.
    pub(super) fn await_transfers(&mut self) -> Result<(), Abort> {
        let mut layers = self.layers.lock();
        if layers.speculation.locks.review_due_ms.is_none() || layers.locks()?.is_empty() || mutant!(FlushLockedSource)
        {
            return Ok(());
        }
        layers.speculation.locks.is_flush_waiting = true;
        Err(Abort::Locked)
    }

    /// Makes the index list exactly these locks, and returns the overdue ones. Call it between steps.
    pub(super) fn index_locks(&mut self, mut locks: Vec<Lock>) -> Vec<Lock> {
        let now_ms = self.input.now_ms;
        let mut layers = self.layers.lock();
        layers.speculation.locks = LockIndex {
            names: locks.iter().map(|lock| lock.transfer.source.name.clone()).collect(),
            review_due_ms: if locks.is_empty() { None } else { Some(now_ms + REVIEW_INTERVAL_MS) },
            ..LockIndex::default()
        };
        locks.retain(|lock| lock.is_overdue(layers.term(), now_ms));
        locks
    }

    pub fn receipt(&mut self, id: u64) -> Result<Option<Receipt>, Abort> {
        let stored = self.layers.lock().get(&keys::receipt(id))?;
        match stored.as_deref() {
            None => Ok(None),
            Some([code]) if *code == Receipt::Cancelled as u8 => Ok(Some(Receipt::Cancelled)),
            Some([code]) if *code == Receipt::Delivered as u8 => Ok(Some(Receipt::Delivered)),
            Some(_) => Err(PageError::Corrupt.into()),
        }
    }

    pub fn record_receipt(&mut self, id: u64, receipt: Receipt) -> Result<(), Abort> {
        self.put(keys::receipt(id), [receipt as u8])
    }

    /// Returns whether the value has been delivered. If not, it never will be.
    pub(super) fn cancel_transfer(&mut self, id: u64) -> Result<bool, Abort> {
        match self.receipt(id)? {
            Some(receipt) => Ok(receipt == Receipt::Delivered),
            None => self.record_receipt(id, Receipt::Cancelled).map(|()| false),
        }
    }

    pub(super) fn delete_receipt(&mut self, id: u64) -> Result<(), Abort> {
        self.put(keys::receipt(id), Bytes::new())
    }
}
