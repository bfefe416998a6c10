//! The state machine that copies a partition to a new primary from one source.

use bytes::Bytes;

use super::checkpoint::{Checkpoint, TransferId};
use super::join::{Difference, Join, NextPage};
use super::log_search::LogSearch;
use super::missing::UnreadableKeys;
use super::work::{Ask, Holding, KeyLookup, Objects, Versions, Whom, Work, WorkAnswer, WorkStep, left_of, page_of};
use crate::id::StoreId;
use crate::key::Key;
use crate::merkle::Leaves;
use crate::mutant;

/// A checkpoint is saved after this many bytes or `CHECKPOINT_PAGES` pages, which bounds the work repeated after a
/// crash.
const CHECKPOINT_BYTES: u64 = 1 << 20;
const CHECKPOINT_PAGES: u32 = 16;
/// If at most one leaf in this many differs or one key in this many is missing, the bulk copy is skipped and only the
/// differing leaves are compared.
const FEW: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Phase {
    /// Fetching the source's Merkle leaves. The transfer must deliver everything that the source has at this moment.
    Freeze,
    /// Copying pages in key order.
    Bulk,
    /// Comparing against the frozen leaves and copying the differences.
    Compare,
    /// This store durably has, or supersedes, everything that was frozen.
    Done,
}

/// A transfer's progress, for status reports.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Progress {
    /// Keys copied, including before a restart.
    pub keys: u64,
    /// Bytes of keys and objects copied, including before a restart.
    pub bytes: u64,
    /// The part of `bytes` that was copied before a restart.
    pub bytes_before: u64,
    /// The source's key count when it was frozen. Zero until then.
    pub keys_expected: u64,
    /// The size of those records.
    pub bytes_expected: u64,
    /// Keys with no readable copy on any primary.
    pub unreadable: u64,
}

/// The transfer of one partition from one source.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Transfer {
    id: TransferId,
    place: usize,
    /// The other primaries, which are asked for records that the source cannot read.
    elsewhere: Vec<StoreId>,
    checkpoint: Checkpoint,
    progress: Progress,
    stage: Stage,
    /// Received objects that must be persisted before the next request.
    storing: Vec<(Key, Bytes)>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Stage {
    Freeze,
    /// Fetch the local leaves, to compare with these frozen ones.
    Look(Leaves),
    Bulk(Bulk),
    Compare(Box<Compare>),
    Done,
}

/// `bytes` and `pages` count from the last checkpoint.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Bulk {
    frozen: Leaves,
    bytes: u64,
    pages: u32,
    /// The end of the page being stored.
    next: Option<Bytes>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Compare {
    leaves: Vec<u32>,
    search: LogSearch,
    join: Join,
    /// Keys to fetch from the source.
    wanted: Vec<Bytes>,
    missing: UnreadableKeys,
}

impl Transfer {
    /// Starts or resumes a transfer to preference list position `place`. `owners` are the primaries that serve reads;
    /// they may include the source and this store.
    pub fn new(id: TransferId, place: usize, own: StoreId, owners: &[StoreId], checkpoint: Checkpoint) -> Transfer {
        let elsewhere = owners.iter().copied().filter(|&owner| owner != id.source && owner != own).collect();
        let Checkpoint { keys, bytes, .. } = checkpoint;
        let progress = Progress { keys, bytes, bytes_before: bytes, ..Progress::default() };
        Transfer { id, place, elsewhere, checkpoint, progress, stage: Stage::Freeze, storing: vec![] }
    }

    pub fn id(&self) -> TransferId {
        self.id
    }

    pub fn phase(&self) -> Phase {
        match self.stage {
            Stage::Freeze => Phase::Freeze,
            Stage::Look(_) | Stage::Bulk(_) => Phase::Bulk,
            Stage::Compare(_) => Phase::Compare,
            Stage::Done => Phase::Done,
        }
    }

    pub fn progress(&self) -> Progress {
        self.progress
    }

