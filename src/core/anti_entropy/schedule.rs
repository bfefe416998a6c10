//! Decides which pair of primaries anti-entropy compares next.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64;

use crate::backoff::Backoff;
use crate::id::{Epoch, Partition, StoreId};
use crate::ring::Ring;

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(60));

/// A partition and one of its other primaries.
pub type PairId = (Partition, StoreId);

/// Why a pair is compared, most urgent first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Cause {
    /// An operator requested a repair.
    Asked,
    /// The partition is marked as needing repair on this store.
    Marked,
    /// This store started after an unclean shutdown.
    Started,
    /// The peer or this store has come back.
    Returned,
    /// The pair's periodic comparison is due.
    Round,
}

/// The result of a completed exchange.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ended {
    /// Every key was compared and repaired.
    Whole,
    /// Only one bucket was compared.
    InPart,
    /// Some objects could not be stored. The exchange is retried.
    Skipping,
}

/// The sequence number of a repair mark, which distinguishes it from earlier and later marks on the partition.
pub type Mark = u64;

/// The current inputs of the schedule.
pub struct Look<'a> {
    pub ring: &'a Ring,
    /// The reachable stores.
    pub live: &'a BTreeSet<StoreId>,
    /// Stores whose data is permanently lost.
    pub lost: &'a BTreeSet<StoreId>,
    /// The partitions that need repair on this store.
    pub marks: &'a BTreeMap<Partition, Mark>,
}

/// A pair that is due for comparison.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Due {
    pub id: PairId,
    pub cause: Cause,
    pub pair: Pair,
    /// The partition's mark when the exchange starts.
    pub mark: Option<Mark>,
}

/// The ring's facts about a pair of primaries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Pair {
    /// The epoch of the partition's last ownership change.
    pub since: Epoch,
    /// The later of the two positions in the preference list.
    pub place: usize,
    in_motion: bool,
}

#[derive(Clone, Debug)]
struct Entry {
    pair: Pair,
    /// Set if the pair is due ahead of its round.
    urgent: Option<Cause>,
    /// When its next round is due. `None` if the peer leads the pair.
    round: Option<Duration>,
    not_before: Duration,
    failures: u32,
    last: Option<Duration>,
}

/// A summary of the schedule for status reports.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Standing {
    /// Pairs that this store leads.
    pub led: u64,
    /// Led pairs that were compared within the last interval.
    pub compared: u64,
    /// The number of pairs that are due immediately, by cause.
    pub urgent: BTreeMap<Cause, u64>,
    /// When any pair was last compared.
    pub last: Option<Duration>,
    /// When the next pair's round is due.
    pub next: Option<Duration>,
}

/// The comparison schedule of all of a store's pairs.
#[derive(Clone, Debug)]
pub struct Schedule {
    own: StoreId,
    interval: Duration,
    ring: Option<Epoch>,
    pairs: BTreeMap<PairId, Entry>,
    /// Whether the pairs of the first ring are due immediately because of an unclean shutdown.
    is_unclean: bool,
    live: BTreeSet<StoreId>,
    /// The stores that have been reachable at some time since this store started.
    met: BTreeSet<StoreId>,
    /// For each marked partition, its mark and the peers compared since the mark was set.
    synced: BTreeMap<Partition, (Mark, BTreeSet<StoreId>)>,
}

impl Schedule {
    /// Compares each led pair once per `interval`. After an unclean shutdown, all pairs are due immediately.
    pub fn new(own: StoreId, interval: Duration, is_unclean: bool) -> Schedule {
        let (pairs, synced) = (BTreeMap::new(), BTreeMap::new());
        Schedule { own, interval, ring: None, pairs, is_unclean, live: BTreeSet::new(), met: BTreeSet::new(), synced }
    }

    /// Updates the schedule. Returns the marks that can be cleared: the partition has been compared with all other
    /// primaries, or this store is not a primary of it.
    pub fn look(&mut self, now: Duration, look: &Look) -> Vec<(Partition, Mark)> {
        if self.ring != Some(look.ring.epoch) {
            self.learn(now, look.ring);
        }
        let returned: BTreeSet<StoreId> = look.live.difference(&self.live).copied().collect();
        self.live.clone_from(look.live);
        for ((partition, peer), entry) in &mut self.pairs {
            if returned.contains(peer) {
                entry.not_before = now;
                // On first contact it was this store that was away. The peer may have missed a quick restart, so
                // compare even if the peer leads the pair.
                if entry.round.is_some() || !self.met.contains(peer) {
                    entry.wants(Cause::Returned);
                }
            }
            if entry.urgent == Some(Cause::Marked) && !look.marks.contains_key(partition) {
                entry.urgent = None;
            }
        }
        self.met.extend(returned);
        self.synced.retain(|partition, (mark, _)| look.marks.get(partition) == Some(mark));
        let marks = look.marks.iter().map(|(partition, mark)| (*partition, *mark));
        marks.filter(|(partition, mark)| self.is_in_sync(*partition, *mark, look)).collect()
    }

