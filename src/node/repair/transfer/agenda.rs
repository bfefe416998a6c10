//! Derives the partitions to copy and to drain from the ring and node liveness.

use std::collections::{BTreeMap, BTreeSet};

use kv_core::id::{Epoch, Partition, StoreId};
use kv_core::mutant;
use kv_core::ring::{Ring, Slice, StandIn};
use kv_core::transfer::{Condition, Sources, TransferId, arrival_place, has_arrived, sources};

use super::presence::Presence;

const NO_SOURCE: &str = "no primary is left to copy from; `kv-cli cluster status` names the next step";

/// A partition with the epoch of its last ownership change.
pub type Aged = (Partition, Epoch);

/// A store's rebalancing work.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Agenda {
    /// Partitions for which this store is becoming a primary.
    pub arriving: BTreeMap<Aged, Arrival>,
    /// Partitions in which this store has data without being a primary.
    pub draining: BTreeMap<Aged, Delivery>,
}

/// The destination of a drain.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Delivery {
    /// The partition's primaries.
    pub slice: Slice,
    /// Primaries whose data is permanently lost.
    pub lost: BTreeSet<StoreId>,
    /// A down primary that this store skips because it is leaving. The other primaries notify it later.
    pub down: BTreeSet<StoreId>,
}

impl Delivery {
    /// The primaries that the drain skips.
    pub fn without(&self) -> BTreeSet<StoreId> {
        &self.lost | &self.down
    }
}

/// A partition for which this store is becoming a primary.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Arrival {
    /// This store's future position in the preference list.
    pub place: usize,
    /// The current primaries, including the one being replaced.
    pub owners: Vec<StoreId>,
    pub state: ArrivalState,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ArrivalState {
    /// These transfers are needed next.
    From(Vec<TransferId>),
    /// Blocked, for this reason.
    Waits(String),
    Complete,
}

/// The inputs of an agenda other than the ring.
pub struct AgendaInputs<'a> {
    pub own: StoreId,
    /// `None` until the coordination service has responded.
    pub presence: Option<&'a Presence>,
    /// The sources whose transfers are complete.
    pub done: &'a BTreeMap<Aged, BTreeSet<StoreId>>,
    /// Arrivals that have started, which implies that all live nodes had acknowledged their epoch.
    pub begun: &'a BTreeSet<Aged>,
    /// Partitions in which the sweep found keys.
    pub found: &'a BTreeSet<Partition>,
}

impl Agenda {
    /// `partial` are the transfers that have copied all that their source can read, which is not all that it had.
    /// `replica_counts` are the values of `n` that ordinary buckets set.
    pub fn of(
        ring: &Ring,
        inputs: &AgendaInputs,
        partial: &BTreeSet<TransferId>,
        replica_counts: &BTreeSet<u8>,
    ) -> Agenda {
        let mut agenda = Agenda::default();
        let number = ring.members().iter().position(|member| member.store == inputs.own);
        for (i, numbered) in ring.slices().iter().enumerate() {
            let partition = Partition(i as u16);
            let is_named = number.is_some_and(|number| {
                let named = numbered.others().iter().chain(&numbered.draining);
                named.into_iter().any(|&other| other as usize == number)
            });
            if !is_named && !inputs.found.contains(&partition) {
                continue;
            }
            let slice = ring.slice(partition);
            let aged = (partition, slice.since);
            if let Some(place) = arrival_place(&slice, inputs.own) {
                let lowest_n = replica_counts.iter().map(|n| usize::from(*n)).find(|n| place < *n);
                let fewest = lowest_n.and_then(|n| slice.owners.get(..n));
                let obstacle = fewest.and_then(|fewest| inputs.lacks_whole_copy(ring, aged, fewest, partial));
                let state =
                    obstacle.map_or_else(|| inputs.state(ring, aged, &slice, place, partial), ArrivalState::Waits);
                agenda.arriving.insert(aged, Arrival { place, owners: slice.owners, state });
            } else if !slice.owners.contains(&inputs.own) && !slice.others().contains(&inputs.own) {
                let owners = || slice.owners.iter().chain(slice.others()).copied();
                let lost: BTreeSet<StoreId> = owners().filter(|&owner| inputs.is_lost(owner)).collect();
                let leaves = ring.stands_in(inputs.own) != StandIn::InTurn;
                let down: BTreeSet<StoreId> = owners().filter(|&owner| leaves && inputs.is_down(owner)).collect();
                // Skipping more than one primary would leave too few copies.
                let down = if lost.len() + down.len() > 1 { BTreeSet::new() } else { down };
                agenda.draining.insert(aged, Delivery { slice, lost, down });
            }
        }
        agenda
    }

