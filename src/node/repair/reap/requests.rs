//! Sends the requests of reap rounds and feeds the responses back to them.

use std::time::Duration;

use actix::prelude::*;
use kv_config::ReapConfig;
use kv_core::id::{Partition, StoreId};
use kv_core::reap::{Block, ReapAnswer, ReapQuestion, Removal, RoundStep};
use kv_core::yielding::PAUSE;
use kv_storage::{Batch, Engine, Space, StorageError};
use kv_wire::message::{ReplicaError, ToCoordinator, ToReplica};

use super::{Reaper, due};

type Response = Result<ReapAnswer, ReplicaError>;

/// No page starts while this many keys are in flight. More would only wait in the replicas' queues until they time out.
const KEYS_IN_FLIGHT_MAX: usize = 2048;

/// Extracts the request ID and result. `None` for a message that cannot answer a reap request.
pub(super) fn response_of(answer: ToCoordinator) -> Option<(u64, Response)> {
    match answer {
        ToCoordinator::Reap { id, result } => Some((id, result)),
        ToCoordinator::Failed { id, error } => Some((id, Err(error))),
        _ => None,
    }
}

fn block(store: StoreId, error: &ReplicaError) -> Block {
    match error {
        ReplicaError::Moved(_) => Block::OtherRing(store),
        ReplicaError::Unreachable | ReplicaError::Late | ReplicaError::Overloaded(_) => Block::Unreachable(store),
        ReplicaError::ReadOnly(_)
        | ReplicaError::Unreadable(_)
        | ReplicaError::Malformed(_)
        | ReplicaError::MissingPages => Block::Unable(store),
    }
}

impl Reaper {
    /// Advances a round until it has to wait.
    pub(super) fn advance(&mut self, partition: Partition, ctx: &mut Context<Self>) {
        let (clock, epoch) = (self.clock(), self.parts.ring.load().ring.epoch);
        let Some(running) = self.rounds.get_mut(&partition) else { return };
        if running.epoch != epoch {
            return self.blocks(partition, Block::RingChanged(epoch));
        }
        if !running.waiting.is_empty() {
            return;
        }
        running.round.rested(clock);
        match running.round.next() {
            RoundStep::Ask(whom, question) => self.ask(partition, whom, question, ctx),
            RoundStep::Rest(until) => self.again(partition, until.saturating_sub(clock), ctx),
            RoundStep::Fill => {
                running.page_keys = 0;
                let backlog = clock.saturating_sub(*running.ready_since.get_or_insert(clock));
                if !self.has_room() {
                    return self.ready.push_back(partition);
                }
                let wait = self.pace.wait(clock);
                if !wait.is_zero() {
                    return self.again(partition, wait, ctx);
                }
                self.start_page(partition, self.page_keys_max(backlog), ctx);
            }
            RoundStep::Done => self.end(partition),
        }
    }

    fn has_room(&self) -> bool {
        self.rounds.values().map(|running| running.page_keys).sum::<usize>() < KEYS_IN_FLIGHT_MAX
    }

    pub(super) fn resume_ready(&mut self, ctx: &mut Context<Self>) {
        while !self.ready.is_empty()
            && self.has_room()
            && let Some(partition) = self.ready.pop_front()
        {
            self.advance(partition, ctx);
        }
    }

    /// A saturated replica handles a fixed number of pages per second. Once a round has spent longer on its pages than
    /// on its wait, they grow, so that reaping keeps up with the writes.
    fn page_keys_max(&self, backlog: Duration) -> usize {
        let config = &self.parts.config.node;
        let is_behind = backlog > config.reap.version_lasts(&config.timing);
        usize::from(if is_behind { ReapConfig::BATCH_MAX } else { config.reap.batch })
    }

    fn again(&self, partition: Partition, wait: Duration, ctx: &mut Context<Self>) {
        ctx.run_later(wait, move |this, ctx| this.advance(partition, ctx));
    }

