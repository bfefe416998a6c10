//! The Coordinator's actix message handlers.

use actix::prelude::*;

use super::Coordinator;
use super::messages::{Calls, Drain, Flush, OrderedCall, OrderedCalls, RankingChanged, ReportLatencies, UsesBucket};
use super::ordering::executor::Executed;
use crate::actors::connection_pool::messages::PeerConnected;
use crate::actors::ring_manager::RingChanged;
use crate::peers::stores::StoreEvent;

impl Actor for Coordinator {
    type Context = Context<Self>;
}

impl Handler<Calls> for Coordinator {
    type Result = ();

    fn handle(&mut self, calls: Calls, ctx: &mut Context<Self>) {
        let calls = calls.0.into_iter().map(|call| OrderedCall { is_ordered: false, ..OrderedCall::new(call) });
        self.turn(ctx, |this| this.admit_all(calls));
    }
}

impl Handler<OrderedCalls> for Coordinator {
    type Result = ();

    fn handle(&mut self, calls: OrderedCalls, ctx: &mut Context<Self>) {
        self.turn(ctx, |this| this.admit_all(calls.0.into_iter()));
    }
}

impl Handler<Executed> for Coordinator {
    type Result = ();

    fn handle(&mut self, executed: Executed, ctx: &mut Context<Self>) {
        self.turn(ctx, |this| this.sequencer.on_executed(&mut this.ops, executed));
    }
}

impl Handler<PeerConnected> for Coordinator {
    type Result = ();

    fn handle(&mut self, peer: PeerConnected, _: &mut Context<Self>) {
        self.ops.cluster.peers.on_link_changed(peer.store);
    }
}

impl Handler<StoreEvent> for Coordinator {
    type Result = ();

    fn handle(&mut self, event: StoreEvent, ctx: &mut Context<Self>) {
        self.turn(ctx, |this| match event {
            StoreEvent::Answers { from, answers } => {
                answers.into_iter().for_each(|answer| this.on_answer(from, answer));
            }
            StoreEvent::Own(answers) => answers.into_iter().for_each(|answer| this.on_own_answer(answer)),
            StoreEvent::Refused { from, refused } => {
                refused.into_iter().for_each(|(id, error)| this.on_undelivered(id, from, error));
            }
            StoreEvent::Silent { from } => this.on_silent(from),
            StoreEvent::Lost { from } => this.on_lost(from),
        });
    }
}

impl Handler<RingChanged> for Coordinator {
    type Result = ();

    fn handle(&mut self, _: RingChanged, ctx: &mut Context<Self>) {
        self.turn(ctx, |this| this.router().on_ring_changed());
    }
}

impl Handler<RankingChanged> for Coordinator {
    type Result = bool;

    fn handle(&mut self, change: RankingChanged, _: &mut Context<Self>) -> bool {
        self.ops.cluster.set_ranking(change.ranking);
        self.ops.cluster.peers.set_yielding(change.is_yielding);
        self.sequencer.has_skipped_claims()
    }
}

impl Handler<Flush> for Coordinator {
    type Result = ();

    fn handle(&mut self, _: Flush, _: &mut Context<Self>) {
        self.ops.stores.send();
    }
}

impl Handler<ReportLatencies> for Coordinator {
    type Result = MessageResult<ReportLatencies>;

    fn handle(&mut self, _: ReportLatencies, _: &mut Context<Self>) -> Self::Result {
        MessageResult(self.ops.cluster.latencies.report())
    }
}

impl Handler<UsesBucket> for Coordinator {
    type Result = bool;

    fn handle(&mut self, UsesBucket(bucket): UsesBucket, _: &mut Context<Self>) -> bool {
        let table = &mut self.ops.table;
        table.ids().into_iter().any(|id| table.get(id).is_some_and(|operation| operation.header.key.bucket == bucket))
    }
}

impl Handler<Drain> for Coordinator {
    type Result = ResponseFuture<()>;

    fn handle(&mut self, _: Drain, ctx: &mut Context<Self>) -> Self::Result {
        let (done, drained) = tokio::sync::oneshot::channel();
        self.drained = Some(done);
        self.turn(ctx, |this| this.ops.remote.stop(&mut this.ops.stores));
        // A second call to drain replaces the first; the first then counts as done.
        Box::pin(async move { drained.await.unwrap_or(()) })
    }
}