    /// The arrivals that are complete.
    pub fn arrived(&self) -> impl Iterator<Item = Aged> {
        self.arriving.iter().filter(|(_, arrival)| arrival.state == ArrivalState::Complete).map(|(aged, _)| *aged)
    }

    /// The transfers that can run now.
    pub fn transfers(&self) -> impl Iterator<Item = (TransferId, &Arrival)> {
        self.arriving.values().flat_map(|arrival| {
            let ids: &[TransferId] = if let ArrivalState::From(ids) = &arrival.state { ids } else { &[] };
            ids.iter().map(move |id| (*id, arrival))
        })
    }
}

impl AgendaInputs<'_> {
    fn is_lost(&self, store: StoreId) -> bool {
        self.presence.is_some_and(|presence| presence.is_lost(store))
    }

    fn is_down(&self, store: StoreId) -> bool {
        self.presence.is_some_and(|presence| !presence.is_lost(store) && !presence.is_live(store))
    }

    /// Says why to wait if none of `owners`, the primaries of a bucket with a lower `n`, can provide all its keys. The
    /// other primaries cannot make up for them.
    fn lacks_whole_copy(
        &self,
        ring: &Ring,
        aged: Aged,
        owners: &[StoreId],
        partial: &BTreeSet<TransferId>,
    ) -> Option<String> {
        let (partition, since) = aged;
        let presence = self.presence?;
        let mut reason = None;
        for &source in owners {
            let is_partial = partial.contains(&TransferId { partition, since, source });
            match presence.condition(source, partition) {
                _ if self.done.get(&aged).is_some_and(|done| done.contains(&source)) => return None,
                Condition::Lost => {}
                // An accepted loss may concern only the store's other partitions.
                Condition::Good if !is_partial => return None,
                _ if presence.is_loss_accepted(source) => {}
                _ if is_partial => reason = Some(unreadable_range(ring, source)),
                Condition::NeedsSync => reason = Some(format!("node {} needs repair", ring.node_of(source))),
                Condition::Good | Condition::Down => return None,
            }
        }
        reason
    }

    fn state(
        &self,
        ring: &Ring,
        aged: Aged,
        slice: &Slice,
        place: usize,
        partial: &BTreeSet<TransferId>,
    ) -> ArrivalState {
        let (partition, since) = aged;
        let none = BTreeSet::new();
        let done = self.done.get(&aged).unwrap_or(&none);
        // Like a lost store, such a source has nothing more to send, and all other primaries must make up for it.
        let is_partial = |source| partial.contains(&TransferId { partition, since, source });
        if has_arrived(slice, self.own, place, done, |store| self.is_lost(store) || is_partial(store)) {
            return ArrivalState::Complete;
        }
        let Some(presence) = self.presence else {
            return ArrivalState::Waits("the coordination service has not responded yet".into());
        };
        let node = |store: StoreId| format!("node {}", ring.node_of(store));
        if !self.begun.contains(&aged) && !mutant!(SwitchBeforeAcknowledged) {
            let lagging: Vec<String> = presence.lagging(since).map(node).collect();
            if !lagging.is_empty() {
                return ArrivalState::Waits(format!("{} must acknowledge ring {since} first", lagging.join(", ")));
            }
        }
        if presence.is_partition_lost(partition) {
            return ArrivalState::Waits(NO_SOURCE.into());
        }
        let is_accepted = |owner: &StoreId| presence.is_loss_accepted(*owner) && !mutant!(IgnoreAcceptedLoss);
        let condition = |store| if is_partial(store) { Condition::Lost } else { presence.condition(store, partition) };
        match sources(slice, self.own, place, condition) {
            Sources::From(sources) if sources.iter().all(|source| done.contains(source)) => ArrivalState::Complete,
            Sources::From(mut sources) => {
                // One source at a time, so that all but the first send only what differs. Each is the first for some.
                let first = usize::from(partition.0) % sources.len();
                sources.rotate_left(first);
                let missing = sources.into_iter().filter(|source| !done.contains(source)).take(1);
                ArrivalState::From(missing.map(|source| TransferId { partition, since, source }).collect())
            }
            Sources::Waiting(unfit) => {
                let unfit = unfit.into_iter().map(|(store, condition)| match condition {
                    Condition::NeedsSync => format!("{} needs repair", node(store)),
                    Condition::Good | Condition::Down | Condition::Lost => format!("{} is down", node(store)),
                });
                ArrivalState::Waits(unfit.collect::<Vec<_>>().join(", "))
            }
            Sources::Nobody if slice.owners.iter().all(is_accepted) => ArrivalState::Complete,
            Sources::Nobody => match slice.owners.iter().find(|owner| is_partial(**owner) && !self.is_lost(**owner)) {
                Some(damaged) => ArrivalState::Waits(unreadable_range(ring, *damaged)),
                None if slice.owners.iter().copied().any(is_partial) => ArrivalState::Complete,
                None => ArrivalState::Waits(NO_SOURCE.into()),
            },
        }
    }
}

