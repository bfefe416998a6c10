//! Combines the commands that wait for a key into one request. Batching is invisible to the client.

use std::cell::LazyCell;
use std::collections::VecDeque;
use std::sync::Arc;

use kv_core::key::Key;
use kv_core::request::Failure;
use kv_resp::Reply;
use xxhash_rust::xxh3::xxh3_64;

use super::queues::QueueId;
use super::recorder::{Trace, Words};
use super::replies::{Ticket, encode_on_worker, is_slow_to_encode};
use crate::arguments::weight;
use crate::commands::Task;
use crate::error::failure_reply;
use crate::execution::KeyStep;
use crate::execution::ordinary::runner;
use crate::execution::transactional::forwarded::Forwarded;
use crate::execution::transactional::{forward, routing};
use crate::store::program::ProgramMode;
use crate::store::{Client, abandoned, unexpected_answer};
use crate::table::{Access, Call};

const BATCH_BYTES_MAX: usize = 1 << 20;

pub enum Work {
    Step(KeyStep),
    Task(Task),
    /// A command for the leader of a transactional bucket. The name of its key is empty.
    Forward(Forwarded),
}

/// A command, or the part of one that concerns one key.
pub struct QueuedCommand {
    pub ticket: Ticket,
    pub trace: Trace,
    pub key: Key,
    pub client: Arc<Client>,
    work: Work,
    /// The memory of the command's words, unless it is split into several jobs.
    pub word_bytes: usize,
    /// A batch that contained this job was refused.
    runs_alone: bool,
}

impl QueuedCommand {
    pub fn new(
        ticket: Ticket,
        trace: Trace,
        client: Arc<Client>,
        key: Key,
        work: Work,
        word_bytes: usize,
    ) -> QueuedCommand {
        QueuedCommand { ticket, trace, key, client, work, word_bytes, runs_alone: false }
    }

    pub fn queue(&self) -> QueueId {
        match &self.work {
            Work::Forward(Forwarded { shard, .. }) => u64::from(shard.count) << u16::BITS | u64::from(shard.index),
            _ => xxh3_64(&self.key.name),
        }
    }

    /// The memory to set aside until the job is done. The size of a value is unknown until it arrives, so this assumes
    /// the maximum.
    pub fn reservation(&self) -> usize {
        let value_bytes = self.client.limits().object.value_bytes_max as usize;
        let values =
            |step: &KeyStep| if step.is_script() { KeyStep::SCRIPT_COST } else { step.may_fetch_value().into() };
        if let Some(call) = self.forwarded() {
            return self.word_bytes + if call.command.access == Access::Write { 0 } else { value_bytes };
        }
        let argument_bytes = self.word_bytes.max(self.key.name.len() + self.step().map_or(0, KeyStep::weight));
        argument_bytes + self.step().map_or(1, values) * value_bytes
    }

    #[cold]
    pub fn words(&self) -> Option<Words> {
        match &self.work {
            Work::Step(KeyStep::Command(call)) => Some(Words::of_step(call.command.name, &self.key, &call.arguments)),
            Work::Forward(Forwarded { call, .. }) => Some(Words::of(call, &self.key.bucket)),
            _ => None,
        }
    }

    fn is_read(&self) -> bool {
        match &self.work {
            Work::Step(step) => step.is_read_only(),
            Work::Forward(Forwarded { call, .. }) => call.command.access == Access::Read,
            Work::Task(_) => false,
        }
    }

    fn step(&self) -> Option<&KeyStep> {
        if let Work::Step(step) = &self.work { Some(step) } else { None }
    }

    pub fn forwarded(&self) -> Option<&Call> {
        if let Work::Forward(Forwarded { call, .. }) = &self.work { Some(call) } else { None }
    }

    /// Whether a batch that starts with this job still needs only a local quorum if `other` joins, and the reverse.
    fn stays_in_zone_with(&self, other: &QueuedCommand) -> bool {
        let (Some(first), Some(other)) = (self.step(), other.step()) else { return true };
        let is_mergeable = |step: &KeyStep| step.is_read_only() || step.is_mergeable() && self.client.merges(&self.key);
        match [first, other].map(|step| (is_mergeable(step), step.access() == Access::Write)) {
            [(true, _), (true, _)] | [(false, false), (false, false)] => true,
            _ => first.is_plain_set() && other.is_plain_set(),
        }
    }

