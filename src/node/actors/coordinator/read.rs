//! Quorum reads: choosing replicas, building the answer, and read repair. A read's state is its [`ReadMachine`].

use std::time::Duration;

use kv_core::bucket::BucketSettings;
use kv_core::collection::{self, merge};
use kv_core::id::{NodeId, StoreId};
use kv_core::impairment::Fitness;
use kv_core::mutant;
use kv_core::path::Scope;
use kv_core::quorum::age::Reading;
use kv_core::quorum::read::{Candidates, NotFound, ReadAction, ReadMachine};
use kv_core::quorum::size::{QuorumSizes, n_max, read_sizes};
use kv_core::quorum::write_back::WriteBack;
use kv_core::request::{Answer, Failure, Kind, Options, Value};
use kv_core::ring::{Motion, Route};
use kv_core::version::Object;
use kv_wire::message::ToReplica;

use super::cluster::ClusterView;
use super::request::{Header, Outcome, ReplyTo};
use super::table::{Operation, OperationKind};
use crate::cluster::lease::Term;
use crate::cluster::view::RingView;
use crate::peers::stores::{Stores, millis};
use crate::runtime::env::{Moment, now};
use crate::stats::{Counter, Size};

/// No operation has this ID, so replies to it are dropped.
const NO_OPERATION: u64 = 0;

/// A new read and its first fetches.
#[inline(always)]
pub fn plan(
    cluster: &ClusterView,
    view: &RingView,
    bucket: &BucketSettings,
    term: Term,
    mut header: Header,
    options: &Options,
) -> Result<(Box<Operation>, Vec<ReadAction>), Failure> {
    let sizes = read_sizes(options, bucket, header.replication(&view.ring))?;
    header.has_preferred_replicas = match header.scope {
        Scope::Cluster => false,
        Scope::Zone => options.w.unwrap_or(bucket.w).of(sizes.n) <= sizes.n - sizes.needed,
        Scope::AllZones => true,
    };
    cluster.check_lease(view, term, sizes, Kind::Read)?;
    let not_found = NotFound::resolve(options, bucket);
    let n_max = n_max(options, bucket);
    let operation = Box::new_uninit();
    match ReadMachine::start(sizes, bucket.conflict, candidates(cluster, view, &header, &header.route, sizes)) {
        Ok((machine, actions)) => {
            let mut machine = machine.valuing(not_found);
            machine.n_max = n_max;
            machine.prefers_primaries = header.is_ordered && sizes.needed > sizes.n / 2 && !mutant!(HedgeToFallback);
            Ok((Box::write(operation, Operation { header, kind: OperationKind::Read(machine) }), actions))
        }
        Err(shortfall) => Err(cluster.failure(&header, Kind::Read, shortfall)),
    }
}

/// Live primaries, the local one first and then by fitness and latency, and live fallbacks if the read is sloppy.
pub fn candidates(
    cluster: &ClusterView,
    view: &RingView,
    header: &Header,
    route: &Route,
    sizes: QuorumSizes,
) -> Candidates {
    let (own, is_live) = (cluster.store(), cluster.live());
    let primaries = match &view.ring.slices()[route.partition.0 as usize].motion {
        Some(Motion::Pending(_)) if mutant!(ReadFromNewOwnersEarly) => route.others(sizes.n),
        _ => route.owners(sizes.n),
    };
    let (mut live, mut down) = (Vec::with_capacity(primaries.len()), vec![]);
    primaries.iter().for_each(|&store| if is_live(store) { live.push(store) } else { down.push(store) });
    let own_position = live.iter().position(|store| *store == own);
    (0..own_position.unwrap_or(0)).rev().for_each(|index| live.swap(index, index + 1));
    live[usize::from(own_position.is_some())..].sort_by_key(|store| cluster.latencies.p50_us(*store));
    if !cluster.ranking.is_empty() {
        live.sort_by_key(|store| *store != own && cluster.ranking.fitness(*store).is_avoided());
    }
    if header.has_preferred_replicas {
        // They have this zone's writes even if the quorums do not overlap. The first one orders those writes.
        let zone = |store| view.ring.member(store).map(|member| &member.zone);
        let near = |store| primaries.iter().position(|primary| *primary == store).filter(|_| zone(store) == zone(own));
        live.sort_by_key(|store| match near(*store) {
            Some(position) => (false, cluster.ranking.fitness(*store).within_zone(), position),
            None => (true, Fitness::Healthy, 0),
        });
    }
    let has_fallbacks = !route.strangers.is_empty() || route.owners.len().max(route.others.len()) > sizes.n.into();
    let fallbacks = if sizes.sloppy && has_fallbacks {
        route.fallbacks(sizes.n).filter(|&store| is_live(store)).take(sizes.n as usize).collect()
    } else {
        vec![]
    };
    Candidates { live, down, fallbacks }
}

