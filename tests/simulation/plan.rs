//! The parameters of a run, and the plans for the native protocol's workload.

use std::rc::Rc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use kv::client::Client;
use kv_checkers::history::{Fault, Quorums};
use kv_config::Config;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::explore::Exploration;
use crate::nemesis::{Kind, Temper};
use crate::operator::{Deed, OperatorHabits};
use crate::shrink::Part;
use crate::slow_links::Links;
use crate::workload::{Character, Habits};
use crate::zones::Zones;
use crate::{collection_workload, merge_workload, redis_workload, transaction_workload};

/// A client with checks of its own.
pub type Script = Rc<dyn Fn(Client) -> LocalBoxFuture<'static, Result<(), String>>>;

/// The parameters of a run, derived from a seed.
pub struct Plan {
    pub seed: u64,
    /// The parts of the plan to execute.
    pub part: Part,
    /// The number of nodes that initially own partitions.
    pub nodes: u32,
    /// The number of nodes that initially own none.
    pub guests: u32,
    pub temper: Temper,
    pub habits: Habits,
    pub skew_max_ms: i64,
    /// The session timeout.
    pub session_ms: u64,
    /// The Raft election timeout, which is also the timeout for a silent link.
    pub election_ms: u64,
    /// Whether an extra machine starts on a copy of the first node's drive while that node runs.
    pub copy: bool,
    /// The operator's ring changes.
    pub deeds: Vec<Deed>,
    pub operator: OperatorHabits,
    /// If set, a node is removed automatically after being down for this long.
    pub auto_remove_ms: Option<u64>,
    /// Overrides the tombstone grace period. If set, all tombstones must be reaped by the end.
    pub grace_ms: Option<u64>,
    /// The time in which anti-entropy compares each pair of primaries once. `None` disables it, and the final phase
    /// reads every key until read repair converges.
    pub repair_ms: Option<u64>,
    /// The maximum age of a backup when it is restored. `None` disables backups.
    pub restore_after: Option<Duration>,
    /// Whether all links use TLS, and users are added and removed during the run.
    pub is_locked: bool,
    /// Adds the Redis workload.
    pub redis: Option<redis_workload::Settings>,
    /// Adds the workload of collections and channels.
    pub collections: Option<collection_workload::Settings>,
    /// Adds the workload of mergeable values.
    pub merging: Option<merge_workload::Settings>,
    /// Adds the workload of a transactional bucket.
    pub transactions: Option<transaction_workload::Settings>,
    /// Slows the links between nodes, and replaces the nodes' short timeouts with the defaults.
    pub links: Option<Links>,
    /// Spreads the nodes over zones, and gives the ordinary buckets local quorums.
    pub zones: Option<Zones>,
    /// Whether most requests miss the cache and wait for a read.
    pub has_slow_reads: bool,
    /// If set, the nodes have `sync = "interval"`; see [`crate::explore::fsync`].
    pub fsync_interval_ms: Option<u64>,
    /// Makes the last changes to each node's configuration.
    pub configure: fn(&mut Config),
    /// Runs beside the clients.
    pub script: Option<Script>,
    /// Adds the durability workload, and a recovery by the steps that status names.
    pub exploration: Option<Exploration>,
    /// Adds a [last phase](crate::explore::lasting).
    pub has_lasting_faults: bool,
    pub has_cluster_clients: bool,
    pub has_databases: bool,
    /// Whether database 0 has `resp_strict`.
    pub has_strict_database: bool,
    pub has_large_values: bool,
    pub has_indexes: bool,
    pub has_shared_pages: bool,
    pub has_archive: bool,
    /// Whether [`crate::explore::undo`] follows the workloads, in place of lasting faults.
    pub has_undo: bool,
    /// Likewise for [`crate::explore::bulk`].
    pub has_bulk_load: bool,
    pub has_resharding: bool,
}

