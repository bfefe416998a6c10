//! Redis clients that keep writing hashes, sets, sorted sets and counters in a bucket with `collections = merge`.
//!
//! [`kv_checkers::history::merging`] describes their operations. Clients reach every node, so they write on all sides of a
//! partition.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use kv_checkers::history::What;
use kv_checkers::history::merging::{COUNTED, Change, Element, Event, HealthyZone, Id, Outcome, State};
use kv_checkers::linearizability;
use kv_core::id::NodeId;
use kv_core::key::Key;
use kv_core::mutants::Mutant;
use kv_test_support::resp::{Redis, Reply};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::MERGE;
use crate::nemesis::Kind;
use crate::plan::Plan;
use crate::recorder::Recorder;
use crate::redis_clients::{self, FINAL_READ_ATTEMPTS, REPLY_TIMEOUT, RETRY_PAUSE, run_clients};
use crate::redis_workload::KEY_PREFIX;
use crate::zones::Health;

const CLIENTS_PER_HOST: u32 = 2;
/// Makes a collection paged after a few markers.
const MARKER_PADDING: usize = 250;
const NAMES: u32 = 3;
/// Increments per counter: two bits for each in 63.
const POWERS: u32 = 31;
const TTL: Duration = Duration::from_millis(400);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Target {
    Hash,
    Set,
    SortedSet,
    /// A set that is deleted, reaped and created again.
    Deleted,
    /// A set whose every write has a TTL.
    Expiring,
    Counter(u32),
}

const COLLECTIONS: [Target; 5] = [Target::Hash, Target::Set, Target::SortedSet, Target::Deleted, Target::Expiring];

/// The merge part of a plan. The duration and the pauses come from [`Plan::habits`].
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// The share of connections that use `R 1 W 1`.
    pub single_copy_share: f64,
    /// Whether mergeable commands may be refused.
    pub may_refuse: bool,
}

impl Plan {
    /// All faults. The seed modulo four adds nothing, reaping, ring changes, or both.
    pub fn merging(seed: u64) -> Plan {
        let mut rng = StdRng::seed_from_u64(seed ^ 0x6d65_7267);
        let mut plan = if seed % 4 < 2 { Plan::of(seed) } else { Plan::moving(seed) };
        plan.deeds.truncate(1);
        plan.repair_ms = Some(rng.random_range(1000..4000));
        if seed % 2 == 1 {
            (plan.grace_ms, plan.skew_max_ms) = (Some(2000), 100);
        }
        plan.temper.faults.extend([Kind::Split, Kind::IsolateOwners, Kind::Lonely, Kind::Reboot]);
        plan.temper.pause_max = Duration::from_millis(rng.random_range(300..1500));
        plan.temper.fault_max = Duration::from_millis(rng.random_range(1500..4000));
        plan.habits.duration = Duration::from_secs(7);
        plan.habits.pause_max = Duration::from_millis(rng.random_range(100..300));
        plan.habits.characters = &[];
        // A write on one disk does not survive the loss of that disk.
        let single_copy_share = if plan.habits.forgetful { 0.0 } else { 0.5 };
        plan.merging = Some(Settings { single_copy_share, may_refuse: true });
        plan
    }

    /// Partitions that outlast the leases. With `R 1 W 1`, no mergeable command is refused.
    pub fn merging_in_partitions(seed: u64) -> Plan {
        let mut plan = Plan::merging(4 * seed);
        (plan.temper.forget, plan.habits.forgetful) = (None, false);
        plan.temper.faults = vec![Kind::Split, Kind::IsolateOwners, Kind::Lonely];
        (plan.temper.fault_min, plan.temper.rest) = (Duration::from_millis(1500), Some(Duration::from_millis(300)));
        plan.merging = Some(Settings { single_copy_share: 1.0, may_refuse: false });
        plan
    }

    /// A run with only the faults that exercise a mutant of mergeable values.
    pub fn merging_for(mutant: Mutant, seed: u64) -> Plan {
        let mut plan = Plan::merging_in_partitions(seed);
        if mutant == Mutant::RepeatIncrements {
            // A write is minted, and then misses its quorum.
            (plan.nodes, plan.temper.faults) = (3, vec![Kind::Lonely]);
            plan.habits.pause_max = Duration::from_millis(50);
            plan.merging = Some(Settings { single_copy_share: 0.0, may_refuse: true });
        }
        plan
    }
}

/// The state that all clients of one run share.
pub struct Workload {
    settings: Settings,
    plan: Rc<Plan>,
    recorder: Arc<Recorder>,
    operations: Cell<Id>,
    increments: Cell<u32>,
}

struct Connection {
    node: u32,
    redis: Redis,
}

