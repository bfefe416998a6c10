//! The two conditions under which Redis commands are linearizable.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::Settings;
use super::scenarios::{self, Scenario};
use crate::nemesis::{Bursts, Kind};
use crate::plan::Plan;

/// Long enough for links to reconnect and for first primaries to start retaining their claims.
const CALM: Duration = Duration::from_millis(3500);
/// Faults under which two nodes act as a key's first live primary, and a replica restarts between their messages.
const RIVALRY: [Kind; 7] =
    [Kind::Deaf, Kind::Deaf, Kind::Hold, Kind::SlowLink, Kind::SlowDisk, Kind::Reboot, Kind::Reboot];
/// Faults that leave writes on a minority and change which majority is reachable.
const FAILOVER: [Kind; 5] = [Kind::Kill, Kind::Kill, Kind::PowerLoss, Kind::Split, Kind::Lonely];

impl Plan {
    /// Strict requests through all nodes, under bursts of faults. The seed modulo four selects all faults, [`RIVALRY`],
    /// [`FAILOVER`], or a ring that changes under the faults of [`Plan::moving`].
    pub fn redis_strict(seed: u64) -> Plan {
        let mut rng = StdRng::seed_from_u64(seed ^ 0x7374_7269_6374);
        let mut plan = if seed % 4 == 3 { Plan::moving(seed) } else { Plan::of(seed) };
        match seed % 4 {
            0 => plan.temper.faults = [&Kind::ALL[..], &[Kind::Lonely, Kind::Reboot]].concat(),
            1 => (plan.nodes, plan.temper.faults) = (3, RIVALRY.to_vec()),
            2 => (plan.nodes, plan.temper.faults) = (3, FAILOVER.to_vec()),
            _ => plan.deeds.truncate(2),
        }
        plan.temper.bursts = Some(Bursts { size: rng.random_range(3..=6), calm: CALM });
        plan.temper.pause_max = Duration::from_millis(rng.random_range(400..1500));
        plan.temper.fault_max = Duration::from_millis(rng.random_range(500..3000));
        plan.habits.duration = Duration::from_secs(14);
        plan.habits.pause_max = Duration::from_millis(rng.random_range(50..150));
        plan.habits.characters = &[];
        plan.redis = Some(Settings {
            strict: true,
            nodes: (1..=plan.nodes + plan.guests).collect(),
            hot_keys: rng.random_range(2..=3),
            cold_keys: 4,
            pipeline_percent: 5,
            success_percent_min: 40,
            scenario: &[],
        });
        plan
    }

    /// Clocks that step leave keys and ballots ahead of them. Even seeds have default quorums and no other fault, so
    /// every operation must succeed. Odd seeds have strict requests under the faults of [`Plan::redis_strict`].
    pub fn redis_with_stepping_clocks(seed: u64) -> Plan {
        if seed.is_multiple_of(2) {
            let mut plan = Plan::redis_healthy(seed / 2);
            plan.temper.faults = vec![Kind::StepClocks];
            return Plan { seed, ..plan };
        }
        let mut plan = Plan::redis_strict(seed / 2);
        plan.temper.faults.retain(|kind| *kind != Kind::SetClock);
        plan.temper.faults.extend(vec![Kind::StepClocks; plan.temper.faults.len()]);
        Plan { seed, ..plan }
    }

    /// Database 0 is ordinary although nobody has chosen that, so its commands must be strict without asking.
    pub fn redis_strict_by_default(seed: u64) -> Plan {
        Plan { nodes: 4, has_strict_database: true, ..Plan::redis_scenario(seed, scenarios::WRITE_TO_FALLBACK, 50) }
    }

    /// A scripted schedule without other faults. Leases outlast its partitions.
    pub fn redis_scenario(seed: u64, scenario: Scenario, success_percent_min: usize) -> Plan {
        let mut plan = Plan::of(seed);
        (plan.nodes, plan.skew_max_ms, plan.session_ms) = (3, 0, 16_000);
        (plan.temper.faults, plan.temper.forget, plan.habits.characters) = (vec![], None, &[]);
        plan.redis = Some(Settings { strict: true, success_percent_min, scenario, ..Settings::default() });
        plan
    }

    /// Default quorums under latency jitter, while the nodes without clients restart gracefully, one at a time. Every
    /// operation must succeed. Every fourth seed has five nodes, so some coordinators hold no replica of a key.
    pub fn redis_healthy(seed: u64) -> Plan {
        let mut rng = StdRng::seed_from_u64(seed ^ 0x6865_616c_7468);
        let mut plan = Plan::of(seed);
        plan.nodes = if seed % 4 == 3 { 5 } else { 3 };
        // The default timeouts, under which leases outlast the election that follows a restart of the Raft leader.
        (plan.session_ms, plan.election_ms) = (10_000, 1000);
        let mut nodes: Vec<u32> = (1..=plan.nodes).collect();
        let restart = |_| Kind::GracefulRestart(nodes.remove(rng.random_range(0..nodes.len())) as usize - 1);
        plan.temper.faults = (0..plan.nodes / 2).map(restart).collect();
        plan.temper.bursts = Some(Bursts { size: 1, calm: CALM });
        plan.temper.fault_max = Duration::from_millis(rng.random_range(100..1500));
        (plan.temper.forget, plan.temper.jitter) = (None, true);
        plan.habits.duration = Duration::from_secs(10);
        plan.habits.pause_max = Duration::from_millis(rng.random_range(20..80));
        plan.habits.characters = &[];
        plan.redis = Some(Settings {
            strict: false,
            nodes,
            hot_keys: rng.random_range(2..=4),
            cold_keys: 2,
            pipeline_percent: 20,
            success_percent_min: 100,
            scenario: &[],
        });
        plan
    }
}
