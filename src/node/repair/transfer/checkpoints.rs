//! Persists transfer checkpoints.

use std::collections::BTreeMap;
use std::sync::Arc;

use actix::Recipient;
use kv_core::transfer::{Checkpoint, TransferId};
use kv_storage::{Batch, Engine, Space, StorageError};

use crate::actors::replica::messages::Flushed;
use crate::store::disk::Disk;
use crate::store::readable;

pub(super) struct Checkpoints {
    disk: Disk,
    kept: BTreeMap<TransferId, Checkpoint>,
}

impl Checkpoints {
    /// Loads the checkpoints of earlier starts.
    pub fn open(engine: &Arc<dyn Engine>, disk: Disk) -> Result<Checkpoints, StorageError> {
        let mut kept = BTreeMap::new();
        readable::for_each(&**engine, Space::Meta, TransferId::prefix(), |key, value| {
            if let Some(id) = TransferId::from_stored(key) {
                kept.insert(id, Checkpoint::decode(value).unwrap_or_default());
            }
        })?;
        Ok(Checkpoints { disk, kept })
    }

    /// The transfer's checkpoint, or the beginning if it has none.
    pub fn get(&self, id: &TransferId) -> Checkpoint {
        self.kept.get(id).cloned().unwrap_or_default()
    }

    /// Saves a checkpoint. The data that it covers must already be durable. Losing the checkpoint only causes data to
    /// be copied again.
    pub fn keep(&mut self, id: TransferId, checkpoint: Checkpoint, told: Recipient<Flushed>) {
        let mut batch = Batch::default();
        batch.put(Space::Meta, id.stored(), checkpoint.encode());
        self.kept.insert(id, checkpoint);
        self.disk.submit(told, batch);
    }

    /// Deletes the checkpoints of transfers that will not resume.
    pub fn retain(&mut self, goes_on: impl Fn(&TransferId) -> bool, told: Recipient<Flushed>) {
        let mut batch = Batch::default();
        self.kept.retain(|id, _| {
            let goes_on = goes_on(id);
            if !goes_on {
                batch.remove(Space::Meta, id.stored());
            }
            goes_on
        });
        if !batch.changes.is_empty() {
            self.disk.submit(told, batch);
        }
    }
}