impl Workload {
    /// `None` if the plan has no such workload.
    pub fn new(plan: &Rc<Plan>, recorder: Arc<Recorder>) -> Option<Rc<Workload>> {
        Some(Rc::new(Workload {
            settings: plan.merging?,
            plan: plan.clone(),
            recorder,
            operations: Cell::default(),
            increments: Cell::default(),
        }))
    }

    /// Runs the clients of one host to the end of the workload.
    pub async fn run_host(self: Rc<Self>, host: u32) {
        let own = (0..CLIENTS_PER_HOST).map(|client| self.clone().run_client(host * CLIENTS_PER_HOST + client));
        run_clients(&self.plan, host, own).await;
    }

    /// Reads every key through each of these nodes of the healed cluster, from one replica.
    pub async fn read_all(&self, nodes: &[NodeId]) -> Result<(), String> {
        // A TTL may have been set by a clock that is ahead, and be judged by one that is behind.
        sleep(TTL + Duration::from_secs(1)).await;
        let counters = (0..self.increments.get().div_ceil(POWERS)).map(Target::Counter);
        let targets: Vec<_> = COLLECTIONS.into_iter().chain(counters).collect();
        let read = async |node: NodeId| {
            let mut connection = connect(node.0, "R 1").await?;
            for target in &targets {
                connection = self.execute(connection, *target, Change::Read, false).await?;
            }
            Some(())
        };
        'nodes: for &node in nodes {
            for _ in 0..FINAL_READ_ATTEMPTS {
                if read(node).await.is_some() {
                    continue 'nodes;
                }
                sleep(RETRY_PAUSE).await;
            }
            return Err(format!("the final reads of mergeable values through node {node} fail"));
        }
        Ok(())
    }

    async fn run_client(self: Rc<Self>, client: u32) {
        let mut rng = StdRng::seed_from_u64(self.plan.seed ^ ((u64::from(client) + 1) << 40));
        let (start, mut kept) = (Instant::now(), None);
        while start.elapsed() < self.plan.duration() {
            sleep(rng.random_range(Duration::from_millis(1)..=self.plan.habits.pause_max)).await;
            if !self.plan.part.has(&format!("second{}", start.elapsed().as_secs())) {
                continue;
            }
            if kept.is_none() || rng.random_ratio(1, 5) {
                let quorums = if rng.random_bool(self.settings.single_copy_share) { "R 1 W 1" } else { "SLOPPY" };
                kept = connect(rng.random_range(1..=self.plan.node_count()), quorums).await;
            }
            let Some(connection) = kept.take() else { continue };
            let (target, change) = self.next_operation(&mut rng);
            let is_exclusive =
                rng.random_ratio(1, 8) && self.plan.zones.is_none_or(|zones| zones.health != Health::FirstZone);
            kept = self.execute(connection, target, change, is_exclusive).await;
        }
    }

    fn next_operation(&self, rng: &mut StdRng) -> (Target, Change) {
        if rng.random_ratio(1, 6) {
            let number = self.increments.replace(self.increments.get() + 1);
            return (Target::Counter(number / POWERS), Change::Count(number % POWERS));
        }
        let (target, name) = (*COLLECTIONS.choose(rng).expect("not empty"), rng.random_range(0..NAMES));
        let (add, remove, mark) = (Change::Add(name), Change::Remove(name), Change::Mark);
        let changes: &[Change] = match target {
            Target::Deleted => {
                &[mark, mark, mark, mark, Change::Read, Change::Delete { reads: rng.random_ratio(3, 4) }]
            }
            Target::Expiring => &[Change::MarkAndExpire],
            Target::Set => &[add, add, remove, remove, Change::Read],
            _ => &[add, add, remove, remove, Change::Increment, Change::Increment, Change::Read],
        };
        (target, *changes.choose(rng).expect("not empty"))
    }

    /// `is_exclusive` asks for a transaction that needs a majority. Returns the connection if the operation succeeded.
    async fn execute(
        &self,
        mut to: Connection,
        target: Target,
        change: Change,
        is_exclusive: bool,
    ) -> Option<Connection> {
        let id = self.operations.get() + 1;
        self.operations.set(id);
        // The seed in the name makes the key's primaries differ between runs.
        let name = format!("{KEY_PREFIX}{}-{target:?}", self.plan.seed);
        let (lines, key) = (lines(&name, target, change, id, is_exclusive), Key::new(MERGE, name));
        let must_succeed = !self.settings.may_refuse && !is_exclusive && change != Change::Delete { reads: false };
        let healthy_zone = self.plan.zones.filter(|zones| zones.spares(to.node) || zones.health == Health::AllZones);
        let healthy_zone = healthy_zone.map(|zones| HealthyZone {
            number: zones.of(to.node),
            time_limit: zones.spares(to.node).then_some(zones.round_trip),
        });
        self.recorder.record(What::Merging(Event::Invoked {
            id,
            node: to.node,
            key,
            change,
            must_succeed,
            healthy_zone,
        }));
        let reply = timeout(REPLY_TIMEOUT, to.redis.ask_all(&lines)).await.ok().flatten().and_then(|mut all| all.pop());
        // A transaction that fails on its only key replies an error for each command.
        let reply = match reply {
            Some(Reply::Array(replies)) if lines.len() > 1 => {
                let error = replies.iter().find(|reply| matches!(reply, Reply::Error(_)));
                error.or(replies.first()).cloned()
            }
            reply => reply,
        };
        let outcome = match linearizability::Outcome::of(reply) {
            linearizability::Outcome::Refused(error) => Outcome::Refused(error),
            linearizability::Outcome::Unknown(error) => Outcome::Unknown(error),
            linearizability::Outcome::Answered(reply) => {
                parse(target, &reply).map_or_else(|| Outcome::Invalid(reply.to_string()), Outcome::Done)
            }
        };
        let is_done = matches!(outcome, Outcome::Done(_));
        self.recorder.record(What::Merging(Event::Completed { id, outcome }));
        is_done.then_some(to)
    }
}

