//! One anti-entropy session: two primaries compare a partition and copy the differing objects in both directions.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::descent::{Descent, DescentStep};
use crate::id::StoreId;
use crate::key::Key;
use crate::transfer::join::{Difference, Join, NextPage};
use crate::transfer::log_search::LogSearch;
use crate::transfer::work::{KEYS_MAX, left_of, page_of};
use crate::transfer::{Ask, Checkpoint, KeyLookup, Objects, Versions, Whom, Work, WorkAnswer, WorkStep};
use crate::version::{Clock, Object};

/// Failed attempts to store a batch before it is split or skipped, so that one bad object cannot block the rest.
const ATTEMPTS_MAX: u32 = 3;

/// The progress counters of an exchange.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Exchanged {
    /// Merkle leaves that differed.
    pub leaves: u64,
    /// Key versions compared, on both sides.
    pub keys: u64,
    /// Objects received from the peer.
    pub received: u64,
    pub received_bytes: u64,
    /// Objects sent to the peer.
    pub sent: u64,
    pub sent_bytes: u64,
    /// Records that were unreadable on one side and readable on the other.
    pub mended: u64,
    /// Unreadable records for which the other side has no readable copy.
    pub unreadable: u64,
    /// Objects skipped after repeated failures to store them.
    pub skipped: u64,
}

