//! How `kv-cli` and the web console describe the Raft groups of transactional buckets.

use kv_core::bucket::BucketSettings;
use kv_core::group::home_partition;
use kv_core::ring::{Motion, Ring};
use kv_wire::group::GroupReport;
use kv_wire::report::{LocateReport, Phase, ReplicaReport, Role};

use crate::advice::Advice;

/// `None` if the group is healthy. `cluster` holds the connection options to repeat in suggested commands.
pub fn advise(group: &GroupReport, are_all_up: bool, cluster: &str) -> Option<Advice> {
    let (bucket, GroupReport { voters, replicas, .. }) = (group.bucket.escape_debug(), group);
    let (summary, detail) = match group.leader {
        None => (
            format!("Transactional bucket {bucket} has no leader."),
            "It needs a majority of its replicas. Start the nodes that are down; if they are lost, see \
             docs/operations/recovery.md.",
        ),
        Some(_) if voters < replicas => (
            format!("Transactional bucket {bucket} has only {voters} of {replicas} voters."),
            match are_all_up {
                true => "All nodes are up. A replica counts once the leader reaches it and it has caught up.",
                false => "Start the nodes that are down. A new replica votes once it has caught up.",
            },
        ),
        Some(_) => return None,
    };
    Some(Advice { summary, details: vec![detail.into()], commands: vec![format!("kv-cli{cluster} cluster status")] })
}

/// Corrects a node's report for a key of a transactional bucket, which is placed by the bucket's name alone.
pub fn relocate(report: &mut LocateReport, ring: &Ring, name: &[u8], bucket: &BucketSettings) {
    report.partition = home_partition(name, ring.partitions());
    let slice = &ring.slices()[usize::from(report.partition.0)];
    report.since = slice.since;
    report.phase = match slice.motion {
        None => Phase::AtRest,
        Some(Motion::Pending(_)) => Phase::Pending,
        Some(_) => Phase::Switched,
    };
    let replicas = ring.owners(report.partition).take(bucket.n.unwrap_or(u8::MAX).into());
    report.replicas = Vec::from_iter(replicas.map(|member| ReplicaReport {
        node: member.node,
        owner: true,
        role: Role::Owner,
        holds: Err("not compared in a transactional bucket".into()),
        hints: vec![],
    }));
}
