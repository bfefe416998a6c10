//! The changes of a group that go through the coordination service. The first live member drives them. Each is a
//! conditional write of the group's [`Phase`], so a second driver is harmless.
//!
//! - **Creating.** Once every member has acknowledged the phase, no ordinary write to the bucket can start. If none is
//!   in flight and no store has a key, the group becomes active.
//! - **Closing.** Each group's own log decides whether it is empty, and it then refuses all requests. Unless all groups
//!   of the bucket are, a later epoch reopens them. For a drop, they close with their keys.
//! - **Recovering.** See `recovery`. A node that has given up its vote drives this too, because no other knows of it.
//!
//! The driver also records that the shards which a rebalance moves have their new voters.

mod dropping;
mod recovery;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::join_all;
use kv_coordination::registry;
use kv_core::group::Phase;
use kv_core::id::{Epoch, NodeId, StoreId};
use kv_core::request::Failure;
use kv_core::shard::{Resharding, ShardSpec};
use kv_node::groups::Services;
use kv_node::runtime::env::now;
use kv_storage::{Batch, Space};
use tokio::time::{sleep, timeout};

use self::recovery::recover;
use crate::group::Group;
use crate::host::{Host, IDLE_INTERVAL, blocking};
use crate::message::{Envelope, decode, encode};
use crate::raft::storage::Storage;
use crate::service::siblings;
use crate::state::native::NativeStep;

const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The bucket may have many tombstones.
const CHECK_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a check waits for links that are still connecting, and for requests in flight.
const SETTLING_TIME: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(20);

/// Drives all groups of a bucket. `host` is that of the first.
pub async fn drive(host: Arc<Host>) {
    let Some(groups) = siblings(&host) else { return };
    let mut presence = host.services.presence.clone();
    loop {
        presence.mark_unchanged();
        let is_driver = is_driver(&host.services);
        let view = host.node().ring.load_full();
        let Some(specs) = host.serving_spec_in(&view).map(|_| view.buckets.shards(&host.bucket)) else { return };
        let has_lost_store = view.ring.members().iter().any(|member| host.is_lost(member.store));
        let is_stable = specs.iter().all(|spec| spec.group.phase == Phase::Active && !spec.is_moving());
        let is_resharding = view.buckets.resharding(&host.bucket).is_some_and(Resharding::is_copying);
        let has_work = is_driver && (!is_stable || has_lost_store)
            || groups.iter().any(|group| group.may_need_recovery())
            || groups.iter().zip(specs).any(|(group, spec)| unlisted_closing(group, spec).is_some());
        if has_work
            && !view.buckets.is_held(&host.bucket)
            && let Some(next) = decide(&groups, specs.to_vec(), has_lost_store, is_resharding).await
            && let Some(session) = host.node().gateway.shared_session().load_full()
            && let Err(error) = registry::replace_groups(&**session, &host.bucket_name(), specs, &next).await
        {
            log::info!("bucket {}: cannot update its groups, will retry: {error}", host.bucket_name());
        }
        let delay = if !has_work && host.is_only_node() { host.until_tick(IDLE_INTERVAL) } else { RETRY_DELAY };
        if timeout(delay, host.until_cluster_changes(&mut presence)).await == Ok(false) {
            return;
        }
    }
}

/// The shards that replace `specs`, if that is decided. See [`registry::replace_groups`].
async fn decide(
    groups: &[Arc<Group>],
    mut specs: Vec<ShardSpec>,
    has_lost_store: bool,
    is_resharding: bool,
) -> Option<Vec<ShardSpec>> {
    if specs[0].group.phase == Phase::Creating {
        return create(groups, specs).await;
    }
    let recoveries = groups.iter().zip(&specs).map(|(group, spec)| recover(group, &spec.group, has_lost_store));
    let recoveries = join_all(recoveries).await;
    if recoveries.iter().any(Option::is_some) {
        for (spec, next) in specs.iter_mut().zip(recoveries) {
            spec.group = next.unwrap_or(spec.group.clone());
        }
        return Some(reopened(specs));
    }
    if let Some(closing) = groups.iter().zip(&specs).find_map(|(group, spec)| unlisted_closing(group, spec)) {
        // The registry gives a group that differs the next epoch. That is repeated until it exceeds `closing`.
        specs.iter_mut().for_each(|spec| spec.group.since = Epoch { counter: closing.counter + 1, ..closing });
        return Some(specs);
    }
    if specs[0].group.phase == Phase::Closing && !is_resharding {
        let are_closed = close(groups, specs[0].group.since).await?;
        return Some(if are_closed { vec![] } else { reopened(specs) });
    }
    end_moves(groups, specs).await
}

