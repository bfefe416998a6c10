//! Decides the rebalance driver's next write.

use kv_core::id::{Epoch, NodeId, Partition, StoreId};
use kv_core::mutant;
use kv_core::ring::Slice;
use kv_core::ring::change::{
    self, Action, Advance, ChangeStep, Direction, Hold, Origin, Plan, Refusal, Situation, Standing, Suspect, advance,
    arrivals, copying_goes_on, plan_removal,
};
use kv_core::sort::ColdSort;

use super::super::acceptance::LOSS_ACCEPTED;
use super::super::inventory::is_departing;
use super::super::records::{ClusterRecord, Rest, RingMember, RingRecord, StoreRecord, StoreState, Was};
use super::super::view::View;
use super::super::voters::next_voter;
use super::commit::begun;
use super::records::{ChangeRecord, Terms, TransferRecord};
use super::situation::{facts, has_heirs_waiting, inheritances, leaving, situation, target};
use super::{replication, shards};

/// The most records that one write updates. The rest follow in the next write.
const RECORDS_MAX: usize = 256;

/// The field of a [`StoreRecord`] with the Unix time at which the node last came back, in a cluster with several zones.
const RETURNED_MS: &str = "returned_ms";

/// The settings of a rebalance driver.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Settings {
    pub node: NodeId,
    /// The limit on pending partitions per receiving store.
    pub window: u32,
}

/// One atomic write, conditional on the versions that it was computed from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Next {
    /// Records that members went down or came back.
    Down(Vec<(StoreId, StoreRecord)>),
    /// Advances partitions, or applies the rebalance's member settings.
    Ring {
        ring: RingRecord,
        steps: Vec<(Partition, ChangeStep)>,
        /// The stores whose reports justify the steps.
        said: Vec<StoreId>,
    },
    /// Finishes the rebalance.
    End {
        /// The ring without the departed members.
        ring: RingRecord,
        change: Box<ChangeRecord>,
        /// The updated records of the departed stores.
        stores: Vec<(StoreId, StoreRecord)>,
        /// The updated record, if a voter departed or the replication factor rises.
        cluster: Option<Box<ClusterRecord>>,
    },
    /// Starts an automatic rebalance.
    Begin {
        change: Box<ChangeRecord>,
        /// The stores that must still be down when the write is applied.
        stores: Vec<StoreId>,
    },
    /// Clears the progress reports of a finished rebalance.
    Tidy(Vec<(StoreId, Option<TransferRecord>)>),
}

/// The next write, or `None` if nothing is due. `now_ms` is the Unix time.
pub fn next(view: &View, settings: &Settings, now_ms: u64) -> Option<Next> {
    let down = noticed(view, now_ms);
    if !down.is_empty() {
        return Some(Next::Down(down));
    }
    match view.running() {
        Some(change) => step(view, change, settings).or_else(|| end(view, change, now_ms)),
        None => inherit(view, settings, now_ms).or_else(|| remove(view, settings, now_ms)).or_else(|| tidy(view)),
    }
}

impl Next {
    /// Whether this write, computed from `view`, can be delayed to batch more steps into the same ring.
    pub fn may_wait(&self, view: &View, settings: &Settings) -> bool {
        let goes_on = || copying_goes_on(&view.ring.named_slices(), &target(view), &facts(view), settings.window);
        matches!(self, Next::Ring { .. }) && goes_on()
    }
}

impl StoreRecord {
    /// `rest`, with the time of the node's return if it is recorded as down.
    pub(in super::super) fn rest_after_return(&self, ring: &RingRecord, now_ms: u64) -> Rest {
        let mut rest = self.rest.clone();
        if self.down_since_ms.is_some() {
            rest.remove(LOSS_ACCEPTED);
        }
        if self.down_since_ms.is_some() && ring.members.windows(2).any(|pair| pair[0].zone != pair[1].zone) {
            rest.insert(RETURNED_MS.into(), now_ms.into());
        }
        rest
    }
}

/// The members whose recorded liveness is out of date, and those that an accepted loss has made forgotten.
fn noticed(view: &View, now_ms: u64) -> Vec<(StoreId, StoreRecord)> {
    let present = view.ring.members.iter().filter(|member| member.is_present());
    let changed = present.filter_map(|member| {
        let record = view.stores.get(&member.store)?;
        let is_given_up = record.is_loss_accepted() && is_departing(member.standing) && !view.is_live(member);
        if is_given_up && !record.state.is_lost() {
            let forgotten = StoreRecord { state: StoreState::Forgotten, since_ms: now_ms, ..record.clone() };
            return Some((member.store, forgotten));
        }
        let down_since_ms = match (view.is_live(member), record.down_since_ms) {
            (false, None) => Some(now_ms),
            (true, Some(_)) => None,
            _ => return None,
        };
        let rest = record.rest_after_return(&view.ring, now_ms);
        Some((member.store, StoreRecord { down_since_ms, rest, ..record.clone() }))
    });
    changed.take(RECORDS_MAX).collect()
}

