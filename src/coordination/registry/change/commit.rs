//! Committing and rolling back a rebalance.

use std::collections::BTreeSet;

use kv_core::id::{NodeId, Partition};
use kv_core::recovery::{Copies, StoreReport};
use kv_core::ring::change::{self, Action, Direction, Moves, Origin, Plan, Refusal, Situation, Standing};
use kv_wire::boxed;
use kv_wire::change::ChangeFailure;

use super::super::access::{self, ATTEMPTS_MAX, Record, WriteOutcome};
use super::super::error::Error;
use super::super::paths;
use super::super::reading::{Versions, read_with_versions};
use super::super::view::View;
use super::records::{ChangeRecord, MemberChange, PlanRecord, Terms};
use super::replication;
use super::situation::situation;
use crate::api::Session;
use crate::tree::Change;

/// Starts a rebalance from the staged actions, provided that they are still at `version`. `force` overrides the
/// refusals that allow it, and `through` is the node that handles the request.
///
/// Only the stores' `reports` show the new voters of moving shards.
///
/// During a rebalance, only removals of nodes that are down can be committed. They amend the running rebalance.
///
/// # Errors
/// [`Error::Change`] if another rebalance is running, the staged actions have changed, or the plan is refused.
#[boxed]
pub async fn commit(
    session: &dyn Session,
    version: u64,
    force: bool,
    through: NodeId,
    reports: &[StoreReport],
    now_ms: u64,
) -> Result<ChangeRecord, Error> {
    let mut tried: Option<ChangeRecord> = None;
    for _ in 0..ATTEMPTS_MAX {
        session.sync().await?;
        let (view, versions) = read_with_versions(session).await?;
        if let Some(ours) = tried.take_if(|tried| view.change.as_ref() == Some(tried)) {
            return Ok(ours);
        }
        let mut change = committed(&view, version, force, through, reports, now_ms)?;
        let lowered = replication::begin(&view, &mut change)?;
        let nothing = PlanRecord { actions: vec![], ..view.staged.record.clone() };
        let cleared = access::put(paths::path(paths::PLAN)?, &nothing, versions.plan.as_ref())?;
        let mut writes = vec![written(&change, &versions)?, cleared];
        if let Some(cluster) = lowered {
            let mut ring = view.ring;
            ring.epoch.counter += 1;
            writes.push(access::set(paths::path(paths::RING)?, &ring, &versions.ring)?);
            writes.push(access::set(paths::path(paths::CLUSTER)?, &cluster, &versions.cluster)?);
        } else {
            writes.push(Change::Check { path: paths::path(paths::RING)?, expected: Some(versions.ring.version) });
        }
        if access::write(session, writes).await? == WriteOutcome::Applied {
            return Ok(change);
        }
        tried = Some(change);
    }
    Err(Error::Contended { path: paths::CHANGE })
}

/// Validates the staged actions and builds the record to commit.
fn committed(
    view: &View,
    version: u64,
    force: bool,
    through: NodeId,
    reports: &[StoreReport],
    now_ms: u64,
) -> Result<ChangeRecord, Error> {
    let actions = &view.staged.record.actions;
    if let Some(running) = view.running()
        && (view.staged.version != version || !may_amend(view, actions))
    {
        let ChangeRecord { number, origin, through, .. } = *running;
        return Err(ChangeFailure::Running { number, origin, through }.into());
    }
    if view.staged.version != version {
        return Err(ChangeFailure::PlanChanged { expected: version, found: view.staged.version }.into());
    }
    if actions.is_empty() {
        return Err(ChangeFailure::Refused(vec![Refusal::Nothing]).into());
    }
    if let Some(bucket) = view.ring.copying_bucket().filter(|_| !may_amend(view, actions)) {
        let reason = format!(
            "bucket '{bucket}' is getting more shards; commit again when that has ended, or cancel it with `kv-cli \
             bucket shards {bucket} --cancel`"
        );
        return Err(Error::Invalid { reason });
    }
    let forward = situation(view, Direction::Forward);
    let plan = change::plan(&forward, actions);
    let copies = Copies::of(view.inventory_after(&plan.parties).with_shard_voters(reports));
    let losses = copies.losses();
    let is_accepted = losses.is_empty() && plan.parties.iter().any(|party| copies.is_loss_accepted(party.store));
    let is_waived = |refusal: &Refusal| match refusal {
        Refusal::NoSource { .. } => is_accepted,
        _ => force && replication::can_be_forced(view, refusal),
    };
    if !plan.refusals.iter().all(is_waived) {
        return Err(ChangeFailure::Refused(plan.refusals).into());
    }
    if losses != Copies::of(view.inventory().with_shard_voters(reports)).losses() {
        let reason = format!(
            "the plan is rejected: it leaves no copy of {losses}. Start a node that has one, or give that data up with \
             --accept-loss"
        );
        return Err(Error::Invalid { reason });
    }
    Ok(match view.running() {
        Some(running) => amended(view, running, plan),
        None => begun(view, &forward, &plan, (Origin::Operator, through), actions.clone(), now_ms),
    })
}

