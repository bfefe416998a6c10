//! Clusters in distant zones whose buckets use local quorums.

use std::time::Duration;

use kv_core::mutants::Mutant;

use crate::mutants::run_mutant;
use crate::nemesis::Kind;
use crate::operator::Deed;
use crate::plan::Plan;
use crate::workload::Habits;

/// Node 1 is in the first zone, node 2 in the second, and so on in turn.
#[derive(Clone, Copy, Debug)]
pub struct Zones {
    pub count: u32,
    pub replication: u8,
    /// Between the first two zones. The links of the third differ, so that a detour is faster than one of them.
    pub round_trip: Duration,
    pub health: Health,
}

/// Where P12 must hold.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Health {
    /// Any node may fail.
    Unknown,
    /// Faults spare the first zone, and no command is exclusive.
    FirstZone,
    /// Nothing fails, but requests may need other zones.
    AllZones,
}

impl Zones {
    pub fn of(&self, node: u32) -> u32 {
        (node - 1) % self.count
    }

    /// One way. `None` within a zone.
    pub fn latency(&self, one: u32, other: u32) -> Option<Duration> {
        let zones = [self.of(one), self.of(other)];
        (zones[0] != zones[1]).then(|| self.round_trip * if zones[0] + zones[1] == 3 { 5 } else { 2 } / 4)
    }

    /// Whether faults must leave the node alone.
    pub fn spares(&self, node: u32) -> bool {
        self.health == Health::FirstZone && self.of(node) == 0
    }
}

impl Plan {
    /// The seed modulo ten selects the kind of run.
    pub fn zones(seed: u64) -> Plan {
        // The other plans select their variants by the remainders of their seeds.
        let inner = seed + seed / 10;
        match seed % 10 {
            0 | 5 => Plan::healthy_zone(seed),
            1 | 6 => Plan::merging_in_zones(inner, Health::Unknown),
            2 | 7 | 8 => Plan::merging_in_zones(inner, Health::Unknown).with_new_replicas(),
            3 => Plan::merging_in_zones(4 * seed, Health::AllZones).with_new_replicas(),
            4 => Plan::all(seed).in_two_zones(),
            _ => Plan::redis_strict(inner).in_two_zones(),
        }
    }

    /// Six primaries in two or three zones.
    fn merging_in_zones(seed: u64, health: Health) -> Plan {
        let mut plan = Plan::merging(seed);
        let (count, round_trip) = (if (seed / 4).is_multiple_of(3) { 2 } else { 3 }, Duration::from_millis(40));
        plan.zones = Some(Zones { count, replication: 6, round_trip, health });
        (plan.nodes, plan.guests, plan.auto_remove_ms) = (6, plan.guests.min(1), None);
        (plan.operator.is_automatic, plan.operator.returns) = (false, true);
        plan.deeds.retain(|deed| *deed != Deed::Remove);
        // After a ring change a zone may have one primary, whose disk then holds the only copy of a write.
        plan.temper.forget.take_if(|_| !plan.deeds.is_empty() || health != Health::Unknown);
        plan.habits.pause_max /= 2;
        // A copy takes several round trips, and must end within a tenth of the grace period.
        plan.grace_ms = plan.grace_ms.map(|_| 6000);
        plan.temper.faults.extend([Kind::IsolateZone; 2]);
        plan.temper.faults.retain(|_| health != Health::AllZones);
        if let Some(settings) = plan.merging.as_mut().filter(|_| health == Health::AllZones) {
            settings.single_copy_share = 0.0;
        }
        plan
    }

    /// The first zone must not notice what happens in the others.
    fn healthy_zone(seed: u64) -> Plan {
        let mut plan = Plan::merging_in_zones(4 * seed, Health::FirstZone);
        plan.zones = plan.zones.map(|zones| Zones { round_trip: Duration::from_millis(200), ..zones });
        (plan.election_ms, plan.session_ms) = (1500, 6000);
        plan.temper.faults =
            vec![Kind::IsolateZone, Kind::IsolateZone, Kind::Kill, Kind::PowerLossOfMany, Kind::Reboot];
        plan
    }

    fn with_new_replicas(mut self) -> Plan {
        let (duration, pause_max) = (2 * self.habits.duration, 3 * self.habits.pause_max);
        (self.guests, self.temper.forget) = (0, None);
        self.zones = self.zones.map(|zones| Zones { replication: 3 + (self.seed % 4) as u8, ..zones });
        self = self.with_replication_changes();
        (self.habits.duration, self.habits.pause_max) = (duration, pause_max);
        self
    }

    /// Keeps three replicas, to which the numeric quorums of the other workloads refer.
    pub fn in_two_zones(self) -> Plan {
        let zones = Zones { count: 2, replication: 3, round_trip: Duration::from_millis(20), health: Health::Unknown };
        Plan { zones: Some(zones), habits: Habits { has_zones: true, ..self.habits }, ..self }
    }
}

fn assert_caught(mutant: Mutant, invariant: &str) {
    let mut reports = (0..20).map(|number| run_mutant(mutant, Plan::healthy_zone(5 * number)));
    let is_caught = reports.any(|report| report.violations.iter().any(|found| found.invariant == invariant));
    assert!(is_caught, "no seed exposes {mutant:?}");
}

#[test]
fn a_delta_that_is_joined_across_a_gap_is_caught() {
    assert_caught(Mutant::JoinDeltaAcrossGap, "merged values");
}

#[test]
fn a_remote_replica_in_a_local_quorum_is_caught() {
    assert_caught(Mutant::CountRemoteReplica, "local quorums");
}