async fn connect(node: u32, quorums: &str) -> Option<Connection> {
    let redis = redis_clients::connect(node, &["SELECT 1", &format!("KV.QUORUM {quorums}")]).await?;
    Some(Connection { node, redis })
}

fn text(element: Element) -> String {
    match element {
        Element::Named(name) => format!("n{name}"),
        Element::Marker(id) => format!("m{id}{}", "x".repeat(MARKER_PADDING)),
    }
}

fn lines(key: &str, target: Target, change: Change, id: Id, is_exclusive: bool) -> Vec<String> {
    let by_type = |hash: String, sorted_set: String, set: String| match target {
        Target::Hash => hash,
        Target::SortedSet => sorted_set,
        _ => set,
    };
    let add = |element| {
        let name = text(element);
        by_type(format!("HSET {key} {name} {id}"), format!("ZADD {key} {id} {name}"), format!("SADD {key} {name}"))
    };
    let read = by_type(format!("HGETALL {key}"), format!("ZRANGE {key} 0 -1 WITHSCORES"), format!("SMEMBERS {key}"));
    let (marker, counted) = (add(Element::Marker(id)), text(COUNTED));
    let mut commands = match change {
        Change::Read if matches!(target, Target::Counter(_)) => return vec![format!("GET {key}")],
        Change::Read => return vec![read],
        Change::Count(power) => return vec![format!("INCRBY {key} {}", 4_i64.pow(power))],
        Change::Delete { reads: false } => return vec![format!("DEL {key}")],
        Change::Delete { reads: true } => vec![format!("DEL {key}")],
        Change::Mark => vec![marker],
        Change::MarkAndExpire => vec![marker, format!("PEXPIRE {key} {}", TTL.as_millis())],
        Change::Add(name) => vec![add(Element::Named(name)), marker],
        Change::Remove(name) => {
            let command = by_type("HDEL".into(), "ZREM".into(), "SREM".into());
            vec![marker, format!("{command} {key} {}", text(Element::Named(name)))]
        }
        Change::Increment if target == Target::Hash => vec![format!("HINCRBY {key} {counted} {id}"), marker],
        Change::Increment => vec![format!("ZINCRBY {key} {id} {counted}"), marker],
    };
    commands.extend(is_exclusive.then(|| format!("EVAL \"return 1\" 1 {key}")));
    [vec!["MULTI".into(), read], commands, vec!["EXEC".into()]].concat()
}

/// `None` if the reply is invalid.
fn parse(target: Target, reply: &Reply) -> Option<State> {
    let word =
        |reply: &Reply| if let Reply::Bulk(bytes) = reply { String::from_utf8(bytes.clone()).ok() } else { None };
    let element = |reply: &Reply| {
        let word = word(reply)?;
        let number = word.get(1..)?.trim_end_matches('x').parse().ok()?;
        [Element::Named(number), Element::Marker(number)].into_iter().find(|element| text(*element) == word)
    };
    match (target, reply) {
        (Target::Counter(_), Reply::Integer(sum)) => Some([(COUNTED, *sum)].into()),
        (Target::Counter(_), Reply::Null) | (Target::Deleted, Reply::Integer(0..=1)) => Some(State::new()),
        (Target::Counter(_), sum) => Some([(COUNTED, word(sum)?.parse().ok()?)].into()),
        (Target::Hash | Target::SortedSet, Reply::Array(items)) => {
            items.chunks(2).map(|pair| Some((element(&pair[0])?, word(pair.get(1)?)?.parse().ok()?))).collect()
        }
        (_, Reply::Array(members)) => members.iter().map(|member| Some((element(member)?, 0))).collect(),
        _ => None,
    }
}
