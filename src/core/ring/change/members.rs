//! Applies rebalance actions to the member list.

use std::collections::BTreeMap;

use super::{Action, Refusal, Standing};
use crate::id::{NodeId, StoreId};
use crate::ring::Member;

/// The zone and weight of a node whose operator has set none.
const ZONE_UNSET: &str = "default";
const WEIGHT_UNSET: u32 = 100;

/// A member as the rebalance planner sees it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Party {
    pub store: StoreId,
    pub node: NodeId,
    pub zone: String,
    /// The configured weight, which applies only while the member is an owner.
    pub weight: u32,
    pub standing: Standing,
    /// Whether its node has a session with this store.
    pub is_live: bool,
}

impl Party {
    /// The effective weight for placement.
    pub fn share(&self) -> u32 {
        if self.standing.may_own() { self.weight } else { 0 }
    }

    pub(super) fn placed(&self) -> Member {
        let (store, node, zone) = (self.store, self.node, self.zone.clone());
        Member { store, node, address: String::new(), zone, weight: self.share(), stands_in: Default::default() }
    }
}

/// The members after a list of actions.
pub(super) struct ActionOutcome {
    pub parties: Vec<Party>,
    /// Maps each replaced store to its replacement.
    pub swaps: BTreeMap<StoreId, StoreId>,
    pub refusals: Vec<Refusal>,
}

/// Applies the actions in order. A refused action has no effect unless the refusal can be forced.
pub(super) fn apply(parties: &[Party], actions: &[Action]) -> ActionOutcome {
    let mut applied = ActionOutcome { parties: parties.to_vec(), swaps: BTreeMap::new(), refusals: vec![] };
    for action in actions {
        if let Err(refusal) = applied.apply(action) {
            applied.refusals.push(refusal);
        }
    }
    applied.inherit(actions);
    for party in &applied.parties {
        let joins = |action: &Action| matches!(action, Action::Join { node } | Action::Replace { by: node, .. } if *node == party.node);
        if party.standing == Standing::Owner && party.weight == 0 && actions.iter().any(joins) {
            applied.refusals.push(Refusal::Weightless { node: party.node });
        }
    }
    applied
}

/// Returns a refusal that holds regardless of other staged actions and of which nodes are live.
pub fn senseless(parties: &[Party], action: &Action) -> Option<Refusal> {
    let lasts = |refusal: &Refusal| {
        matches!(refusal, Refusal::Unknown { .. } | Refusal::NotAGuest { .. } | Refusal::NothingToReplace { .. })
    };
    apply(parties, std::slice::from_ref(action)).refusals.into_iter().find(lasts)
}

impl ActionOutcome {
    fn apply(&mut self, action: &Action) -> Result<(), Refusal> {
        match action {
            Action::Join { node } => {
                let party = self.guest(*node)?;
                party.standing = Standing::Owner;
                if party.is_live { Ok(()) } else { Err(Refusal::Down { node: *node }) }
            }
            Action::Leave { node } => {
                let party = self.member(*node)?;
                party.standing = Standing::Leaving;
                if party.is_live { Ok(()) } else { Err(Refusal::Down { node: *node }) }
            }
            Action::Remove { node } => self.remove(*node),
            Action::Replace { node, by } => self.replace(*node, *by),
            Action::Set { node, weight, zone } => {
                let party = self.member(*node)?;
                party.weight = weight.unwrap_or(party.weight);
                party.zone = zone.clone().unwrap_or_else(|| party.zone.clone());
                Ok(())
            }
            Action::Replication(_) => Ok(()),
        }
    }

    fn remove(&mut self, node: NodeId) -> Result<(), Refusal> {
        let mut of_node = self.parties.iter_mut().filter(|party| party.node == node).peekable();
        if of_node.peek().is_none() {
            return Err(Refusal::Unknown { node });
        }
        let mut is_live = false;
        for party in of_node {
            party.standing = Standing::Removed;
            is_live |= party.is_live;
        }
        if is_live { Err(Refusal::Alive { node }) } else { Ok(()) }
    }

    fn replace(&mut self, node: NodeId, by: NodeId) -> Result<(), Refusal> {
        let Party { standing, store: old, is_live: old_lives, .. } = *self.member(node)?;
        if standing != Standing::Owner {
            return Err(Refusal::NothingToReplace { node });
        }
        let new = self.guest(by)?;
        new.standing = Standing::Owner;
        let (new, new_lives) = (new.store, new.is_live);
        self.member(node)?.standing = if old_lives { Standing::Leaving } else { Standing::Removed };
        self.swaps.insert(old, new);
        if new_lives { Ok(()) } else { Err(Refusal::Down { node: by }) }
    }

    /// Gives each replacement the zone and weight of the member that it replaces, unless it has its own.
    fn inherit(&mut self, actions: &[Action]) {
        for (old, new) in &self.swaps {
            let Some(old) = self.parties.iter().find(|party| party.store == *old).cloned() else { continue };
            let Some(new) = self.parties.iter_mut().find(|party| party.store == *new) else { continue };
            let staged = actions.iter().find_map(|action| match action {
                Action::Set { node, weight, zone } if *node == new.node => Some((weight.is_some(), zone.is_some())),
                _ => None,
            });
            let (sets_weight, sets_zone) = staged.unwrap_or_default();
            if !sets_weight && new.weight == WEIGHT_UNSET && old.weight > 0 {
                new.weight = old.weight;
            }
            if !sets_zone && new.zone == ZONE_UNSET {
                new.zone = old.zone;
            }
        }
    }

    /// The node's current store.
    fn member(&mut self, node: NodeId) -> Result<&mut Party, Refusal> {
        let served = |party: &&mut Party| party.node == node && party.standing != Standing::Replaced;
        self.parties.iter_mut().find(served).ok_or(Refusal::Unknown { node })
    }

    fn guest(&mut self, node: NodeId) -> Result<&mut Party, Refusal> {
        let member = self.member(node)?;
        if member.standing == Standing::Guest { Ok(member) } else { Err(Refusal::NotAGuest { node }) }
    }
}
