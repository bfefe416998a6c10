//! The commands of a connection that have started and are not answered yet, and the limits on them.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::task::{Context, Poll};

use futures_util::StreamExt;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use kv_config::NodeLimits;
use kv_core::box_in_place;
use kv_node::NodeHandle;
use kv_resp::Reply;

use super::batch::{self, QueuedCommand};
use super::queues::{KeyQueues, QueueId};
use super::recorder::Recorder;
use super::replies::{ReplyQueue, Ticket};
use crate::commands::pubsub::publish_from_script;

enum Finished {
    Batch { queue: QueueId, jobs: Vec<QueuedCommand>, replies: Vec<Reply> },
    Publishing(QueuedCommand, Reply),
}

pub struct Pipeline {
    pub replies: ReplyQueue,
    pub recorder: Recorder,
    /// The connection closes once it has answered the commands that it has received.
    pub is_redirected: bool,
    queues: KeyQueues<QueuedCommand>,
    running: FuturesUnordered<LocalBoxFuture<'static, Finished>>,
    /// Scripts that have taken effect. Their messages wait until all earlier commands are complete.
    unpublished: BTreeMap<Ticket, (QueuedCommand, Reply)>,
    jobs: usize,
    jobs_max: usize,
    /// Of the jobs.
    argument_bytes: usize,
    reserved_bytes: usize,
    reserved_bytes_max: usize,
    /// No command starts while this many bytes of replies are unread.
    backlog_bytes_max: usize,
}

impl Pipeline {
    pub fn new(limits: &NodeLimits, recorder: Recorder) -> Pipeline {
        let message_bytes_max = limits.message_bytes_max as usize;
        Pipeline {
            replies: ReplyQueue::new(message_bytes_max),
            recorder,
            is_redirected: false,
            queues: KeyQueues::default(),
            running: FuturesUnordered::new(),
            unpublished: BTreeMap::new(),
            jobs: 0,
            jobs_max: limits.connection_calls_max as usize,
            argument_bytes: 0,
            reserved_bytes: 0,
            reserved_bytes_max: message_bytes_max / 2,
            backlog_bytes_max: (limits.link_queue_bytes_max as usize).min(message_bytes_max / 4),
        }
    }

    pub fn is_idle(&self) -> bool {
        self.jobs == 0
    }

    pub fn argument_bytes(&self) -> usize {
        self.argument_bytes
    }

    pub fn is_backlogged(&self) -> bool {
        self.replies.bytes() >= self.backlog_bytes_max
    }

    /// Ignores the backlog, which may consist of earlier parts of the same reply.
    pub fn has_room_for_job(&self) -> bool {
        self.jobs < self.jobs_max && self.reserved_bytes < self.reserved_bytes_max
    }

    pub fn has_room_for_command(&self) -> bool {
        self.has_room_for_job() && self.replies.outstanding() < self.jobs_max && !self.is_backlogged()
    }

    /// The job starts with the next [`Pipeline::poll`], so that commands that arrived together share a batch.
    pub fn push(&mut self, job: QueuedCommand) {
        self.jobs += 1;
        self.argument_bytes += job.word_bytes;
        self.reserved_bytes += job.reservation();
        self.queues.push(job.queue(), job);
    }

    /// Starts the batches that are ready and collects those that have finished.
    pub fn poll(&mut self, cx: &mut Context) {
        self.recorder.expire_clock();
        loop {
            while let Some((queue, mut jobs)) = self.queues.start_batch(batch::length) {
                let batch = box_in_place!(async move {
                    let replies = batch::run(&mut jobs).await;
                    Finished::Batch { queue, jobs, replies }
                });
                self.running.push(Box::into_pin(batch));
            }
            if let Some(next) = self.unpublished.first_entry().filter(|first| self.replies.is_next(*first.key())) {
                let (job, reply) = next.remove();
                self.running.push(Box::pin(async move {
                    let reply = publish_from_script(&job.client, reply).await;
                    Finished::Publishing(job, reply)
                }));
            }
            match self.running.poll_next_unpin(cx) {
                Poll::Ready(Some(Finished::Batch { queue, jobs, replies })) => {
                    let mut jobs = jobs.into_iter();
                    replies.into_iter().zip(&mut jobs).for_each(|(reply, job)| self.on_reply(job, reply));
                    self.queues.finish_batch(queue, jobs);
                }
                Poll::Ready(Some(Finished::Publishing(job, reply))) => self.on_reply(job, reply),
                Poll::Ready(None) | Poll::Pending => return,
            }
        }
    }

    /// Sends the client elsewhere if its command failed because the node is cut off. A Cluster client looks for another
    /// node after `CLUSTERDOWN`, and a Sentinel client after losing its connection.
    #[cold]
    pub fn on_error(&mut self, message: &mut Cow<'static, str>, node: &NodeHandle) {
        if let Some((code @ ("NOREPLICAS" | "UNKNOWN"), reason)) = message.split_once(' ')
            && node.redirects_clients()
        {
            self.is_redirected = true;
            // Clients retry after `CLUSTERDOWN`, which is safe only if the command had no effect.
            if code == "NOREPLICAS" {
                *message = format!("CLUSTERDOWN this node is cut off from the majority; use another: {reason}").into();
            }
        }
    }

    fn on_reply(&mut self, job: QueuedCommand, mut reply: Reply) {
        if let Reply::Error(message) = &mut reply {
            self.on_error(message, job.client.node());
        }
        if matches!(reply, Reply::Publishing { .. }) {
            self.unpublished.insert(job.ticket, (job, reply));
            return;
        }
        self.jobs -= 1;
        self.argument_bytes -= job.word_bytes;
        self.reserved_bytes -= job.reservation();
        self.replies.complete_with(job.ticket, reply, |reply| self.recorder.finish(&job.trace, reply, || job.words()));
    }
}