    /// Discards what has been received but not stored, and resumes from the checkpoint.
    pub fn restart(&mut self) {
        (self.stage, self.storing) = (Stage::Freeze, vec![]);
    }

    fn source(&self) -> Whom {
        Whom::Peer(self.id.source)
    }

    fn holding(&mut self, holding: Holding) {
        if let Stage::Look(frozen) = &self.stage {
            let frozen = frozen.clone();
            return self.looked(&frozen, &holding);
        }
        (self.progress.keys_expected, self.progress.bytes_expected) = (holding.keys, holding.bytes);
        self.stage = Stage::Look(holding.leaves);
    }

    /// Chooses the next stage from the local leaves, before or after the bulk copy.
    fn looked(&mut self, frozen: &Leaves, own: &Holding) {
        let leaves = own.leaves.differing(frozen);
        let expected = self.progress.keys_expected;
        let has_most = self.checkpoint.after.is_none() && own.keys >= expected - expected / FEW as u64;
        let is_little = leaves.len() * FEW <= frozen.count() || has_most;
        if !self.checkpoint.is_whole && !is_little {
            self.stage = Stage::Bulk(Bulk { frozen: frozen.clone(), bytes: 0, pages: 0, next: None });
        } else if leaves.is_empty() || mutant!(ReportArrivedEarly) {
            self.stage = Stage::Done;
        } else {
            let (join, wanted, missing) = (Join::begin(), vec![], UnreadableKeys::default());
            let search = LogSearch::new(self.source(), &leaves, self.progress.keys_expected);
            self.stage = Stage::Compare(Box::new(Compare { leaves, search, join, wanted, missing }));
        }
    }

    /// Queues the objects whose bucket's N includes this store's position.
    fn take(&mut self, objects: Vec<(Key, Bytes)>, lookup: &dyn KeyLookup) {
        let belonging = objects.into_iter().filter(|(key, _)| self.place < lookup.replicas(key));
        self.storing.extend(belonging);
    }

    fn stored(&mut self) -> Option<Checkpoint> {
        let stored = std::mem::take(&mut self.storing);
        let weight = |(key, object): &(Key, Bytes)| key.bucket.len() + key.name.len() + object.len();
        let bytes = stored.iter().map(weight).sum::<usize>() as u64;
        self.progress.keys += stored.len() as u64;
        self.progress.bytes += bytes;
        match &mut self.stage {
            Stage::Bulk(bulk) => {
                bulk.bytes += bytes;
                bulk.pages += 1;
                self.turn_page()
            }
            _ => None,
        }
    }

    /// Advances past a persisted page. Returns a checkpoint if one is due.
    fn turn_page(&mut self) -> Option<Checkpoint> {
        let Stage::Bulk(bulk) = &mut self.stage else { return None };
        let checkpoint = &mut self.checkpoint;
        (checkpoint.keys, checkpoint.bytes) = (self.progress.keys, self.progress.bytes);
        match bulk.next.take() {
            Some(next) => checkpoint.after = Some(next),
            None => checkpoint.is_whole = true,
        }
        let is_due = checkpoint.is_whole || bulk.bytes >= CHECKPOINT_BYTES || bulk.pages >= CHECKPOINT_PAGES;
        if is_due {
            (bulk.bytes, bulk.pages) = (0, 0);
        }
        if self.checkpoint.is_whole {
            let frozen = bulk.frozen.clone();
            self.stage = Stage::Look(frozen);
        }
        is_due.then(|| self.checkpoint.clone())
    }

    fn objects(&mut self, mut page: Objects, lookup: &dyn KeyLookup) -> Option<Checkpoint> {
        let is_bulk = matches!(self.stage, Stage::Bulk(_));
        self.take(if is_bulk { std::mem::take(&mut page.objects) } else { page.objects.clone() }, lookup);
        match &mut self.stage {
            Stage::Bulk(bulk) => {
                // Records that the source could not read show up as differing leaves in the comparison.
                bulk.next = page.next;
                if self.storing.is_empty() {
                    return self.turn_page();
                }
            }
            Stage::Compare(compare) if compare.wanted.is_empty() => compare.missing.given(page),
            Stage::Compare(compare) => {
                compare.wanted = left_of(&compare.wanted, page.left_over);
                compare.missing.add(page.unreadable);
            }
            _ => {}
        }
        None
    }

