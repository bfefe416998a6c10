//! A round: applying a batch of requests to a key and writing the result once.

use std::time::Duration;

use super::cache::{Claim, Committed};
use super::fallback::changed;
use super::queue::{Base, Confirmation, Round};
use crate::core::bucket::{OnSiblings, QuorumSize};
use crate::core::id::NodeId;
use crate::core::key::Key;
use crate::core::request::{
    self, Answer, Change, Condition, Edit, Edited, Failure, Held, Kind, Lifetime, Options, Request, Value,
};
use crate::core::version::fence::Ballot;
use crate::core::version::mint::Time;
use crate::mutant;
use crate::node::coordinator::Coordinator;
use crate::node::coordinator::request::{Ask, Asker, Continuation, PendingRequest};
use crate::node::coordinator::table::{Head, Operation, OperationKind};
use crate::node::env::now;
use crate::node::view::RingView;

/// Writes under a retained claim carry its timestamp, so a concurrent plain write wins over all of them. This bounds
/// how old that timestamp gets.
const CLAIM_LIFETIME: Duration = Duration::from_secs(60);

impl Coordinator {
    pub(crate) fn start_round(&mut self, key: Key) {
        let Some((batch, needs)) = self.next_batch(&key) else { return };
        // The lease is read first, so that it vouches for the ring.
        let has_lease = self.parts.lease.is_held(self.parts.env.boot_time());
        let view = self.parts.ring.load_full();
        let route = view.route(view.ring.partition_of(&key)).clone();
        let mut committed = self.cache.take(&key);
        let retained = committed.as_mut().and_then(|version| Some((version.retained.take()?, version.context.clone())));
        let round = Round {
            key,
            route,
            needs,
            batch,
            results: vec![],
            claim: None,
            is_locked: false,
            is_proposed: false,
            committed,
        };
        if let Some(reason) = self.obstacle(&round, has_lease) {
            return self.decline_round(round, &reason);
        }
        let mut round = Box::new(round);
        if self.can_write_plainly(&round) {
            return self.write_plainly(round);
        }
        match retained.filter(|((claim, _), _)| self.can_continue(&view, &round, claim)) {
            Some(((claim, value), context)) => {
                round.claim = Some(claim);
                let (values, context) = (value.into_iter().collect(), Some(context));
                self.execute(round, Base { values, context, confirmation: Confirmation::Claim, is_causal: false });
            }
            None => self.claim(round),
        }
    }

    /// Why this node cannot run the round.
    fn obstacle(&self, round: &Round, has_lease: bool) -> Option<Failure> {
        if self.is_stopping {
            Some(Failure::ShuttingDown)
        } else if !round.route.owners(round.needs.n).contains(&self.parts.store) {
            Some(Failure::Moved { epoch: round.route.since })
        } else if !has_lease {
            let kind = self.requests(round).next().map_or(Kind::Write, Ask::kind);
            Some(Failure::RingMayBeStale { kind, node: self.parts.config.node.id, applied: false })
        } else {
            None
        }
    }

    fn requests<'a>(&'a self, round: &'a Round) -> impl DoubleEndedIterator<Item = &'a Ask> {
        round.batch.iter().filter_map(|id| self.table.queued(*id))
    }

    fn is_first_primary(&self, round: &Round) -> bool {
        round.route.owners.first() == Some(&self.parts.store) && round.route.others.is_empty()
    }

    /// The options of a batch that has only `SET`s and `DEL`s on one sloppy quorum.
    fn sloppy_options<'a>(&'a self, round: &'a Round) -> Option<&'a Options> {
        let options = &self.requests(round).next()?.request.options;
        let is_alike = |ask: &Ask| ask.may_fall_back(round.needs) && ask.request.options == *options;
        self.requests(round).all(is_alike).then_some(options)
    }

    fn can_write_plainly(&self, round: &Round) -> bool {
        self.requests(round).all(|ask| matches!(ask.request.operation, request::Operation::Put { .. }))
            && self.sloppy_options(round).is_some()
            && (self.is_first_primary(round) && self.peers.is_stable_since(now()) || mutant!(StandInSkipsClaim))
    }

    fn can_continue(&self, view: &RingView, round: &Round, claim: &Claim) -> bool {
        // A `SET` or `DEL` needs a current timestamp, and a `WATCH` may have read a newer version than the cached one.
        let is_eligible = |ask: &Ask| match &ask.request.operation {
            request::Operation::Edit { edit, .. } => {
                ask.is_ordered && !matches!(edit.condition, Condition::Unchanged { .. })
            }
            operation => !operation.is_write(),
        };
        // An unreachable node may be taking sloppy writes, which only a current timestamp outranks.
        let members = view.ring.members().iter().filter(|member| member.node != NodeId(0));
        claim.epoch == round.route.since
            && claim.made.elapsed() < CLAIM_LIFETIME
            && self.peers.is_stable_since(claim.made)
            && self.requests(round).all(is_eligible)
            && !round.route.owners.iter().any(|store| self.peers.is_legacy(*store))
            && members.count() == self.parts.health.load().len() + 1
    }