    /// Whether a marked partition has been compared with all other primaries. Schedules the remaining comparisons.
    fn is_in_sync(&mut self, partition: Partition, mark: Mark, look: &Look) -> bool {
        let slice = look.ring.slice(partition);
        let has_place = |stores: &[StoreId]| stores.contains(&self.own);
        if !has_place(&slice.owners) {
            // An incoming partition may have lost data that was already copied, so the mark stays until this store is a
            // primary.
            return !has_place(slice.others());
        }
        let (_, synced) = self.synced.entry(partition).or_insert((mark, BTreeSet::new()));
        let others = slice.owners.iter().filter(|owner| **owner != self.own && !look.lost.contains(owner));
        let missing: Vec<StoreId> = others.filter(|owner| !synced.contains(owner)).copied().collect();
        for peer in &missing {
            if let Some(entry) = self.pairs.get_mut(&(partition, *peer)) {
                entry.wants(Cause::Marked);
            }
        }
        missing.is_empty()
    }

    /// Rebuilds the pairs for a new ring. Comparisons from before an ownership change do not count towards clearing a
    /// mark.
    fn learn(&mut self, now: Duration, ring: &Ring) {
        let mut before = std::mem::take(&mut self.pairs);
        let number = ring.members().iter().position(|member| member.store == self.own);
        for (i, slice) in ring.slices().iter().enumerate() {
            let Some(own_place) = slice.owners.iter().position(|owner| Some(*owner as usize) == number) else {
                continue;
            };
            let partition = Partition(i as u16);
            for (place, other) in slice.owners.iter().enumerate().filter(|(place, _)| *place != own_place) {
                let peer = ring.members()[*other as usize].store;
                let in_motion = slice.motion.is_some();
                let pair = Pair { since: slice.since, place: place.max(own_place), in_motion };
                let known = before.remove(&(partition, peer));
                if known.as_ref().is_some_and(|known| known.pair.since != slice.since) {
                    self.synced.remove(&partition);
                }
                let entry =
                    known.map_or_else(|| self.meet(now, partition, peer, pair), |known| Entry { pair, ..known });
                self.pairs.insert((partition, peer), entry);
            }
        }
        (self.ring, self.is_unclean) = (Some(ring.epoch), false);
    }

    /// Creates the entry for a new pair. First rounds are spread over the interval.
    fn meet(&self, now: Duration, partition: Partition, peer: StoreId, pair: Pair) -> Entry {
        let spread = xxh3_64(&[&partition.0.to_be_bytes()[..], &peer.0.to_be_bytes()].concat()) >> 32;
        let first = now + self.interval.mul_f64(spread as f64 / (1u64 << 32) as f64);
        Entry {
            pair,
            urgent: self.is_unclean.then_some(Cause::Started),
            round: leads(self.own, peer, partition).then_some(first),
            not_before: now,
            failures: 0,
            last: None,
        }
    }

    /// Schedules a requested repair of all pairs, or only of those that this store leads.
    pub fn ask(&mut self, now: Duration, all: bool) -> Vec<PairId> {
        let asked = self.pairs.iter_mut().filter(|(_, entry)| all || entry.round.is_some());
        let wants = |(id, entry): (&PairId, &mut Entry)| {
            entry.not_before = now;
            entry.wants(Cause::Asked);
            *id
        };
        asked.map(wants).collect()
    }

    /// Every pair, for exchanges outside the schedule.
    pub fn all_pairs(&self) -> impl Iterator<Item = Due> {
        self.pairs.iter().map(|(id, entry)| Due { id: *id, cause: Cause::Asked, pair: entry.pair, mark: None })
    }

    /// The most urgent ready pair that is not in `busy` and whose cause is at least as urgent as `at_least`. Ties go to
    /// the least busy peer.
    pub fn next(&self, now: Duration, at_least: Cause, busy: &BTreeSet<PairId>) -> Option<Due> {
        let load = |peer: StoreId| busy.iter().filter(|(_, other)| *other == peer).count();
        let ready = self.pairs.iter().filter_map(|(id, entry)| {
            let cause = entry.cause(now).filter(|cause| *cause <= at_least)?;
            let is_at_rest = !entry.pair.in_motion || self.synced.contains_key(&id.0);
            let can = is_at_rest && entry.not_before <= now && self.live.contains(&id.1) && !busy.contains(id);
            can.then_some((id, entry, cause))
        });
        let (id, entry, cause) = ready.min_by_key(|(id, entry, cause)| {
            (*cause, load(id.1), entry.round.filter(|_| *cause == Cause::Round), **id)
        })?;
        let mark = self.synced.get(&id.0).map(|(mark, _)| *mark);
        Some(Due { id: *id, cause, pair: entry.pair, mark })
    }

