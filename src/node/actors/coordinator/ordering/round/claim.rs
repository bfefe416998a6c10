//! The first phase of Paxos: the round claims its key, and learns the version to start from.

use bytes::Bytes;
use kv_core::collection::{self, merge};
use kv_core::id::StoreId;
use kv_core::impairment::Fitness;
use kv_core::mutant;
use kv_core::path::Scope;
use kv_core::quorum::claim::ClaimMachine;
use kv_core::quorum::write_back::WriteBack;
use kv_core::request::Failure;
use kv_core::version::{Context, Dot, Object, Timestamp};
use kv_wire::message::ToReplica;
use kv_wire::peer::PageRequest;

use super::{ClaimState, Grants, Round};
use crate::actors::coordinator::cluster::ClusterView;
use crate::actors::coordinator::ordering::base::{Base, Confirmation};
use crate::actors::coordinator::ordering::cache::Claim;
use crate::actors::coordinator::request::Header;
use crate::cluster::view::RingView;
use crate::peers::stores::{Stores, millis_left};

impl Round {
    /// Sends a claim to the live primaries, unless they are too few.
    pub fn claim(
        &mut self,
        id: u64,
        header: &Header,
        ballot: Timestamp,
        cluster: &ClusterView,
        stores: &mut Stores,
    ) -> ClaimMachine {
        let conflict = cluster.ring().load().buckets.settings(&self.key.bucket).conflict;
        let primaries = self.route.owners(self.needs.n);
        let epoch = self.route.since;
        let mut machine = ClaimMachine::new(cluster.store(), primaries, self.needs.r, conflict, &cluster.live());
        machine.include(self.other_acceptors(), &cluster.live());
        // A claim that cannot succeed would only lock the key against a coordinator that can.
        if machine.outcome().is_none() {
            for to in machine.pending() {
                let key = self.key.clone();
                let deadline_ms = millis_left(header.deadline);
                stores.ask(to, self.route.partition, ToReplica::Claim { id, epoch, deadline_ms, key, ballot });
            }
            self.claim = ClaimState::Locked(Claim { ballot, epoch, made: header.arrived });
        }
        // The last primary's answer can save a strict round its rewrite, but a slow one would cost more than that.
        let is_slow = |store: &StoreId| cluster.ranking.fitness(*store) == Fitness::Slow;
        let may_avoid_rewrite = self.needs.is_strict && !primaries.iter().any(is_slow);
        machine.wait_for_all(may_avoid_rewrite || self.scope == Scope::AllZones);
        machine
    }

    /// The second set of primaries, if the number of primaries is changing. Majorities of sets of different sizes need
    /// not overlap, so a claim needs one of each.
    fn other_acceptors(&self) -> &[StoreId] {
        if self.route.others.len() == self.route.owners.len() { &[] } else { self.route.others(self.n_max) }
    }

    /// Takes the cached claim in place of a new one, and returns the cached value as the base.
    pub fn continue_from_cache(&mut self) -> Option<Base> {
        let committed = self.committed.as_mut()?;
        let (claim, value) = committed.retained.take()?;
        self.claim = ClaimState::Retained(claim);
        // A rival may have written since. The replicas then reject this round's proposal, but a round that proposes
        // nothing would not notice, so it must claim before it answers.
        Some(Base {
            values: value.into_iter().collect(),
            context: Some(committed.context.clone()),
            confirmation: Confirmation::Claim,
            is_causal: false,
            local: committed.local.take(),
        })
    }

    /// Keeps only the context of the cached version, which may spare a new claim its write-back.
    pub fn discard_retained_claim(&mut self) {
        if let Some(committed) = &mut self.committed
            && committed.retained.is_some()
        {
            committed.retained = None;
            committed.local = None;
        }
    }

    pub fn give_up_claim(&mut self, stores: &mut Stores, obstacle: Option<Failure>) {
        // This comes first, because it needs the ballot.
        self.release(stores);
        self.claim = ClaimState::Abandoned(obstacle.map(Box::new));
        self.committed = None;
    }

    /// The version that a granted claim has read. `None` if the round may write a mergeable value, which it computes on
    /// the local replica's version. That replica must first catch up with the [`granted_versions`].
    pub fn on_granted(&mut self, cluster: &ClusterView, view: &RingView, machine: &ClaimMachine) -> Option<Base> {
        // During a rebalance, a store that was not asked may hold a write too.
        let slice = &view.ring.slices()[usize::from(self.route.partition.0)];
        let are_complete = machine.is_complete() && slice.motion.is_none() && slice.draining.is_empty();
        let merged = machine.merged();
        if self.bucket_merges || merged.and_then(merge::find).is_some() {
            let objects = machine.objects().map(|(store, object)| (store, object.clone())).collect();
            self.grants = Some(Grants { objects, are_complete });
            return None;
        }
        if let Some(object) = merged
            && collection::paged_value(object).is_some()
        {
            self.page_source = choose_page_source(object, machine, cluster.store());
        }
        let base = Base::of(&self.key, merged, cluster.env().wall_ms());
        Some(self.confirm(base, merged, machine.objects(), are_complete))
    }