/// The 95th percentile latency of the slowest contacted peer, but at most twice that of the `alternative`, and within
/// the configured bounds.
pub fn hedge_delay(
    cluster: &ClusterView,
    header: &Header,
    actions: &[ReadAction],
    alternative: Option<StoreId>,
) -> Duration {
    if header.has_preferred_replicas {
        return cluster.zone_wait();
    }
    let timing = &cluster.config().timing;
    let (min, max) = (Duration::from_millis(timing.hedge_min_ms), Duration::from_millis(timing.hedge_max_ms));
    let usual = actions.iter().filter_map(|action| match action {
        ReadAction::Fetch { from } if *from != cluster.store() => Some(cluster.latencies.p95(*from).unwrap_or(max)),
        _ => None,
    });
    let usual = usual.max().unwrap_or(max);
    if usual <= min {
        return min;
    }
    let alternative = alternative.and_then(|store| cluster.latencies.p95(store));
    alternative.map_or(usual, |alternative| usual.min(2 * alternative)).clamp(min, max)
}

/// A read ends without some replies. Their latency is at least the time so far, which is news if it is unusually long.
pub fn sample_missing_replies(cluster: &mut ClusterView, header: &Header, machine: &ReadMachine) {
    for store in machine.awaited() {
        let waited = header.latency_of(store, header.sent.elapsed());
        if store != cluster.store() && waited.as_micros() > u128::from(cluster.latencies.p50_us(store)) {
            cluster.latencies.record(store, waited);
        }
    }
}

pub fn fetch(id: u64, header: &Header, deadline_ms: u32, sizes: QuorumSizes, from: StoreId, stores: &mut Stores) {
    let reading = match header.route.is_owner(from, sizes.n) {
        true if sizes.is_strict() => Reading::Strict,
        true => Reading::Sloppy,
        false => Reading::StandIn,
    };
    let key = header.key.clone();
    let epoch = header.route.since;
    stores.ask_until(
        from,
        header.route.partition,
        header.deadline,
        #[inline(always)]
        || ToReplica::Fetch { id, epoch, deadline_ms, key, reading },
    );
}

/// The result of a read that has its quorum.
pub fn answer(cluster: &ClusterView, header: &Header, machine: &ReadMachine) -> Outcome {
    cluster.recheck_lease(machine.sizes(), Kind::Read)?;
    let stats = cluster.stats();
    let values = machine.merged().map(|object| current_values(cluster, object)).unwrap_or_default();
    let root = values.iter().find(|value| collection::is_marker(value.metadata.as_ref()));
    if !header.is_ordered
        && matches!(header.reply_to, Some(ReplyTo::Caller { .. }))
        && let Some(value) = root
    {
        return Err(collection::wrong_type(&value.bytes));
    }
    // The reader of a collection asks these replicas for its pages.
    let replicas = if header.needs_context || root.is_some() { cluster.nodes_of(machine.answerers()) } else { vec![] };
    let context = machine.merged().filter(|_| header.needs_context).map(|object| object.context.encode(&header.key));
    let bytes = values.iter().map(|value| value.bytes.len() as u64).sum();
    cluster.admission().on_read(bytes);
    if !values.is_empty() {
        stats.size(Size::Siblings, values.len() as u64);
        stats.size(Size::ObjectBytes, bytes);
    }
    match values.len() {
        0 if machine.merged().is_none() && is_lost(cluster, header, machine) => {
            let reason =
                "the replicas of this key are lost or damaged; `kv-cli cluster status` names the next step".into();
            return Err(Failure::Unavailable { node: cluster.config().id, reason });
        }
        0 => stats.count(Counter::NotFound),
        1 => {}
        _ => stats.count(Counter::SiblingReads),
    }
    Ok(Answer::Read { values, context, replicas })
}

