//! One intact copy is enough: after the recovery, each key has its last acknowledged write.
//!
//! A value may be missing only if:
//!
//! - a fault destroyed its last readable copy, and its partition or shard kept a store;
//! - with `sync = "interval"`, a power loss took it before its fsync, and no primary had it afterwards;
//! - the operator accepted the loss of its partition or shard; or
//! - a replica of its shard returned to a snapshot without it, and status reported an abandoned history.
//!
//! A copy that a node discarded or quarantined is no excuse, except one that an undeclared snapshot took after its
//! return. A delete leaves nothing to search the disks for, so it must last only if the faults hit fewer stores than
//! its quorum. A forced removal can leave fewer copies than that, which shows when a fault destroys the last copy of a
//! later acknowledged write to the same partition or shard. An abandoned history can also lack a delete from before the
//! snapshot's return.

use std::collections::{BTreeMap, BTreeSet};

use kv_core::key::Key;

use super::Finding;
use super::timeline::{Place, Timeline};
use crate::history::durability::Event;
use crate::history::{What, WriteId};

#[derive(Default)]
struct Losses {
    stores: usize,
    destroyed: BTreeSet<WriteId>,
    unsynced: BTreeSet<WriteId>,
    without_replicas: BTreeSet<WriteId>,
    rolled_back: BTreeSet<WriteId>,
    is_history_abandoned: bool,
    accepted: BTreeSet<WriteId>,
}

impl Losses {
    fn excuses(&self, write: &WriteId) -> bool {
        self.accepted.contains(write)
            || self.unsynced.contains(write)
            || self.destroyed.contains(write) && !self.without_replicas.contains(write)
            || self.is_history_abandoned && self.rolled_back.contains(write)
    }
}

#[derive(Default)]
struct Writes {
    /// Oldest first.
    puts: Vec<WriteId>,
    /// The index of the last acknowledged put.
    acknowledged: Option<usize>,
    may_be_deleted: bool,
    /// Set by an acknowledged delete.
    delete_quorum: Option<usize>,
    /// The position of that delete.
    position: u32,
    /// The puts to the key's partition or shard that were acknowledged after that delete.
    later_puts: BTreeSet<WriteId>,
    /// Whether a store has returned to a snapshot since that delete.
    may_be_rolled_back: bool,
    /// How often a store has lost a change of this key before its fsync.
    power_losses: usize,
    places: Vec<Place>,
}

impl Writes {
    fn violation(&self, values: &[WriteId], losses: &Losses) -> Option<String> {
        if let Some(phantom) = values.iter().find(|value| !self.puts.contains(value)) {
            return Some(format!("{phantom} was never written to this key"));
        }
        if values.len() > 1 {
            return Some(format!("{} is read beside the write that replaced it", self.puts[0]));
        }
        if self.may_be_deleted {
            let must_last = self.delete_quorum.is_some_and(|quorum| losses.stores + self.power_losses < quorum)
                && self.later_puts.is_disjoint(&losses.destroyed)
                && !(losses.is_history_abandoned && self.may_be_rolled_back);
            return values.first().filter(|_| must_last).map(|value| format!("{value} was deleted, but is read"));
        }
        // An overwrite of unknown outcome may have replaced all copies of the acknowledged value.
        let allowed = &self.puts[self.acknowledged?..];
        if allowed.iter().any(|write| values.contains(write) || losses.excuses(write)) {
            None
        } else if allowed.iter().any(|write| losses.without_replicas.contains(write)) {
            Some(format!("the partition or shard of {} came back empty without an accepted loss", allowed[0]))
        } else {
            Some(format!("{} is lost, although no fault destroyed its last copy", allowed[0]))
        }
    }
}

