//! A snapshot of the applied state that needs no checkpoint, for a backup while the disk takes no writes.

use std::collections::BTreeMap;
use std::sync::Arc;

use kv_core::collection::PageError;
use kv_core::sync::lock;
use kv_storage::Ranges;
use openraft::{EntryPayload, LogIdOptionExt};

use super::machine::Machine;
use super::snapshot::Snapshot;
use super::storage::Area;
use super::unapplied::Overlay;
use crate::state::{Layers, SharedLayers, describe_damage};

impl Snapshot {
    /// Replays the log since the last checkpoint in memory, as a restart would. Waits for the disk.
    pub fn replay_applied(machine: &Machine) -> Result<Snapshot, String> {
        // In this order, so that the engine has all of the first state and nothing beyond the last.
        let durable = lock(&machine.durable).clone();
        let base = machine.storage.engine().snapshot_without_queues().map_err(|error| error.to_string())?;
        let checkpoint = machine.current.borrow().clone();
        let changed = || "its state has changed meanwhile; start the backup again".to_owned();
        if checkpoint.area != durable.area {
            return Err(changed());
        }

        let base = Arc::<dyn Ranges>::from(base);
        let prefix = machine.storage.area(durable.area).prefix;
        let with_changes = |changes| {
            let ranges: Box<dyn Ranges> = Box::new(Overlay { base: base.clone(), changes });
            Area { ranges, prefix: prefix.clone() }
        };
        let layers = SharedLayers::new(Layers::new(durable.header, Box::new(with_changes(BTreeMap::new()))));
        for index in durable.applied.next_index()..checkpoint.applied.next_index() {
            let entry = machine.log.entry(index)?.ok_or_else(changed)?;
            let EntryPayload::Normal(batch) = &entry.payload else { continue };
            let term = entry.log_id.leader_id.term;
            let mut resolved = vec![];
            for (key, value) in layers.resolve_deltas(term, batch) {
                match value {
                    Ok(value) => resolved.push((key, value)),
                    // An unfinished checkpoint has stored a later version.
                    Err(PageError::Missing) => {}
                    Err(error) => return Err(describe_damage(&error)),
                }
            }
            layers.lock().apply(term, batch, resolved);
        }
        let changes = layers.lock().freeze();
        let changes = changes.iter().map(|entry| ([&prefix, entry.key()].concat().into(), entry.shared_value()));
        Ok(Snapshot { checkpoint, map: with_changes(changes.collect()) })
    }
}