/// Reads the clock only if a TTL can apply. A collection, which is marked by its metadata, keeps TTLs in its value.
fn current_values(cluster: &ClusterView, object: &Object) -> Vec<Value> {
    let may_expire = object.siblings.iter().any(|sibling| sibling.expires_ms.is_some() || sibling.metadata.is_some());
    let now_ms = if may_expire { cluster.env().wall_ms() } else { 0 };
    Value::all(object, now_ms)
}

/// Whether only fallbacks can have answered, because the primaries cannot read the key or were replaced.
fn is_lost(cluster: &ClusterView, header: &Header, machine: &ReadMachine) -> bool {
    let is_replaced =
        |store| cluster.ring().load().ring.member(store).is_some_and(|member| member.node == NodeId::NONE);
    let primaries = header.route.owners(machine.sizes().n);
    if header.has_unreadable_copy {
        return !machine.answerers().any(|store| primaries.contains(&store));
    }
    header.scope != Scope::Zone && primaries.iter().all(|&store| !cluster.live()(store) && is_replaced(store))
}

/// The write-back that an ordered read of a majority needs before it answers, if any.
pub fn plan_write_back(header: &Header, machine: &ReadMachine) -> Option<WriteBack> {
    let QuorumSizes { n, needed, .. } = machine.sizes();
    if !header.is_ordered || needed <= n / 2 || header.scope == Scope::Zone || mutant!(SkipWriteBack) {
        return None;
    }
    // The reader of an incomplete value goes through the key's queue, which does the write-back.
    let merged = machine.merged().filter(|merged| !merge::is_incomplete(merged))?;
    WriteBack::plan(&header.route, machine.n_max, merged, machine.objects())
}

/// Limits read repair with a token bucket that holds one second's worth of bytes.
pub struct ReadRepairer {
    bytes_per_s: u64,
    tokens: u64,
    refilled: Moment,
}

impl ReadRepairer {
    pub fn new(bytes_per_s: u64) -> ReadRepairer {
        ReadRepairer { bytes_per_s, tokens: bytes_per_s, refilled: now() }
    }

    /// The message that repairs a stale primary, or `None` if the rate limit is reached. Its reply is ignored.
    pub fn message(&mut self, cluster: &ClusterView, header: &Header, read: &ReadMachine) -> Option<ToReplica> {
        // The object was read after the request arrived, which bounds its age.
        let age_left = cluster.config().reap.grace().version_age_max().saturating_sub(header.arrived.elapsed());
        let deadline_ms = millis(cluster.config().timing.request_timeout().min(age_left));
        // A read has only the root of a collection. The next write or anti-entropy brings its pages.
        let object = read.merged().filter(|object| collection::paged_value(object).is_none())?.encode();
        if !self.take(object.len() as u64) {
            cluster.stats().count(Counter::ReadRepairsSkipped);
            return None;
        }
        cluster.stats().count(Counter::ReadRepairs);
        let (id, epoch, key) = (NO_OPERATION, header.route.since, header.key.clone());
        Some(ToReplica::Store { id, epoch, deadline_ms, key, object, hint: None })
    }

    /// An object larger than the bucket passes when the bucket is full.
    fn take(&mut self, bytes: u64) -> bool {
        let earned = self.refilled.elapsed().as_micros() as u64 * self.bytes_per_s / 1_000_000;
        if earned > 0 {
            self.tokens = (self.tokens + earned).min(self.bytes_per_s);
            self.refilled = now();
        }
        let cost = bytes.min(self.bytes_per_s);
        let enough = self.tokens >= cost;
        self.tokens -= if enough { cost } else { 0 };
        enough
    }
}
