//! The state machine for one reap round over a partition. The [parent module](super) explains the protocol.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::question::{ReapAnswer, ReapQuestion, Removal, Standing, Stray, Vouched};
use crate::id::{Epoch, StoreId};
use crate::mutant;

/// Why a round cannot continue. The next round starts again from the first check.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Block {
    /// The store was removed from the ring, may return with its data, and cannot be asked.
    Absent(StoreId),
    Unreachable(StoreId),
    /// The store is at a different ring epoch.
    OtherRing(StoreId),
    /// The store's storage is unreadable or read-only.
    Unable(StoreId),
    /// The store has data that could resurrect a deleted value.
    Holds(StoreId, Stray),
    /// The store accepted a write as a fallback after the first check.
    Took(StoreId),
    /// The store restarted after the first check.
    Restarted(StoreId),
    /// The coordination service has not reported the membership yet.
    Unheard,
    /// The partition is being rebalanced.
    InMotion,
    /// The ring changed during the round.
    RingChanged(Epoch),
}

/// A round's next action. It stays the same until the round receives the required input.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RoundStep {
    /// Send the request to these stores, which have not responded yet.
    Ask(Vec<StoreId>, ReapQuestion),
    /// Wait until this time.
    Rest(Duration),
    /// Supply the next candidates with [`Round::fill`].
    Fill,
    Done,
}

/// A reap round over one partition. Times come from the caller's monotonic clock.
#[derive(Clone, Debug)]
pub struct Round {
    owners: Vec<StoreId>,
    everybody: Vec<StoreId>,
    begun: Duration,
    /// The responses to the first check.
    first: BTreeMap<StoreId, Vouched>,
    stage: Stage,
    waiting: BTreeSet<StoreId>,
    /// For each primary, the number of keys that it has in a different version.
    differing: BTreeMap<StoreId, u64>,
}

#[derive(Clone, Debug)]
enum Stage {
    Look,
    Rest(Duration),
    LookAgain {
        /// The additional wait needed by the store that has run the least.
        lacking: Duration,
    },
    Fill,
    Owners {
        page: Vec<Removal>,
        /// For each candidate, whether all responses so far agree.
        agreed: Vec<bool>,
    },
    Remove(Vec<Removal>),
    Done,
}

impl Round {
    /// Starts a round. `owners` are the partition's primaries, `others` the remaining ring members, and `absent` the
    /// removed stores that may return. Fails with [`Block::Absent`] if any store is absent.
    pub fn new(owners: Vec<StoreId>, others: Vec<StoreId>, absent: &[StoreId], now: Duration) -> Result<Round, Block> {
        let asks_all = !mutant!(ReapWithoutAskingAll);
        if let Some(&absent) = absent.first()
            && asks_all
        {
            return Err(Block::Absent(absent));
        }
        let everybody: Vec<StoreId> = if asks_all { [owners.clone(), others].concat() } else { owners.clone() };
        let waiting = everybody.iter().copied().collect();
        Ok(Round {
            owners,
            everybody,
            begun: now,
            first: BTreeMap::new(),
            stage: Stage::Look,
            waiting,
            differing: BTreeMap::new(),
        })
    }

    pub fn next(&self) -> RoundStep {
        let ask = |question| RoundStep::Ask(self.waiting.iter().copied().collect(), question);
        match &self.stage {
            Stage::Look | Stage::LookAgain { .. } => ask(ReapQuestion::Look),
            Stage::Rest(until) => RoundStep::Rest(*until),
            Stage::Fill => RoundStep::Fill,
            Stage::Owners { page, .. } => {
                ask(ReapQuestion::Held(page.iter().map(|key| (key.stored.clone(), key.clock)).collect()))
            }
            Stage::Remove(removals) => ask(ReapQuestion::Remove(removals.clone())),
            Stage::Done => RoundStep::Done,
        }
    }

    /// Ends the wait if it has elapsed by `now`.
    pub fn rested(&mut self, now: Duration) {
        if matches!(self.stage, Stage::Rest(until) if until <= now) {
            self.enter(Stage::LookAgain { lacking: Duration::ZERO });
        }
    }

    /// Supplies the next page of candidates. An empty page ends the round.
    pub fn fill(&mut self, candidates: Vec<Removal>) {
        if matches!(self.stage, Stage::Fill) {
            let agreed = vec![true; candidates.len()];
            self.enter(if candidates.is_empty() { Stage::Done } else { Stage::Owners { page: candidates, agreed } });
        }
    }