    /// Writes the last of a batch of `SET`s, which replaces the others.
    fn write_plainly(&mut self, mut round: Box<Round>) {
        let Some(last) = self.requests(&round).next_back() else { return self.end_round(*round) };
        let mut ask = Ask::new(last.request.clone());
        ask.expires_ms = last.expires_ms;
        (round.results, round.committed) = (vec![Ok(changed(true)); round.batch.len()], None);
        self.write_round(round, ask);
    }

    /// Applies the batch to `base`, then writes the result or confirms that the base is current.
    pub(super) fn execute(&mut self, mut round: Box<Round>, mut base: Base) {
        if self.budget.is_exhausted() {
            return self.budget.defer(round, base);
        }
        let now_ms = self.parts.env.wall_ms();
        base.values.retain(|value| value.expires_ms.is_none_or(|at| at > now_ms));
        let mut held = Held::new(round.key.clone(), base.values.clone(), base.context.clone());
        round.batch.retain(|id| self.table.queued(*id).is_some());
        round.results.clear();
        for ask in round.batch.iter().filter_map(|id| self.table.queued(*id)) {
            let started = now();
            round.results.push(self.apply(ask, &base, &mut held, now_ms));
            self.budget.spend(started.elapsed());
            if self.budget.is_exhausted() {
                break;
            }
        }
        if round.results.len() < round.batch.len() {
            let rest = round.batch.split_off(round.results.len());
            self.queues.put_back(&round.key, &rest);
        }
        match base.confirmation {
            _ if held.is_changed() => self.propose(round, held, base.is_causal, now_ms),
            Confirmation::Rewrite => self.propose(round, held, base.is_causal, now_ms),
            Confirmation::Claim if mutant!(AnswerFromCache) => {
                let retained = round.claim.map(|claim| (claim, base.values.pop()));
                round.committed = base.context.map(|context| Committed { context, retained });
                self.answer_round(*round);
            }
            Confirmation::Claim => self.claim(round),
            Confirmation::None => self.answer_round(*round),
            Confirmation::WriteBack(machine) => {
                let asker = Some(Asker::Internal(Continuation::Round(round.key.clone())));
                let head = Head { asker, ..self.round_head(&round) };
                let reason = "too few primaries could store the value that was read".into();
                let failure = Failure::Unavailable { node: self.parts.config.node.id, reason };
                self.queues.suspend(round);
                self.write_back(head, machine, changed(false), Some(failure));
            }
        }
    }

    fn apply(&self, ask: &Ask, base: &Base, held: &mut Held, now_ms: u64) -> Result<Answer, Failure> {
        let limits = &self.parts.config.node.limits.object;
        let change = match &ask.request.operation {
            request::Operation::Edit { edit, .. } => {
                return held.execute(edit, self.parts.interpret, limits, now_ms).map(Answer::Edited);
            }
            // The requests of a batch are concurrent, so its reads may be ordered before its writes.
            request::Operation::Get { .. } => {
                return Ok(Answer::Read {
                    values: base.values.clone(),
                    context: base.context.clone(),
                    replicas: vec![],
                });
            }
            request::Operation::Put { value, metadata, .. } => {
                let lifetime = ask.expires_ms.map_or(Lifetime::Unlimited, |at| Lifetime::Ms(at.saturating_sub(now_ms)));
                Change::Put { value: value.clone(), metadata: metadata.clone(), lifetime }
            }
            request::Operation::Delete { .. } => Change::Delete,
            request::Operation::Merge { .. } => return Err(Failure::Invalid("a merge cannot be queued".into())),
        };
        let edit = Edit { condition: Condition::Always, change, fetch: false, on_siblings: OnSiblings::Newest };
        held.apply(&edit, limits, now_ms).map(Answer::Edited)
    }

