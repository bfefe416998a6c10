//! The plans with collections.

use std::time::Duration;

use kv_core::mutants::Mutant;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::Settings;
use super::keys::{AWAITED, MOVED, STORED, TRANSIENT};
use crate::nemesis::{Bursts, Kind};
use crate::plan::Plan;

/// Long enough for the cluster to recover, and then to show that it wakes waiters and delivers messages.
const CALM: Duration = Duration::from_millis(4500);

impl Plan {
    /// All commands under bursts of all faults. The seed modulo four adds nothing, reaping, ring changes, or both. Two
    /// of three seeds use strict connections.
    pub fn collections(seed: u64) -> Plan {
        let mut rng = StdRng::seed_from_u64(seed ^ 0x636f_6c6c_6563);
        let mut plan = if seed % 4 < 2 { Plan::of(seed) } else { Plan::moving(seed) };
        plan.deeds.truncate(2);
        if seed % 2 == 1 {
            (plan.grace_ms, plan.skew_max_ms) = (Some(3000), 100);
        }
        // Every run has a fault that makes a replica miss writes.
        plan.temper.faults.extend([Kind::PowerLoss, Kind::Lonely, Kind::Reboot]);
        plan.temper.bursts = Some(Bursts { size: rng.random_range(4..=8), calm: CALM });
        plan.temper.pause_max = Duration::from_millis(rng.random_range(400..1500));
        plan.temper.fault_max = Duration::from_millis(rng.random_range(500..3500));
        plan.habits.duration = Duration::from_secs(18);
        plan.habits.pause_max = Duration::from_millis(rng.random_range(150..400));
        plan.habits.characters = &[];
        let strict = seed % 3 != 2;
        // A sloppy `DEL` is ordered by its timestamp, so it may erase a later write or lose to an earlier one.
        let keys = [STORED, MOVED, AWAITED, if strict { TRANSIENT } else { &[] }].concat();
        plan.collections = Some(Settings { strict, keys, has_channel: true, success_percent_min: 40 });
        plan
    }

    /// A short run with only the keys and faults that exercise a mutant of collections.
    pub fn collections_for(mutant: Mutant, seed: u64) -> Plan {
        let (nodes, faults, keys) = match mutant {
            // A replica misses some writes and then receives a patch.
            Mutant::PatchWrongBase => (3, vec![Kind::Kill], STORED),
            // With five nodes, a destination can lose its majority while the source keeps its own.
            Mutant::DropMovedElement => (5, vec![Kind::Kill], MOVED),
            _ => (3, vec![], AWAITED),
        };
        let mut plan = Plan::of(seed);
        (plan.nodes, plan.temper.faults, plan.temper.forget) = (nodes, faults, None);
        plan.temper.pause_max = Duration::from_millis(1200);
        (plan.temper.fault_min, plan.temper.fault_max) = (Duration::from_millis(500), Duration::from_millis(1500));
        // Leases outlast the loss of the Raft majority.
        plan.session_ms = 10_000;
        (plan.habits.duration, plan.habits.pause_max) = (Duration::from_secs(5), Duration::from_millis(300));
        if mutant == Mutant::LoseWakeUp {
            // Pushes are rare enough for the waiters to empty their keys.
            plan.habits.pause_max = Duration::from_secs(2);
        }
        plan.habits.characters = &[];
        let keys = keys.to_vec();
        plan.collections = Some(Settings { strict: true, keys, has_channel: false, success_percent_min: 0 });
        plan
    }
}
