//! Derives a configuration, workloads and faults from a seed.

use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use kv_checkers::history::Fault;
use kv_config::SyncPolicy;
use kv_core::bucket::{BucketSettings, CollectionMode, Conflict, QuorumSize};
use kv_test_support::numbers::number;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::durability::MERGING_DATABASE;
use super::{Exploration, SnapshotUse, cluster_clients, databases, indexes, large_values, shared_pages, tenants};
use crate::collection_workload::keys::{AWAITED, MOVED, STORED, TRANSIENT};
use crate::nemesis::{Bursts, Kind, LeaderFault, NetworkFault};
use crate::operator::Deed;
use crate::plan::Plan;
use crate::transaction_workload::Clients;
use crate::workload::Character;
use crate::zones::{Health, Zones};
use crate::{collection_workload, merge_workload, redis_workload, transaction_workload};

/// With [`Kind::ALL`], the faults that destroy no durable data.
const TRANSIENT_FAULTS: [Kind; 20] = [
    Kind::KillLeader,
    Kind::LateNews,
    Kind::Unled,
    Kind::Lonely,
    Kind::IsolateZone,
    Kind::PowerLossOfZone,
    Kind::Reboot,
    Kind::DamageTable,
    Kind::GracefulRestart(0),
    Kind::BucketLeader(LeaderFault::Isolate),
    Kind::BucketLeader(LeaderFault::IsolateFromSuccessor),
    Kind::BucketLeader(LeaderFault::DropOutgoing),
    Kind::BucketLeader(LeaderFault::DropIncoming),
    Kind::BucketLeader(LeaderFault::DropRepliesToFollower),
    Kind::BucketLeader(LeaderFault::PowerLoss),
    Kind::BucketLeader(LeaderFault::SlowDisk),
    Kind::BucketLeader(LeaderFault::Pause),
    Kind::BucketLeader(LeaderFault::PowerLossAndRebootFollower),
    Kind::BucketLeader(LeaderFault::SlowLinksThenPowerLoss),
    Kind::BucketLeader(LeaderFault::Handover),
];

/// Lower seeds are recorded for mutants, so their plans must not change.
const RECORDED_SEEDS: u64 = 10_000;

/// The names of everything that a seed may inject.
pub fn labels() -> impl Iterator<Item = String> {
    let faults = Kind::ALL.into_iter().chain(TRANSIENT_FAULTS).chain(Kind::DESTRUCTIVE).chain([Kind::StepClocks]);
    let faults = faults.chain(Kind::METADATA_ROLLBACKS);
    let faults = faults.chain(NetworkFault::ALL.map(Kind::Network)).map(Kind::label);
    let losses = [Fault::Wipe, Fault::Rollback].map(|fault| format!("fault: {fault:?}"));
    let replication = [Deed::RaiseReplication, Deed::LowerReplication, Deed::TurnBackReplication];
    let deeds = Deed::ALL.into_iter().chain(Deed::MISTAKES).chain(replication);
    faults.chain(losses).chain(deeds.map(|deed| format!("operator: {deed:?}")))
}

impl Plan {
    /// Three of four seeds are destructive. The others take longer, so both kinds get a similar share of the time.
    pub fn explore(seed: u64) -> Plan {
        let plan = Plan::explore_cluster(seed);
        if seed < RECORDED_SEEDS {
            return plan;
        }
        if seed % 44 == 29 {
            return Plan::undone_resharding(seed);
        }
        if seed % 41 == 1 {
            return Plan::bulk_load(seed);
        }
        if seed % 23 == 6 {
            return Plan::power_losses_between_fsyncs(seed);
        }
        // The faults that lose a disk's data know only what was fsynced.
        let plan = if seed % 12 == 8 && !plan.habits.forgetful { plan.with_fsync_interval() } else { plan };
        let mut plan = if matches!(seed % 7, 2 | 5) { plan.with_archive() } else { plan };
        // Certificates would expire, and the other plans have their own use for the databases.
        plan.has_undo = matches!(seed % 40, 12 | 16 | 28) && !plan.has_lasting_faults && !plan.is_locked;
        let is_forced = number("KV_SIM_RESHARD").is_some();
        if matches!(seed % 11, 1 | 4 | 7) || is_forced { plan.with_resharding() } else { plan }
    }