impl Plan {
    /// The base plan. The seed selects three or five nodes, the faults and the pace.
    pub fn of(seed: u64) -> Plan {
        let mut rng = StdRng::seed_from_u64(seed ^ 0x706c_616e);
        let nodes = if rng.random_bool(0.4) { 3 } else { 5 };
        let forget = match rng.random_range(0..5) {
            0 => Some(Fault::Wipe),
            1 => Some(Fault::Rollback),
            _ => None,
        };
        // With fewer kinds of faults, a run tests each more thoroughly.
        let faults: Vec<Kind> = match rng.random_range(0..3) {
            0 => Kind::ALL.to_vec(),
            _ => (0..3).map(|_| Kind::ALL[rng.random_range(0..Kind::ALL.len())]).collect(),
        };
        let faults = match forget {
            Some(_) => [faults, vec![Kind::Kill, Kind::PowerLoss]].concat(),
            None => faults,
        };
        let temper = Temper {
            pause_max: Duration::from_millis(rng.random_range(500..4000)),
            fault_min: Duration::from_millis(50),
            fault_max: Duration::from_millis(rng.random_range(500..4000)),
            rest: None,
            faults,
            forget,
            destructive_max: 1,
            bursts: None,
            jitter: false,
        };
        let habits = Habits {
            duration: Duration::from_secs(20),
            pause_max: Duration::from_millis(rng.random_range(20..300)),
            keys: rng.random_range(1..4),
            deletes: 10,
            characters: Character::USUAL,
            forgetful: forget.is_some(),
            quorums: None,
            names_quorums: false,
            apart: false,
            has_zones: false,
        };
        let skew_max_ms = if rng.random_bool(0.5) { 0 } else { 500 };
        let operator = OperatorHabits { pause_max: Duration::from_secs(3), returns: true, is_automatic: false };
        Plan {
            seed,
            part: Part::default(),
            nodes,
            guests: 0,
            temper,
            habits,
            skew_max_ms,
            session_ms: 2000,
            election_ms: 600,
            copy: false,
            deeds: vec![],
            operator,
            auto_remove_ms: None,
            grace_ms: None,
            repair_ms: Some(rng.random_range(1000..10_000)),
            restore_after: None,
            is_locked: false,
            redis: None,
            collections: None,
            merging: None,
            transactions: None,
            links: None,
            zones: None,
            has_slow_reads: false,
            fsync_interval_ms: None,
            configure: |_| {},
            script: None,
            exploration: None,
            has_lasting_faults: false,
            has_cluster_clients: false,
            has_databases: false,
            has_strict_database: false,
            has_large_values: false,
            has_indexes: false,
            has_shared_pages: false,
            has_archive: false,
            has_undo: false,
            has_bulk_load: false,
            has_resharding: false,
        }
    }

    /// Injects only these faults, so no store is wiped or rolled back.
    pub fn set_faults(&mut self, faults: &[Kind]) {
        self.temper.faults = faults.to_vec();
        self.temper.forget = None;
        self.habits.forgetful = false;
    }

    /// Includes the guests.
    pub fn node_count(&self) -> u32 {
        self.nodes + self.guests
    }

    /// How long the clients run.
    pub fn duration(&self) -> Duration {
        self.part.lasts(self.habits.duration)
    }

    /// Whether faults may destroy data on any number of stores.
    pub fn is_destructive(&self) -> bool {
        self.exploration.as_ref().is_some_and(|exploration| exploration.is_destructive)
    }

    pub fn has_redis_workload(&self) -> bool {
        self.redis.is_some() || self.collections.is_some() || self.merging.is_some() || self.transactions.is_some()
    }

    /// The base plan with many keys, many deletes, a short grace period, and faults that outlast it.
    pub fn reaping(seed: u64) -> Plan {
        let mut plan = Plan::of(seed);
        let mut rng = StdRng::seed_from_u64(seed ^ 0x7265_6170);
        plan.grace_ms = Some(rng.random_range(2000..4000));
        plan.habits.duration = Duration::from_secs(20);
        plan.habits.keys = rng.random_range(5..15);
        plan.habits.deletes = 35;
        plan.temper.pause_max = Duration::from_secs(4);
        plan.temper.fault_max = Duration::from_secs(6);
        plan
    }

    /// Values expire and are reaped under clock skew. On odd seeds one clock also jumps far ahead.
    pub fn expiring(seed: u64) -> Plan {
        let mut plan = Plan::reaping(seed);
        (plan.temper.forget, plan.habits.forgetful) = (None, false);
        plan.skew_max_ms = 500;
        plan.temper.faults.push(Kind::SetClock);
        if seed % 2 == 1 {
            plan.temper.faults = vec![Kind::ClockJump, Kind::ClockJump, Kind::Kill, Kind::Lonely];
            plan.temper.pause_max = Duration::from_secs(2);
        }
        plan.habits.characters = &[Character::Expiring, Character::Expiring, Character::Expiring, Character::Context];
        plan
    }

    /// Combines ring changes, reaping, anti-entropy and every fault.
    pub fn all(seed: u64) -> Plan {
        let mut plan = Plan::moving(seed);
        plan.temper.faults = Kind::ALL.to_vec();
        plan.skew_max_ms = 100;
        plan.grace_ms = Some(3000);
        plan.repair_ms = Some(3000);
        plan.habits.deletes = 25;
        plan.habits.duration = Duration::from_secs(20);
        plan
    }

    /// A shorter reaping plan that restores backups up to twice as old as the grace period. A backup's age is measured
    /// by wall clocks, so there is no skew.
    pub fn restoring(seed: u64) -> Plan {
        let mut plan = Plan::reaping(seed);
        plan.skew_max_ms = 0;
        plan.restore_after = plan.grace_ms.map(|grace_ms| Duration::from_millis(2 * grace_ms));
        (plan.nodes, plan.habits.keys, plan.habits.duration) = (3, 6, Duration::from_secs(15));
        plan
    }

