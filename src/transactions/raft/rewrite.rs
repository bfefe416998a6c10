//! Builds a second copy of the state's map while the replica keeps running, and switches to it.
//!
//! A scan fails on a damaged block even if its keys have been overwritten, so a repair needs a new area. Checkpoints
//! write to both areas meanwhile. A range may therefore come from any state that is not older than this replica's: once
//! this replica has applied that state, its checkpoints have corrected every key that differed.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use kv_core::sync::lock;
use kv_storage::{Batch, Space};

use super::machine::Machine;
use super::snapshot::{Reader, Snapshot};
use super::storage::CHECKPOINT;
use super::types::Checkpoint;
use crate::state::{Pairs, describe_damage};

/// What the checkpoints need to know about a [`Rewrite`].
pub(super) struct Mirror {
    pub area: u64,
    /// While a range is being fetched: the keys that checkpoints have written, whose fetched values may be outdated.
    pub written: Option<BTreeSet<Bytes>>,
}

/// Dropping it discards whichever area is not in use.
pub struct Rewrite {
    machine: Arc<Machine>,
    from: u64,
    to: u64,
}

impl Rewrite {
    pub async fn begin(machine: &Arc<Machine>) -> Rewrite {
        let _checkpointing = machine.checkpointing.lock().await;
        let to = machine.storage.host.random();
        machine.storage.note_new_area(to);
        let other = lock(&machine.mirror).replace(Mirror { area: to, written: None });
        debug_assert!(other.is_none(), "checkpoints write to one mirror, so rewrites must not overlap");
        Rewrite { machine: machine.clone(), from: machine.area(), to }
    }

    /// Whether a snapshot has replaced the map meanwhile.
    pub fn is_obsolete(&self) -> bool {
        self.machine.area() != self.from
    }

    /// Returns the oldest state that the next call of [`Rewrite::write`] may be given a range of.
    pub fn begin_range(&self) -> Checkpoint {
        if let Some(mirror) = &mut *lock(&self.machine.mirror) {
            mirror.written = Some(BTreeSet::new());
        }
        self.machine.current.borrow().clone()
    }

    pub async fn write(&self, pairs: Pairs) -> Result<(), String> {
        let _hurry = self.machine.hurry.subscribe();
        let _checkpointing = self.machine.checkpointing.lock().await;
        let written = lock(&self.machine.mirror).as_mut().and_then(|mirror| mirror.written.take());
        debug_assert!(written.is_some(), "without `begin_range`, a range could overwrite a newer checkpoint");
        let written = written.unwrap_or_default();
        let area = self.machine.storage.area(self.to);
        let mut batch = Batch::default();
        for (key, value) in pairs.into_iter().filter(|(key, _)| !written.contains(key)) {
            batch.put(Space::Records, area.key(&key), value);
        }
        if batch.changes.is_empty() { Ok(()) } else { self.machine.storage.write_bulk(batch).await }
    }

    /// Compares the new area with the digest and the hashes of the pages, and switches to it. All sources' states must
    /// have been applied.
    pub async fn finish(self) -> Result<(), String> {
        let machine = &self.machine;
        let storage = &machine.storage;
        let mut snapshot = Snapshot::take(machine).await?;
        snapshot.map.prefix = storage.area(self.to).prefix;
        let mut reader = Reader::of(machine, snapshot, storage.host.shared.transfers.clone());
        while let Some(pairs) = reader.next().await? {
            let snapshot = reader.snapshot.clone();
            storage
                .host
                .blocking(move || snapshot.verify_pages(pairs))
                .await
                .map_err(|error| describe_damage(&error))?;
        }
        drop(reader);

        let _checkpointing = machine.checkpointing.lock().await;
        if self.is_obsolete() {
            return Ok(());
        }
        debug_assert!(
            lock(&machine.mirror).as_ref().is_some_and(|mirror| mirror.area == self.to),
            "the checkpoints since the comparison must have gone to the new area too"
        );
        let checkpoint = Checkpoint { area: self.to, ..lock(&machine.durable).clone() };
        let mut batch = Batch::default();
        storage.put(&mut batch, CHECKPOINT, &checkpoint);
        storage.write(batch).await?;
        let _turn = machine.turn.lock().await;
        machine.layers.lock().switch_to(Box::new(storage.area(self.to)));
        machine.current.send_modify(|current| current.area = self.to);
        *lock(&machine.durable) = checkpoint;
        Ok(())
    }
}

impl Drop for Rewrite {
    fn drop(&mut self) {
        *lock(&self.machine.mirror) = None;
        self.machine.release_incoming(self.from);
        self.machine.sweep_due.notify_one();
    }
}