    fn versions(&mut self, page: Versions, lookup: &dyn KeyLookup) {
        let place = self.place;
        let Stage::Compare(compare) = &mut self.stage else { return };
        for Difference { stored, theirs, .. } in compare.join.read(page) {
            // A key that only this store has came from a later write, which has its own quorum.
            let Some(clock) = theirs else { continue };
            let belongs = Key::from_stored(&stored).is_some_and(|(_, key)| place < lookup.replicas(&key));
            match clock {
                _ if !belongs => {}
                Some(_) => compare.wanted.push(stored),
                None => compare.missing.add(vec![stored]),
            }
        }
    }

    /// Once the source has nothing more for this page, asks other primaries for unreadable keys. Finishes when no work
    /// is left.
    fn settle(&mut self) {
        let Stage::Compare(compare) = &mut self.stage else { return };
        if !self.storing.is_empty() || !compare.wanted.is_empty() {
            return;
        }
        self.progress.unreadable += compare.missing.ask(self.elsewhere.len());
        if compare.missing.asking().is_none() && compare.join.needs() == NextPage::Nothing {
            self.stage = Stage::Done;
        }
    }
}

impl Work for Transfer {
    fn next(&self) -> WorkStep {
        if !self.storing.is_empty() {
            return WorkStep::Store(Whom::Own, self.storing.clone());
        }
        match &self.stage {
            Stage::Freeze => WorkStep::Ask(self.source(), Ask::Leaves),
            Stage::Look(_) => WorkStep::Ask(Whom::Own, Ask::Leaves),
            Stage::Bulk(_) => WorkStep::Ask(self.source(), Ask::Pull { after: self.checkpoint.after.clone() }),
            Stage::Compare(compare) => {
                let leaves = || compare.leaves.clone();
                if !compare.wanted.is_empty() {
                    return WorkStep::Ask(self.source(), Ask::Objects { keys: page_of(&compare.wanted) });
                }
                if let Some((other, keys)) = compare.missing.asking() {
                    return WorkStep::Ask(Whom::Peer(self.elsewhere[other]), Ask::Objects { keys: page_of(keys) });
                }
                match compare.join.needs() {
                    NextPage::Theirs(after) => WorkStep::Ask(self.source(), Ask::Clocks { leaves: leaves(), after }),
                    NextPage::Ours(after) => WorkStep::Ask(Whom::Own, Ask::Clocks { leaves: leaves(), after }),
                    NextPage::Nothing => WorkStep::Done,
                }
            }
            Stage::Done => WorkStep::Done,
        }
    }

    fn answered(&mut self, answer: WorkAnswer, lookup: &dyn KeyLookup) -> Option<Checkpoint> {
        let checkpoint = match answer {
            WorkAnswer::Holding(holding) => {
                self.holding(holding);
                None
            }
            WorkAnswer::Versions(page) => {
                self.versions(page, lookup);
                None
            }
            WorkAnswer::Objects(page) => self.objects(page, lookup),
            WorkAnswer::Stored => self.stored(),
            WorkAnswer::Sums(_) | WorkAnswer::Dropped { .. } => None,
        };
        self.settle();
        checkpoint
    }

    fn log_search(&mut self) -> Option<&mut LogSearch> {
        if let Stage::Compare(compare) = &mut self.stage { Some(&mut compare.search) } else { None }
    }

    fn failed(&mut self) {
        if let Stage::Compare(compare) = &mut self.stage
            && self.storing.is_empty()
            && compare.wanted.is_empty()
        {
            compare.missing.failed();
        }
        self.settle();
    }
}