    /// Clients increment counters, each through its own node, under one-way partitions. Two nodes may then both act as
    /// a key's first live primary.
    pub fn counting(seed: u64) -> Plan {
        let mut plan = Plan::of(seed);
        plan.nodes = 3;
        plan.temper.faults.push(Kind::Deaf);
        (plan.temper.forget, plan.habits.forgetful) = (None, false);
        plan.habits.characters = &[Character::Counter];
        plan.habits.keys = 2;
        plan.habits.pause_max = Duration::from_millis(30);
        plan.habits.apart = true;
        plan
    }

    /// The counting plan with Redis clients that use transactions, scripts and locks.
    pub fn programs(seed: u64) -> Plan {
        let mut plan = Plan::counting(seed);
        plan.habits.characters = &[Character::Program, Character::Lock];
        plan
    }

    /// Clients write without contexts, each through its own node, under clock skew.
    pub fn plain(seed: u64) -> Plan {
        let mut plan = Plan::of(seed);
        plan.skew_max_ms = 500;
        plan.habits.characters = &[Character::Plain];
        plan.habits.apart = true;
        plan
    }

    /// Clocks step and are corrected, nodes restart, and both sides of partitions then write without contexts. Each key
    /// has few writes, so that its last ones are often on different sides.
    pub fn stepping_clocks(seed: u64) -> Plan {
        let mut plan = Plan::plain(seed);
        plan.nodes = 3;
        plan.skew_max_ms = 0;
        plan.set_faults(&[Kind::StepClocks, Kind::StepClocks, Kind::Reboot, Kind::Lonely]);
        plan.temper.pause_max = Duration::from_secs(2);
        plan.temper.fault_min = Duration::from_secs(1);
        plan.temper.fault_max = Duration::from_secs(4);
        plan.habits.quorums = Some(Quorums { n: 3, r: 1, w: 1, pr: 0, pw: 0, sloppy: true, local: false });
        plan.habits.pause_max = Duration::from_millis(200);
        plan.habits.keys = 60;
        plan
    }

    /// Any number of stores are damaged and rebuilt, while partitions leave writes with W=1 on a single one. Without
    /// anti-entropy, only a rebuild passes those on.
    pub fn rebuilding(seed: u64) -> Plan {
        let mut plan = Plan::of(seed);
        plan.set_faults(&[Kind::DamageTable, Kind::Lonely, Kind::Lonely, Kind::Kill, Kind::PowerLoss]);
        plan.temper.pause_max = Duration::from_secs(3);
        plan.habits.apart = true;
        plan.habits.keys = 30;
        plan.repair_ms = None;
        plan
    }

    /// Requires TLS and authentication. Rollbacks are disabled, because a rolled-back disk restores its old users along
    /// with its old ring.
    pub fn locked(seed: u64) -> Plan {
        let mut plan = Plan::of(seed);
        plan.is_locked = true;
        plan.temper.faults.push(Kind::Lonely);
        plan.temper.forget.take_if(|fault| *fault == Fault::Rollback);
        plan
    }

    /// The base plan with ring changes, three or four owners, and one or two guests.
    pub fn moving(seed: u64) -> Plan {
        let mut plan = Plan::of(seed);
        let mut rng = StdRng::seed_from_u64(seed ^ 0x6d6f_7665);
        plan.nodes = rng.random_range(3..=4);
        plan.guests = rng.random_range(1..=5 - plan.nodes);
        plan.deeds = (0..rng.random_range(2..=5)).map(|_| Deed::ALL[rng.random_range(0..Deed::ALL.len())]).collect();
        plan.operator.pause_max = Duration::from_millis(rng.random_range(300..3000));
        plan.auto_remove_ms = rng.random_bool(0.3).then(|| rng.random_range(1500..6000));
        plan.operator.is_automatic = plan.auto_remove_ms.is_some();
        plan.habits.duration = Duration::from_secs(30);
        // A run loses at most one disk.
        if plan.temper.forget.is_none() && plan.deeds.contains(&Deed::Remove) && rng.random_bool(0.5) {
            let mut lost = false;
            plan.deeds.retain(|deed| *deed != Deed::Remove || !std::mem::replace(&mut lost, true));
            plan.operator.returns = false;
            plan.habits.forgetful = true;
        }
        plan
    }

    /// Makes the operator of any plan change the replication factor in both directions, among its other actions. Adds
    /// guests to reach five or six nodes.
    pub fn with_replication_changes(mut self) -> Plan {
        let mut rng = StdRng::seed_from_u64(self.seed ^ 0x6661_6374_6f72);
        self.guests = self.guests.max(rng.random_range(5..=6_u32).saturating_sub(self.nodes));
        let others = std::mem::replace(&mut self.deeds, [Deed::RaiseReplication, Deed::LowerReplication].repeat(2));
        for deed in others.into_iter().take(2).chain([Deed::TurnBackReplication]) {
            self.deeds.insert(rng.random_range(1..=self.deeds.len()), deed);
        }
        self.operator.pause_max = self.operator.pause_max.min(Duration::from_secs(1));
        self.habits.duration = self.habits.duration.max(Duration::from_secs(25));
        self.habits.names_quorums = true;
        self
    }
}
