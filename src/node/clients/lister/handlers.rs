//! The lister's message handlers.

use actix::prelude::*;
use bytes::Bytes;
use kv_core::request::Failure;
use kv_wire::list::KeyCount;
use kv_wire::message::ToCoordinator;

use super::counting::{BucketCounts, CountBuckets};
use super::messages::{Count, Counted, List};
use super::{Lister, Outcome};
use crate::peers::stores::{AskThrough, StoreEvent};

impl Actor for Lister {
    type Context = Context<Self>;
}

impl Handler<AskThrough> for Lister {
    type Result = ();

    fn handle(&mut self, through: AskThrough, ctx: &mut Context<Self>) {
        self.stores.connect(through.0, ctx.address().recipient());
    }
}

impl Handler<List> for Lister {
    type Result = ResponseFuture<Outcome>;

    fn handle(&mut self, list: List, ctx: &mut Context<Self>) -> Self::Result {
        let List { request, deleted, deadline, permit } = list;
        let answered = self.begin(request, deleted, deadline, ctx);
        Box::pin(async move {
            let outcome = answered?.await.unwrap_or(Err(Failure::ShuttingDown));
            drop(permit);
            outcome
        })
    }
}

impl Handler<Count> for Lister {
    type Result = ResponseFuture<Counted>;

    fn handle(&mut self, Count { bucket, deadline }: Count, ctx: &mut Context<Self>) -> Self::Result {
        let counts = self.count(Some(&bucket), deadline, ctx);
        Box::pin(async move {
            let BucketCounts { buckets, unknown } = counts.await.unwrap_or_default();
            Counted { keys: buckets.values().map(|count| count.keys).sum(), unknown }
        })
    }
}

impl Handler<CountBuckets> for Lister {
    type Result = ResponseFuture<BucketCounts>;

    fn handle(&mut self, CountBuckets { deadline }: CountBuckets, ctx: &mut Context<Self>) -> Self::Result {
        let counts = self.count(None, deadline, ctx);
        Box::pin(async move { counts.await.unwrap_or_default() })
    }
}

impl Handler<StoreEvent> for Lister {
    type Result = ();

    fn handle(&mut self, event: StoreEvent, ctx: &mut Context<Self>) {
        match event {
            StoreEvent::Answers { from, answers } => {
                for answer in answers {
                    match answer {
                        ToCoordinator::Scanned { id, scanned } => self.on_scanned(id, from, Ok(scanned), ctx),
                        ToCoordinator::Counted { id, partition, keys } => {
                            let unnamed = |keys| [(Bytes::new(), KeyCount { keys, expiring: 0 })].into();
                            self.on_counted(id, partition, keys.map(unnamed), ctx);
                        }
                        ToCoordinator::BucketsCounted { id, partition, buckets } => {
                            self.on_counted(id, partition, buckets, ctx);
                        }
                        ToCoordinator::Failed { id, error } => self.on_scanned(id, from, Err(error), ctx),
                        _ => {}
                    }
                }
            }
            StoreEvent::Refused { from, refused } => {
                refused.into_iter().for_each(|(id, error)| self.on_scanned(id, from, Err(error), ctx));
            }
            StoreEvent::Own(_) | StoreEvent::Silent { .. } => {}
            StoreEvent::Lost { from } => self.on_lost(from, ctx),
        }
    }
}
