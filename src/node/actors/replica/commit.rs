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
    waiters: FlushWaiters,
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
            self.waiters.flushed < ticket && ticket <= self.next_ticket(),
            "a reply waits for batch {ticket}, which is neither in flight nor the next one"
        );
        self.replies.entry(ticket).or_default().push((sink.clone(), answers));
    }

    /// Records that every batch up to `ticket` is durable or has failed, and returns the replies that waited for them.
    pub fn on_flushed(&mut self, ticket: Ticket) -> impl Iterator<Item = Replies> + use<> {
        debug_assert_eq!(ticket, self.waiters.flushed + 1, "the disk writer reports each batch once, in order");
        debug_assert!(ticket <= self.submitted, "batch {ticket} is reported, but was never submitted");
        self.waiters.flushed(ticket);
        let later = self.replies.split_off(&(ticket + 1));
        std::mem::replace(&mut self.replies, later).into_values().flatten()
    }

    /// Resolves once every change appended so far is durable or has failed.
    pub fn settled(&mut self) -> impl Future<Output = ()> + use<> {
        let settled = self.waiters.wait_for(self.submitted + Ticket::from(!self.batch.changes.is_empty()));
        // A replica that has stopped has nothing in flight.
        async move { settled.await.unwrap_or(()) }
    }
}

#[derive(Default)]
struct FlushWaiters {
    flushed: Ticket,
    /// In ticket order.
    waiting: Vec<(Ticket, oneshot::Sender<()>)>,
}

impl FlushWaiters {
    fn flushed(&mut self, ticket: Ticket) {
        self.flushed = ticket;
        let due = self.waiting.partition_point(|(waits_for, _)| *waits_for <= ticket);
        for (_, waiter) in self.waiting.drain(..due) {
            let _ = waiter.send(());
        }
    }

    fn wait_for(&mut self, ticket: Ticket) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        self.waiting.push((ticket, sender));
        self.flushed(self.flushed);
        receiver
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_waiter_waits_only_for_earlier_batches() {
        let mut waiters = FlushWaiters::default();
        assert!(waiters.wait_for(0).try_recv().is_ok(), "nothing was accepted yet");
        let (mut early, mut late) = (waiters.wait_for(2), waiters.wait_for(3));
        waiters.flushed(1);
        assert!(early.try_recv().is_err());
        waiters.flushed(2);
        assert!(early.try_recv().is_ok() && late.try_recv().is_err());
        waiters.flushed(4);
        assert!(late.try_recv().is_ok() && waiters.wait_for(4).try_recv().is_ok());
    }
}
