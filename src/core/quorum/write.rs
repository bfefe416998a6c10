//! The coordinator's state machine for one quorum write.
//!
//! Each primary has a *share*: one copy of the write that some node must store for it. In a sloppy write, the share of
//! a primary that is down or fails passes to the next live fallback, at most one share per fallback. The coordinator's
//! own replica first *mints* the write, which assigns its dot; the object then goes to all other holders at once. A
//! persisted share counts towards W, and towards PW if its holder is the primary and has a lease. The client is
//! answered at W and PW. The remaining shares are still collected and passed on.
//!
//! During a rebalance a key has two sets of primaries: the one that serves reads, and the other one. The write needs W
//! and PW in both, so that later reads see it whichever set they use. A primary in both sets has one share that counts
//! in each, also when a fallback holds it. If the replication factor changes, each set has its own sizes.
//!
//! If the ring changes in flight, [`WriteMachine::rebase`] reassigns the shares and keeps the dot.

use std::sync::Arc;

use super::Shortfall;
use super::size::{QuorumSizes, named};
use super::tally::{Tally, Verdict};
use crate::id::StoreId;
use crate::mutant;
use crate::request::{Options, ReplicaChoice};
use crate::ring::Route;

/// What the coordinator does next. A `hint` is the primary for which the receiving store is a fallback.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WriteAction {
    /// Mint the write on the local replica and store it there.
    Mint {
        hint: Option<StoreId>,
    },
    /// Send the merged object.
    Send {
        to: StoreId,
        hint: Option<StoreId>,
    },
    Answer(Result<(), Shortfall>),
}

/// The primaries that serve reads, or the other set during a rebalance.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Set {
    Owners,
    Others,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Waiting,
    Stored { leased: bool },
    Failed,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Share {
    owner: StoreId,
    holder: StoreId,
    state: State,
}

impl Share {
    fn hint(&self) -> Option<StoreId> {
        (self.holder != self.owner).then_some(self.owner)
    }

    fn is_stored(&self) -> bool {
        matches!(self.state, State::Stored { .. })
    }

    fn send(&self) -> WriteAction {
        WriteAction::Send { to: self.holder, hint: self.hint() }
    }
}

/// Whether the coordinator can currently reach a store.
pub type Live<'a> = &'a dyn Fn(StoreId) -> bool;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WriteMachine {
    sizes: QuorumSizes,
    /// The length of the list of primaries that `sizes` are for.
    listed: usize,
    n_max: u8,
    route: Arc<Route>,
    coordinator: StoreId,
    shares: Vec<Share>,
    /// The position in the route's fallbacks at which the next search starts.
    next_fallback: usize,
    minted: bool,
    answered: bool,
    /// Whether a write that has its quorum through fallbacks still waits for a majority of primaries, while it can get
    /// one. A read of primaries could otherwise miss it.
    pub prefers_primaries: bool,
}

impl WriteMachine {
    /// Plans a write along `route`. `coordinator` is a primary or, in a sloppy write with no reachable primary, a
    /// fallback. Fails without sending anything if too few nodes are `live`.
    ///
    /// A set of another size gets resized quorums, for up to `n_max` primaries.
    pub fn start(
        n_max: u8,
        sizes: QuorumSizes,
        route: Arc<Route>,
        coordinator: StoreId,
        live: Live,
    ) -> Result<(WriteMachine, Vec<WriteAction>), Shortfall> {
        let listed = route.owners.len();
        let shares = shares(&route, n_max);
        let mut machine = WriteMachine {
            sizes,
            listed,
            n_max,
            route,
            coordinator,
            shares,
            next_fallback: 0,
            minted: false,
            answered: false,
            prefers_primaries: false,
        };
        machine.take_a_share(live);
        for i in 0..machine.shares.len() {
            let holder = machine.shares[i].holder;
            if holder != coordinator && !live(holder) {
                machine.pass_on(i, live);
            }
        }
        let own = machine.shares.iter().find(|s| s.holder == coordinator && s.state == State::Waiting);
        match own.map(Share::hint).filter(|_| machine.verdict() != Verdict::Lost) {
            Some(hint) => Ok((machine, vec![WriteAction::Mint { hint }])),
            None => Err(Shortfall { applied: false, ..machine.shortfall(false) }),
        }
    }