/// Builds the record of a new rebalance.
pub(super) fn begun(
    view: &View,
    situation: &Situation,
    plan: &Plan,
    by: (Origin, NodeId),
    actions: Vec<Action>,
    now_ms: u64,
) -> ChangeRecord {
    let number = view.change.as_ref().map_or(0, |change| change.number) + 1;
    let both = situation.parties.iter().zip(&plan.parties).filter(|(before, after)| before != after);
    let members = both.map(|(before, after)| MemberChange {
        store: before.store,
        before: Terms { standing: before.standing, weight: before.weight, zone: before.zone.clone() },
        after: Terms { standing: after.standing, weight: after.weight, zone: after.zone.clone() },
    });
    ChangeRecord::begun(number, by, actions, members.collect(), &plan.moves(&situation.owners), now_ms)
}

/// Whether the actions can amend a running rebalance: all of them remove nodes that are down.
fn may_amend(view: &View, actions: &[Action]) -> bool {
    let is_down = |node: &NodeId| !view.live.contains_key(node);
    !actions.is_empty() && actions.iter().all(|action| matches!(action, Action::Remove { node } if is_down(node)))
}

/// Removes the nodes that `plan` removes from both the target and the rollback target of the running rebalance.
fn amended(view: &View, running: &ChangeRecord, plan: Plan) -> ChangeRecord {
    let removals = &view.staged.record.actions;
    let before = change::plan(&situation(view, Direction::TurningBack), removals);
    let moved: BTreeSet<Partition> = running.moves().into_keys().collect();
    let both = before.owners.into_iter().zip(plan.owners).enumerate();
    let now = view.ring.named_slices();
    let moves: Moves = both
        .map(|(p, both)| (Partition(p as u16), both))
        .filter(|(p, (before, after))| {
            // A partition in the original moves may be in transfer, whatever its new target.
            moved.contains(p) || before != after || now.get(p.0 as usize).is_none_or(|slice| slice.owners != *after)
        })
        .collect();
    let mut change = running.clone().with_moves(&moves);
    change.actions.extend(removals.iter().cloned());
    for party in plan.parties.into_iter().filter(|party| party.standing == Standing::Removed) {
        let removed = Terms { standing: Standing::Removed, weight: party.weight, zone: party.zone };
        change.members.retain(|member| member.store != party.store);
        change.members.push(MemberChange { store: party.store, before: removed.clone(), after: removed });
    }
    change
}

/// Rolls back the running rebalance to the assignment before it. Idempotent.
///
/// # Errors
/// [`ChangeFailure::NoChange`] if rebalance `number` is not running.
#[boxed]
pub async fn turn_back(session: &dyn Session, number: u64) -> Result<ChangeRecord, Error> {
    let path = paths::path(paths::CHANGE)?;
    session.sync().await?;
    for _ in 0..ATTEMPTS_MAX {
        let record = access::read::<ChangeRecord>(session, &path).await?;
        let Some(Record { value, stat, .. }) = record.filter(|r| r.value.number == number && r.value.is_running())
        else {
            return Err(ChangeFailure::NoChange { number }.into());
        };
        if value.direction == Direction::TurningBack {
            return Ok(value);
        }
        let turned = ChangeRecord { direction: Direction::TurningBack, ..value };
        access::write(session, vec![access::set(path.clone(), &turned, &stat)?]).await?;
    }
    Err(Error::Contended { path: paths::CHANGE })
}

/// The operation that replaces the stored rebalance record.
pub(super) fn written(change: &ChangeRecord, versions: &Versions) -> Result<Change, Error> {
    access::put(paths::path(paths::CHANGE)?, change, versions.change.as_ref())
}
