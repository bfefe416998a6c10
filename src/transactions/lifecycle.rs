//! The changes of a group that go through the coordination service. The first live member drives them. Each is a
//! conditional write of the group's [`Phase`], so a second driver is harmless.
//!
//! - **Creating.** Once every member has acknowledged the phase, no ordinary write to the bucket can start. If none is
//!   in flight and no store has a key, the group becomes active.
//! - **Closing.** The group's own log decides whether the bucket is empty, and then refuses all requests.
//! - **Recovering.** If a majority of the voters is permanently lost, the other replicas stop. The one with the latest
//!   log becomes the only voter of a new generation, so only writes that no survivor has are lost.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::join_all;
use kv_coordination::registry;
use kv_core::group::{GroupSpec, Phase};
use kv_core::id::{NodeId, StoreId};
use kv_core::request::Failure;
use kv_node::groups::Services;
use kv_node::runtime::env::now;
use kv_storage::{Batch, Space};
use tokio::time::{sleep, timeout};

use crate::group::Group;
use crate::host::{Host, blocking};
use crate::membership::is_majority;
use crate::message::{Envelope, ReplicaStatus, decode, encode};
use crate::raft::promise::PROMISE_TIME;
use crate::raft::storage::Storage;
use crate::state::native::Step;

const RETRY_DELAY: Duration = Duration::from_millis(500);
const WARNING_INTERVAL: Duration = Duration::from_secs(5);
/// The bucket may have many tombstones.
const CHECK_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a check waits for links that are still connecting, and for requests in flight.
const SETTLING_TIME: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(20);

pub async fn drive(group: Arc<Group>) {
    let (host, mut presence) = (&group.host, group.host.services.presence.clone());
    while let Some(spec) = host.spec() {
        let is_driver = presence.borrow_and_update().as_ref().is_some_and(|presence| {
            members(&host.services).into_iter().find(|store| presence.is_live(*store)) == Some(host.store())
        });
        let has_lost_store = host.node().ring.load().ring.members().iter().any(|member| host.is_lost(member.store));
        if !is_driver || spec.phase == Phase::Active && !has_lost_store {
            match presence.changed().await {
                Ok(()) => continue,
                Err(_) => return,
            }
        }
        if let Some(next) = decide(&group, &spec, has_lost_store).await
            && let Some(session) = host.node().gateway.shared_session().load_full()
            && let Err(error) = registry::replace_group(&**session, &host.name(), &spec, next).await
        {
            log::info!("bucket {}: cannot update its group, will retry: {error}", host.name());
        }
        if let Ok(Err(_)) = timeout(RETRY_DELAY, presence.changed()).await {
            return;
        }
    }
}

/// The group that replaces `spec`, if that is decided. The inner `None` makes the bucket ordinary.
async fn decide(group: &Arc<Group>, spec: &GroupSpec, has_lost_store: bool) -> Option<Option<GroupSpec>> {
    let (host, with_phase) = (&group.host, |phase| GroupSpec { phase, ..spec.clone() });
    match spec.phase {
        Phase::Creating => {
            let presence = host.services.presence.borrow().clone()?;
            if presence.lagging(spec.since).next().is_some() {
                return None;
            }
            // A write may land on one node after its first check, and end on another before that one's.
            let check = || check_empty(host.services.clone(), host.bucket.clone());
            let are_live = members(&host.services).into_iter().all(|store| presence.is_live(store));
            let is_empty = are_live && check().await.is_ok() && check().await.is_ok();
            Some(is_empty.then(|| GroupSpec { founders: host.targets(), ..with_phase(Phase::Active) }))
        }
        Phase::Recovering => {
            // Read before the survey, so that a node that returns meanwhile is in one of the two.
            let presence = host.services.presence.borrow().clone()?;
            let replicas = survey(group, spec).await?;
            if let Some(node) = awaited_node(&replicas, presence.absent()) {
                log::warn!(
                    "bucket {}: no member has its data, but the removed node {node} may; start that node, or run \
                     `kv-cli cluster forget {node}` to continue with an empty bucket",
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
            Some(Some(GroupSpec { generation, founders: vec![founder], ..with_phase(Phase::Active) }))
        }
        _ if has_lost_store
            && survey(group, spec).await.is_some_and(|replicas| has_lost_majority(host, spec, &replicas)) =>
        {
            log::warn!(
                "bucket {} has permanently lost a majority of its replicas; writes that only they had are gone",
                host.name()
            );
            Some(Some(with_phase(Phase::Recovering)))
        }
        Phase::Closing => {
            let is_closed: bool = group.run_step(&Step::Close(spec.since), None).await.ok()?;
            Some((!is_closed).then(|| with_phase(Phase::Active)))
        }
        Phase::Active => None,
    }
}

/// The ring's stores that are not permanently lost.
fn members(services: &Services) -> BTreeSet<StoreId> {
    let (view, presence) = (services.node.ring.load(), services.presence.borrow().clone());
    let served = view.ring.members().iter().filter(|member| member.node != NodeId::NONE).map(|member| member.store);
    served.filter(|store| !presence.as_ref().is_some_and(|presence| presence.is_lost(*store))).collect()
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

/// See [`kv_node::groups::Groups::check_empty`].
pub async fn check_empty(services: Arc<Services>, bucket: Bytes) -> Result<(), Failure> {
    let check = |store| {
        let (services, bucket, began) = (services.clone(), bucket.clone(), now());
        async move {
            while !services.is_reachable(0, store) && began.elapsed() < SETTLING_TIME {
                sleep(POLL).await;
            }
            let obstacle = if store == services.store() {
                find_obstacle(services.clone(), bucket).await
            } else {
                let response = services.call(0, store, encode(&Envelope::CheckEmpty(bucket)), CHECK_TIMEOUT).await;
                let unanswered = || Some("is down or runs an older release; start, upgrade or remove it".into());
                response.and_then(|response| decode(&response).ok()).unwrap_or_else(unanswered)
            };
            let node = services.node.ring.load().ring.node_of(store);
            obstacle.map_or(Ok(()), |reason| Err(Failure::Unavailable { node, reason }))
        }
    };
    join_all(members(&services).into_iter().map(check)).await.into_iter().collect()
}

/// Why this node objects to an ordinary bucket becoming transactional.
pub async fn find_obstacle(services: Arc<Services>, bucket: Bytes) -> Option<String> {
    let began = now();
    while !matches!(services.uses_bucket(&bucket).await, Ok(false)) {
        if began.elapsed() > SETTLING_TIME {
            return Some("is serving requests for it; stop its clients".into());
        }
        sleep(POLL).await;
    }
    let owned = services.clone();
    match blocking(&services, move || owned.find_key(&bucket)).await {
        Ok(found) => found.map(|_| "has keys in it, so it is not empty; delete them, or use another bucket".into()),
        Err(error) => Some(format!("cannot read it: {error}")),
    }
}

/// Removes the records of a group that the registry lists as closed.
pub async fn remove_closed(host: Host) -> Result<(), String> {
    let storage = Storage::new(Arc::new(host), None);
    storage.remove_range(storage.key(b""), None).await?;
    storage.write(Batch { changes: vec![(Space::Meta, storage.identity_key().into(), None)] }).await?;
    log::info!("removed the records of a former transactional bucket");
    Ok(())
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