    /// Continues along a newer route with the same dot. Copies on the new primaries or their fallbacks still count, and
    /// the other holders are sent the object again. The caller must discard replies to earlier sends.
    pub fn rebase(&mut self, route: Arc<Route>, live: Live) -> Vec<WriteAction> {
        let n = self.n_max;
        let before = std::mem::replace(&mut self.shares, shares(&route, n));
        (self.route, self.next_fallback) = (route, 0);
        for share in &mut self.shares {
            let owner = share.owner;
            let stands_in = |s: &&Share| s.owner == owner && !self.route.is_owner(s.holder, n);
            let is_able = |s: &&Share| s.state == State::Waiting && (s.holder == self.coordinator || live(s.holder));
            let own = before.iter().find(|s| s.holder == owner && s.is_stored());
            if let Some(stored) = own.or(before.iter().filter(|s| s.is_stored()).find(stands_in)) {
                (share.holder, share.state) = (stored.holder, stored.state);
            } else if owner != self.coordinator && !live(owner) {
                share.holder = before.iter().filter(is_able).find(stands_in).map_or(owner, |s| s.holder);
            }
        }
        for i in 0..self.shares.len() {
            let Share { holder, state, .. } = self.shares[i];
            if state == State::Waiting && holder != self.coordinator && !live(holder) {
                self.pass_on(i, live);
            }
        }
        let waiting = self.shares.iter().filter(|s| s.state == State::Waiting);
        let mut actions: Vec<WriteAction> = waiting.map(Share::send).collect();
        actions.append(&mut self.settle());
        actions
    }

    /// A coordinating fallback takes the share of the first primary that is down, or of the last one if all are up.
    fn take_a_share(&mut self, live: Live) {
        if !self.sizes.sloppy || self.route.is_owner(self.coordinator, self.n_max) {
            return;
        }
        let last = self.shares.len().saturating_sub(1);
        let place = self.shares.iter().position(|s| !live(s.owner)).unwrap_or(last);
        if let Some(share) = self.shares.get_mut(place) {
            share.holder = self.coordinator;
        }
    }

    /// The local replica has minted the write. Sends it to the other holders.
    pub fn on_minted(&mut self) -> Vec<WriteAction> {
        self.minted = true;
        let others = self.shares.iter().filter(|s| s.state == State::Waiting && s.holder != self.coordinator);
        others.map(Share::send).collect()
    }

    /// `holder` has persisted the object; `leased` if it held a lease when it replied.
    pub fn on_stored(&mut self, holder: StoreId, leased: bool) -> Vec<WriteAction> {
        match self.waiting(holder) {
            Some(i) => self.shares[i].state = State::Stored { leased },
            None => return vec![],
        }
        self.settle()
    }

    /// `holder` is down or failed to store the object. If minting fails, the caller must end the write instead.
    pub fn on_failed(&mut self, holder: StoreId, live: Live) -> Vec<WriteAction> {
        let Some(i) = self.waiting(holder) else { return vec![] };
        self.pass_on(i, live);
        let mut actions = vec![];
        let share = &self.shares[i];
        if self.minted && share.state == State::Waiting {
            actions.push(share.send());
        }
        actions.append(&mut self.settle());
        actions
    }

    pub fn on_deadline(&mut self) -> Vec<WriteAction> {
        if std::mem::replace(&mut self.answered, true) {
            return vec![];
        }
        vec![WriteAction::Answer(if self.verdict() == Verdict::Met { Ok(()) } else { Err(self.shortfall(true)) })]
    }

    /// Retracts a failure that the caller has withheld from the client. The write continues with
    /// [`WriteMachine::rebase`] or ends at its deadline.
    pub fn take_back(&mut self) {
        self.answered = false;
    }

    /// Whether the client is answered and no reply is outstanding.
    pub fn is_done(&self) -> bool {
        self.answered && self.shares.iter().all(|s| s.state != State::Waiting)
    }

    /// Whether the write has a dot. From then on it may take effect even if the client gets an error.
    pub fn is_minted(&self) -> bool {
        self.minted
    }

    /// Whether PW is above zero.
    pub fn is_strict(&self) -> bool {
        self.sizes.is_strict()
    }

    /// The sizes for the primaries that serve reads.
    pub fn sizes(&self) -> QuorumSizes {
        self.sizes_of(Set::Owners)
    }

    /// Options that give another write the same quorums, even if the replication factor changes before it starts.
    pub fn options(&self) -> Options {
        let QuorumSizes { n, needed, primaries, sloppy } = self.sizes();
        let (w, pw) = (Some(named(needed, n)), Some(named(primaries, n)));
        let replicas = if n == self.n_max { ReplicaChoice::First(n) } else { ReplicaChoice::Bucket };
        Options { replicas, w, pw, sloppy: Some(sloppy), ..Options::default() }
    }

    fn sizes_of(&self, set: Set) -> QuorumSizes {
        let list = match set {
            Set::Owners => &self.route.owners,
            Set::Others => &self.route.others,
        };
        self.sizes.for_list(self.listed, list.len(), self.n_max)
    }

    /// The stores that have persisted the write.
    pub fn holders(&self) -> impl Iterator<Item = StoreId> {
        self.shares.iter().filter(|s| s.is_stored()).map(|s| s.holder)
    }

