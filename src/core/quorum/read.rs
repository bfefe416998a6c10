//! The coordinator's state machine for one quorum read.
//!
//! The read contacts R primaries, fastest first. It contacts one more for each that fails, is unusually slow, or lacks
//! the lease that PR requires. Such a *hedge* never lowers R or PR. In a sloppy read, fallbacks replace primaries that
//! are down. "Not found" counts as a reply unless the request says otherwise ([`NotFound`]). The replies are merged,
//! and once all have arrived, stale primaries are repaired.

use std::collections::VecDeque;

use bytes::Bytes;

use super::Shortfall;
use super::size::QuorumSizes;
use super::tally::{Tally, Verdict};
use crate::bucket::{BucketSettings, Conflict};
use crate::collection::merge::is_same_version;
use crate::id::StoreId;
use crate::request::Options;
use crate::ring::Route;
use crate::version::{Malformed, Object};

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReadAction {
    Fetch {
        from: StoreId,
    },
    /// Answer the client with [`ReadMachine::merged`], or with the failure.
    Answer(Result<(), Shortfall>),
    /// Read repair: send [`ReadMachine::merged`] to this stale primary.
    Repair {
        to: StoreId,
    },
}

/// How a read treats a replica that does not know the key.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum NotFound {
    /// The reply counts towards R.
    #[default]
    Counts,
    /// The read tries the next primary. It reports "not found" once all have replied, or a majority of N if `basic`.
    Ignored { basic: bool },
}

