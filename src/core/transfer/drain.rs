//! The state machine that hands a partition's data to its primaries and then drops the local copy.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::checkpoint::Checkpoint;
use super::work::{Ask, KeyLookup, Objects, Versions, Whom, Work, WorkAnswer, WorkStep, left_of, page_of};
use crate::id::{Partition, StoreId};
use crate::key::Key;
use crate::merkle::{Leaves, leaf_count};
use crate::mutant;
use crate::ring::Slice;
use crate::version::Clock;

/// The approximate number of keys per pass, which bounds a drain's memory. A larger partition takes several passes,
/// each over a range of keys.
const KEYS_AT_ONCE: usize = if cfg!(test) { 16 } else { 1 << 13 };
/// Keys dropped per step.
const DROPS_MAX: usize = 128;

/// The progress counters of a drain.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Drained {
    /// Keys present at the start.
    pub keys: u64,
    /// Keys dropped because every primary has or supersedes them.
    pub dropped: u64,
    /// Objects sent to a primary that lacked them.
    pub sent: u64,
    pub sent_bytes: u64,
    /// Keys kept because they have a hint.
    pub hinted: u64,
    /// Keys kept because they changed meanwhile, or this store became a primary for them.
    pub changed: u64,
    /// Keys kept because all their primaries are lost and not yet replaced.
    pub orphaned: u64,
    /// Keys kept because they are unreadable. A drain never deletes an unreadable record.
    pub unreadable: u64,
}

impl Drained {
    /// Whether nothing remains that a primary could still need.
    pub fn is_empty(&self) -> bool {
        self.hinted == 0 && self.changed == 0 && self.orphaned == 0
    }
}

/// The drain of one partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Drain {
    partition: Partition,
    owners: Vec<Owner>,
    drained: Drained,
    /// The current pass covers the keys after the first of these, up to the second. `None` is the partition's edge.
    range: (Option<Bytes>, Option<Bytes>),
    /// The keys in that range. `sums` covers exactly these.
    held: BTreeMap<Bytes, Clock>,
    sums: Leaves,
    /// The unreadable keys in that range of which no primary has shown a readable version yet.
    unconfirmed: BTreeSet<Bytes>,
    /// How many of those the earlier passes have left.
    unreplicated: u64,
    stage: Stage,
}