    /// Records a response. An error ends the round.
    pub fn answered(&mut self, from: StoreId, answer: ReapAnswer, now: Duration) -> Result<(), Block> {
        if !self.waiting.contains(&from) {
            return Ok(());
        }
        match (&mut self.stage, answer) {
            (Stage::Look, ReapAnswer::Looked(vouched)) => {
                stands_well(from, &vouched)?;
                self.first.insert(from, vouched);
            }
            (Stage::LookAgain { lacking }, ReapAnswer::Looked(vouched)) => {
                stands_well(from, &vouched)?;
                let ran = still_stands(from, self.first.get(&from), &vouched)?;
                *lacking = (*lacking).max(rest(&self.first).saturating_sub(ran));
            }
            (Stage::Owners { page, agreed }, ReapAnswer::Held(standings)) => {
                let grace = self.first.values().map(|vouched| vouched.grace).max().unwrap_or_default();
                // The version must be a full grace period older than the first check.
                let needed = grace + now.saturating_sub(self.begun);
                let needed = if mutant!(ReapBeforeGrace) { Duration::ZERO } else { needed };
                let standings = standings.into_iter().chain(std::iter::repeat(Standing::Other));
                for ((key, agreed), standing) in page.iter().zip(agreed).zip(standings) {
                    *agreed &= agrees(standing, key, needed);
                    *self.differing.entry(from).or_default() += u64::from(standing == Standing::Other);
                }
            }
            (Stage::Remove(_), ReapAnswer::Removed(_)) => {}
            // A late response to an earlier request.
            _ => return Ok(()),
        }
        self.heard(from, now);
        Ok(())
    }

    /// For each primary, the number of keys so far that it has in a different version than this store.
    pub fn differing(&self) -> &BTreeMap<StoreId, u64> {
        &self.differing
    }

    /// Marks `from` as having responded, and advances after the last response.
    fn heard(&mut self, from: StoreId, now: Duration) {
        self.waiting.remove(&from);
        if !self.waiting.is_empty() {
            return;
        }
        let next = match std::mem::replace(&mut self.stage, Stage::Done) {
            Stage::Look => Stage::Rest(now + rest(&self.first)),
            Stage::LookAgain { lacking } if lacking.is_zero() => Stage::Fill,
            Stage::LookAgain { lacking } => Stage::Rest(now + lacking),
            Stage::Owners { page, agreed } => {
                let agreed = page.into_iter().zip(agreed).filter(|(_, agreed)| *agreed);
                let removals: Vec<Removal> = agreed.map(|(key, _)| key).collect();
                if removals.is_empty() { Stage::Fill } else { Stage::Remove(removals) }
            }
            Stage::Remove(_) => Stage::Fill,
            other => other,
        };
        self.enter(next);
    }

    fn enter(&mut self, stage: Stage) {
        self.waiting = match stage {
            Stage::Look | Stage::LookAgain { .. } => self.everybody.iter().copied().collect(),
            Stage::Owners { .. } | Stage::Remove(_) => self.owners.iter().copied().collect(),
            Stage::Rest(_) | Stage::Fill | Stage::Done => BTreeSet::new(),
        };
        self.stage = stage;
    }
}

fn stands_well(store: StoreId, vouched: &Vouched) -> Result<(), Block> {
    vouched.stray.map_or(Ok(()), |stray| Err(Block::Holds(store, stray)))
}

/// Checks that a store has neither restarted nor accepted a hint since the first check. Returns its running time since
/// then.
fn still_stands(store: StoreId, first: Option<&Vouched>, again: &Vouched) -> Result<Duration, Block> {
    let first = first.filter(|first| first.life == again.life).ok_or(Block::Restarted(store))?;
    if first.taken != again.taken {
        return Err(Block::Took(store));
    }
    Ok(again.ran.saturating_sub(first.ran))
}

/// The time after which no message from before the first check can still be applied.
fn rest(first: &BTreeMap<StoreId, Vouched>) -> Duration {
    first.values().map(|vouched| vouched.lasting).max().unwrap_or_default()
}

fn agrees(standing: Standing, key: &Removal, needed: Duration) -> bool {
    match standing {
        Standing::Held(since) => since >= needed,
        // A primary that lacks a key with live siblings needs repair before the key is pruned.
        Standing::Nothing => !key.prunes,
        Standing::Other => false,
    }
}