    fn propose(&mut self, mut round: Box<Round>, held: Held, is_causal: bool, now_ms: u64) {
        let Some(claim) = round.claim else { return self.retry_round(*round, 0) };
        let expires_ms = held.expires_ms();
        let mut ask = Ask::new(Request { operation: held.write(now_ms), options: Options::default() });
        (ask.time, ask.expires_ms) = (Some(Time::Claimed(claim.ballot)), expires_ms);
        round.committed = None;
        // `SET` and `DEL` must succeed on their own quorum even if a primary fails after the claim.
        if let Some(options) = self.sloppy_options(&round) {
            ask.request.options = options.clone();
            return self.write_round(round, ask);
        }
        let w = Some(QuorumSize::Count(round.needs.w));
        ask.request.options = Options { w, pw: w, sloppy: Some(false), alone: true, ..Options::default() };
        ask.ballot = Some(Ballot { time: claim.ballot, is_retained: !round.is_locked });
        round.is_proposed = true;
        if !is_causal && self.requests(&round).any(|ask| ask.is_ordered) {
            let value = match &ask.request.operation {
                request::Operation::Put { value, metadata, .. } => {
                    Some(Value { bytes: value.clone(), metadata: metadata.clone(), written_ms: now_ms, expires_ms })
                }
                _ => None,
            };
            let retained = self.is_first_primary(&round).then_some((claim, value));
            round.committed = Some(Committed { context: Default::default(), retained });
        }
        self.write_round(round, ask);
    }

    fn write_round(&mut self, round: Box<Round>, mut ask: Box<Ask>) {
        for (id, result) in round.batch.iter().zip(&round.results) {
            if let Some(Operation { kind: OperationKind::Queued { is_written, .. }, .. }) = self.table.get(*id) {
                *is_written = is_change(result);
            }
        }
        // This node must mint the write itself.
        (ask.forwarded, ask.is_of_round) = (Some(round.route.since), true);
        let Head { key, arrived, deadline, .. } = self.round_head(&round);
        self.queues.suspend(round);
        self.launch(PendingRequest { asker: Asker::Internal(Continuation::Round(key)), ask, arrived, deadline });
    }

    /// The head of an operation that a round starts. Its deadline is independent of those of the batch.
    pub(super) fn round_head(&self, round: &Round) -> Head {
        let (config, started) = (&self.parts.config.node, now());
        let timeout = config.timing.request_timeout().min(config.reap.grace().version_age_max());
        Head::new(round.key.clone(), round.route.clone(), started, started + timeout)
    }

    /// Drops write `id`, which lost to another write and can never take effect, and retries its round.
    pub(crate) fn on_conflict(&mut self, id: u64) {
        if let Some(round) = self.table.remove(id).and_then(|write| self.queues.resume(&write.head.key)) {
            self.retry_round(*round, 0);
        }
    }

    /// A round's write or write-back has ended.
    pub(crate) fn on_round_result(&mut self, key: &Key, result: Result<Answer, Failure>) {
        let Some(round) = self.queues.resume(key) else { return };
        let mut round = *round;
        match result {
            Ok(Answer::Written { context, .. }) if round.claim.is_some() => {
                round.is_locked &= !round.is_proposed;
                // Only the last change has seen everything that the new context covers.
                if let Some(Ok(Answer::Edited(last))) = round.results.iter_mut().rfind(|result| is_change(result)) {
                    last.context = Some(context.clone());
                } else {
                    for result in &mut round.results {
                        if let Ok(Answer::Read { context: rewritten, .. }) = result {
                            *rewritten = Some(context.clone());
                        }
                    }
                }
                round.committed = round.committed.map(|version| Committed { context, ..version });
                self.answer_round(round);
            }
            Ok(_) => self.answer_round(round),
            Err(Failure::Moved { .. }) => self.retry_round(round, 0),
            Err(failure) if failure.may_succeed_elsewhere() => self.decline_round(round, &failure),
            // One slow disk must not make its keys unwritable. If the next primary is overloaded too, it says so.
            Err(failure @ Failure::Overloaded { .. })
                if self.is_first_primary(&round) && round.needs.w < round.needs.n =>
            {
                let (node, reason) = (self.parts.config.node.id, failure.to_string());
                self.decline_round(round, &Failure::Unavailable { node, reason });
            }
            Err(failure) => {
                let is_unknown = failure.outcome_unknown();
                if is_unknown {
                    self.peers.disturb();
                }
                // A request that changed nothing can run again, whatever became of the write.
                for (id, result) in round.batch.iter().zip(&round.results) {
                    if !is_unknown || is_change(result) && !mutant!(EditAgain) {
                        self.finish(*id, Err(failure.clone()));
                    }
                }
                self.retry_round(round, 0);
            }
        }
    }

    fn answer_round(&mut self, mut round: Round) {
        for (id, result) in round.batch.iter().zip(round.results.drain(..)) {
            self.finish(*id, result);
        }
        if let Some(version) = round.committed.take() {
            self.cache.put(&round.key, version);
        }
        self.end_round(round);
    }
}

fn is_change(result: &Result<Answer, Failure>) -> bool {
    matches!(result, Ok(Answer::Edited(Edited { done: true, .. })))
}