fn step(view: &View, change: &ChangeRecord, settings: &Settings) -> Option<Next> {
    let epoch = Epoch { counter: view.ring.epoch.counter + 1, ..view.ring.epoch };
    let before = view.ring.named_slices();
    let advanced = advance(&before, &target(view), &facts(view), epoch, settings.window);
    let Advance { slices, steps } = advanced.unwrap_or_else(|| Advance { slices: before.clone(), steps: vec![] });
    let members: Vec<RingMember> = view.ring.members.iter().map(|member| on_terms(member, change, &slices)).collect();
    let mut ring = RingRecord { epoch, members, ..view.ring.clone() }.with_slices(&slices);
    let moves_shards = shards::direct(view, &mut ring);
    if steps.is_empty() && ring.members == view.ring.members && !moves_shards {
        return None;
    }
    let said = steps.iter().flat_map(|(partition, step)| match step {
        ChangeStep::Switched => arrivals(&before[partition.0 as usize]).map(|(_, store, _)| store).collect(),
        ChangeStep::Drained(store) => vec![*store],
        ChangeStep::Pending | ChangeStep::TurnedBack | ChangeStep::Retired => vec![],
    });
    let mut said: Vec<StoreId> = said.collect();
    said.cold_sort();
    said.dedup();

    Some(Next::Ring { ring, steps, said })
}

/// Applies the rebalance's settings to a member. A member that is still a primary is never a guest.
fn on_terms(member: &RingMember, change: &ChangeRecord, slices: &[Slice]) -> RingMember {
    let mut new = member.clone();
    if member.standing == Standing::Replaced {
        return new;
    }
    if let Some(Terms { standing, weight, zone }) = change.terms(member.store).cloned() {
        (new.standing, new.weight, new.zone) = (standing, weight, zone);
    }
    let has_place = |slice: &Slice| slice.owners.iter().chain(slice.others()).any(|store| *store == member.store);
    if new.standing == Standing::Guest && slices.iter().any(has_place) {
        new.standing = Standing::Owner;
    }
    new
}

/// Finishes a rebalance that has reached its target, once every leaving store is empty and its disk can be discarded.
fn end(view: &View, change: &ChangeRecord, now_ms: u64) -> Option<Next> {
    let (target, slices) = (target(view), view.ring.named_slices());
    if !slices.iter().enumerate().all(|(p, slice)| target.is_reached(Partition(p as u16), slice)) {
        return None;
    }
    if shards::are_moving(&view.ring) || !leaving(view).is_empty() && !mutant!(LeaveBeforeEmpty) {
        return None;
    }
    let mut ring = view.ring.clone();
    let goes = |member: &&RingMember| {
        matches!(member.standing, Standing::Leaving | Standing::Removed | Standing::Replaced)
            && !view.ring.names(member.store)
    };
    let gone: Vec<RingMember> = view.ring.members.iter().filter(goes).cloned().collect();
    let mut stores = vec![];
    for member in &gone {
        ring.remove(member.store);
        let state = if member.standing == Standing::Leaving { StoreState::Left } else { StoreState::Removed };
        if let Some(record) = view.stores.get(&member.store).filter(|record| record.state.is_awaited()) {
            let RingMember { address, zone, weight, .. } = member.clone();
            let was = Some(Was { address, zone, weight });
            stores.push((member.store, StoreRecord { state, since_ms: now_ms, was, ..record.clone() }));
        }
    }
    let replication = replication::target(view, change.direction);
    if !gone.is_empty() || replication != view.cluster.replication {
        ring.epoch.counter += 1;
    }
    let change = ChangeRecord { ended_ms: Some(now_ms), ..change.clone() };
    let cluster = ClusterRecord { replication, ..voting_without(view, &gone) };
    // The last voter stays a member until a successor is up. Nothing would choose one afterwards.
    let has_voter = |ring: &RingRecord, voters: &[NodeId]| {
        ring.members.iter().any(|member| member.is_present() && voters.contains(&member.node))
    };
    if has_voter(&view.ring, &view.cluster.voters) && !has_voter(&ring, &cluster.voters) {
        return None;
    }
    let cluster = (cluster != view.cluster).then(|| cluster.into());
    Some(Next::End { ring, change: change.into(), stores, cluster })
}