    /// The coordination service returns to a state from before the reshardings, which other nodes have seen.
    pub fn undone_resharding(seed: u64) -> Plan {
        let rng = &mut StdRng::seed_from_u64(seed ^ 0x756e_646f);
        let mut plan = Plan::of(seed);
        plan.nodes = pick(rng, &[4, 5]);
        let rollback = pick(rng, &Kind::METADATA_ROLLBACKS);
        plan.set_faults(&[rollback, rollback, rollback, pick(rng, &Kind::ALL)]);
        plan.temper.destructive_max = 1;
        plan.temper.pause_max = Duration::from_secs(1);
        plan.temper.fault_min = Duration::from_millis(500);
        plan.temper.fault_max = Duration::from_secs(5);
        plan.habits.duration = Duration::from_secs(12);
        plan.habits.pause_max = millis(rng, 100..400);
        plan.habits.characters = &[];
        plan.repair_ms = Some(rng.random_range(2000..6000));
        let replication = pick(rng, &[3, plan.nodes as u8]);
        let buckets = buckets(rng, replication, false);
        let snapshots = SnapshotUse { precedes_restart: false, is_declared: rng.random() };
        plan.exploration = Some(Exploration { is_destructive: true, snapshots, partitions: 4, replication, buckets });
        plan.with_resharding()
    }

    /// Three nodes with one copy of each key, for [`super::bulk`].
    pub fn bulk_load(seed: u64) -> Plan {
        let mut plan = Plan { has_undo: false, has_bulk_load: true, ..Plan::undo(seed) };
        plan.temper.forget = None;
        if let Some(exploration) = &mut plan.exploration {
            exploration.replication = 1;
            exploration.buckets = buckets(&mut StdRng::seed_from_u64(seed), 1, false);
        }
        plan
    }

    /// Little else than [`super::undo`].
    pub fn undo(seed: u64) -> Plan {
        let mut plan = Plan { has_undo: true, is_locked: false, ..Plan::of(seed) };
        plan.use_small_cluster(&mut StdRng::seed_from_u64(seed));
        plan.guests = 0;
        plan.deeds.clear();
        plan.set_faults(&[Kind::Reboot]);
        plan.habits.duration = Duration::from_secs(1);
        plan.habits.characters = &[];
        plan
    }

    pub fn with_archive(self) -> Plan {
        Plan { has_archive: true, ..self }.with_transactional_bucket()
    }

    fn with_resharding(mut self) -> Plan {
        self.has_resharding = true;
        if let Some(workload) = &mut self.transactions {
            workload.shards = workload.shards.or(Some(1));
        }
        self.with_transactional_bucket()
    }

    fn with_transactional_bucket(mut self) -> Plan {
        let buckets = &mut self.exploration.as_mut().expect("the plan explores").buckets;
        if buckets.values().all(|bucket| !bucket.transactions) {
            buckets.insert("transactional".into(), BucketSettings { transactions: true, ..BucketSettings::default() });
        }
        self
    }