/// The epoch in which this node's replica has closed, if the ring shows no such attempt. A forced recovery or a volume
/// snapshot has then undone it, unless this node's ring is outdated, which makes the conditional write fail.
fn unlisted_closing(group: &Group, spec: &ShardSpec) -> Option<Epoch> {
    let header = group.replica()?.machine.header();
    let is_unlisted = header.is_closed && spec.group.phase == Phase::Active && spec.group.since <= header.closing;
    is_unlisted.then_some(header.closing)
}

async fn create(groups: &[Arc<Group>], mut specs: Vec<ShardSpec>) -> Option<Vec<ShardSpec>> {
    let host = &groups[0].host;
    let presence = host.services.presence.borrow().clone()?;
    if presence.lagging(specs[0].group.since).next().is_some() {
        return None;
    }
    // A write may land on one node after its first check, and end on another before that one's.
    let check = || check_empty(host.services.clone(), host.bucket.clone());
    let are_live = members(&host.services).into_iter().all(|store| presence.is_live(store));
    let is_empty = are_live && check().await.is_ok() && check().await.is_ok();
    for (spec, group) in specs.iter_mut().zip(groups) {
        spec.group.founders = group.host.targets();
        spec.group.phase = Phase::Active;
    }
    Some(if is_empty { specs } else { vec![] })
}

/// Whether all groups have closed.
async fn close(groups: &[Arc<Group>], epoch: Epoch) -> Option<bool> {
    let host = &groups[0].host;
    let session = host.node().gateway.shared_session().load_full()?;
    if registry::is_dropping(&**session, &host.bucket_name(), epoch).await.ok()? {
        let step = NativeStep::Seal(epoch);
        let seals = join_all(groups.iter().map(|group| group.run_step(&step, None)));
        return Some(seals.await.iter().all(|reply| *reply == Ok(true)));
    }
    let step = NativeStep::Close(epoch);
    if let [only] = groups {
        // No other shard waits for this one, so an unknown outcome is retried and does not end the attempt.
        return only.run_step(&step, None).await.ok();
    }
    // An empty shard would refuse its requests until the attempt has failed.
    let reports = join_all(groups.iter().cloned().map(Group::report)).await;
    if reports.iter().any(|report| report.group.keys > 0) {
        return Some(false);
    }
    Some(join_all(groups.iter().map(|group| group.run_step(&step, None))).await.iter().all(|reply| *reply == Ok(true)))
}

fn reopened(mut specs: Vec<ShardSpec>) -> Vec<ShardSpec> {
    for spec in specs.iter_mut().filter(|spec| spec.group.phase == Phase::Closing) {
        spec.group.phase = Phase::Active;
    }
    specs
}

async fn end_moves(groups: &[Arc<Group>], mut specs: Vec<ShardSpec>) -> Option<Vec<ShardSpec>> {
    let view = groups[0].host.node().ring.load_full();
    let moving = groups.iter().zip(&specs).filter(|(_, spec)| spec.is_moving());
    let checks = moving.map(|(group, spec)| {
        let slice = spec.slice(&group.host.bucket, &view.ring);
        has_voters(group, group.host.targets_of(spec, &view).into_iter().collect(), slice.since)
    });
    let results = join_all(checks).await;
    for spec in &mut specs {
        spec.advance_move(Epoch { counter: view.ring.epoch.counter + 1, ..view.ring.epoch });
    }
    (!results.is_empty() && !results.contains(&false)).then_some(specs)
}

/// Whether a leader that has seen `epoch` has these voters and no other member.
async fn has_voters(group: &Group, targets: BTreeSet<StoreId>, epoch: Epoch) -> bool {
    let others: Vec<_> = group.host.statuses(targets.clone()).collect().await;
    others.into_iter().flatten().chain([group.status()]).any(|status| {
        let Some((leading, replica)) = status.leading.zip(status.replica) else { return false };
        status.epoch >= Some(epoch)
            && leading.members.iter().map(|id| &id.store).eq(&targets)
            && replica.voters == [leading.members]
    })
}

/// Whether this node is the first live member.
pub(crate) fn is_driver(services: &Services) -> bool {
    let Some(presence) = services.presence.borrow().clone() else { return false };
    members(services).into_iter().find(|store| presence.is_live(*store)) == Some(services.store())
}

/// The ring's stores that are not permanently lost.
pub(crate) fn members(services: &Services) -> BTreeSet<StoreId> {
    let view = services.node.ring.load();
    let presence = services.presence.borrow().clone();
    let served = view.ring.members().iter().filter(|member| member.node != NodeId::NONE).map(|member| member.store);
    served.filter(|store| !presence.as_ref().is_some_and(|presence| presence.is_lost(*store))).collect()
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
                let unanswered = || Some("is down or unreachable; start, reconnect or remove it".into());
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
    let keys = storage.identity_keys().into_iter().chain([storage.former_key()]);
    storage.write(Batch { changes: keys.map(|key| (Space::Meta, key.into(), None)).collect() }).await?;
    log::info!("removed the records of a former transactional bucket");
    Ok(())
}