/// The state machine that compares one partition with one other primary.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Exchange {
    peer: StoreId,
    /// The later of the two preference list positions. Keys whose bucket has N at most this belong to only one side.
    place: usize,
    /// Limits the exchange to this bucket.
    bucket: Option<Bytes>,
    /// Whether objects are only sent, and none are fetched.
    is_push: bool,
    /// The number of local keys at the start.
    keys: u64,
    exchanged: Exchanged,
    stage: Stage,
    /// Consecutive failed steps.
    attempts: u32,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Stage {
    /// Fetch the local leaves.
    Look,
    Descend(Box<Descent>),
    Compare(Box<Compare>),
    Done,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Compare {
    leaves: Vec<u32>,
    search: LogSearch,
    join: Join,
    /// Keys to fetch from the peer.
    wanted: Vec<Bytes>,
    /// Keys to read locally afterwards, and to send if they differ from the peer's version given here.
    offered: BTreeMap<Bytes, Option<Clock>>,
    /// Batches to store, locally or on the peer, before any other step.
    storing: VecDeque<(Whom, Vec<(Key, Bytes)>)>,
}

impl Exchange {
    /// `place` is the later of the two stores' positions in the preference list. An exchange limited to a `bucket` does
    /// not prove that the partition is in sync.
    pub fn new(peer: StoreId, place: usize, bucket: Option<Bytes>) -> Exchange {
        Exchange {
            peer,
            place,
            bucket,
            is_push: false,
            keys: 0,
            exchanged: Exchanged::default(),
            stage: Stage::Look,
            attempts: 0,
        }
    }

    /// An exchange that only sends. Unless it skips an object, the peer then has all that is readable here.
    pub fn push(peer: StoreId, place: usize) -> Exchange {
        Exchange { is_push: true, ..Exchange::new(peer, place, None) }
    }

    pub fn exchanged(&self) -> Exchanged {
        self.exchanged
    }

    /// Whether completion proves that each side has, or supersedes, everything that the other had at the start.
    pub fn is_whole(&self) -> bool {
        self.bucket.is_none() && !self.is_push && self.exchanged.skipped == 0
    }

    /// Whether the next step stores objects that were already read.
    pub fn is_storing(&self) -> bool {
        matches!(&self.stage, Stage::Compare(compare) if !compare.storing.is_empty())
    }

    fn descended(&mut self, below: DescentStep) {
        self.stage = match below {
            DescentStep::Level(descent) => Stage::Descend(Box::new(descent)),
            DescentStep::Leaves(leaves) if leaves.is_empty() => Stage::Done,
            DescentStep::Leaves(leaves) => {
                self.exchanged.leaves = leaves.len() as u64;
                let (wanted, offered) = (vec![], BTreeMap::new());
                Stage::Compare(Box::new(Compare {
                    search: LogSearch::new(Whom::Peer(self.peer), &leaves, self.keys),
                    leaves,
                    join: Join::begin(),
                    wanted,
                    offered,
                    storing: VecDeque::new(),
                }))
            }
        };
    }

    fn belongs(&self, stored: &Bytes, lookup: &dyn KeyLookup) -> bool {
        Key::from_stored(stored).is_some_and(|(_, key)| {
            self.place < lookup.replicas(&key) && self.bucket.as_ref().is_none_or(|bucket| *bucket == key.bucket)
        })
    }

    fn versions(&mut self, page: Versions, lookup: &dyn KeyLookup) {
        let Stage::Compare(compare) = &mut self.stage else { return };
        self.exchanged.keys += page.clocks.len() as u64;
        let differing = compare.join.read(page);
        let belonging: Vec<Difference> = differing.into_iter().filter(|d| self.belongs(&d.stored, lookup)).collect();
        let Stage::Compare(compare) = &mut self.stage else { return };
        for Difference { stored, theirs, ours } in belonging {
            match (theirs, ours) {
                (None | Some(None), None | Some(None)) => self.exchanged.unreadable += 1,
                (Some(None), _) | (_, Some(None)) => self.exchanged.mended += 1,
                _ => {}
            }
            if matches!(theirs, Some(Some(_))) && !self.is_push {
                compare.wanted.push(stored.clone());
            }
            if let Some(Some(_)) = ours {
                compare.offered.insert(stored, theirs.flatten());
            }
        }
    }

    fn objects(&mut self, page: Objects) {
        let Stage::Compare(compare) = &mut self.stage else { return };
        if !compare.wanted.is_empty() {
            compare.wanted = left_of(&compare.wanted, page.left_over);
            // A key that the peer listed but can no longer read is left for the next exchange.
            compare.store(Whom::Own, page.objects);
            return;
        }
        let asked = compare.offers();
        let mut lacking = vec![];
        for (key, object) in page.objects {
            let stored = asked.iter().find(|stored| Key::from_stored(stored).is_some_and(|(_, k)| k == key));
            let theirs = stored.and_then(|stored| compare.offered.get(stored).copied()).flatten();
            let ours = Object::decode(&object).map(|object| object.clock());
            if ours.is_ok_and(|ours| theirs != Some(ours)) {
                lacking.push((key, object));
            }
        }
        for stored in asked.iter().filter(|stored| !page.left_over.contains(stored)) {
            compare.offered.remove(stored);
        }
        compare.store(Whom::Peer(self.peer), lacking);
    }

    fn stored(&mut self) {
        let Stage::Compare(compare) = &mut self.stage else { return };
        let Some((whom, objects)) = compare.storing.pop_front() else { return };
        let bytes = objects.iter().map(|(_, object)| object.len() as u64).sum::<u64>();
        match whom {
            Whom::Own => {
                self.exchanged.received += objects.len() as u64;
                self.exchanged.received_bytes += bytes;
            }
            Whom::Peer(_) => {
                self.exchanged.sent += objects.len() as u64;
                self.exchanged.sent_bytes += bytes;
            }
        }
    }

    /// Finishes the exchange if no work is left.
    fn settle(&mut self) {
        if let Stage::Compare(compare) = &self.stage
            && compare.is_idle()
            && compare.join.needs() == NextPage::Nothing
        {
            self.stage = Stage::Done;
        }
    }
}

impl Compare {
    fn store(&mut self, whom: Whom, objects: Vec<(Key, Bytes)>) {
        self.storing.extend((!objects.is_empty()).then_some((whom, objects)));
    }

    fn offers(&self) -> Vec<Bytes> {
        self.offered.keys().take(KEYS_MAX).cloned().collect()
    }

    fn is_idle(&self) -> bool {
        self.storing.is_empty() && self.wanted.is_empty() && self.offered.is_empty()
    }

    fn next(&self, peer: Whom) -> WorkStep {
        if let Some((whom, objects)) = self.storing.front() {
            return WorkStep::Store(*whom, objects.clone());
        }
        if !self.wanted.is_empty() {
            return WorkStep::Ask(peer, Ask::Objects { keys: page_of(&self.wanted) });
        }
        if !self.offered.is_empty() {
            return WorkStep::Ask(Whom::Own, Ask::Objects { keys: self.offers() });
        }
        let leaves = self.leaves.clone();
        match self.join.needs() {
            NextPage::Theirs(after) => WorkStep::Ask(peer, Ask::Clocks { leaves, after }),
            NextPage::Ours(after) => WorkStep::Ask(Whom::Own, Ask::Clocks { leaves, after }),
            NextPage::Nothing => WorkStep::Done,
        }
    }
}

impl Work for Exchange {
    fn next(&self) -> WorkStep {
        let peer = Whom::Peer(self.peer);
        match &self.stage {
            Stage::Look => WorkStep::Ask(Whom::Own, Ask::Leaves),
            Stage::Descend(descent) => {
                let (depth, nodes) = descent.asks();
                WorkStep::Ask(peer, Ask::Sums { depth, nodes })
            }
            Stage::Compare(compare) => compare.next(peer),
            Stage::Done => WorkStep::Done,
        }
    }

    fn answered(&mut self, answer: WorkAnswer, lookup: &dyn KeyLookup) -> Option<Checkpoint> {
        self.attempts = 0;
        match answer {
            WorkAnswer::Holding(holding) => {
                self.keys = holding.keys;
                self.descended(DescentStep::Level(Descent::from(holding.leaves)));
            }
            WorkAnswer::Sums(sums) => {
                if let Stage::Descend(descent) = &self.stage {
                    let below = Descent::clone(descent).compare(&sums);
                    self.descended(below);
                }
            }
            WorkAnswer::Versions(page) => self.versions(page, lookup),
            WorkAnswer::Objects(page) => self.objects(page),
            WorkAnswer::Stored => self.stored(),
            WorkAnswer::Dropped { .. } => {}
        }
        self.settle();
        None
    }

    fn log_search(&mut self) -> Option<&mut LogSearch> {
        if let Stage::Compare(compare) = &mut self.stage { Some(&mut compare.search) } else { None }
    }

    fn failed(&mut self) {
        self.attempts += 1;
        if self.attempts >= ATTEMPTS_MAX
            && let Stage::Compare(compare) = &mut self.stage
            && let Some((whom, mut objects)) = compare.storing.pop_front()
        {
            if objects.len() > 1 {
                // One object may be the cause. Bisect the batch, giving each half one more attempt.
                let half = objects.split_off(objects.len() / 2);
                compare.storing.push_front((whom, half));
                compare.storing.push_front((whom, objects));
                self.attempts = ATTEMPTS_MAX - 1;
            } else {
                self.exchanged.skipped += 1;
                self.attempts = ATTEMPTS_MAX - 1;
            }
        }
        self.settle();
    }
}
