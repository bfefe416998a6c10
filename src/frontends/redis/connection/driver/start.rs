//! Starts a command's plan: as one job in the pipeline, as a job for each key or shard, or alone.

use std::future::poll_fn;
use std::task::Poll;

use bytes::Bytes;
use futures_util::FutureExt;
use kv_core::request::Failure;
use kv_core::sync::lock;
use kv_resp::Reply;

use super::Connection;
use crate::arguments::memory;
use crate::commands::{Scope, Task};
use crate::connection::background::WATCH_DELAY;
use crate::connection::batch::{QueuedCommand, Work};
use crate::connection::pipeline::Pipeline;
use crate::connection::recorder::Trace;
use crate::connection::replies::Ticket;
use crate::connection::transfer::send_file;
use crate::error::failure_reply;
use crate::execution::transactional::scatter::Parts;
use crate::execution::{KeyStep, Split};
use crate::store::persistence::Ending;
use crate::store::{Budget, abandoned};
use crate::table::Access;

/// A multi-key command queues this many keys without waiting, so that a repeated key normally shares one request.
const KEYS_PER_BURST: usize = 16;

impl Connection {
    pub(super) fn start(&mut self, trace: Trace, name: Bytes, work: Work, word_bytes: usize) {
        let ticket = self.background.pipeline.replies.reserve(self.dispatcher.session.protocol);
        self.push_job(ticket, trace, name, work, word_bytes);
    }

    pub(super) async fn start_split(&mut self, trace: Trace, split: Split) {
        let protocol = self.dispatcher.session.protocol;
        let ticket = self.background.pipeline.replies.reserve_joined(protocol, split.join, split.len());
        let mut budget = None;
        for (part, (name, call)) in split.enumerate() {
            self.pacer.spend(0);
            let mut failure = None;
            if part > 0 && part.is_multiple_of(KEYS_PER_BURST) {
                self.pause(Pipeline::has_room_for_job).await;
                // A write continues, because its earlier keys have changed.
                if call.command.access == Access::Read {
                    let budget = budget.get_or_insert_with(|| self.background.channel.budget());
                    failure = self.check_read(budget).await.err();
                }
            }
            let (step, Pipeline { replies, recorder, .. }) = (KeyStep::Command(call), &mut self.background.pipeline);
            if failure.is_some() || step.is_read_only() && replies.has_failed(ticket) {
                let reply = failure.map_or(Reply::Null, failure_reply);
                replies.complete_with(ticket.part(part), reply, |reply| recorder.finish(&trace, reply, || None));
            } else {
                self.push_job(ticket.part(part), trace.clone(), name, Work::Step(step), 0);
            }
        }
    }

    async fn check_read(&mut self, budget: &Budget) -> Result<(), Failure> {
        if budget.elapsed() > WATCH_DELAY {
            poll_fn(|cx| {
                self.background.socket.watch_input(cx);
                Poll::Ready(())
            })
            .await;
        }
        budget.check()
    }

    pub(super) async fn start_parts(&mut self, trace: Trace, Parts { calls, gatherer }: Parts) {
        if let Some(part) = calls.iter().find(|part| part.shard.count != self.planned_shards) {
            self.switch_shards(part.shard.count).await;
        }
        let protocol = self.dispatcher.session.protocol;
        let ticket = self.background.pipeline.replies.reserve_gathered(protocol, gatherer, calls.len());
        for (part, forwarded) in calls.into_iter().enumerate() {
            self.background.until(Pipeline::has_room_for_job).await;
            let word_bytes = memory(&forwarded.call.words);
            self.push_job(ticket.part(part), trace.clone(), Bytes::new(), Work::Forward(forwarded), word_bytes);
        }
    }

    /// A task on one key joins that key's queue. A task on several keys runs alone.
    pub(super) async fn start_task(&mut self, trace: Trace, mut task: Task, word_bytes: usize, is_read: bool) {
        if let Scope::Keys(keys) = &task.scope
            && let [key] = &keys[..]
        {
            return self.start(trace, key.name.clone(), Work::Task(task), word_bytes);
        }
        if !task.scope.is_empty() {
            self.background.until(Pipeline::is_idle).await;
        }
        // An invalidation must not overtake the value that one shard has returned already.
        self.background.holds_pushes |= matches!(task.scope, Scope::AllKeys);
        let inbox = self.background.channel.inbox.clone();
        let run = poll_fn(move |cx| match task.reply.poll_unpin(cx) {
            Poll::Pending if is_read && inbox.is_abandoned() => Poll::Ready(failure_reply(abandoned())),
            result => result,
        });
        let reply = Box::pin(self.background.alongside_watching(run)).await;
        self.recorder().expire_clock();
        self.reply_in_any_size(trace, reply).await;
        let ending = lock(&self.background.channel.ending).take();
        self.dispatcher.is_closing |= ending.is_some();
        if let Some(Ending::SendFile(file, length)) = ending {
            Box::pin(send_file(&mut self.background, file, length)).await;
        }
    }

    fn push_job(&mut self, ticket: Ticket, trace: Trace, name: Bytes, work: Work, word_bytes: usize) {
        let client = &self.dispatcher.session.client;
        self.background.pipeline.push(QueuedCommand::new(
            ticket,
            trace,
            client.clone(),
            client.key(name),
            work,
            word_bytes,
        ));
    }

    /// After a resharding, a key has another queue, in which a command could overtake an earlier one.
    pub(super) async fn switch_shards(&mut self, count: u16) {
        self.background.until(Pipeline::is_idle).await;
        self.planned_shards = count;
    }
}
