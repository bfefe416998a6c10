//! Admission control: whether a replica starts a request, given its deadline and the state of the disk and the store.
//!
//! A departing store that has no partitions left ([`StandIn::Never`]) is about to report that it holds no data. That
//! must stay true until its disk is discarded, so it rejects writes from nodes with an older ring, and they choose
//! another fallback. It may also restart with only an older ring on disk. It therefore persists the epoch of its
//! departure, and its node acknowledges that ring only once the epoch is durable.

use std::sync::Arc;

use bytes::Bytes;
use kv_core::collection;
use kv_core::id::{Epoch, StoreId};
use kv_core::request::Value;
use kv_core::ring::StandIn;
use kv_core::version::{self, Object};
use kv_storage::{Batch, Engine, Space};
use kv_wire::message::ReplicaError;

use super::parts::ReplicaParts;
use super::turn::{Check, Turn};
use crate::cluster::view::SharedRing;
use crate::runtime::env::Moment;
use crate::stats::{Counter, Stats};
use crate::store::disk::{Disk, Gate};

/// The key of the departure epoch in [`Space::Meta`].
const DEPARTURE_KEY: &[u8] = b"farewell";
/// Anti-entropy is rejected while more than one in this many bytes of the disk queue are in use.
const BUSY_DIVISOR: u64 = 4;

pub(super) struct Admission {
    store: StoreId,
    ring: SharedRing,
    disk: Disk,
    gate: Arc<Gate>,
    queue_bytes_max: u64,
    stats: Arc<Stats>,
    /// The latest ring epoch at which this store was departing, if it ever was.
    departure: Option<Epoch>,
}

impl Admission {
    pub fn open(parts: &ReplicaParts) -> Admission {
        Admission {
            store: parts.store,
            ring: parts.ring.clone(),
            disk: parts.disk.clone(),
            gate: parts.gate.clone(),
            queue_bytes_max: parts.limits.disk_queue_bytes_max,
            stats: parts.stats.clone(),
            departure: load_departure(&*parts.engine),
        }
    }

    /// All checks for a write, except [`Admission::check_space`].
    #[inline]
    pub fn check_write(&self, turn: &Turn, expires: Moment) -> Check {
        self.check_deadline(turn, expires)?;
        self.check_disk()?;
        self.check_not_departing(turn)?;
        self.check_disk_delay(turn, expires)
    }

    pub fn check_deadline(&self, turn: &Turn, expires: Moment) -> Check {
        if turn.now > expires {
            self.stats.count(Counter::Late);
            return Err(ReplicaError::Late);
        }
        Ok(())
    }

    /// Rejects a write if the disk queue is full or the disk has failed.
    pub fn check_disk(&self) -> Check {
        if self.disk.waiting_bytes() as u64 >= self.queue_bytes_max {
            return Err(ReplicaError::Overloaded("limits.disk_queue_bytes_max".into()));
        }
        self.check_not_failed()
    }

    pub fn check_not_failed(&self) -> Check {
        self.gate.failure().map_or(Ok(()), |reason| Err(ReplicaError::ReadOnly(reason)))
    }

    /// Rejects anti-entropy while the disk is busy with writes. The caller retries later.
    pub fn check_disk_not_busy(&self) -> Check {
        if self.disk.waiting_bytes() as u64 > self.queue_bytes_max / BUSY_DIVISOR {
            return Err(ReplicaError::Overloaded("limits.disk_queue_bytes_max".into()));
        }
        Ok(())
    }

    pub fn is_short_of_space(&self) -> bool {
        !self.gate.is_open()
    }

    /// Rejects a write that adds data while the disk is nearly full.
    pub fn check_space(&self, adds_data: impl FnOnce() -> bool) -> Check {
        match self.gate.closed() {
            Some(reason) if adds_data() => Err(ReplicaError::ReadOnly(reason)),
            _ => Ok(()),
        }
    }

    /// Rejects a write that would become durable only after its deadline.
    fn check_disk_delay(&self, turn: &Turn, expires: Moment) -> Check {
        if turn.now + self.disk.delay() > expires {
            return Err(ReplicaError::Overloaded("the request's timeout".into()));
        }
        Ok(())
    }

    pub fn check_not_departing(&self, turn: &Turn) -> Check {
        if turn.ring.is_departing() || self.departure.is_some_and(|departure| turn.ring.view.ring.epoch < departure) {
            return Err(ReplicaError::ReadOnly("its node is leaving the cluster".into()));
        }
        Ok(())
    }

    /// Returns the batch that persists the departure epoch, if the new ring advances it.
    pub fn on_ring_changed(&mut self) -> Option<Batch> {
        let view = self.ring.load_full();
        let epoch = Some(view.ring.epoch);
        (view.ring.stands_in(self.store) == StandIn::Never && self.departure < epoch).then(|| {
            self.departure = epoch;
            let mut batch = Batch::default();
            batch.put(Space::Meta, DEPARTURE_KEY, Bytes::from(view.ring.epoch.to_string()));
            batch
        })
    }
}

/// Whether replacing `held` with `new` does more than delete values, remove elements or change a TTL.
pub(super) fn adds_data(held: &Object, new: &Object, now_ms: u64) -> bool {
    // A read that must outrank a failed write stores the same value again, as an edit.
    let is_edit = new.newest_command().is_some_and(|command| version::is_edit(command.time));
    let reduces = |old: &Value, new: &Value| match collection::is_marker(new.metadata.as_ref()) {
        _ if old.metadata != new.metadata => false,
        true => collection::is_reduction(&old.bytes, &new.bytes),
        false => old.bytes == new.bytes && (is_edit || old.expires_ms != new.expires_ms),
    };
    let held = Value::all(held, now_ms);
    Value::all(new, now_ms).iter().any(|new| !held.iter().any(|old| reduces(old, new)))
}

fn load_departure(engine: &dyn Engine) -> Option<Epoch> {
    match engine.get(Space::Meta, DEPARTURE_KEY) {
        Ok(epoch) => std::str::from_utf8(&epoch?).ok()?.parse().ok(),
        Err(error) => {
            log::error!(
                "cannot read whether this store has left the cluster, so it rejects all writes; check the disk and \
                 restart the node: {error}"
            );
            Some(Epoch { generation: u32::MAX, counter: u64::MAX })
        }
    }
}
