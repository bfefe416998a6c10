//! Group commit: collects a replica's writes into batches and holds back replies until their batch is durable.

use std::collections::BTreeMap;
use std::sync::Arc;

use kv_storage::Batch;
use kv_wire::message::ToCoordinator;
use tokio::sync::oneshot;

use super::messages::ReplicaSink;
use crate::store::disk::Ticket;

type Replies = (Arc<dyn ReplicaSink>, Vec<ToCoordinator>);

#[derive(Default)]
pub(super) struct CommitQueue {
    /// The ticket of the last batch handed to the disk writer.
    submitted: Ticket,
    /// The changes for the next ticket.
    batch: Batch,
    is_submit_scheduled: bool,
    replies: BTreeMap<Ticket, Vec<Replies>>,
    /// The ticket of the last batch that is durable or has failed.
    flushed: Ticket,
    /// Dropping a sender wakes the task that waits for its ticket.
    waiters: Vec<(Ticket, oneshot::Sender<()>)>,
}

impl CommitQueue {
    pub fn next_ticket(&self) -> Ticket {
        self.submitted + 1
    }

    /// Adds changes to the next batch. Returns whether the caller must schedule [`CommitQueue::take_batch`].
    pub fn append(&mut self, mut batch: Batch) -> bool {
        match self.batch.changes.is_empty() {
            true => self.batch = batch,
            false => self.batch.changes.append(&mut batch.changes),
        }
        !self.batch.changes.is_empty() && !std::mem::replace(&mut self.is_submit_scheduled, true)
    }

    /// Whether the next batch has no changes yet.
    pub fn is_empty(&self) -> bool {
        self.batch.changes.is_empty()
    }

    /// Closes the next batch for submission, unless it is empty and may not be.
    pub fn take_batch(&mut self, may_be_empty: bool) -> Option<(Ticket, Batch)> {
        self.is_submit_scheduled = false;
        (may_be_empty || !self.batch.changes.is_empty()).then(|| {
            self.submitted += 1;
            (self.submitted, std::mem::take(&mut self.batch))
        })
    }

    /// Holds back replies until `ticket` has been flushed.
    pub fn defer(&mut self, ticket: Ticket, sink: &Arc<dyn ReplicaSink>, answers: Vec<ToCoordinator>) {
        debug_assert!(
            self.flushed < ticket && ticket <= self.next_ticket(),
            "a reply waits for batch {ticket}, which is neither in flight nor the next one"
        );
        self.replies.entry(ticket).or_default().push((sink.clone(), answers));
    }

    /// Records that every batch up to `ticket` is durable or has failed, and returns the replies that waited for them.
    pub fn on_flushed(&mut self, ticket: Ticket) -> impl Iterator<Item = Replies> + use<> {
        debug_assert_eq!(ticket, self.flushed + 1, "the disk writer reports each batch once, in order");
        debug_assert!(ticket <= self.submitted, "batch {ticket} is reported, but was never submitted");
        self.flushed = ticket;
        self.waiters.retain(|(awaited, _)| *awaited > ticket);
        let later = self.replies.split_off(&(ticket + 1));
        std::mem::replace(&mut self.replies, later).into_values().flatten()
    }

    /// Resolves once every change appended so far is durable or has failed.
    pub fn settled(&mut self) -> impl Future<Output = ()> + use<> {
        let (sender, settled) = oneshot::channel();
        let last = self.submitted + Ticket::from(!self.batch.changes.is_empty());
        if last > self.flushed {
            self.waiters.push((last, sender));
        }
        // The sender is also dropped with a replica that has stopped, which has nothing in flight.
        async move { settled.await.unwrap_or(()) }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_waiter_waits_only_for_earlier_batches() {
        let mut queue = CommitQueue::default();
        assert!(queue.settled().now_or_never().is_some(), "nothing was accepted yet");
        queue.take_batch(true);
        queue.take_batch(true);
        let mut early = Box::pin(queue.settled());
        let mut batch = Batch::default();
        batch.remove(kv_storage::Space::Meta, &b"key"[..]);
        queue.append(batch);
        let mut late = Box::pin(queue.settled());
        drop(queue.on_flushed(1));
        assert!(early.as_mut().now_or_never().is_none());
        drop(queue.on_flushed(2));
        assert!(early.now_or_never().is_some() && late.as_mut().now_or_never().is_none());
        queue.take_batch(false);
        drop(queue.on_flushed(3));
        assert!(late.now_or_never().is_some() && queue.settled().now_or_never().is_some());
    }
}