    fn can_share_request(&self, other: &QueuedCommand) -> bool {
        let is_mixed = || match (&self.work, &other.work) {
            (Work::Step(one), Work::Step(other)) => Some(one.is_read_only() != other.is_read_only()),
            (Work::Forward(one), Work::Forward(other)) => {
                Some(forward::is_plain_read(&one.call) != forward::is_plain_read(&other.call))
            }
            _ => None,
        };
        let has_read_quorum = self.client.options.r.is_some() || self.client.options.pr.is_some();
        Arc::ptr_eq(&self.client, &other.client)
            // Forwarded commands have no name, and `memcmp` is slow for the address of an empty one.
            && (self.forwarded().is_some() || self.key == other.key)
            // A read that travels with a write would ignore its explicit quorum.
            && is_mixed().is_some_and(|is_mixed| !(has_read_quorum && is_mixed))
    }
}

/// How many jobs from the front of a non-empty queue form the next batch.
pub fn length(queue: &VecDeque<QueuedCommand>) -> usize {
    let (first, mut bytes) = (&queue[0], 0);
    let is_zonal = LazyCell::new(|| first.client.is_zonal());
    let followers = queue.iter().skip(1).take_while(|job| {
        bytes += job.forwarded().map_or_else(|| job.step().map_or(0, KeyStep::weight), |call| weight(&call.words));
        !first.runs_alone
            && bytes <= BATCH_BYTES_MAX
            && first.can_share_request(job)
            && (!*is_zonal || first.stays_in_zone_with(job))
    });
    1 + followers.count()
}

/// Returns the replies of a prefix of `jobs`. The other jobs had no effect and must run again.
pub async fn run(jobs: &mut [QueuedCommand]) -> Vec<Reply> {
    let mut replies = execute(jobs).await;
    for (reply, job) in replies.iter_mut().zip(jobs).filter(|(reply, _)| is_slow_to_encode(reply)) {
        let large = std::mem::replace(reply, Reply::Null);
        *reply = Box::pin(encode_on_worker(job.client.workers(), large, job.ticket.protocol)).await;
    }
    replies
}

async fn execute(jobs: &mut [QueuedCommand]) -> Vec<Reply> {
    if jobs[0].client.channel.inbox.is_abandoned() && jobs[0].is_read() {
        return jobs.iter().take_while(|job| job.is_read()).map(|_| failure_reply(abandoned())).collect();
    }
    if let [QueuedCommand { work: Work::Task(task), .. }] = jobs {
        return vec![task.reply.as_mut().await];
    }
    if jobs[0].forwarded().is_some() {
        let calls = jobs.iter().filter_map(|job| match &job.work {
            Work::Forward(forwarded) => Some((forwarded, job.ticket.protocol)),
            _ => None,
        });
        return Box::pin(routing::answer_some(&jobs[0].client, calls)).await;
    }
    let failure = match runner::run(
        &jobs[0].client,
        &jobs[0].key,
        jobs.iter().filter_map(QueuedCommand::step),
        ProgramMode::Prefix,
    )
    .await
    {
        Ok(replies) if !replies.is_empty() => return replies,
        result => result.err().unwrap_or_else(unexpected_answer),
    };
    if may_succeed_alone(jobs, &failure) {
        jobs.iter_mut().for_each(|job| job.runs_alone = true);
        return vec![];
    }
    vec![failure_reply(failure); jobs.len()]
}

/// A batch may need more than its commands do: `GET` and `SET` work without a majority, but their program does not.
fn may_succeed_alone(jobs: &[QueuedCommand], failure: &Failure) -> bool {
    // Similar commands would each wait for the same timeout, one after another.
    let was_slow = matches!(failure, Failure::Timeout { .. } | Failure::Overloaded { .. });
    let access = |job: &QueuedCommand| job.step().map(KeyStep::access);
    let is_mixed = jobs.iter().any(|job| access(job) != access(&jobs[0]));
    jobs.len() > 1 && !failure.outcome_unknown() && (is_mixed || !was_slow)
}