    fn explore_cluster(seed: u64) -> Plan {
        let rng = &mut StdRng::seed_from_u64(seed ^ 0x6578_706c_6f72);
        let mut plan = Plan::of(seed);
        let count = pick(rng, &[1, 2, 3, 5, 12]);
        let faults = [&Kind::ALL[..], &TRANSIENT_FAULTS].concat();
        plan.set_faults(&Vec::from_iter(faults.sample(rng, count).copied()));
        plan.temper.pause_max = millis(rng, 500..3000);
        plan.temper.fault_max = millis(rng, 500..4000);
        plan.operator.pause_max = millis(rng, 300..3000);
        plan.habits.duration = Duration::from_secs(rng.random_range(6..=10));
        plan.habits.pause_max = millis(rng, 100..400);
        plan.habits.characters = &[];
        plan.repair_ms = Some(rng.random_range(2000..6000));
        plan.has_slow_reads = rng.random_ratio(1, 4);
        if seed % 40 == 36 {
            return plan.with_cluster_clients(rng);
        }
        if seed % 40 == 32 && seed >= RECORDED_SEEDS {
            return plan.with_databases(rng);
        }
        if seed % 40 == 22 && seed >= RECORDED_SEEDS {
            return plan.with_tenants(rng);
        }
        if seed % 40 == 13 && seed >= RECORDED_SEEDS {
            return plan.with_single_node_without_fsync(rng).with_shared_pages(false);
        }
        let is_destructive = !seed.is_multiple_of(4);
        let mut plan = if is_destructive { plan.with_any_losses(rng) } else { plan.with_one_loss_at_most(rng) };
        // A removal within seconds could hit a healthy node, before a badly connected leader has resigned.
        plan.has_lasting_faults = seed % 3 == 1 && plan.auto_remove_ms.is_none();
        if !is_destructive && rng.random_ratio(1, 3) {
            let fault = Kind::Network(pick(rng, &NetworkFault::ALL));
            plan.temper.faults.extend(vec![fault; plan.temper.faults.len()]);
        }
        // A short grace period assumes clocks that stay close.
        if !is_destructive && seed.is_multiple_of(3) && seed >= RECORDED_SEEDS && plan.grace_ms.is_none() {
            plan.temper.faults.extend(vec![Kind::StepClocks; plan.temper.faults.len()]);
        }
        match seed % 20 {
            8 | 9 => plan.with_large_values(),
            4 | 19 if seed >= RECORDED_SEEDS => plan.with_indexes(),
            0 | 13 if seed >= RECORDED_SEEDS => plan.with_shared_pages(is_destructive),
            _ => plan,
        }
    }

    fn with_shared_pages(mut self, may_lose_writes: bool) -> Plan {
        self.has_shared_pages = true;
        self.exploration.as_mut().expect("the plan explores").buckets.extend([large_values::bucket()]);
        let nodes = self.node_count();
        let duration = self.habits.duration;
        let seed = self.seed;
        self.script = Some(Rc::new(move |_| Box::pin(shared_pages::run(nodes, duration, seed, may_lose_writes))));
        self
    }

    /// The node writes its log on the event loop. A kill must lose nothing, so no fault destroys data.
    fn with_single_node_without_fsync(mut self, rng: &mut StdRng) -> Plan {
        self.nodes = 1;
        self.configure = |config| config.node.storage.sync = SyncPolicy::Never;
        self.set_faults(&[Kind::Kill]);
        self.temper.fault_max = Duration::from_millis(300);
        self.habits.duration *= 2;
        let buckets = buckets(rng, 1, false);
        let snapshots = SnapshotUse::default();
        // The checks of a run that is not destructive need three replicas.
        self.exploration =
            Some(Exploration { is_destructive: true, snapshots, partitions: 4, replication: 1, buckets });
        self
    }

    fn with_indexes(mut self) -> Plan {
        self.has_indexes = true;
        self.exploration.as_mut().expect("the plan explores").buckets.extend([large_values::bucket()]);
        let nodes = self.node_count();
        let duration = self.habits.duration;
        let seed = self.seed;
        self.script = Some(Rc::new(move |_| Box::pin(indexes::run(nodes, duration, seed))));
        self
    }

    fn with_large_values(mut self) -> Plan {
        self.has_large_values = true;
        self.exploration.as_mut().expect("the plan explores").buckets.extend([large_values::bucket()]);
        let nodes = self.node_count();
        let duration = self.habits.duration;
        let seed = self.seed;
        self.script = Some(Rc::new(move |_| Box::pin(large_values::run(nodes, duration, seed))));
        self
    }

    fn with_cluster_clients(mut self, rng: &mut StdRng) -> Plan {
        self.has_cluster_clients = true;
        self.use_small_cluster(rng);
        let nodes = self.node_count();
        let duration = self.habits.duration;
        self.script = Some(Rc::new(move |_| Box::pin(cluster_clients::run(nodes, duration))));
        self
    }

