//! Recovers a group whose voters can never form a majority again, because they are lost or retired.
//!
//! All replicas stop, and compare their logs. The one with the latest log becomes the only voter of a new generation,
//! so only writes that no survivor has are lost. If there is none, or if a replica that cannot run may have more, the
//! group waits until an operator accepts the loss.

use futures_util::StreamExt;
use kv_core::election::is_majority;
use kv_core::group::{GroupSpec, Phase};
use kv_core::id::StoreId;
use kv_core::mutant;
use kv_core::sync::lock;
use tokio::time::sleep;

use super::members;
use crate::group::Group;
use crate::host::Host;
use crate::membership::Voters;
use crate::message::{ReplicaStatus, Status};
use crate::raft::promise::PROMISE_TIME;
use crate::raft::types::ReplicaId;

/// The group that replaces `spec`, if a step of its recovery is due.
pub(super) async fn recover(group: &Group, spec: &GroupSpec, has_lost_store: bool) -> Option<GroupSpec> {
    if spec.phase == Phase::Recovering {
        return next_generation(group, spec).await;
    }
    let is_in_doubt = has_lost_store || group.may_need_recovery();
    // The replicas answer at different times, so a learner with outdated voters can seem to be ahead of its leader.
    // In a second survey, the leader reports those entries too.
    for _ in 0..2 {
        if !is_in_doubt || !has_lost_majority(&group.host, spec, &survey(group, spec).await?) {
            return None;
        }
    }
    log::warn!(
        "bucket {} has permanently lost a majority of its replicas; it continues from the latest log that is left",
        group.host.name()
    );
    Some(GroupSpec { phase: Phase::Recovering, ..spec.clone() })
}

async fn next_generation(group: &Group, spec: &GroupSpec) -> Option<GroupSpec> {
    let host = &group.host;
    let is_accepted = host.is_loss_accepted();
    let statuses = survey(group, spec).await?;
    // Such a node is about to retire, reopen or discard a replica.
    let is_changing = |status: &Status| {
        let is_stopped = status.replica.as_ref().is_some_and(|replica| !replica.is_running);
        status.recovery.as_ref().is_some_and(|recovery| is_stopped || is_accepted && recovery.has_unusable_replica)
    };
    if statuses.iter().any(is_changing) {
        return None;
    }
    let replicas = Vec::from_iter(statuses.iter().flat_map(Status::replicas));
    if (needs_acceptance(&replicas) || lacks_copy(spec, &replicas)) && !is_accepted && !mutant!(GuardOnlyPartitions) {
        if lock(&group.local).blocked_since.replace(spec.since) != Some(spec.since) {
            log::error!(
                "bucket {}: no member has a usable copy of all its writes; `kv-cli status` names the next step",
                host.name()
            );
        }
        return None;
    }
    let founder = latest(&replicas).map(|latest| latest.id.store).or_else(|| empty_founder(host, spec, &statuses))?;
    let generation = replicas.iter().map(|replica| replica.generation).fold(spec.generation, u32::max) + 1;
    // The founder needs no votes, so the promises of the stopped replicas would not delay it.
    sleep(PROMISE_TIME).await;
    Some(GroupSpec { generation, founders: vec![founder], phase: Phase::Active, ..spec.clone() })
}

/// The range of a damaged block may cover every replica that its store creates, so such stores come last and in turn.
fn empty_founder(host: &Host, spec: &GroupSpec, statuses: &[Status]) -> Option<StoreId> {
    let is_damaged = |store: &StoreId| {
        let status = statuses.iter().find(|status| status.store == *store);
        status.is_none_or(|status| status.recovery.as_ref().is_some_and(|recovery| recovery.is_store_damaged))
    };
    let targets = host.targets();
    let mut in_turn = targets.iter().cycle().skip(spec.generation as usize);
    targets.iter().find(|store| !is_damaged(store)).or(in_turn.next()).copied()
}

/// `None` unless every member responds and has seen the phase.
async fn survey(group: &Group, spec: &GroupSpec) -> Option<Vec<Status>> {
    let mut missing = members(&group.host.services);
    let others: Vec<_> = group.host.statuses(missing.clone()).collect().await;
    let statuses = others.into_iter().flatten().chain([group.status()]);
    let statuses =
        statuses.filter(|status| status.epoch >= Some(spec.since) && missing.remove(&status.store)).collect();
    missing.is_empty().then_some(statuses)
}

