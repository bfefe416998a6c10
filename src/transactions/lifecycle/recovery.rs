//! Recovers a group that has permanently lost a majority of its voters.
//!
//! The other replicas stop. The one with the latest log becomes the only voter of a new generation, so only writes that
//! no survivor has are lost.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt;
use kv_core::group::{GroupSpec, Phase};
use kv_core::id::{NodeId, StoreId};
use tokio::time::sleep;

use super::members;
use crate::group::Group;
use crate::host::Host;
use crate::membership::is_majority;
use crate::message::ReplicaStatus;
use crate::raft::promise::PROMISE_TIME;

const LOG_TARGET: &str = "kv::transactions::lifecycle";
const WARNING_INTERVAL: Duration = Duration::from_secs(5);

/// The group that replaces `spec`, if a step of its recovery is due.
pub(super) async fn recover(group: &Group, spec: &GroupSpec, has_lost_store: bool) -> Option<GroupSpec> {
    let host = &group.host;
    let with_phase = |phase| GroupSpec { phase, ..spec.clone() };
    match spec.phase {
        Phase::Recovering => {
            // Read before the survey, so that a node that returns meanwhile is in one of the two.
            let presence = host.services.presence.borrow().clone()?;
            let replicas = survey(group, spec).await?;
            if let Some(node) = awaited_node(&replicas, presence.absent()) {
                log::warn!(
                    target: LOG_TARGET,
                    "bucket {}: no member has its data, but the removed node {node} may; start that node, or run \
                     `kv-cli cluster forget {node}` to continue without those keys",
                    host.name()
                );
                sleep(WARNING_INTERVAL).await;
                return None;
            }
            let generation = replicas.iter().map(|replica| replica.generation).fold(spec.generation, u32::max) + 1;
            let founder = match latest(&replicas) {
                Some(latest) => latest.id.store,
                // The replicas that cannot run may still be repaired.
                None if !replicas.is_empty() => return None,
                None => *host.targets().first()?,
            };
            // The founder needs no votes, so the promises of the stopped replicas would not delay it.
            sleep(PROMISE_TIME).await;
            Some(GroupSpec { generation, founders: vec![founder], ..with_phase(Phase::Active) })
        }
        _ if has_lost_store
            && survey(group, spec).await.is_some_and(|replicas| has_lost_majority(host, spec, &replicas)) =>
        {
            log::warn!(
                target: LOG_TARGET,
                "bucket {} has permanently lost a majority of its replicas; writes that only they had are gone",
                host.name()
            );
            Some(with_phase(Phase::Recovering))
        }
        _ => None,
    }
}

/// All replicas that exist. `None` unless every member responds and has seen the phase.
async fn survey(group: &Group, spec: &GroupSpec) -> Option<Vec<ReplicaStatus>> {
    let mut missing = members(&group.host.services);
    let others: Vec<_> = group.host.statuses(missing.clone()).collect().await;
    let statuses = others.into_iter().flatten().chain([group.status()]);
    let statuses = statuses.filter(|status| status.epoch >= Some(spec.since) && missing.remove(&status.store));
    let replicas = statuses.filter_map(|status| status.replica).collect();
    missing.is_empty().then_some(replicas)
}

/// An empty learner of a later generation does not outrank a replica that has data.
fn latest(replicas: &[ReplicaStatus]) -> Option<&ReplicaStatus> {
    let has_unreadable_log = replicas.iter().any(|replica| !replica.is_running);
    let usable =
        replicas.iter().filter(|replica| replica.is_running && (replica.last_log.is_some() || !has_unreadable_log));
    usable.max_by_key(|replica| (replica.last_log.map(|last| (replica.generation, last)), !replica.is_damaged))
}

/// A removed node that may have the last copy. It would discard that if it returned to a new, empty generation.
fn awaited_node(replicas: &[ReplicaStatus], removed: &BTreeMap<StoreId, NodeId>) -> Option<NodeId> {
    removed.values().next().copied().filter(|_| replicas.iter().all(|replica| replica.last_log.is_none()))
}

fn has_lost_majority(host: &Host, spec: &GroupSpec, replicas: &[ReplicaStatus]) -> bool {
    match latest(replicas).filter(|latest| latest.generation == spec.generation && !latest.voters.is_empty()) {
        Some(latest) => !is_majority(&latest.voters, |id| !host.is_lost(id.store)),
        // The founders may still be about to write their first entry.
        None => {
            let may_start = |store: &&StoreId| {
                !host.is_lost(**store)
                    && (host.targets().contains(store) || replicas.iter().any(|replica| replica.id.store == **store))
            };
            2 * spec.founders.iter().filter(may_start).count() <= spec.founders.len()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_restarts_empty_only_if_no_removed_node_may_have_its_data() {
        let empty = ReplicaStatus { is_running: true, ..ReplicaStatus::default() };
        let filled = ReplicaStatus { last_log: Some(Default::default()), ..empty.clone() };
        let removed = BTreeMap::from([(StoreId(4), NodeId(4))]);
        assert_eq!(awaited_node(&[], &BTreeMap::new()), None);
        assert_eq!(awaited_node(&[], &removed), Some(NodeId(4)));
        assert_eq!(awaited_node(std::slice::from_ref(&empty), &removed), Some(NodeId(4)));
        assert_eq!(awaited_node(&[empty, filled], &removed), None);
    }
}