impl NotFound {
    /// The request's setting, or else the bucket's.
    pub fn resolve(options: &Options, bucket: &BucketSettings) -> NotFound {
        match options.notfound_ok.unwrap_or(bucket.notfound_ok) {
            true => NotFound::Counts,
            false => NotFound::Ignored { basic: options.basic_quorum.unwrap_or(bucket.basic_quorum) },
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum State {
    Waiting,
    Answered { object: Option<Bytes>, leased: bool },
    Failed,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Contact {
    store: StoreId,
    primary: bool,
    state: State,
}

impl Contact {
    fn has_answered(&self) -> bool {
        matches!(self.state, State::Answered { .. })
    }

    fn is_not_found(&self) -> bool {
        matches!(self.state, State::Answered { object: None, .. })
    }
}

/// The stores that a read may contact, in order of preference.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Candidates {
    /// Live primaries.
    pub live: Vec<StoreId>,
    /// Primaries that are down.
    pub down: Vec<StoreId>,
    pub fallbacks: Vec<StoreId>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReadMachine {
    sizes: QuorumSizes,
    conflict: Conflict,
    not_found: NotFound,
    /// Whether fallbacks are contacts only if too few primaries can answer. Otherwise a fallback also replaces a slow
    /// primary, which may be the only live one that has the latest write.
    pub prefers_primaries: bool,
    /// The most primaries to use after the replication factor has risen.
    pub n_max: u8,
    contacts: Vec<Contact>,
    /// Live primaries that have not been contacted yet.
    next: VecDeque<StoreId>,
    /// Primaries that are down or have failed. Each allows one fallback.
    down: Vec<StoreId>,
    spare: VecDeque<StoreId>,
    /// Whether the replies differ.
    is_divergent: bool,
    merged: Option<Object>,
    answered: bool,
}

impl ReadMachine {
    /// Plans a read. Fails without sending anything if too few replicas are live.
    #[inline(always)]
    pub fn start(
        sizes: QuorumSizes,
        conflict: Conflict,
        candidates: Candidates,
    ) -> Result<(ReadMachine, Vec<ReadAction>), Shortfall> {
        let Candidates { live, down, fallbacks } = candidates;
        let mut machine = ReadMachine {
            sizes,
            conflict,
            not_found: NotFound::default(),
            prefers_primaries: false,
            n_max: sizes.n,
            contacts: Vec::with_capacity(sizes.needed.into()),
            next: live.into(),
            spare: if sizes.sloppy { fallbacks.into() } else { VecDeque::new() },
            down,
            is_divergent: false,
            merged: None,
            answered: false,
        };
        if machine.verdict() == Verdict::Lost {
            return Err(machine.shortfall(false));
        }
        let mut actions = Vec::with_capacity(sizes.needed.into());
        actions.extend((0..sizes.needed).filter_map(|_| machine.ask_next()));
        Ok((machine, actions))
    }

    /// Sets how the read treats "not found".
    #[inline]
    pub fn valuing(self, not_found: NotFound) -> ReadMachine {
        ReadMachine { not_found, ..self }
    }

    /// Adapts the sizes to a new route. [`ReadMachine::restart`] must follow.
    pub fn resize(&mut self, from: &Route, to: &Route) {
        self.sizes = self.sizes.for_list(from.owners.len(), to.owners.len(), self.n_max);
    }

    /// Starts the read again after a ring change. Replies from the old primaries are discarded.
    pub fn restart(&self, candidates: Candidates) -> Result<(ReadMachine, Vec<ReadAction>), Shortfall> {
        let (machine, actions) = ReadMachine::start(self.sizes, self.conflict, candidates)?;
        let ReadMachine { not_found, prefers_primaries, n_max, .. } = *self;
        Ok((ReadMachine { not_found, prefers_primaries, n_max, ..machine }, actions))
    }

    /// `from` replied with its encoded object; `leased` if it held a lease. If the object is malformed, the caller must
    /// report the replica as failed.
    pub fn on_fetched(
        &mut self,
        from: StoreId,
        object: Option<Bytes>,
        leased: bool,
    ) -> Result<Vec<ReadAction>, Malformed> {
        let Some(i) = self.waiting(from) else { return Ok(vec![]) };
        self.merge_reply(&object)?;
        self.contacts[i].state = State::Answered { object, leased };
        let is_ignored = self.not_found != NotFound::Counts && self.contacts[i].is_not_found();
        let mut actions = self.settle();
        // Only another primary can replace one that does not count towards PR.
        if is_ignored || !self.next.is_empty() && self.owners_to_count() < self.sizes.primaries as usize {
            actions.append(&mut self.on_slow());
        }
        Ok(actions)
    }

    /// `from` will not answer.
    pub fn on_failed(&mut self, from: StoreId) -> Vec<ReadAction> {
        let Some(i) = self.waiting(from) else { return vec![] };
        self.contacts[i].state = State::Failed;
        if self.contacts[i].primary {
            self.down.push(from);
        }
        let mut actions = self.settle();
        actions.append(&mut self.on_slow());
        actions
    }

    /// Hedges: contacts one more replica, unless the client is already answered.
    pub fn on_slow(&mut self) -> Vec<ReadAction> {
        if self.answered { vec![] } else { self.ask_next().into_iter().collect() }
    }

    /// The primary that a hedge would contact.
    #[inline]
    pub fn next_primary(&self) -> Option<StoreId> {
        self.next.front().copied()
    }

    /// The replicas that have yet to reply.
    pub fn awaited(&self) -> impl Iterator<Item = StoreId> {
        self.contacts.iter().filter(|contact| contact.state == State::Waiting).map(|contact| contact.store)
    }

    pub fn on_deadline(&mut self) -> Vec<ReadAction> {
        let mut actions = vec![];
        if !std::mem::replace(&mut self.answered, true) {
            actions.push(ReadAction::Answer(Err(self.shortfall(true))));
        }
        self.contacts.iter_mut().filter(|a| a.state == State::Waiting).for_each(|a| a.state = State::Failed);
        actions.append(&mut self.repairs());
        actions
    }

    /// Whether the client is answered and no reply is outstanding.
    pub fn is_done(&self) -> bool {
        self.answered && self.contacts.iter().all(|a| a.state != State::Waiting)
    }

    pub fn sizes(&self) -> QuorumSizes {
        self.sizes
    }

    pub fn is_answered(&self) -> bool {
        self.answered
    }

    /// The merge of all answers so far.
    pub fn merged(&self) -> Option<&Object> {
        self.merged.as_ref()
    }

    pub fn answerers(&self) -> impl Iterator<Item = StoreId> {
        self.contacts.iter().filter(|a| a.has_answered()).map(|a| a.store)
    }

    /// The replicas that answered, each with its encoded object.
    pub fn objects(&self) -> impl Iterator<Item = (StoreId, &Option<Bytes>)> + Clone {
        self.contacts.iter().filter_map(|contact| match &contact.state {
            State::Answered { object, .. } => Some((contact.store, object)),
            _ => None,
        })
    }

    fn ask_next(&mut self) -> Option<ReadAction> {
        let (from, primary) = match self.next.pop_front() {
            Some(owner) => (owner, true),
            None if self.unreplaced() > 0 && !self.awaits_primaries() => (self.spare.pop_front()?, false),
            None => return None,
        };
        self.contacts.push(Contact { store: from, primary, state: State::Waiting });
        Some(ReadAction::Fetch { from })
    }

    fn awaits_primaries(&self) -> bool {
        let mut primaries = self.contacts.iter().filter(|contact| contact.primary && contact.state != State::Failed);
        self.prefers_primaries
            && primaries.clone().count() >= usize::from(self.sizes.needed)
            && primaries.any(|contact| contact.state == State::Waiting)
    }

    /// Contacted primaries that count towards PR or still may.
    fn owners_to_count(&self) -> usize {
        let counts =
            |a: &&Contact| a.primary && matches!(a.state, State::Waiting | State::Answered { leased: true, .. });
        self.contacts.iter().filter(counts).count()
    }

    /// Replicas usually agree, and equal objects have equal encodings, so only a differing reply is decoded and merged.
    fn merge_reply(&mut self, object: &Option<Bytes>) -> Result<(), Malformed> {
        if self.objects().any(|(_, earlier)| earlier == object) {
            return Ok(());
        }
        if let Some(bytes) = object {
            let mut theirs = Object::decode(bytes)?;
            match &mut self.merged {
                Some(merged) => {
                    merged.merge(&theirs, self.conflict);
                }
                None => {
                    // The bucket's conflict policy may have changed since the object was written.
                    theirs.settle(self.conflict);
                    self.merged = Some(theirs);
                }
            }
        }
        self.is_divergent = self.contacts.iter().any(Contact::has_answered);
        Ok(())
    }

    fn waiting(&self, store: StoreId) -> Option<usize> {
        self.contacts.iter().position(|a| a.store == store && a.state == State::Waiting)
    }

    fn settle(&mut self) -> Vec<ReadAction> {
        let mut actions = vec![];
        let result = match self.verdict() {
            Verdict::Met => Some(Ok(())),
            verdict if self.is_absent(verdict) => Some(Ok(())),
            Verdict::Lost => Some(Err(self.shortfall(false))),
            Verdict::Open => None,
        };
        if let Some(result) = result.filter(|_| !self.answered) {
            self.answered = true;
            actions = vec![ReadAction::Answer(result)];
        }
        if self.is_done() {
            actions.append(&mut self.repairs());
        }
        actions
    }

    fn repairs(&self) -> Vec<ReadAction> {
        let Some(merged) = self.merged.as_ref().filter(|_| self.is_divergent) else { return vec![] };
        let whole = merged.encode();
        let is_current = |object: &Option<Bytes>| object.as_ref().is_some_and(|held| is_same_version(held, &whole));
        let behind = self
            .contacts
            .iter()
            .filter(|a| a.primary && matches!(&a.state, State::Answered { object, .. } if !is_current(object)));
        behind.map(|a| ReadAction::Repair { to: a.store }).collect()
    }

    /// With [`NotFound::Ignored`]: whether the key is certainly absent. No replica has it, every failed primary is
    /// replaced by a fallback, and the "not found" replies would make a quorum.
    fn is_absent(&self, verdict: Verdict) -> bool {
        let NotFound::Ignored { basic } = self.not_found else { return false };
        let nothing = self.contacts.iter().filter(|contact| contact.is_not_found()).count();
        let found = self.contacts.iter().filter(|contact| contact.has_answered()).count() - nothing;
        let is_majority = basic && nothing > self.sizes.n as usize / 2;
        let all = self.count(|_| true);
        (verdict == Verdict::Lost || is_majority)
            && found == 0
            && self.unreplaced() == 0
            && all.verdict(0, 0) == Verdict::Met
    }

    /// Primaries that are down and have no working fallback.
    fn unreplaced(&self) -> usize {
        let fallbacks = self.contacts.iter().filter(|a| !a.primary && a.state != State::Failed).count();
        self.down.len().saturating_sub(fallbacks)
    }

    fn tally(&self) -> Tally {
        self.count(|contact| self.not_found == NotFound::Counts || !contact.is_not_found())
    }

    fn count(&self, counts: impl Fn(&Contact) -> bool) -> Tally {
        let mut tally = Tally::new(self.sizes.needed, self.sizes.primaries);
        for contact in self.contacts.iter().filter(|contact| counts(contact)) {
            if let State::Answered { leased, .. } = contact.state {
                tally.count(leased && contact.primary);
            }
        }
        tally
    }

    fn verdict(&self) -> Verdict {
        let (mut open, mut primaries_open) = (self.next.len(), self.next.len());
        for contact in self.contacts.iter().filter(|contact| matches!(contact.state, State::Waiting)) {
            (open, primaries_open) = (open + 1, primaries_open + usize::from(contact.primary));
        }
        if !self.down.is_empty() {
            open += self.spare.len().min(self.unreplaced());
        }
        self.tally().verdict(open as u8, primaries_open as u8)
    }

    fn shortfall(&self, timed_out: bool) -> Shortfall {
        let tally = self.tally();
        let waiting = self.contacts.iter().filter(|a| a.primary && a.state == State::Waiting).map(|a| a.store);
        let without_lease = |a: &&Contact| {
            self.sizes.is_strict() && a.primary && matches!(a.state, State::Answered { leased: false, .. })
        };
        Shortfall {
            needed: tally.needed,
            got: tally.got,
            primaries_needed: tally.primaries_needed,
            primaries_got: tally.primaries_got,
            missing: self.down.iter().copied().chain(waiting).collect(),
            unleased: self.contacts.iter().filter(without_lease).map(|a| a.store).collect(),
            applied: false,
            timed_out,
        }
    }
}

#[cfg(test)]
#[path = "read_tests.rs"]
mod tests;