/// A primary that must have a version before it is dropped.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Owner {
    store: StoreId,
    /// Its position in the preference list; the earlier one if it has two during a rebalance.
    place: usize,
    /// The drain skips it: either its data is lost and its replacement copies from the others, or it is down while this
    /// store leaves.
    is_lost: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Stage {
    Look,
    /// List the local keys after this one.
    List(Option<Bytes>),
    /// Compare the listing with the primary at this index.
    Owner(usize, Exchange),
    /// Drop the versions that all primaries have.
    Drop,
    Done,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Exchange {
    Leaves,
    /// Fetch the primary's versions in the differing `leaves`. `lacking` shrinks as they match.
    Clocks {
        leaves: Vec<u32>,
        after: Option<Bytes>,
        lacking: BTreeSet<Bytes>,
    },
    /// Read these keys locally, to send them.
    Read(Vec<Bytes>),
    /// Send these objects, then read the remaining keys.
    Send(Vec<(Key, Bytes)>, Vec<Bytes>),
}

impl Drain {
    /// Drains to the partition's primaries, both old and new during a rebalance. Skips those in `lost`, which have lost
    /// their data or will be notified of missed writes.
    pub fn new(partition: Partition, slice: &Slice, lost: &BTreeSet<StoreId>, partitions: u32) -> Drain {
        Drain {
            partition,
            owners: owners(slice, lost),
            drained: Drained::default(),
            range: (None, None),
            held: BTreeMap::new(),
            sums: Leaves::new(leaf_count(partitions)),
            unconfirmed: BTreeSet::new(),
            unreplicated: 0,
            stage: Stage::Look,
        }
    }

    /// Whether the drain has the same set of primaries as `slice` and `lost` describe.
    pub fn goes_to(&self, slice: &Slice, lost: &BTreeSet<StoreId>) -> bool {
        let set = |owners: &[Owner]| owners.iter().copied().collect::<BTreeSet<Owner>>();
        set(&self.owners) == set(&owners(slice, lost))
    }

    pub fn is_dropping(&self) -> bool {
        self.stage == Stage::Drop
    }

    pub fn drained(&self) -> Drained {
        self.drained
    }

    /// The number of unreadable keys of which no primary has a readable version.
    pub fn unreplicated(&self) -> u64 {
        self.unreplicated
    }

    fn begin_again(&mut self) {
        let Drained { keys, dropped, sent, sent_bytes, .. } = self.drained;
        self.drained = Drained { keys, dropped, sent, sent_bytes, ..Drained::default() };
        self.held.clear();
        self.unconfirmed.clear();
        self.unreplicated = 0;
        self.sums = Leaves::new(self.sums.count());
        self.stage = Stage::Look;
    }

    fn leaves(&self) -> Vec<u32> {
        (0..self.sums.count() as u32).collect()
    }

    /// Starts the first pass, given the number of local keys.
    fn looked(&mut self, keys: u64) {
        self.drained.keys = self.drained.keys.max(keys);
        self.stage = if keys == 0 || self.owners.is_empty() { Stage::Done } else { Stage::List(None) };
        self.range = (None, None);
    }

    fn listed(&mut self, page: Versions, lookup: &dyn KeyLookup) {
        for (stored, clock) in page.clocks {
            match clock.filter(|_| Key::from_stored(&stored).is_some()) {
                None => {
                    self.drained.unreadable += 1;
                    self.unconfirmed.insert(stored);
                }
                Some(_) if lookup.is_hinted(&stored) => self.drained.hinted += 1,
                Some(_) if self.is_orphaned(&stored, lookup) => self.drained.orphaned += 1,
                Some(clock) => {
                    self.sums.add(&stored, clock);
                    self.held.insert(stored, clock);
                }
            }
        }
        self.range.1.clone_from(&page.next);
        self.stage = match page.next {
            Some(next) if self.held.len() + self.unconfirmed.len() < KEYS_AT_ONCE => Stage::List(Some(next)),
            _ if mutant!(DropBeforeDrained) => Stage::Drop,
            _ => self.owner(0),
        };
        self.end_of_round();
    }

    /// Whether all of the key's primaries are skipped.
    fn is_orphaned(&self, stored: &Bytes, lookup: &dyn KeyLookup) -> bool {
        let places = Key::from_stored(stored).map_or(0, |(_, key)| lookup.replicas(&key));
        self.owners.iter().all(|owner| owner.is_lost || owner.place >= places)
    }

    /// The stage for the first primary from index `number` on that is not skipped, or `Drop` if there is none or
    /// nothing to compare.
    fn owner(&self, number: usize) -> Stage {
        match (number..self.owners.len()).find(|&number| !self.owners[number].is_lost) {
            Some(number) if !self.held.is_empty() || !self.unconfirmed.is_empty() => {
                Stage::Owner(number, Exchange::Leaves)
            }
            _ => Stage::Drop,
        }
    }

    /// Compares a primary's leaves with the listing. A matching leaf proves that it has those keys.
    fn compared(&mut self, number: usize, theirs: &Leaves, lookup: &dyn KeyLookup) {
        let differing: BTreeSet<u32> = self.sums.differing(theirs).into_iter().collect();
        let place = self.owners[number].place;
        let is_lacking = |stored: &&Bytes| {
            differing.contains(&self.sums.leaf_of(stored))
                && Key::from_stored(stored).is_none_or(|(_, key)| place < lookup.replicas(&key))
        };
        let lacking: BTreeSet<Bytes> = self.held.keys().filter(is_lacking).cloned().collect();
        self.stage = if lacking.is_empty() && self.unconfirmed.is_empty() {
            self.owner(number + 1)
        } else {
            let leaves: BTreeSet<u32> =
                lacking.union(&self.unconfirmed).map(|stored| self.sums.leaf_of(stored)).collect();
            Stage::Owner(
                number,
                Exchange::Clocks { leaves: leaves.into_iter().collect(), after: self.range.0.clone(), lacking },
            )
        };
    }

    fn versions(&mut self, page: Versions, lookup: &dyn KeyLookup) {
        match &mut self.stage {
            Stage::List(_) => self.listed(page, lookup),
            Stage::Owner(number, Exchange::Clocks { after, lacking, .. }) => {
                for (stored, clock) in page.clocks {
                    if clock.is_some() && clock.as_ref() == self.held.get(&stored) {
                        lacking.remove(&stored);
                    }
                    if clock.is_some() {
                        self.unconfirmed.remove(&stored);
                    }
                }
                let last = lacking.last().max(self.unconfirmed.last());
                if page.next.as_ref().zip(last).is_some_and(|(next, last)| next < last) {
                    *after = page.next;
                } else {
                    let (number, lacking) = (*number, lacking.iter().cloned().collect());
                    self.stage = self.send(number, lacking);
                }
            }
            _ => {}
        }
    }

    fn send(&self, number: usize, lacking: Vec<Bytes>) -> Stage {
        if lacking.is_empty() { self.owner(number + 1) } else { Stage::Owner(number, Exchange::Read(lacking)) }
    }

    /// Handles objects read locally. A key that has vanished or become unreadable is not dropped.
    fn objects(&mut self, page: Objects) {
        let Stage::Owner(number, Exchange::Read(keys)) = &self.stage else { return };
        let (number, rest) = (*number, left_of(keys, page.left_over.clone()));
        let there: BTreeSet<&Key> = page.objects.iter().map(|(key, _)| key).collect();
        let left_over: BTreeSet<Bytes> = page.left_over.into_iter().collect();
        for stored in page_of(keys).into_iter().filter(|stored| !left_over.contains(stored)) {
            if !Key::from_stored(&stored).is_some_and(|(_, key)| there.contains(&key)) {
                self.held.remove(&stored);
                self.drained.changed += 1;
            }
        }
        self.stage = if page.objects.is_empty() {
            self.send(number, rest)
        } else {
            Stage::Owner(number, Exchange::Send(page.objects, rest))
        };
    }

    /// The primary has persisted the objects sent.
    fn stored(&mut self) {
        let Stage::Owner(number, Exchange::Send(objects, rest)) = &mut self.stage else { return };
        self.drained.sent += objects.len() as u64;
        self.drained.sent_bytes += objects.iter().map(|(_, object)| object.len() as u64).sum::<u64>();
        let (number, rest) = (*number, std::mem::take(rest));
        self.stage = self.send(number, rest);
    }

    fn drops(&self) -> Vec<(Key, Clock)> {
        let keyed = |(stored, clock): (&Bytes, &Clock)| Key::from_stored(stored).map(|(_, key)| (key, *clock));
        self.held.iter().take(DROPS_MAX).filter_map(keyed).collect()
    }

    fn dropped(&mut self, kept: u64) {
        let some = self.held.len().min(DROPS_MAX);
        let rest = self.held.keys().nth(some).cloned().map(|first| self.held.split_off(&first));
        self.held = rest.unwrap_or_default();
        self.drained.changed += kept;
        self.drained.dropped += (some as u64).saturating_sub(kept);
    }

    /// Starts the next pass once the current one has dropped all its keys.
    fn end_of_round(&mut self) {
        if self.stage != Stage::Drop || !self.held.is_empty() {
            return;
        }
        self.sums = Leaves::new(self.sums.count());
        self.unreplicated += std::mem::take(&mut self.unconfirmed).len() as u64;
        self.range.0 = self.range.1.take();
        self.stage = self.range.0.clone().map_or(Stage::Done, |after| Stage::List(Some(after)));
    }
}

/// The partition's primaries, both old and new during a rebalance.
fn owners(slice: &Slice, lost: &BTreeSet<StoreId>) -> Vec<Owner> {
    let mut owners: Vec<Owner> = vec![];
    for side in [&slice.owners[..], slice.others()] {
        for (place, &store) in side.iter().enumerate() {
            match owners.iter_mut().find(|owner| owner.store == store) {
                Some(owner) => owner.place = owner.place.min(place),
                None => owners.push(Owner { store, place, is_lost: lost.contains(&store) }),
            }
        }
    }
    owners
}

impl Work for Drain {
    fn next(&self) -> WorkStep {
        match &self.stage {
            Stage::Look => WorkStep::Ask(Whom::Own, Ask::Leaves),
            Stage::List(after) => WorkStep::Ask(Whom::Own, Ask::Clocks { leaves: self.leaves(), after: after.clone() }),
            Stage::Owner(number, exchange) => {
                let owner = Whom::Peer(self.owners[*number].store);
                match exchange {
                    Exchange::Leaves => WorkStep::Ask(owner, Ask::Leaves),
                    Exchange::Clocks { leaves, after, .. } => {
                        WorkStep::Ask(owner, Ask::Clocks { leaves: leaves.clone(), after: after.clone() })
                    }
                    Exchange::Read(keys) => WorkStep::Ask(Whom::Own, Ask::Objects { keys: page_of(keys) }),
                    Exchange::Send(objects, _) => WorkStep::Store(owner, objects.clone()),
                }
            }
            Stage::Drop => WorkStep::Drop(self.drops()),
            Stage::Done => WorkStep::Done,
        }
    }

    fn answered(&mut self, answer: WorkAnswer, lookup: &dyn KeyLookup) -> Option<Checkpoint> {
        match (answer, &self.stage) {
            (WorkAnswer::Holding(holding), Stage::Owner(number, _)) => {
                let number = *number;
                self.compared(number, &holding.leaves, lookup);
            }
            (WorkAnswer::Holding(holding), _) => self.looked(holding.keys),
            (WorkAnswer::Versions(page), _) => self.versions(page, lookup),
            (WorkAnswer::Objects(page), _) => self.objects(page),
            (WorkAnswer::Stored, _) => self.stored(),
            (WorkAnswer::Dropped { kept }, _) => self.dropped(kept),
            (WorkAnswer::Sums(_), _) => {}
        }
        self.end_of_round();
        None
    }

    fn failed(&mut self) {
        match &self.stage {
            // A record may have become unreadable since it was listed. List again, so that it does not block the other
            // keys.
            Stage::Drop => self.begin_again(),
            Stage::Owner(_, Exchange::Read(_)) => {}
            // Move an unresponsive primary to the end, so that the others get the data first.
            &Stage::Owner(number, _) if self.owners[number + 1..].iter().any(|owner| !owner.is_lost) => {
                self.owners[number..].rotate_left(1);
                self.stage = self.owner(number);
            }
            // Read the objects again, because a version must not be sent long after it was read.
            Stage::Owner(number, Exchange::Send(objects, rest)) => {
                let keys = objects.iter().map(|(key, _)| key.stored(self.partition)).chain(rest.iter().cloned());
                self.stage = Stage::Owner(*number, Exchange::Read(keys.collect()));
            }
            _ => {}
        }
    }
}
