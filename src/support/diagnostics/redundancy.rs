//! Finds the nodes whose loss would stop a service, for `kv-cli`, the health probes and the web console.

use std::collections::{BTreeMap, BTreeSet};

use kv_core::bucket::BucketSettings;
use kv_core::group::home_partition;
use kv_core::id::{NodeId, Partition};
use kv_core::key::DEFAULT_BUCKET;
use kv_core::ring::Ring;
use kv_wire::group::{GroupReport, ShardReport};
use kv_wire::report::{RingReport, ServiceReport};
use serde::Serialize;

use crate::Severity::Warning;
use crate::advice::format::{join, name_buckets};
use crate::groups::shards_of;
use crate::{Facts, Problem};

type Nodes = BTreeSet<NodeId>;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Service {
    Coordination,
    Transactions,
    /// In an ordinary bucket, the default quorums or a majority of some key's primaries.
    Quorums,
}

/// A service that needs every one of `nodes`.
#[derive(PartialEq, Eq, Debug, Serialize)]
pub struct SinglePoint {
    pub service: Service,
    pub buckets: Vec<String>,
    pub nodes: Nodes,
}

pub(crate) fn find(facts: &Facts, problems: &mut Vec<Problem>) {
    problems.extend(of_cluster(facts).iter().map(|point| point.advise(&facts.options)));
}

/// The single points of failure among the nodes that answer.
pub fn of_cluster(facts: &Facts) -> Vec<SinglePoint> {
    let Some(ring) = &facts.ring else { return vec![] };
    let service = facts.cluster.as_ref().and_then(|report| report.service.as_ref());
    single_points(ring, service, &facts.groups, &facts.shards, &facts.answering_nodes())
}

/// The single points of failure among the nodes that are `up`. A cluster of one node reports none.
pub fn single_points(
    RingReport { ring, buckets, .. }: &RingReport,
    service: Option<&ServiceReport>,
    groups: &[GroupReport],
    all_shards: &[ShardReport],
    up: &Nodes,
) -> Vec<SinglePoint> {
    if ring.members().len() == 1 {
        return vec![];
    }
    let default = !buckets.contains_key(DEFAULT_BUCKET);
    let default = default.then(|| (DEFAULT_BUCKET.to_string(), BucketSettings::default()));
    let (mut found, mut by_needs) = (BTreeMap::<_, Vec<String>>::new(), BTreeMap::new());
    for (name, bucket) in default.into_iter().chain(buckets.settings.clone()) {
        let needs = Needs::of(&bucket, ring);
        let key = if let shards @ [_, ..] = shards_of(&name, all_shards) {
            let at_risk = shards.iter().filter(|shard| needs.is_minimum(shard.group.voters as usize));
            (Service::Transactions, &Nodes::from_iter(at_risk.flat_map(|shard| shard.nodes.clone())) & up)
        } else if bucket.transactions {
            let replicas = needs.live_primaries(ring, home_partition(name.as_bytes(), ring.partitions()), up);
            // The report does not say which replica is behind, so all of them are named.
            let voters = groups.iter().find(|group| group.bucket == *name).map_or(usize::MAX, |it| it.voters as usize);
            let is_minimum = needs.is_minimum(voters.min(replicas.len()));
            (Service::Transactions, if is_minimum { replicas } else { Nodes::new() })
        } else {
            (Service::Quorums, by_needs.entry(needs).or_insert_with(|| needs.essential(ring, up)).clone())
        };
        found.entry(key).or_default().push(name.clone());
    }
    let found = found.into_iter().filter(|((_, nodes), _)| !nodes.is_empty());
    let found = found.map(|((service, nodes), buckets)| SinglePoint { service, buckets, nodes });
    of_coordination(service, up).into_iter().chain(found).collect()
}

pub fn of_coordination(service: Option<&ServiceReport>, up: &Nodes) -> Option<SinglePoint> {
    let ServiceReport::Nookeeper(service) = service? else { return None };
    let nodes = Nodes::from_iter(service.voters.iter().map(|voter| voter.node).filter(|node| up.contains(node)));
    let is_minimum = nodes.len() == service.voters.len() / 2 + 1;
    is_minimum.then_some(SinglePoint { service: Service::Coordination, buckets: vec![], nodes })
}

/// What the default quorums of a bucket with `n` replicas need.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Needs {
    n: usize,
    primaries: usize,
    /// Including fallbacks.
    nodes: usize,
}

impl Needs {
    fn of(bucket: &BucketSettings, ring: &Ring) -> Needs {
        let n = bucket.n.unwrap_or(u8::MAX).min(ring.owners(Partition(0)).len() as u8);
        let nodes = bucket.r.of(n).max(bucket.w.of(n));
        let primaries = match bucket.transactions {
            true => bucket.w.of(n).max(n / 2 + 1),
            false => bucket.pr.of(n).max(bucket.pw.of(n)).max(if bucket.sloppy { 0 } else { nodes }),
        };
        Needs { n: n.into(), primaries: primaries.into(), nodes: nodes.into() }
    }

    fn is_minimum(self, primaries: usize) -> bool {
        primaries == self.n / 2 + 1 || primaries == self.primaries
    }

    fn live_primaries(self, ring: &Ring, partition: Partition, up: &Nodes) -> Nodes {
        ring.owners(partition).take(self.n).map(|member| member.node).filter(|node| up.contains(node)).collect()
    }

    /// The nodes without which some partition of an ordinary bucket would lack a quorum.
    fn essential(self, ring: &Ring, up: &Nodes) -> Nodes {
        if up.len() == self.nodes {
            return up.clone();
        }
        let live = (0..ring.partitions()).map(|number| self.live_primaries(ring, Partition(number as u16), up));
        live.filter(|primaries| self.is_minimum(primaries.len())).flatten().collect()
    }
}

impl SinglePoint {
    /// `cluster` holds the connection options to repeat in suggested commands.
    pub fn advise(&self, cluster: &str) -> Problem {
        const REPLICAS: &str =
            "It takes three replicas that are up to date, and quorums below n, to tolerate a failure.";
        const VOTERS: &str = "It takes three running voters to tolerate a failure; see `kv-cli cluster voters -h`.";
        let (service, detail) = match self.service {
            Service::Coordination => ("the coordination service".into(), VOTERS),
            Service::Transactions => (format!("transactional {}", name_buckets(&self.buckets)), REPLICAS),
            Service::Quorums => (format!("quorum requests in {}", name_buckets(&self.buckets)), REPLICAS),
        };
        let subject = if self.nodes.len() == 1 { "node" } else { "any one of nodes" };
        let summary = format!("The loss of {subject} {} can stop {service}.", join(&self.nodes, ", "));
        let command = format!("kv-cli{cluster} cluster status");
        Problem::new(Warning, summary, detail).with_command(command).detail_of_outage()
    }
}