    /// Passes share `i` to the next live fallback that has none, or marks it as failed.
    fn pass_on(&mut self, i: usize, live: Live) {
        let is_free = |store: StoreId| store != self.coordinator && self.shares.iter().all(|s| s.holder != store);
        let mut rest = self.route.fallbacks(self.n_max).enumerate().skip(self.next_fallback);
        match rest.find(|&(_, store)| self.sizes.sloppy && is_free(store) && live(store)) {
            Some((at, holder)) => (self.shares[i].holder, self.next_fallback) = (holder, at + 1),
            None => self.shares[i].state = State::Failed,
        }
    }

    fn waiting(&self, holder: StoreId) -> Option<usize> {
        self.shares.iter().position(|s| s.holder == holder && s.state == State::Waiting)
    }

    fn settle(&mut self) -> Vec<WriteAction> {
        if self.answered {
            return vec![];
        }
        let result = match self.verdict() {
            Verdict::Met if self.awaits_primaries() => return vec![],
            Verdict::Met => Ok(()),
            Verdict::Lost => Err(self.shortfall(false)),
            Verdict::Open => return vec![],
        };
        self.answered = true;
        vec![WriteAction::Answer(result)]
    }

    fn awaits_primaries(&self) -> bool {
        if !self.prefers_primaries || self.shares.iter().all(|share| share.hint().is_none()) {
            return false;
        }
        self.sets().any(|set| {
            let half = usize::from(self.sizes_of(set).n / 2);
            let primaries = || self.shares_of(set).filter(|s| s.hint().is_none() && s.state != State::Failed);
            primaries().count() > half && primaries().filter(|s| s.is_stored()).count() <= half
        })
    }

    /// The sets that need a quorum.
    fn sets(&self) -> impl Iterator<Item = Set> {
        let in_motion = !self.route.others.is_empty();
        let owners = (!in_motion || !mutant!(WriteQuorumInNewSetOnly)).then_some(Set::Owners);
        owners.into_iter().chain(in_motion.then_some(Set::Others))
    }

    fn shares_of(&self, set: Set) -> impl Iterator<Item = &Share> {
        let members = match set {
            Set::Owners => self.route.owners(self.n_max),
            Set::Others => self.route.others(self.n_max),
        };
        let is_only_set = self.route.others.is_empty();
        self.shares.iter().filter(move |s| is_only_set || members.contains(&s.owner))
    }

    /// The stored shares of a set, and the verdict with those that are outstanding.
    fn tally(&self, set: Set) -> (Tally, Verdict) {
        let sizes = self.sizes_of(set);
        let (mut tally, mut open, mut primaries_open) = (Tally::new(sizes.needed, sizes.primaries), 0, 0);
        for share in self.shares_of(set) {
            let is_primary = share.holder == share.owner;
            match share.state {
                State::Stored { leased } => tally.count(leased && is_primary),
                State::Waiting => (open, primaries_open) = (open + 1, primaries_open + u8::from(is_primary)),
                State::Failed => {}
            }
        }
        (tally, tally.verdict(open, primaries_open))
    }

    fn verdict_of(&self, set: Set) -> Verdict {
        self.tally(set).1
    }

    fn verdict(&self) -> Verdict {
        self.sets().fold(Verdict::Met, |all, set| match (all, self.verdict_of(set)) {
            (Verdict::Lost, _) | (_, Verdict::Met) => all,
            (_, worse) => worse,
        })
    }

    /// The shortfall of the set that missed its quorum.
    fn shortfall(&self, timed_out: bool) -> Shortfall {
        let is_short = |&set: &Set| self.verdict_of(set) != Verdict::Met;
        let is_lost = |&set: &Set| self.verdict_of(set) == Verdict::Lost;
        let set = self.sets().find(is_lost).or(self.sets().find(is_short)).unwrap_or(Set::Owners);
        let (tally, _) = self.tally(set);
        let missing = self.shares_of(set).filter(|s| !s.is_stored() || s.hint().is_some());
        let without_lease = |s: &&Share| s.state == State::Stored { leased: false } && s.hint().is_none();
        let unleased = self.shares_of(set).filter(|_| self.is_strict()).filter(without_lease);
        Shortfall {
            needed: tally.needed,
            got: tally.got,
            primaries_needed: tally.primaries_needed,
            primaries_got: tally.primaries_got,
            missing: missing
                .filter(|s| timed_out || s.state == State::Failed || s.hint().is_some())
                .map(|s| s.owner)
                .collect(),
            unleased: unleased.map(|s| s.owner).collect(),
            // The mint request cannot be cancelled, even if its reply has not arrived yet.
            applied: true,
            timed_out,
        }
    }
}

/// One waiting share for each of the first `n` primaries of either set.
fn shares(route: &Route, n: u8) -> Vec<Share> {
    let (owners, others) = (route.owners(n), route.others(n));
    let new = others.iter().filter(|store| !owners.contains(store));
    let share = |&s| Share { owner: s, holder: s, state: State::Waiting };
    let mut shares = Vec::from_iter(owners.iter().map(share));
    shares.extend(new.map(share));
    shares
}

#[cfg(test)]
#[path = "write_tests.rs"]
mod tests;