pub fn check(timeline: &Timeline) -> Vec<Finding> {
    let mut keys = BTreeMap::<&Key, Writes>::new();
    let mut losses = Losses::default();
    let mut findings = vec![];
    for (place, event) in timeline.history.events().iter().enumerate() {
        let What::Durability(event) = &event.what else { continue };
        match event {
            Event::Put { key, write, is_acknowledged, neighborhood } => {
                let writes = keys.entry(key).or_default();
                if *is_acknowledged {
                    writes.acknowledged = Some(writes.puts.len());
                }
                writes.puts.push(*write);
                writes.places.push(place);
                for (other, deleted) in keys.iter_mut().filter(|_| *is_acknowledged) {
                    let is_neighbor = other.bucket == key.bucket && neighborhood.contains(&deleted.position);
                    if is_neighbor && deleted.delete_quorum.is_some() {
                        deleted.later_puts.insert(*write);
                    }
                }
            }
            Event::Deleted { key, position, quorum, is_acknowledged } => {
                let writes = keys.entry(key).or_default();
                writes.may_be_deleted = true;
                writes.position = *position;
                writes.delete_quorum = is_acknowledged.then_some(*quorum);
                writes.places.push(place);
            }
            Event::Destroyed { stores, writes, without_replicas } => {
                losses.stores += stores;
                losses.destroyed.extend(writes);
                losses.without_replicas.extend(without_replicas);
            }
            Event::PowerLost { keys: changed, writes } => {
                losses.unsynced.extend(writes);
                for key in changed {
                    keys.entry(key).or_default().power_losses += 1;
                }
            }
            Event::RolledBack(writes) => {
                losses.rolled_back.extend(writes);
                for writes in keys.values_mut() {
                    writes.may_be_rolled_back |= writes.may_be_deleted;
                }
            }
            Event::ReplicasReturned(writes) => losses.without_replicas.retain(|write| !writes.contains(write)),
            Event::HistoryAbandoned => losses.is_history_abandoned = true,
            Event::LossAccepted(writes) => losses.accepted.extend(writes),
            Event::Read { key, values } => {
                let writes = keys.entry(key).or_default();
                if let Some(what) = writes.violation(values, &losses) {
                    let events = writes.places.iter().copied().chain([place]).collect();
                    findings.push(Finding { about: key.to_string(), what, events });
                }
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::super::sketch::Sketch;
    use super::*;

    fn put(write: u64, is_acknowledged: bool) -> Event {
        Event::Put { key: Key::bare("k"), write: WriteId(write), is_acknowledged, neighborhood: 0..=0 }
    }

    fn ids<Ids: FromIterator<WriteId>>(writes: &[u64]) -> Ids {
        writes.iter().copied().map(WriteId).collect()
    }

    fn destroyed(writes: &[u64], without_replicas: &[u64]) -> Event {
        Event::Destroyed { stores: 1, writes: ids(writes), without_replicas: ids(without_replicas) }
    }

    /// The history begins with the acknowledged write 1.
    fn passes(events: &[Event], values: &[u64]) -> bool {
        let mut sketch = Sketch::new();
        let read = Event::Read { key: Key::bare("k"), values: ids(values) };
        for event in [&[put(1, true)], events, &[read]].concat() {
            sketch.record(What::Durability(event));
        }
        sketch.findings("last copy").is_empty()
    }

    #[test]
    fn a_key_has_its_last_acknowledged_write_or_a_later_one() {
        assert!(passes(&[put(2, false)], &[1]));
        assert!(passes(&[put(2, false)], &[2]));
        assert!(!passes(&[put(2, false)], &[]));
        assert!(!passes(&[put(2, true)], &[1]));
        assert!(!passes(&[put(2, true)], &[1, 2]));
        assert!(!passes(&[destroyed(&[1], &[])], &[3]));
    }

    #[test]
    fn a_missing_write_needs_an_excuse() {
        assert!(!passes(&[destroyed(&[], &[])], &[]));
        assert!(passes(&[destroyed(&[1], &[])], &[]));
        assert!(!passes(&[destroyed(&[1], &[1])], &[]));
        assert!(passes(&[destroyed(&[1], &[1]), Event::LossAccepted(ids(&[1]))], &[]));
        assert!(passes(&[destroyed(&[1], &[1]), Event::ReplicasReturned(ids(&[1]))], &[]));
        assert!(!passes(&[destroyed(&[1, 2], &[1, 2]), Event::ReplicasReturned(ids(&[2]))], &[]));
        assert!(!passes(&[Event::RolledBack(ids(&[1]))], &[]));
        assert!(!passes(&[Event::HistoryAbandoned], &[]));
        assert!(passes(&[Event::RolledBack(ids(&[1])), Event::HistoryAbandoned], &[]));
    }

    #[test]
    fn a_power_loss_excuses_only_what_it_has_taken() {
        let lost = |key, writes| Event::PowerLost { keys: [Key::bare(key)].into(), writes: ids(writes) };
        assert!(passes(&[lost("k", &[1])], &[]));
        assert!(!passes(&[lost("k", &[])], &[]));
        let deleted = Event::Deleted { key: Key::bare("k"), position: 0, quorum: 2, is_acknowledged: true };
        assert!(passes(&[deleted.clone(), lost("k", &[]), lost("k", &[])], &[1]));
        assert!(!passes(&[deleted, lost("k", &[]), lost("other", &[])], &[1]));
    }

    #[test]
    fn a_delete_outlasts_fewer_faults_than_its_quorum() {
        let deleted = |quorum| Event::Deleted { key: Key::bare("k"), position: 0, quorum, is_acknowledged: true };
        assert!(!passes(&[deleted(2), destroyed(&[], &[])], &[1]));
        assert!(passes(&[deleted(1), destroyed(&[], &[])], &[1]));
        let other = |neighborhood| Event::Put {
            key: Key::bare("other"),
            write: WriteId(2),
            is_acknowledged: true,
            neighborhood,
        };
        assert!(passes(&[deleted(2), other(0..=9), destroyed(&[2], &[])], &[1]));
        assert!(!passes(&[deleted(2), other(1..=9), destroyed(&[2], &[])], &[1]));
        assert!(!passes(&[other(0..=9), deleted(2), destroyed(&[2], &[])], &[1]));
    }
}