fn unreadable_range(ring: &Ring, source: StoreId) -> String {
    format!(
        "node {} cannot read a key range, and no primary has a whole copy; run `kv-cli cluster turn-back`, or continue \
         with what is readable by `kv-cli cluster commit --accept-loss`",
        ring.node_of(source)
    )
}

#[cfg(test)]
mod tests {
    use kv_core::ring::Motion;

    use super::*;
    use crate::fixture::member;

    const SINCE: Epoch = Epoch { generation: 0, counter: 5 };

    fn ring(slices: &[Slice<u16>]) -> Ring {
        Ring::of(SINCE, 3, (0..5).map(member).collect(), slices).expect("a ring")
    }

    fn slices() -> Vec<Slice<u16>> {
        let aged = |slice| Slice { since: SINCE, ..slice };
        let rest = Slice::at_rest(vec![0, 1, 2]);
        let pending = aged(Slice { motion: Some(Motion::Pending(vec![0, 4, 2])), ..rest.clone() });
        let draining = aged(Slice { draining: vec![4], ..rest.clone() });
        vec![rest.clone(), pending, draining, rest]
    }

    fn agenda(presence: Option<&Presence>, done: &[u128], begun: bool, found: &[u16]) -> Agenda {
        let aged = (Partition(1), SINCE);
        let done = BTreeMap::from([(aged, done.iter().copied().map(StoreId).collect())]);
        let begun = begun.then_some(aged).into_iter().collect();
        let found = found.iter().copied().map(Partition).collect();
        Agenda::of(
            &ring(&slices()),
            &AgendaInputs { own: StoreId(4), presence, done: &done, begun: &begun, found: &found },
            &[].into(),
            &[].into(),
        )
    }

    fn presence(live: &[(u128, u64)]) -> Presence {
        live.iter().map(|(store, counter)| (StoreId(*store), Some(Epoch { counter: *counter, ..SINCE }))).collect()
    }

    fn state(agenda: &Agenda) -> &ArrivalState {
        &agenda.arriving[&(Partition(1), SINCE)].state
    }

    #[test]
    fn all_live_nodes_must_acknowledge_the_ring() {
        let waits = |presence| match state(&agenda(presence, &[], false, &[])) {
            ArrivalState::Waits(reason) => reason.clone(),
            other => panic!("{other:?}"),
        };
        assert_eq!(waits(None), "the coordination service has not responded yet");
        let lagging = presence(&[(0, 5), (1, 4), (3, 3), (4, 5)]);
        assert_eq!(waits(Some(&lagging)), "node 1, node 3 must acknowledge ring 0.5 first");
    }

    #[test]
    fn the_source_is_the_predecessor_or_all_other_primaries() {
        let id = |source| TransferId { partition: Partition(1), since: SINCE, source: StoreId(source) };
        let all = presence(&[(0, 5), (1, 5), (2, 6), (4, 5)]);
        assert_eq!(*state(&agenda(Some(&all), &[], false, &[])), ArrivalState::From(vec![id(1)]));
        let without = presence(&[(0, 5), (2, 6), (4, 5)]);
        assert_eq!(*state(&agenda(Some(&without), &[], false, &[])), ArrivalState::From(vec![id(2)]));
        assert_eq!(*state(&agenda(Some(&without), &[2], true, &[])), ArrivalState::From(vec![id(0)]));
        let two_down = presence(&[(0, 5), (4, 5)]);
        let reason = ArrivalState::Waits("node 1 is down, node 2 is down".into());
        assert_eq!(*state(&agenda(Some(&two_down), &[], false, &[])), reason);
    }

