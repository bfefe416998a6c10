//! How `kv-cli` and the web console describe the Raft groups of transactional buckets.

use std::collections::BTreeMap;

use kv_core::bucket::BucketSettings;
use kv_core::group::home_partition;
use kv_core::id::NodeId;
use kv_core::key::Key;
use kv_core::ring::{Motion, Ring};
use kv_wire::group::{GroupReport, ShardReport, ShardRoute};
use kv_wire::report::{LocateReport, Phase, ReplicaReport, Role, StatsReport};

use crate::Severity::{Critical, Notice, Warning};
use crate::advice::format::{count, quoted};
use crate::{Facts, Problem};

/// A shard is named if it has this many times the average of the others, and at least the minimum.
const OUTLIER_FACTOR: u64 = 4;
const OUTLIER_BYTES_MIN: u64 = 16 << 20;
const OUTLIER_COMMANDS_PER_S_MIN: u64 = 500;
const SHARDS_NAMED_MAX: usize = 5;

pub(crate) fn find(facts: &Facts, problems: &mut Vec<Problem>) {
    let options = &facts.options;
    let are_all_up = facts.are_all_running();
    problems.extend(facts.groups.iter().filter_map(|group| advise(group, &facts.shards, are_all_up, options)));
    problems.extend(ShardReport::by_bucket(&facts.shards).flat_map(|shards| outliers(shards, options)));
    for (bucket, number) in non_atomic(&facts.stats) {
        let transactions = count(number, "transaction");
        let summary = format!("Bucket {bucket} ran {transactions} over several keys, where MULTI is not atomic.");
        let advice = "If the application relies on that, empty the bucket and run:";
        let command = format!("kv-cli{options} bucket set {} transactions=true", quoted(bucket));
        problems.push(Problem::new(Notice, summary, advice).with_command(command));
    }
}

/// The transactions over several keys in each bucket that is not transactional, since the nodes started.
pub fn non_atomic(stats: &[StatsReport]) -> BTreeMap<&str, u64> {
    let mut counts = BTreeMap::new();
    for (bucket, number) in stats.iter().flat_map(|report| &report.non_atomic) {
        *counts.entry(bucket.as_str()).or_default() += number;
    }
    counts
}

/// The shards of a bucket, if it has several.
pub fn shards_of<'a>(bucket: &str, all: &'a [ShardReport]) -> &'a [ShardReport] {
    ShardReport::by_bucket(all).find(|shards| shards.len() > 1 && shards[0].group.bucket == bucket).unwrap_or_default()
}

/// Such as `shard 3 (slots 6144-8191)` or `shards 1, 2`. `None` if none matches.
pub fn name_shards(shards: &[ShardReport], matches: impl Fn(&ShardReport) -> bool) -> Option<String> {
    let found = Vec::from_iter(shards.iter().filter(|shard| matches(shard)));
    let named = Vec::from_iter(found.iter().take(SHARDS_NAMED_MAX).map(|shard| shard.shard.to_string())).join(", ");
    match found.len() {
        0 => None,
        1 => Some(format!("shard {named} (slots {})", found[0].slots)),
        2..=SHARDS_NAMED_MAX => Some(format!("shards {named}")),
        count => Some(format!("shards {named} and {} more", count - SHARDS_NAMED_MAX)),
    }
}

/// Names the shards of one bucket that are far larger or busier than the rest.
pub fn outliers(shards: &[ShardReport], cluster: &str) -> Vec<Problem> {
    const DETAIL: &str = "All keys with one hash tag are in one shard. Look for a tag or a key with much of it.";
    let find = |what: &str, minimum: u64, measure: fn(&ShardReport) -> u64| {
        let others = (shards.iter().filter(|shard| shard.group.leader.is_some()).count() as u64).checked_sub(1)?;
        let total: u64 = shards.iter().map(measure).sum();
        let is_outlier = |own: u64| own >= minimum && own * others > OUTLIER_FACTOR * (total - own);
        let named = name_shards(shards, |shard| is_outlier(measure(shard)))?;
        let bucket = shards[0].group.bucket.escape_debug();
        let summary = format!("Transactional bucket {bucket} has far more {what} in {named} than in the others.");
        let command = format!("kv-cli{cluster} bucket shards {}", quoted(&shards[0].group.bucket));
        Some(Problem::new(Notice, summary, DETAIL).with_command(command))
    };
    let larger = find("data", OUTLIER_BYTES_MIN, |shard| shard.group.bytes);
    let busier = find("load", OUTLIER_COMMANDS_PER_S_MIN, |shard| shard.commands_per_s);
    larger.into_iter().chain(busier).collect()
}

/// `None` if the bucket is healthy. `cluster` holds the connection options to repeat in suggested commands.
pub fn advise(group: &GroupReport, all_shards: &[ShardReport], are_all_up: bool, cluster: &str) -> Option<Problem> {
    let (bucket, GroupReport { voters, replicas, .. }) = (group.bucket.escape_debug(), group);
    let is_affected = |shard: &ShardReport| match group.leader {
        None => shard.group.leader.is_none(),
        Some(_) => shard.group.voters == *voters,
    };
    let place = name_shards(shards_of(&group.bucket, all_shards), is_affected);
    let place = place.map_or(String::new(), |named| format!(" in {named}"));
    let problem = match group.leader {
        None => {
            let advice = match are_all_up {
                true => "It needs a majority of its replicas. All nodes are up, so it may await a recovery step.",
                false => {
                    "It needs a majority of its replicas. Start or reconnect their nodes; if they are lost, see \
                     docs/operations/recovery.md."
                }
            };
            Problem::new(Critical, format!("Transactional bucket {bucket} has no leader{place}."), advice)
        }
        Some(_) if voters < replicas => {
            let summary = format!("Transactional bucket {bucket} has only {voters} of {replicas} voters{place}.");
            let advice = match are_all_up {
                true => "All nodes are up. A replica counts once the leader reaches it and it has caught up.",
                false => "Start or reconnect the other nodes. A new replica votes once it has caught up.",
            };
            Problem::new(Warning, summary, advice).detail_of_outage()
        }
        Some(_) => return None,
    };
    Some(problem.with_command(format!("kv-cli{cluster} cluster status")))
}

/// Corrects a node's report for a key of a transactional bucket, which has the replicas of its shard.
pub fn relocate(report: &mut LocateReport, ring: &Ring, key: &Key, bucket: &BucketSettings, shards: &[ShardRoute]) {
    if let Some(shard) = ShardRoute::of_key(shards, &key.name).filter(|_| shards.len() > 1) {
        report.replicas = shard.nodes.iter().copied().map(replica).collect();
        return;
    }
    report.partition = home_partition(&key.bucket, ring.partitions());
    let slice = &ring.slices()[usize::from(report.partition.0)];
    report.since = slice.since;
    report.phase = match slice.motion {
        None => Phase::AtRest,
        Some(Motion::Pending(_)) => Phase::Pending,
        Some(_) => Phase::Switched,
    };
    let replicas = ring.owners(report.partition).take(bucket.n.unwrap_or(u8::MAX).into());
    report.replicas = replicas.map(|member| replica(member.node)).collect();
}

fn replica(node: NodeId) -> ReplicaReport {
    ReplicaReport {
        node,
        owner: true,
        role: Role::Owner,
        holds: Err("not compared in a transactional bucket".into()),
        hints: vec![],
    }
}