    /// The next time at which a pair's round is due or its backoff ends.
    pub fn wakes_at(&self, now: Duration) -> Option<Duration> {
        let at = |entry: &Entry| {
            let wanted = entry.urgent.map(|_| now).or(entry.round)?;
            Some(wanted.max(entry.not_before)).filter(|at| *at > now)
        };
        self.pairs.values().filter_map(at).min()
    }

    /// Records the completion of the exchange that was started for `due`.
    pub fn done(&mut self, now: Duration, due: &Due, ended: Ended) {
        let Some(entry) = self.pairs.get_mut(&due.id).filter(|entry| entry.pair.since == due.pair.since) else {
            return;
        };
        (entry.failures, entry.last) = (0, Some(now));
        match ended {
            Ended::Skipping => return entry.fails(now),
            Ended::InPart => return entry.urgent = entry.urgent.filter(|cause| *cause != Cause::Asked),
            Ended::Whole => entry.urgent = None,
        }
        // Keep each round's phase within the interval, so that rounds stay spread out.
        entry.round = entry.round.map(|round| {
            let late = now.saturating_sub(round).as_micros() / self.interval.as_micros().max(1);
            if round > now { round } else { round + self.interval.saturating_mul(late as u32 + 1) }
        });
        if let (Some(began), Some((mark, synced))) = (due.mark, self.synced.get_mut(&due.id.0))
            && *mark == began
        {
            synced.insert(due.id.1);
        }
    }

    /// Records a failed exchange. An urgent pair stays urgent.
    pub fn failed(&mut self, now: Duration, id: PairId) {
        if let Some(entry) = self.pairs.get_mut(&id) {
            entry.fails(now);
        }
    }

    /// Whether the exchange for `due` is still valid: ownership is unchanged and the peer is reachable.
    pub fn stands(&self, due: &Due) -> bool {
        self.pairs.get(&due.id).is_some_and(|entry| entry.pair.since == due.pair.since) && self.live.contains(&due.id.1)
    }

    /// Whether a requested repair of the pair is still pending.
    pub fn is_asked(&self, id: &PairId) -> bool {
        self.pairs.get(id).is_some_and(|entry| entry.urgent == Some(Cause::Asked))
    }

    pub fn is_live(&self, id: &PairId) -> bool {
        self.live.contains(&id.1)
    }

    /// The peers with which a marked partition still has to be compared.
    pub fn missing(&self, partition: Partition) -> impl Iterator<Item = StoreId> {
        let pairs = self.pairs.range((partition, StoreId(0))..=(partition, StoreId(u128::MAX)));
        pairs.filter(|(_, entry)| entry.urgent.is_some_and(|cause| cause <= Cause::Marked)).map(|((_, peer), _)| *peer)
    }

    /// The partitions for which this store is one of several primaries.
    pub fn partitions(&self) -> Vec<Partition> {
        let mut partitions: Vec<Partition> = self.pairs.keys().map(|(partition, _)| *partition).collect();
        partitions.dedup();
        partitions
    }

    pub fn standing(&self, now: Duration) -> Standing {
        let mut standing = Standing::default();
        for entry in self.pairs.values() {
            if let Some(cause) = entry.urgent {
                *standing.urgent.entry(cause).or_default() += 1;
            }
            standing.last = standing.last.max(entry.last);
            if let Some(round) = entry.round {
                standing.led += 1;
                standing.compared += u64::from(entry.last.is_some_and(|last| last + self.interval > now));
                standing.next = Some(standing.next.map_or(round, |next| next.min(round)));
            }
        }
        standing
    }
}

impl Entry {
    /// Keeps the most urgent cause.
    fn wants(&mut self, cause: Cause) {
        self.urgent = Some(self.urgent.map_or(cause, |urgent| urgent.min(cause)));
    }

    fn cause(&self, now: Duration) -> Option<Cause> {
        self.urgent.or_else(|| self.round.filter(|round| *round <= now).map(|_| Cause::Round))
    }

    fn fails(&mut self, now: Duration) {
        self.not_before = now + BACKOFF.delay(self.failures);
        self.failures += 1;
    }
}

/// Whether `own` leads the pair's rounds: the lower store ID in even partitions and the higher in odd ones. Both sides
/// compute the same result, and no store leads all its pairs.
fn leads(own: StoreId, peer: StoreId, partition: Partition) -> bool {
    (own < peer) == partition.0.is_multiple_of(2)
}