/// Replaces departed voters with live owners.
fn voting_without(view: &View, gone: &[RingMember]) -> ClusterRecord {
    let mut cluster = view.cluster.clone();
    let has_gone = |node: NodeId| {
        let is_gone = |member: &&RingMember| gone.iter().any(|gone| gone.store == member.store);
        gone.iter().any(|member| member.node == node) && view.present(node).is_none_or(|member| is_gone(&member))
    };
    for i in 0..cluster.voters.len() {
        if !has_gone(cluster.voters[i]) {
            continue;
        }
        let remaining = Vec::from_iter(cluster.voters.iter().copied().filter(|node| !has_gone(*node)));
        if let Some(node) = next_voter(view, &remaining) {
            cluster.voters[i] = node;
        }
    }
    cluster
}

/// Starts a rebalance in which replacement stores take over from lost ones.
fn inherit(view: &View, settings: &Settings, now_ms: u64) -> Option<Next> {
    if !has_heirs_waiting(view) {
        return None;
    }
    let situation = situation(view, Direction::Forward);
    let plan = change::plan(&situation, &[]);
    let are_live = plan.nodes.iter().filter(|node| !node.arriving.is_empty()).all(|node| node.after.is_live);
    // A partition without a source waits for an operator, but must not keep the others at fewer copies.
    let may_wait = |refusal: &Refusal| matches!(refusal, Refusal::NoSource { .. }) && !mutant!(IgnoreAcceptedLoss);
    if !are_live || plan.refusals.iter().any(|refusal| !refusal.can_be_forced() && !may_wait(refusal)) {
        return None;
    }
    let actions = inheritances(&view.ring, &target(view));
    let change = begun(view, &situation, &plan, (Origin::Automatic, settings.node), actions, now_ms);
    Some(Next::Begin { change: change.into(), stores: vec![] })
}

/// Starts the automatic removal of a node that has been down long enough.
fn remove(view: &View, settings: &Settings, now_ms: u64) -> Option<Next> {
    let after_ms = view.cluster.auto_remove_after_ms?;
    let suspects = suspects(view, now_ms);
    if suspects.is_empty() {
        return None;
    }
    let situation = situation(view, Direction::Forward);
    suspects.into_iter().find_map(|(store, suspect)| {
        let plan = judged(view, &situation, suspect, after_ms).ok()?;
        let actions = vec![Action::Remove { node: suspect.node }];
        let change = begun(view, &situation, &plan, (Origin::Automatic, settings.node), actions, now_ms);
        Some(Next::Begin { change: change.into(), stores: vec![store] })
    })
}

/// The members that are down, sorted by node.
pub(super) fn suspects(view: &View, now_ms: u64) -> Vec<(StoreId, Suspect)> {
    let down = view.ring.members.iter().filter(|member| member.is_present() && !view.is_live(member));
    let mut suspects: Vec<(StoreId, Suspect)> = down
        .filter_map(|member| {
            let since_ms = view.stores.get(&member.store)?.down_since_ms?;
            Some((member.store, Suspect { node: member.node, down_ms: now_ms.saturating_sub(since_ms) }))
        })
        .collect();
    suspects.cold_sort_by_key(|(_, suspect)| suspect.node);
    suspects
}

/// The plan for removing `suspect` automatically, or the reason to wait.
pub(super) fn judged(view: &View, situation: &Situation, suspect: Suspect, after_ms: u64) -> Result<Plan, Hold> {
    let running = view.running().map(|change| change.number);
    let after_ms = after_ms.saturating_add(postponement_ms(view, suspect.node).unwrap_or(0));
    plan_removal(situation, suspect, || view.copies(), running, after_ms)
}

/// How long `node` had been down when another node of its zone last came back. Its timer starts again then, because
/// the nodes of a zone may return from an outage one after another.
fn postponement_ms(view: &View, node: NodeId) -> Option<u64> {
    let member = view.present(node)?;
    let zone = view.ring.members.iter().filter(|other| other.zone == member.zone);
    let returned_ms = zone.filter_map(|other| view.stores.get(&other.store)?.rest.get(RETURNED_MS)?.as_u64()).max()?;
    returned_ms.checked_sub(view.stores.get(&member.store)?.down_since_ms?)
}

fn tidy(view: &View) -> Option<Next> {
    let tidied = view.transfers.iter().filter_map(|(store, record)| {
        let TransferRecord { needs_sync, rest, .. } = record.clone();
        let kept = TransferRecord { needs_sync, rest, ..TransferRecord::default() };
        (kept != *record).then(|| (*store, (kept != TransferRecord::default()).then_some(kept)))
    });
    let tidied: Vec<_> = tidied.take(RECORDS_MAX).collect();
    (!tidied.is_empty()).then_some(Next::Tidy(tidied))
}