    fn with_databases(mut self, rng: &mut StdRng) -> Plan {
        self.has_databases = true;
        self.use_small_cluster(rng);
        let nodes = self.node_count();
        let duration = self.habits.duration;
        self.script = Some(Rc::new(move |client| Box::pin(databases::run(client, nodes, duration))));
        self
    }

    fn with_tenants(mut self, rng: &mut StdRng) -> Plan {
        self.use_small_cluster(rng);
        let bucket = BucketSettings { transactions: true, ..BucketSettings::default() };
        self.exploration
            .as_mut()
            .expect("the plan explores")
            .buckets
            .insert(format!("db{}", tenants::DATABASE), bucket);
        let nodes = self.node_count();
        let duration = self.habits.duration;
        self.script = Some(Rc::new(move |_| Box::pin(tenants::run(nodes, duration))));
        self
    }

    /// Three nodes and one change of the ring, without a loss of data.
    fn use_small_cluster(&mut self, rng: &mut StdRng) {
        self.nodes = 3;
        self.guests = 1;
        self.deeds = vec![pick(rng, &Deed::ALL)];
        self.habits.duration *= 2;
        let buckets = buckets(rng, 3, false);
        let snapshots = SnapshotUse::default();
        self.exploration =
            Some(Exploration { is_destructive: false, snapshots, partitions: 8, replication: 3, buckets });
    }

    fn with_any_losses(mut self, rng: &mut StdRng) -> Plan {
        self.nodes = pick(rng, &[1, 2, 3, 3, 3, 3, 3, 4, 4, 5, 5, 6]);
        self.guests = u32::from(self.nodes < 5 && rng.random_ratio(1, 6));
        let replication = pick(rng, &[2, 3, 3, 3, 3, 3, 3, 5]).min(self.nodes as u8);
        if self.nodes >= 3 && rng.random_ratio(1, 5) {
            let count = rng.random_range(2..=3);
            self.zones = Some(Zones { count, replication, round_trip: millis(rng, 10..30), health: Health::Unknown });
        }
        let count = pick(rng, &[0, 1, 1, 1, 1, 1, 2, 2, 3, 5]);
        let destructive = Vec::from_iter(Kind::DESTRUCTIVE.sample(rng, count).copied());
        if rng.random_ratio(1, 3) {
            self.temper.faults.extend(vec![Kind::Lonely; self.temper.faults.len()]);
        }
        self.temper.pause_max = millis(rng, 500..2000);
        let weight = self.temper.faults.len().div_ceil(count.max(1));
        // Each such fault excuses some losses, so a run with few of them is checked more strictly.
        self.temper.destructive_max = pick(rng, &[1, 1, 2, 2, 3, 6]).max(count);
        self.temper.faults.extend(destructive.repeat(weight));
        if count == 0 || rng.random_ratio(1, 6) {
            self.deeds.push(pick(rng, &Deed::MISTAKES));
        }
        if rng.random_ratio(1, 4) {
            self.deeds.push(pick(rng, &Deed::ALL));
        }
        self.auto_remove_ms = rng.random_ratio(1, 8).then(|| rng.random_range(1500..6000));
        // The other workloads name quorums of three replicas.
        if replication == 3 && rng.random_ratio(1, 6) {
            self.add_workload(rng);
        }
        let buckets = buckets(rng, replication, true);
        let partitions = pick(rng, &[4, 8]);
        let snapshots = SnapshotUse { precedes_restart: rng.random_ratio(1, 3), is_declared: rng.random_ratio(1, 3) };
        self.exploration = Some(Exploration { is_destructive: true, snapshots, partitions, replication, buckets });
        self
    }

