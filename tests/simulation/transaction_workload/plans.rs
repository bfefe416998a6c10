//! The plans for transactional buckets.

use std::time::Duration;

use kv_checkers::history::Fault;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{Clients, Settings};
use crate::nemesis::{Bursts, Kind, LeaderFault};
use crate::operator::Deed;
use crate::plan::Plan;

const FAILOVER: [Kind; 9] = [
    Kind::BucketLeader(LeaderFault::Isolate),
    Kind::BucketLeader(LeaderFault::Isolate),
    Kind::BucketLeader(LeaderFault::Isolate),
    Kind::BucketLeader(LeaderFault::DropOutgoing),
    Kind::BucketLeader(LeaderFault::DropIncoming),
    Kind::BucketLeader(LeaderFault::PowerLoss),
    Kind::BucketLeader(LeaderFault::SlowDisk),
    Kind::Deaf,
    Kind::Reboot,
];

impl Plan {
    /// Bursts of all faults. The ring changes on even seeds. The seed modulo three selects whether one store may be
    /// wiped, rolled back, or removed.
    pub fn transactions(seed: u64) -> Plan {
        let mut rng = StdRng::seed_from_u64(seed ^ 0x7472_616e_7361);
        let mut plan = if seed.is_multiple_of(2) { Plan::moving(seed) } else { Plan { nodes: 3, ..Plan::of(seed) } };
        plan.temper.faults = [&Kind::ALL[..], &FAILOVER].concat();
        // This fault targets the keys of ordinary buckets.
        plan.temper.faults.retain(|kind| *kind != Kind::IsolateOwners);
        plan.temper.faults.extend([Kind::ClockJump, Kind::GracefulRestart(rng.random_range(0..3))]);
        plan.temper.forget = [Some(Fault::Wipe), Some(Fault::Rollback), None][(seed % 3) as usize];
        if let Some(fault) = plan.temper.forget {
            plan.temper.faults.extend([Kind::Kill, Kind::PowerLoss].repeat(if fault == Fault::Wipe { 4 } else { 8 }));
            // A group of three tolerates the loss of only one store.
            plan.deeds.retain(|deed| *deed != Deed::Remove);
            (plan.auto_remove_ms, plan.operator.is_automatic) = (None, false);
        }
        plan.deeds.truncate(3);
        plan.temper.bursts = Some(Bursts { size: rng.random_range(2..=5), calm: Duration::from_millis(1500) });
        plan.temper.pause_max = Duration::from_millis(rng.random_range(300..1000));
        plan.temper.fault_max = Duration::from_millis(rng.random_range(500..2500));
        (plan.skew_max_ms, plan.repair_ms) = (500, Some(3000));
        plan.habits.duration = Duration::from_secs(15);
        plan.habits.pause_max = Duration::from_millis(rng.random_range(100..250));
        plan.habits.characters = &[];
        plan.transactions = Some(Settings {
            read_pause_max: Duration::from_millis(300),
            ends_with_restart: rng.random_ratio(1, 4),
            ..Settings::default()
        });
        plan
    }

    /// Clocks drift while leaders pause, restart and hand over. One seed in ten has all faults and ring changes.
    pub fn leader_changes(seed: u64) -> Plan {
        let mut plan = if seed % 10 == 9 { Plan::transactions(seed / 10) } else { Plan::quick_elections(seed) };
        plan.transactions =
            plan.transactions.map(|settings| Settings { has_read_lease: true, has_clock_drift: true, ..settings });
        plan
    }

    /// Two to four shards, with and without the lease, while their leaders change. One seed in four has all faults, and
    /// half of those move shards.
    pub fn shards(seed: u64) -> Plan {
        let mut plan = if seed % 4 == 3 { Plan::transactions(seed / 4) } else { Plan::quick_elections(seed) };
        let shards = Some(2 + (seed % 7 % 3) as u16);
        plan.transactions =
            plan.transactions.map(|settings| Settings { shards, has_read_lease: seed % 5 < 2, ..settings });
        plan
    }

