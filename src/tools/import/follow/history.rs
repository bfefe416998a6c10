//! Decides whether the source still has every write that the follower has copied.
//!
//! Only then does a missing key mean that it was deleted, and a different value that it is newer. A server that has
//! restarted or replaced another may instead be empty, or have an older state.

use std::time::{Duration, Instant};

use kv_core::shard::SLOTS;
use serde::{Deserialize, Serialize};

use crate::redis::info::Info;
use crate::redis::primaries::{Primaries, Primary};
use crate::redis::slots::Slots;

/// What is known about the keys of one slot.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Evidence {
    None,
    /// Their server has restarted, and its append-only file is no shorter than before.
    AppendOnlyFile,
    /// No write was lost.
    Continuous,
}

/// The primaries at one moment.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Checkpoint {
    servers: Vec<ServerState>,
    #[serde(skip)]
    slots_confirmed: Option<Instant>,
}

#[derive(Clone, Serialize, Deserialize)]
struct ServerState {
    address: String,
    run_id: Option<String>,
    /// See [`Info::predecessor`].
    predecessor: Option<(String, u64)>,
    /// `None` outside a cluster.
    slots: Option<Slots>,
    /// The keys that it had received from other nodes when `slots` was read.
    received_keys: u64,
    /// Not stored, because the copy would soon be ahead of a stored position.
    #[serde(skip)]
    position: Position,
}

#[derive(Clone, Default)]
struct Position {
    replication: Option<(String, u64)>,
    aof_bytes: Option<u64>,
    uptime: Duration,
}

impl Checkpoint {
    pub fn of(primaries: &Primaries) -> Checkpoint {
        let state = |Primary { reader, view }: &Primary| {
            let slots = view.as_ref().map(|view| view.own.clone());
            ServerState::new(&reader.server.address, &reader.initial, &reader.latest, slots)
        };
        Checkpoint { servers: primaries.all.iter().map(state).collect(), slots_confirmed: Some(primaries.confirmed) }
    }

    pub fn shares_server_with(&self, other: &Checkpoint) -> bool {
        self.servers.iter().any(|one| other.servers.iter().any(|other| one.is_same_process(other)))
    }

    /// After a loss, new writes would make a file reach its former length.
    pub fn forget_file_lengths(&mut self) {
        for server in &mut self.servers {
            server.position.aof_bytes = None;
        }
    }

    /// The evidence for each slot. `run_id_at` asks the server at an address for its run ID.
    pub fn evidence(&self, now: &Checkpoint, run_id_at: impl Fn(&str) -> Option<String>) -> Vec<Evidence> {
        // A moved key may have passed through any node. A node that gives up its last slot becomes a replica.
        let is_accounted_for = |old: &ServerState| {
            now.servers.iter().any(|new| new.continues(old))
                || old.slots.is_some() && old.run_id.is_some() && run_id_at(&old.address) == old.run_id
        };
        let are_moves_safe = !self.servers.is_empty()
            && now.servers.iter().all(|new| self.earlier_state(new).is_some() || self.has_joined(new))
            && self.servers.iter().all(is_accounted_for);
        // A slot can also be assigned without its keys.
        let has_keys = |new: &ServerState, slot| match self.earlier_state(new) {
            Some(old) => old.serves(slot) || new.received_keys > old.received_keys,
            None => new.received_keys > 0,
        };
        let of_slot = |slot| {
            if are_moves_safe && now.serving(slot).any(|new| has_keys(new, slot)) {
                return Evidence::Continuous;
            }
            let best = |old| now.serving(slot).map(|new| new.evidence_since(old)).max();
            let is_unmoved = self.serving(slot).count() == now.serving(slot).count();
            self.serving(slot).map(best).min().flatten().filter(|_| is_unmoved).unwrap_or(Evidence::None)
        };
        (0..SLOTS).map(of_slot).collect()
    }

    fn serving(&self, slot: u16) -> impl Iterator<Item = &ServerState> {
        self.servers.iter().filter(move |server| server.serves(slot))
    }

    fn earlier_state(&self, new: &ServerState) -> Option<&ServerState> {
        self.servers.iter().find(|old| new.continues(old))
    }

    /// Whether this is a new node of the cluster that has run as a primary since before it could receive keys.
    fn has_joined(&self, new: &ServerState) -> bool {
        new.slots.is_some()
            && new.predecessor.is_none()
            && self.slots_confirmed.is_some_and(|confirmed| new.position.uptime > confirmed.elapsed())
    }
}