    fn with_one_loss_at_most(mut self, rng: &mut StdRng) -> Plan {
        self.nodes = pick(rng, &[3, 3, 4, 5]);
        if self.nodes < 5 && rng.random() {
            self.guests = 1;
            self.deeds = (0..rng.random_range(1..=3)).map(|_| pick(rng, &Deed::ALL)).collect();
        }
        if rng.random() {
            self.add_one_loss(rng);
        } else if !self.deeds.is_empty() && rng.random_ratio(1, 3) {
            self.auto_remove_ms = Some(rng.random_range(1500..6000));
            self.operator.is_automatic = true;
        }
        if rng.random_ratio(1, 4) {
            self.grace_ms = Some(3000);
            self.skew_max_ms = 100;
            self.habits.keys = rng.random_range(3..10);
            self.habits.deletes = 30;
        }
        for _ in 0..rng.random_range(1..=3) {
            self.add_workload(rng);
        }
        if self.has_redis_workload() {
            self.temper.bursts = Some(Bursts { size: rng.random_range(3..=6), calm: millis(rng, 1500..3500) });
            self.temper.pause_max /= 2;
        } else {
            self.habits.apart = rng.random();
        }
        let buckets = buckets(rng, 3, false);
        let partitions = pick(rng, &[4, 8]);
        let snapshots = SnapshotUse::default();
        self.exploration = Some(Exploration { is_destructive: false, snapshots, partitions, replication: 3, buckets });
        match rng.random_range(0..8) {
            // A local quorum may be one store.
            0 | 1 if !self.habits.forgetful && self.collections.is_none() => self.in_two_zones(),
            2 if self.operator.returns => {
                let duration = self.habits.duration;
                let mut plan = self.with_replication_changes();
                plan.habits.duration = duration;
                plan
            }
            _ => self,
        }
    }

    fn add_one_loss(&mut self, rng: &mut StdRng) {
        self.habits.forgetful = true;
        // A removal would take a second copy out of the quorums.
        self.deeds.retain(|deed| *deed != Deed::Remove);
        let kind = match rng.random_range(0..6) {
            0 => Kind::BadBlocks,
            1 | 2 => Kind::CutJournals,
            3 if self.nodes > 3 => {
                self.deeds.insert(0, Deed::Remove);
                self.operator.returns = false;
                return;
            }
            _ => {
                self.temper.forget = Some(pick(rng, &[Fault::Wipe, Fault::Rollback]));
                Kind::PowerLoss
            }
        };
        self.temper.faults.extend(vec![kind; self.temper.faults.len()]);
    }

    fn add_workload(&mut self, rng: &mut StdRng) {
        match rng.random_range(0..8) {
            0 => {
                self.redis = Some(redis_workload::Settings {
                    strict: true,
                    nodes: (1..=self.node_count()).collect(),
                    hot_keys: rng.random_range(2..=3),
                    cold_keys: 4,
                    pipeline_percent: 5,
                    success_percent_min: 10,
                    scenario: &[],
                });
            }
            1 => {
                let strict = rng.random_ratio(2, 3);
                // Waiters and subscribers are checked whenever the nemesis is idle, but these faults act later.
                let acts_later = |kind: &Kind| {
                    use Kind::{BadBlocks, BucketLeader, DamageTable, GracefulRestart};
                    matches!(kind, BadBlocks | DamageTable | GracefulRestart(_) | BucketLeader(LeaderFault::Handover))
                };
                let has_channel = !self.temper.faults.iter().any(acts_later);
                // A sloppy `DEL` is ordered by its timestamp, so it may erase a later write or lose to an earlier one.
                let keys =
                    [STORED, MOVED, if has_channel { AWAITED } else { &[] }, if strict { TRANSIENT } else { &[] }];
                self.collections = Some(collection_workload::Settings {
                    strict,
                    keys: keys.concat(),
                    has_channel,
                    success_percent_min: 10,
                });
            }
            2 => {
                let single_copy_share = if self.habits.forgetful { 0.0 } else { 0.5 };
                self.merging = Some(merge_workload::Settings { single_copy_share, may_refuse: true });
            }
            3 | 4 => {
                self.transactions = Some(transaction_workload::Settings {
                    read_pause_max: Duration::from_millis(300),
                    writers_avoid_leader: rng.random_ratio(1, 4),
                    ends_with_restart: false,
                    clients: pick(rng, &[Clients::Readers, Clients::Readers, Clients::Queues]),
                    has_read_lease: rng.random(),
                    shards: pick(rng, &[None, None, Some(2), Some(4)]),
                    has_clock_drift: rng.random(),
                });
            }
            5 if !self.habits.forgetful => {
                self.habits.characters = pick(rng, &[&[Character::Counter], &[Character::Program, Character::Lock]]);
            }
            _ => self.habits.characters = pick(rng, &[Character::USUAL, Character::USUAL, &[Character::Plain]]),
        }
    }
}