    /// Finds the partition's next page of candidates: due tombstones first, then contexts to prune.
    fn start_page(&mut self, partition: Partition, limit: usize, ctx: &mut Context<Self>) {
        let Some(running) = self.rounds.get_mut(&partition) else { return };
        if running.at_end {
            let candidates = self.search.take(partition, limit);
            return self.fill(partition, candidates, ctx);
        }
        let (id, until_ms, after) = (self.stores.number(), running.until_ms, running.after.clone());
        running.waiting.insert(id);
        running.page_keys = limit;
        let read = move |engine: &dyn Engine| due::queued(engine, partition, until_ms, after.as_ref(), limit);
        self.read(ctx, read, move |this, page, ctx| this.on_page(partition, id, page, ctx));
    }

    fn on_page(
        &mut self,
        partition: Partition,
        id: u64,
        page: Result<due::Page, StorageError>,
        ctx: &mut Context<Self>,
    ) {
        let Some(running) = self.rounds.get_mut(&partition).filter(|running| running.waiting.contains(&id)) else {
            return;
        };
        running.waiting.remove(&id);
        let page = match page {
            Ok(page) => page,
            Err(error) => {
                log::warn!("cannot read the tombstone queue of partition {partition}: {error}");
                return self.blocks(partition, Block::Unable(self.parts.own));
            }
        };
        (running.at_end, running.after, running.page_keys) = (page.next.is_none(), page.next, 0);
        if !page.stale.is_empty() {
            let mut batch = Batch::default();
            page.stale.into_iter().for_each(|key| batch.remove(Space::Queues, key));
            self.parts.disk.submit(ctx.address().recipient(), batch);
        }
        match (page.due.is_empty(), running.at_end) {
            (false, _) => self.fill(partition, page.due, ctx),
            (true, true) => self.advance(partition, ctx),
            (true, false) => self.again(partition, PAUSE, ctx),
        }
    }

    fn fill(&mut self, partition: Partition, candidates: Vec<Removal>, ctx: &mut Context<Self>) {
        let Some(running) = self.rounds.get_mut(&partition) else { return };
        self.pace.spend(candidates.len() as u64);
        running.page_keys = candidates.len();
        running.round.fill(candidates);
        self.advance(partition, ctx);
    }

    fn ask(&mut self, partition: Partition, whom: Vec<StoreId>, question: ReapQuestion, ctx: &mut Context<Self>) {
        let patience = self.parts.config.node.timing.request_timeout();
        let Some(running) = self.rounds.get_mut(&partition) else { return };
        let epoch = running.epoch;
        running.deadline = self.started.elapsed() + patience;
        for store in whom {
            let (id, question) = (self.stores.number(), question.clone());
            running.waiting.insert(id);
            self.questions.insert(id, (partition, store));
            self.stores.ask(store, partition, ToReplica::Reap { id, epoch, partition, question });
        }
        self.stores.send();
        ctx.run_later(patience, move |this, _| this.give_up(partition));
    }

    /// Ends the round if its current step has timed out.
    fn give_up(&mut self, partition: Partition) {
        let clock = self.clock();
        let Some(running) = self.rounds.get(&partition).filter(|running| running.deadline <= clock) else { return };
        let silent = running.waiting.iter().find_map(|id| self.questions.get(id));
        if let Some(&(_, store)) = silent {
            self.blocks(partition, Block::Unreachable(store));
        }
    }

    pub(super) fn on_response(&mut self, id: u64, response: Response, ctx: &mut Context<Self>) {
        let Some((partition, store)) = self.questions.remove(&id) else { return };
        let clock = self.clock();
        let Some(running) = self.rounds.get_mut(&partition) else { return };
        running.waiting.remove(&id);
        let result = match response {
            Ok(answer) => running.round.answered(store, answer, clock),
            Err(error) => Err(block(store, &error)),
        };
        match result {
            Ok(()) => self.advance(partition, ctx),
            Err(block) => self.blocks(partition, block),
        }
    }

    /// Blocks every round that is waiting for `store`, whose link was lost.
    pub(super) fn lost(&mut self, store: StoreId) {
        let asked = self.questions.values().filter(|(_, asked)| *asked == store);
        let partitions: Vec<Partition> = asked.map(|(partition, _)| *partition).collect();
        partitions.into_iter().for_each(|partition| self.blocks(partition, Block::Unreachable(store)));
    }
}