impl ServerState {
    fn new(address: &str, initial: &Info, latest: &Info, slots: Option<Slots>) -> ServerState {
        // The server subtracts whole seconds, so it may report up to one too many.
        let uptime = Duration::from_secs(latest.number("uptime_in_seconds").unwrap_or(0).saturating_sub(1));
        ServerState {
            address: address.into(),
            run_id: latest.run_id(),
            predecessor: latest.predecessor(),
            slots,
            received_keys: initial.received_keys(),
            position: Position {
                replication: latest.replication(),
                aof_bytes: latest.number("aof_current_size"),
                uptime,
            },
        }
    }

    fn serves(&self, slot: u16) -> bool {
        self.slots.as_ref().is_none_or(|slots| slots.serves(slot))
    }

    fn is_same_process(&self, other: &ServerState) -> bool {
        self.run_id.is_some() && self.run_id == other.run_id
    }

    fn continues(&self, old: &ServerState) -> bool {
        match (&self.predecessor, &old.position.replication) {
            (Some((id, next_offset)), Some((old_id, offset))) if id == old_id => next_offset > offset,
            // With a new predecessor, the process has been a replica meanwhile, which may have replaced its data.
            _ => self.is_same_process(old) && (self.predecessor.is_none() || self.predecessor == old.predecessor),
        }
    }

    fn evidence_since(&self, old: &ServerState) -> Evidence {
        let has_restarted = self.address == old.address && !self.is_same_process(old) && self.predecessor.is_none();
        if self.continues(old) {
            Evidence::Continuous
        } else if has_restarted && old.position.aof_bytes.is_some() && self.position.aof_bytes >= old.position.aof_bytes
        {
            Evidence::AppendOnlyFile
        } else {
            Evidence::None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each server has the fields of its `INFO`, and in a cluster `slots:` with one digit for each slot.
    fn checkpoint(servers: &str) -> Checkpoint {
        let state = |fields: &str| {
            let info = Info::parse(&fields.replace(' ', "\n"));
            let range = |digit: u8| u16::from(digit - b'0')..=u16::from(digit - b'0');
            let slots =
                info.get("slots").map(|all| Slots { owned: all.bytes().map(range).collect(), ..Slots::default() });
            ServerState::new("address", &info, &info, slots)
        };
        Checkpoint { servers: servers.split("; ").map(state).collect(), slots_confirmed: Some(Instant::now()) }
    }

    #[test]
    fn a_server_must_have_reached_the_last_known_position() {
        let before =
            checkpoint("run_id:a master_replid:x master_repl_offset:50 repl_backlog_active:1 aof_current_size:9");
        let stored: Checkpoint = serde_json::from_slice(&serde_json::to_vec(&before).unwrap()).unwrap();
        for (now, expected) in [
            ("run_id:a", Evidence::Continuous),
            ("run_id:b uptime_in_seconds:999", Evidence::None),
            ("run_id:b master_replid2:x second_repl_offset:51", Evidence::Continuous),
            ("run_id:b master_replid2:x second_repl_offset:50", Evidence::None),
            ("run_id:a master_replid2:y second_repl_offset:99", Evidence::None),
            ("run_id:b aof_current_size:9", Evidence::AppendOnlyFile),
            ("run_id:b aof_current_size:8", Evidence::None),
        ] {
            assert_eq!(before.evidence(&checkpoint(now), |_| Some("a".into()))[0], expected, "{now}");
            assert_eq!(stored.evidence(&checkpoint(now), |_| None)[0] != Evidence::None, now == "run_id:a", "{now}");
        }
        assert_eq!(checkpoint("").evidence(&checkpoint(""), |_| None)[0], Evidence::None);
    }

    #[test]
    fn a_moved_slot_is_trusted_only_if_no_node_can_have_lost_it() {
        let before = checkpoint("run_id:a slots:01; run_id:b slots:2");
        for (now, running, expected) in [
            ("run_id:a slots:01; run_id:c slots:2", "c", [true, true, false]),
            ("run_id:a slots:0; run_id:b slots:12 RECEIVED", "b", [true, true, true]),
            ("run_id:a slots:0; run_id:b slots:12", "b", [true, false, true]),
            ("run_id:a slots:0; run_id:c slots:12 RECEIVED", "c", [true, false, false]),
            ("run_id:a slots:012 RECEIVED", "b", [true, true, true]),
            ("run_id:a slots:012 RECEIVED", "c", [true, true, false]),
            ("run_id:a slots:01; run_id:c slots:2 RECEIVED uptime_in_seconds:999", "b", [true, true, true]),
        ] {
            let after = checkpoint(&now.replace("RECEIVED", "cmdstat_restore-asking:calls=1"));
            let evidence = before.evidence(&after, |_| Some(running.into()));
            assert_eq!([0, 1, 2].map(|slot| evidence[slot] == Evidence::Continuous), expected, "{now}");
        }
    }
}