/// One to three kinds of bucket for the durability workload.
pub(super) fn buckets(rng: &mut StdRng, replication: u8, may_lower_n: bool) -> BTreeMap<String, BucketSettings> {
    let ordinary = BucketSettings::default;
    let transactional = BucketSettings { transactions: true, read_lease: rng.random(), ..ordinary() };
    let kinds = [
        ("siblings".into(), ordinary()),
        ("newest".into(), BucketSettings { conflict: Conflict::Lww, ..ordinary() }),
        (format!("db{MERGING_DATABASE}"), BucketSettings { collections: CollectionMode::Merge, ..ordinary() }),
        ("sharded".into(), BucketSettings { shards: rng.random_range(2..=4), ..transactional.clone() }),
        ("transactional".into(), transactional),
    ];
    let count = rng.random_range(1..=3);
    let mut buckets = BTreeMap::from_iter(kinds.sample(rng, count).cloned());
    for bucket in buckets.values_mut() {
        bucket.n = (may_lower_n && rng.random_ratio(1, 4)).then(|| rng.random_range(1..=replication));
        if !bucket.transactions {
            bucket.w = pick(rng, &[QuorumSize::Count(1), QuorumSize::Count(1), QuorumSize::Quorum, QuorumSize::All]);
            bucket.sloppy = rng.random_ratio(3, 4);
        }
    }
    buckets
}

/// What the seed has chosen, in one line.
pub fn describe(plan: &Plan) -> String {
    let Exploration { partitions, replication, buckets, .. } = plan.exploration.as_ref().expect("the plan explores");
    let mut parts =
        vec![format!("{}+{} nodes, {partitions} partitions, replication {replication}", plan.nodes, plan.guests)];
    for (name, bucket) in buckets {
        let properties = bucket.differences(&BucketSettings::default()).into_iter();
        let properties =
            String::from_iter(properties.map(|(property, value, _)| format!(" {}={value}", property.name)));
        parts.push(format!("bucket {name}{properties}"));
    }
    let features = [
        ("destructive", plan.is_destructive()),
        ("lasting faults", plan.has_lasting_faults),
        ("Cluster clients", plan.has_cluster_clients),
        ("databases on demand", plan.has_databases),
        ("large values", plan.has_large_values),
        ("indexes", plan.has_indexes),
        ("shared pages", plan.has_shared_pages),
        ("archive", plan.has_archive),
        ("undo", plan.has_undo),
        ("bulk load", plan.has_bulk_load),
        ("resharding", plan.has_resharding),
        ("zones", plan.zones.is_some()),
        ("reaping", plan.grace_ms.is_some()),
        ("automatic removal", plan.auto_remove_ms.is_some()),
        ("slow reads", plan.has_slow_reads),
        ("fsync interval", plan.fsync_interval_ms.is_some()),
        ("native clients", !plan.habits.characters.is_empty()),
        ("Redis strings", plan.redis.is_some()),
        ("collections", plan.collections.is_some()),
        ("mergeable values", plan.merging.is_some()),
        ("transactions", plan.transactions.is_some()),
    ];
    parts.extend(features.into_iter().filter(|(_, is_chosen)| *is_chosen).map(|(name, _)| name.into()));
    let mut faults = Vec::from_iter(plan.temper.faults.iter().map(|kind| format!("{kind:?}")));
    faults.extend(plan.deeds.iter().map(|deed| format!("{deed:?}")));
    faults.sort();
    faults.dedup();
    parts.push(faults.join(" "));
    parts.join("; ")
}

fn pick<T: Copy>(rng: &mut StdRng, choices: &[T]) -> T {
    *choices.choose(rng).expect("the list is not empty")
}

fn millis(rng: &mut StdRng, range: Range<u64>) -> Duration {
    Duration::from_millis(rng.random_range(range))
}