    /// One shard grows while its leaders change.
    pub fn resharding(seed: u64) -> Plan {
        let mut plan = Plan { has_resharding: true, ..Plan::shards(seed) };
        plan.transactions = plan.transactions.map(|settings| Settings { shards: Some(1), ..settings });
        plan
    }

    /// The nodes detect a failure, and start without a dead peer, well within a lease.
    fn quick_elections(seed: u64) -> Plan {
        use LeaderFault::{DropOutgoing, Handover, Isolate, Pause, PowerLossAndRebootFollower, SlowLinksThenPowerLoss};
        let mut plan = Plan::transaction_failovers(seed);
        plan.configure = |config| {
            config.node.timing.ping_interval_ms = 100;
            config.node.timing.peer_timeout_ms = 400;
            config.node.timing.connect_timeout_ms = 50;
        };
        let faults = [DropOutgoing, Handover, Isolate, Pause, PowerLossAndRebootFollower, SlowLinksThenPowerLoss];
        plan.temper.faults = faults.map(Kind::BucketLeader).to_vec();
        plan.temper.fault_max = Duration::from_millis(1200);
        plan.habits.duration = Duration::from_secs(8);
        plan.habits.pause_max = Duration::from_millis(150);
        if seed.is_multiple_of(4) {
            plan.transactions = plan.transactions.map(|settings| Settings { clients: Clients::Queues, ..settings });
        }
        plan
    }

    /// A replaced leader reaches a follower again before it reaches its successor.
    pub fn deposed_leaders(seed: u64) -> Plan {
        let mut plan = Plan::transaction_failovers(seed);
        plan.transactions = plan.transactions.map(|settings| Settings { clients: Clients::DeposedLeaders, ..settings });
        plan.temper.faults = vec![Kind::BucketLeader(LeaderFault::IsolateFromSuccessor)];
        (plan.temper.fault_min, plan.temper.fault_max) = (Duration::from_secs(4), Duration::from_secs(5));
        plan.temper.bursts = Some(Bursts { size: 1, calm: Duration::from_secs(3) });
        (plan.skew_max_ms, plan.habits.duration) = (0, Duration::from_secs(40));
        plan
    }

    /// Scripts publish messages while the leader fails repeatedly.
    pub fn transaction_messages(seed: u64) -> Plan {
        let mut plan = Plan::transaction_failovers(seed);
        plan.transactions = plan.transactions.map(|settings| Settings { clients: Clients::Channel, ..settings });
        (plan.habits.duration, plan.habits.pause_max) = (Duration::from_secs(12), Duration::from_millis(60));
        plan
    }

    /// The leader of three nodes fails repeatedly, so that former leaders are soon elected again. On odd seeds, writes
    /// are rare and all forwarded.
    pub fn transaction_failovers(seed: u64) -> Plan {
        let mut rng = StdRng::seed_from_u64(seed ^ 0x6661_696c_6f76);
        let mut plan = Plan { nodes: 3, ..Plan::of(seed) };
        let writers_avoid_leader = seed % 2 == 1;
        (plan.temper.faults, plan.temper.forget) = (FAILOVER.to_vec(), None);
        plan.temper.fault_min = Duration::from_millis(700);
        plan.temper.fault_max = Duration::from_millis(rng.random_range(1000..3500));
        plan.temper.rest = Some(Duration::from_millis(rng.random_range(500..1200)));
        plan.habits.duration = Duration::from_secs(25);
        plan.habits.pause_max = Duration::from_millis(if writers_avoid_leader { 400 } else { 100 });
        plan.habits.characters = &[];
        let read_pause_max = Duration::from_millis(100);
        plan.transactions = Some(Settings { read_pause_max, writers_avoid_leader, ..Settings::default() });
        plan
    }
}