    #[test]
    fn other_primaries_do_not_make_up_for_the_only_copy_of_a_bucket() {
        let moving = Slice { motion: Some(Motion::Pending(vec![4, 1, 2])), ..slices()[1].clone() };
        let ring = ring(&[slices()[0].clone(), moving]);
        let all = presence(&[(0, 5), (1, 5), (2, 5), (4, 5)]);
        let done = &BTreeMap::from([((Partition(1), SINCE), [1, 2].map(StoreId).into())]);
        let inputs = AgendaInputs { own: StoreId(4), presence: Some(&all), done, begun: &[].into(), found: &[].into() };
        let partial = [TransferId { partition: Partition(1), since: SINCE, source: StoreId(0) }].into();
        assert_eq!(*state(&Agenda::of(&ring, &inputs, &partial, &[2].into())), ArrivalState::Complete);
        let waits = ArrivalState::Waits(unreadable_range(&ring, StoreId(0)));
        assert_eq!(*state(&Agenda::of(&ring, &inputs, &partial, &[1].into())), waits);
    }

    #[test]
    fn a_bucket_with_one_replica_does_not_hide_a_bucket_with_two() {
        let moving = Slice { motion: Some(Motion::Pending(vec![0, 4, 2])), ..slices()[1].clone() };
        let ring = ring(&[slices()[0].clone(), moving]);
        let all = presence(&[(0, 5), (1, 5), (2, 5), (4, 5)]);
        let done = &BTreeMap::from([((Partition(1), SINCE), [StoreId(2)].into())]);
        let inputs = AgendaInputs { own: StoreId(4), presence: Some(&all), done, begun: &[].into(), found: &[].into() };
        let partial =
            [0, 1].map(|source| TransferId { partition: Partition(1), since: SINCE, source: StoreId(source) });
        let agenda = Agenda::of(&ring, &inputs, &partial.into(), &[1, 2].into());
        assert_eq!(*state(&agenda), ArrivalState::Waits(unreadable_range(&ring, StoreId(1))));
    }

    #[test]
    fn lost_stores_are_not_waited_for() {
        let one_left = presence(&[(0, 5), (4, 5)]).without([StoreId(1), StoreId(2)]);
        let id = TransferId { partition: Partition(1), since: SINCE, source: StoreId(0) };
        assert_eq!(*state(&agenda(Some(&one_left), &[], false, &[])), ArrivalState::From(vec![id]));
        assert_eq!(*state(&agenda(Some(&one_left), &[0], true, &[])), ArrivalState::Complete);
    }

    #[test]
    fn a_started_transfer_ignores_nodes_that_connect_later() {
        let new = presence(&[(0, 5), (1, 5), (2, 5), (3, 2), (4, 5)]);
        assert!(matches!(state(&agenda(Some(&new), &[], true, &[])), ArrivalState::From(_)));
        let agenda = agenda(None, &[1], true, &[]);
        assert_eq!(*state(&agenda), ArrivalState::Complete);
        assert_eq!(agenda.arrived().collect::<Vec<_>>(), [(Partition(1), SINCE)]);
    }

    #[test]
    fn a_drain_skips_lost_primaries() {
        let lost = |presence: Option<&Presence>| {
            agenda(presence, &[], false, &[]).draining[&(Partition(2), SINCE)].lost.clone()
        };
        assert!(lost(None).is_empty());
        let without = presence(&[(0, 5), (1, 5), (4, 5)]).without([StoreId(2), StoreId(3)]);
        assert_eq!(lost(Some(&without)), BTreeSet::from([StoreId(2)]));
    }

    #[test]
    fn a_leaving_store_skips_one_down_primary() {
        let down = |stands_in, live: &[(u128, u64)]| {
            let mut members = ring(&slices()).members().to_vec();
            members[4].stands_in = stands_in;
            let ring = Ring::of(SINCE, 3, members, &slices()).expect("a ring");
            let (presence, none) = (presence(live), BTreeSet::new());
            let (done, begun, found) = (&BTreeMap::new(), &BTreeSet::new(), &none);
            let inputs = AgendaInputs { own: StoreId(4), presence: Some(&presence), done, begun, found };
            Agenda::of(&ring, &inputs, &[].into(), &[].into()).draining[&(Partition(2), SINCE)].down.clone()
        };
        let one_down = [(0, 5), (2, 5), (4, 5)];
        assert_eq!(down(StandIn::Last, &one_down), BTreeSet::from([StoreId(1)]));
        assert!(down(StandIn::InTurn, &one_down).is_empty(), "it can wait");
        assert!(down(StandIn::Last, &one_down[..1]).is_empty(), "two are too many");
    }

    #[test]
    fn listed_and_swept_partitions_are_drained() {
        let keys = |found| agenda(None, &[], false, found).draining.keys().map(|(p, _)| p.0).collect::<Vec<_>>();
        assert_eq!(keys(&[]), [2]);
        assert_eq!(keys(&[0, 1]), [0, 2], "it arrives in 1");
    }
}