fn latest<'a>(replicas: &[&'a ReplicaStatus]) -> Option<&'a ReplicaStatus> {
    let usable = replicas.iter().copied().filter(|replica| replica.is_running && replica.last_log.is_some());
    usable.max_by_key(|replica| (replica.position(), !replica.is_damaged))
}

/// A replica that is writing entries reports their position, but still its previous voters. A new learner has none.
fn latest_voters<'a>(replicas: &[&'a ReplicaStatus]) -> Option<&'a [Voters]> {
    let informed = replicas.iter().copied().filter(|replica| replica.last_log.is_some() && !replica.voters.is_empty());
    informed.max_by_key(|replica| (replica.position(), replica.applied)).map(|replica| &replica.voters[..])
}

fn needs_acceptance(replicas: &[&ReplicaStatus]) -> bool {
    let Some(latest) = latest(replicas) else { return true };
    let mut broken = replicas.iter().filter(|replica| !replica.is_running);
    broken.any(|replica| replica.last_log.is_none() || replica.position() > latest.position())
}

/// Whether the group is the child of a resharding, and no replica has more than its first entry. Each founder writes
/// that entry by itself, so it is no part of the copy.
fn lacks_copy(spec: &GroupSpec, replicas: &[&ReplicaStatus]) -> bool {
    let is_first = |replica: &ReplicaStatus| replica.last_log.is_some_and(|last| last.index == 0);
    spec.founders.is_empty() && latest(replicas).is_some_and(is_first)
}

fn has_lost_majority(host: &Host, spec: &GroupSpec, statuses: &[Status]) -> bool {
    let status_of = |store: StoreId| statuses.iter().find(|status| status.store == store);
    let current = statuses.iter().flat_map(|status| &status.replica);
    let current = Vec::from_iter(current.filter(|replica| replica.generation == spec.generation));
    // A founder may still be about to write its first entry.
    let may_start = |status: &Status| match &status.recovery {
        Some(recovery) => recovery.is_founding,
        None => host.targets().contains(&status.store) || status.replica.is_some(),
    };
    if let Some(voters) = latest_voters(&current) {
        let may_vote = |id: &ReplicaId| {
            let exists = current.iter().any(|replica| replica.id == *id);
            !host.is_lost(id.store) && (exists || status_of(id.store).is_none_or(may_start))
        };
        return !is_majority(voters, may_vote);
    }
    let starting = spec.founders.iter().filter(|store| status_of(**store).is_some_and(may_start));
    2 * starting.count() <= spec.founders.len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::types::LogId;

    fn replica(is_running: bool, index: Option<u64>) -> ReplicaStatus {
        let last_log = index.map(|index| LogId { index, ..LogId::default() });
        ReplicaStatus { is_running, last_log, ..ReplicaStatus::default() }
    }

    #[test]
    fn a_learner_that_is_writing_the_log_does_not_determine_the_voters() {
        let voters = |incarnation| vec![Voters::from([ReplicaId { incarnation, ..ReplicaId::default() }])];
        let applied = Some(LogId { index: 4, ..LogId::default() });
        let leader = ReplicaStatus { voters: voters(2), applied, ..replica(true, Some(5)) };
        let outdated = ReplicaStatus { voters: voters(1), ..replica(true, Some(5)) };
        assert_eq!(latest_voters(&[&leader, &outdated, &replica(true, Some(6))]), Some(&voters(2)[..]));
    }

    #[test]
    fn a_recovery_is_automatic_only_from_the_latest_log() {
        let survivor = replica(true, Some(5));
        assert!(needs_acceptance(&[]));
        assert!(needs_acceptance(&[&replica(true, None)]));
        assert!(!needs_acceptance(&[&survivor, &replica(true, None)]));
        assert!(!needs_acceptance(&[&survivor, &replica(false, Some(5))]));
        assert!(needs_acceptance(&[&survivor, &replica(false, Some(6))]));
        assert!(needs_acceptance(&[&survivor, &replica(false, None)]));
    }
}