    /// The local replica's version, which includes all that the round has read.
    pub fn on_opened(&mut self, cluster: &ClusterView, local: Option<(Object, Bytes)>, dot: Dot) -> Base {
        let (object, encoded) = local.unzip();
        let base = Base::local(&self.key, object.as_ref(), dot, cluster.env().wall_ms());
        self.page_source = Some(cluster.store());
        let Some(Grants { mut objects, are_complete }) = self.grants.take() else { return base };
        if objects.iter().all(|(_, granted)| *granted != encoded) {
            // The version is new, and may not even be durable here.
            objects.push((cluster.store(), None));
        }
        // A rewrite would not outrank anything that merges.
        let are_complete = are_complete || base.local.as_ref().is_some_and(|local| local.is_mergeable);
        self.confirm(base, object.as_ref(), objects.iter().map(|(store, object)| (*store, object)), are_complete)
    }

    /// Decides how `base`, which is `object`, is confirmed, given the objects of the primaries that granted the claim.
    fn confirm<'a>(
        &mut self,
        mut base: Base,
        object: Option<&Object>,
        granted: impl Iterator<Item = (StoreId, &'a Option<Bytes>)> + Clone,
        are_complete: bool,
    ) -> Base {
        // The cached version is known to be on a majority, but that helps only if the claim has read the same one.
        self.committed.take_if(|version| Some(&version.context) != base.context.as_ref());
        // No version outranks a write that merges with it.
        let merges = self.needs.merge.is_some() || base.local.as_ref().is_some_and(|local| local.is_mergeable);
        // An earlier write with an unknown outcome may still be on its way. A rewrite under this ballot outranks it, so
        // that it cannot take effect after this round's answer.
        if self.constraints.after.is_some() && !merges && !base.is_causal {
            return Base { confirmation: Confirmation::Rewrite, ..base };
        }
        let Some(object) = object else { return base };
        if self.committed.is_some() {
            return base;
        }
        if self.needs.is_strict && !are_complete && !base.is_causal && !mutant!(SkipStrictRewrite) {
            // A primary that has not answered may hold a failed proposal, which a later read would find.
            base.confirmation = Confirmation::Rewrite;
        } else if let Some(plan) = WriteBack::plan(&self.route, self.n_max, object, granted) {
            // Only a minority is known to have the version, so a later read could miss it.
            base.confirmation = Confirmation::WriteBack(plan);
        }
        base
    }

    /// Ends the pin and the locks of a round that has not proposed. Otherwise a rival would wait for their timeout.
    pub fn release(&self, stores: &mut Stores) {
        if self.is_pinned {
            stores.tell_own(self.route.partition, self.key.clone(), PageRequest::Unpin);
        }
        let (ClaimState::Locked(Claim { ballot, .. }) | ClaimState::Proposed(Claim { ballot, .. })) = self.claim else {
            return;
        };
        let primaries = self.route.owners(self.needs.n);
        let others = self.other_acceptors().iter().filter(|store| !primaries.contains(store));
        for &to in primaries.iter().chain(others) {
            stores.ask(to, self.route.partition, ToReplica::Release { key: self.key.clone(), ballot });
        }
    }
}

pub fn granted_versions(machine: &ClaimMachine) -> Vec<(StoreId, Context)> {
    let context = |object: &Option<Bytes>| Some(Object::decode(object.as_ref()?).ok()?.context);
    machine.objects().filter_map(|(store, object)| Some((store, context(object)?))).collect()
}

/// A store that has the pages of `merged`, and `own` if it is one. If none has exactly that version, another store,
/// because the pages are needed only when the local ones have not sufficed.
fn choose_page_source(merged: &Object, machine: &ClaimMachine, own: StoreId) -> Option<StoreId> {
    let merged = Some(merged.encode());
    let preference = |(store, held): &(StoreId, &Option<Bytes>)| {
        let has_version = **held == merged;
        let is_own = *store == own;
        (has_version, if has_version { is_own } else { !is_own })
    };
    machine.objects().max_by_key(preference).map(|(store, _)| store)
}
