//! Names the nodes that are down, and works out which requests fail without them.
//!
//! The answer follows from the ring and each bucket's default quorums, as this node sees them.

use std::collections::{BTreeMap, BTreeSet};

use kv_core::bucket::{BucketSettings, QuorumSize};
use kv_core::id::{NodeId, Partition, StoreId};
use kv_core::key::DEFAULT_BUCKET;
use kv_core::ring::change::Standing;
use kv_diagnostics::advice::format::name_buckets;
use kv_diagnostics::advice::has_leader;
use kv_diagnostics::{Facts, OutageRole, Problem, Severity};
use kv_node::cluster::view::RingView;
use kv_wire::report::{ClusterReport, Finding};

/// The keys of a bucket for which a kind of request fails.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum AffectedKeys {
    None,
    Some,
    All,
}

impl AffectedKeys {
    /// `works` says whether the request works on one set of replicas.
    fn of<T>(sets: &BTreeSet<T>, works: impl Fn(&T) -> bool) -> AffectedKeys {
        match sets.iter().filter(|set| !works(set)).count() {
            0 => AffectedKeys::None,
            failed if failed < sets.len() => AffectedKeys::Some,
            _ => AffectedKeys::All,
        }
    }
}

struct BucketFailures {
    reads: AffectedKeys,
    writes: AffectedKeys,
    /// The requests that need a majority of the primaries, whatever the bucket's quorums are.
    updates: AffectedKeys,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct PrimaryState {
    is_up: bool,
    is_in_own_zone: bool,
}

struct Survivors<'a> {
    view: &'a RingView,
    up: BTreeSet<StoreId>,
    /// The states of each partition's primaries, in order. Most partitions are alike, so there are few.
    partitions: BTreeSet<Vec<PrimaryState>>,
    has_lease: bool,
}

/// `None` if no node is down.
pub fn describe(view: &RingView, facts: &Facts) -> Option<Problem> {
    let report = facts.cluster.as_ref()?;
    // A running node behind a broken link has its own advice, and so has one that is being removed.
    let (up, down): (Vec<_>, Vec<_>) =
        report.members.iter().partition(|member| member.up || facts.links.is_running(member.node));
    let down = down.iter().filter(|member| member.node != NodeId::NONE && member.standing != Standing::Removed);
    let down = Vec::from_iter(down.map(|member| member.node.to_string()));
    let (subject, remedy) = match down.split_last()? {
        (only, []) => (format!("Node {only} is"), "Start or reconnect the node, which then catches up."),
        (last, others) => (
            format!("Nodes {} and {last} are", others.join(", ")),
            "Start or reconnect the nodes, which then catch up.",
        ),
    };

    let failures = Survivors::new(view, report, up.iter().map(|member| member.store).collect()).failures();
    let mut problem = if failures.is_empty() {
        let detail = "Every bucket reaches its default quorums, but another failure may stop requests.";
        Problem::new(Severity::Warning, format!("{subject} down. Requests still work."), detail)
    } else {
        Problem::new(Severity::Critical, format!("{subject} down, and requests fail."), &failures.join(" "))
    };
    problem.outage = Some(OutageRole::Summary);
    Some(problem.with_detail(remedy).with_command(format!("kv-cli{} cluster status", facts.options)))
}

impl<'a> Survivors<'a> {
    fn new(view: &'a RingView, report: &ClusterReport, up: BTreeSet<StoreId>) -> Survivors<'a> {
        let own_zone = view.ring.node(report.asked).map(|member| &member.zone);
        let states = |number: u32| {
            Vec::from_iter(view.ring.owners(Partition(number as u16)).map(|member| PrimaryState {
                is_up: up.contains(&member.store),
                is_in_own_zone: Some(&member.zone) == own_zone,
            }))
        };
        let partitions = (0..view.ring.partitions()).map(states).collect();
        // Without a leader of the coordination service, a lease that is still valid ends within seconds.
        let has_lease = has_leader(report) && !report.findings.iter().any(|it| matches!(it, Finding::LeaseOver));
        Survivors { view, up, partitions, has_lease }
    }

    /// A sentence for each kind of request that fails.
    fn failures(&self) -> Vec<String> {
        let configured = self.view.buckets.configured().keys().map(String::as_str);
        let mut buckets = BTreeMap::<_, Vec<String>>::new();
        for name in BTreeSet::from_iter(configured.chain([DEFAULT_BUCKET])) {
            let settings = self.view.buckets.settings(name.as_bytes());
            let BucketFailures { reads, writes, updates } = match settings.transactions {
                true => self.of_transactional(name.as_bytes(), settings),
                false => self.of_ordinary(name.as_bytes(), settings),
            };
            let mut failing = match reads == writes {
                true => vec![("Reads and writes", reads)],
                false => vec![("Reads", reads), ("Writes", writes)],
            };
            if updates > writes {
                failing.push(("Strict requests, conditional writes and most Redis commands", updates));
            }
            for failure in failing.into_iter().filter(|(_, keys)| *keys != AffectedKeys::None) {
                buckets.entry(failure).or_default().push(name.into());
            }
        }
        Vec::from_iter(buckets.iter().map(|((requests, keys), names)| {
            let extent = if *keys == AffectedKeys::All { "in" } else { "for some keys of" };
            format!("{requests} fail {extent} {}.", name_buckets(names))
        }))
    }

    fn of_transactional(&self, name: &[u8], bucket: &BucketSettings) -> BucketFailures {
        let shards = BTreeSet::from_iter(self.view.buckets.shards(name).iter().map(|shard| {
            let voters = self.view.shard_voters(name, shard);
            (voters.iter().filter(|store| self.up.contains(store)).count() as u8, voters.len() as u8)
        }));
        let can_read = |&(up, n): &(u8, u8)| up >= QuorumSize::Quorum.of(n) || up > 0 && bucket.r.of(n) == 1;
        let can_write = |&(up, n): &(u8, u8)| up >= QuorumSize::Quorum.of(n).max(bucket.w.of(n));
        let writes = AffectedKeys::of(&shards, can_write);
        BucketFailures { reads: AffectedKeys::of(&shards, can_read), writes, updates: writes }
    }

    fn of_ordinary(&self, name: &[u8], bucket: &BucketSettings) -> BucketFailures {
        let n = usize::from(bucket.n.unwrap_or(u8::MAX));
        let is_zoned = self.view.is_zoned(name);
        let reaches = |primaries: &[PrimaryState], quorum: QuorumSize, primary_quorum: QuorumSize| {
            let mut counted = Vec::from_iter(primaries.iter().take(n));
            let primaries_needed = usize::from(primary_quorum.of(counted.len() as u8));
            if is_zoned && primaries_needed == 0 && counted.iter().any(|primary| primary.is_in_own_zone) {
                counted.retain(|primary| primary.is_in_own_zone);
            }
            let primaries_up = counted.iter().filter(|primary| primary.is_up).count();
            let replicas_up = if bucket.sloppy { self.up.len() } else { primaries_up };
            primaries_up >= primaries_needed && replicas_up >= usize::from(quorum.of(counted.len() as u8))
        };
        let affected = |quorum, primary_quorum| {
            AffectedKeys::of(&self.partitions, |primaries| reaches(primaries, quorum, primary_quorum))
        };
        BucketFailures {
            reads: affected(bucket.r, bucket.pr),
            writes: affected(bucket.w, bucket.pw),
            updates: if self.has_lease { affected(QuorumSize::Quorum, QuorumSize::Quorum) } else { AffectedKeys::All },
        }
    }
}
