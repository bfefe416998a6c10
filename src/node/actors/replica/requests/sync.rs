//! Catches up on a mergeable collection that several zones write.
//!
//! Unlike a [copy](super::copies), a sync does not stop the key's other writes, which must not wait for another zone.
//! It asks the source for a delta. If the source has none, it fetches the whole value and computes the delta itself,
//! against a snapshot of the local version. Either delta still applies after further local writes.

use std::sync::Arc;
use std::time::Duration;

use actix::{Addr, AsyncContext, Context, Handler, Message};
use bytes::Bytes;
use kv_core::collection::merge::delta::Delta;
use kv_core::collection::{self, merge};
use kv_core::id::{Partition, StoreId};
use kv_core::key::Key;
use kv_core::version::{self, Object};
use kv_wire::message::{ReplicaError, ToCoordinator, ToReplica};
use kv_wire::peer::{PeerReply, PeerResponse};

use crate::actors::replica::Replica;
use crate::actors::replica::copies::VerifyPages;
use crate::actors::replica::copy_task::{CopyError, Prepared, SyncMode};
use crate::actors::replica::held::{HeldRequest, Settled};
use crate::actors::replica::messages::{Envelope, Question, ReplicaBatch};
use crate::actors::replica::turn::{Check, Outcome, Reply, Turn, malformed, unreadable};
use crate::peers::stores::ChannelSink;
use crate::runtime::env::now;
use crate::runtime::tasks;

/// Released requests per turn of the event loop.
const RELEASED_AT_ONCE: usize = 128;

#[derive(Clone)]
pub(super) struct SyncTarget {
    pub key: Key,
    pub partition: Partition,
    pub source: StoreId,
    /// The primary for which this store is a fallback.
    pub hint: Option<StoreId>,
}

impl Replica {
    /// Whether local quorums may write a mergeable value to the key.
    pub(super) fn is_synced(&mut self, turn: &Turn, partition: Partition, key: &Key) -> bool {
        let view = &turn.ring.view;
        view.is_zoned(&key.bucket) && {
            let ours = self.newest_object(partition, key);
            merge::find(&ours).is_some() || view.buckets.merges(&key.bucket) && collection::paged_value(&ours).is_none()
        }
    }

    /// Holds a write that lacks pages until the replica has caught up with its sender, if the key is synced.
    pub(super) fn await_base(
        &mut self,
        turn: &Turn,
        target: SyncTarget,
        (object, request): (&Bytes, HeldRequest),
        ctx: &Context<Self>,
    ) -> Outcome {
        let (theirs, key) = (Object::decode(object).map_err(malformed)?, &target.key);
        let base = Delta::of(key, &theirs).map(|delta| delta.base);
        if target.source == self.parts.store || base.is_none() && !self.is_synced(turn, target.partition, key) {
            return Err(ReplicaError::MissingPages);
        }
        let seen = self.newest_object(target.partition, key).context;
        let needed = base.into_iter().chain([theirs.context]).find(|needed| !seen.dominates(needed));
        self.await_sync(target, Some(needed.ok_or(ReplicaError::MissingPages)?), request, ctx)
    }

    pub(super) fn await_sync(
        &mut self,
        target: SyncTarget,
        needed: Option<version::Context>,
        request: HeldRequest,
        ctx: &Context<Self>,
    ) -> Outcome {
        if self.held.await_sync((target.key.clone(), target.source), needed, request)? {
            self.start_sync(target, SyncMode::Changes, ctx);
        }
        Ok(Reply::None)
    }

    /// A corrupt record counts as absent.
    fn newest_object(&mut self, partition: Partition, key: &Key) -> Object {
        self.records.load(partition, key).and_then(|slot| self.records.decode_newest(slot)).unwrap_or_default().object
    }

    fn start_sync(&mut self, target: SyncTarget, mode: SyncMode, ctx: &Context<Self>) {
        let SyncTarget { key, partition, source, hint } = target.clone();
        let task = self.copy_task(partition, &key).and_then(|mut task| {
            task.pages = Arc::new(self.records.pages().snapshot(&key).map_err(unreadable)?);
            Ok(task)
        });
        let (peers, memory) = (self.copies.peers.clone(), self.copies.memory.clone());
        let (own, ring, replica) = (self.parts.store, self.parts.ring.clone(), ctx.address());
        // The source reads its object after this moment, which bounds the object's age.
        let expires = now() + self.parts.reap.grace.version_age_max();
        tasks::spawn(async move {
            let sync = async {
                let fetched = task?.sync(peers.ok_or(ReplicaError::Late)?, source, memory, mode).await;
                let Prepared { object, fetched_bytes, .. } = fetched.map_err(|error| match error {
                    CopyError::Other(error) => error,
                    CopyError::Local(error) => {
                        replica.do_send(VerifyPages(key.clone()));
                        ReplicaError::Unreadable(error.to_string())
                    }
                })?;
                let Some(object) = object else { return Ok(0) };
                let epoch = ring.load().ring.since(partition);
                let question = Question::Any(ToReplica::Store { id: 0, epoch, deadline_ms: 0, key, object, hint });
                store(&replica, own, Envelope { partition, expires, question }).await.map(|()| fetched_bytes)
            };
            let result = sync.await;
            replica.do_send(SyncEnded { target, mode, result });
        });
    }

    /// Runs the requests that are no longer held. Each may release more.
    #[cold]
    pub(in crate::actors::replica) fn run_released(&mut self, ctx: &mut Context<Self>) {
        for _ in 0..RELEASED_AT_ONCE {
            let Some((sink, envelope)) = self.held.next_released() else { return };
            self.execute_turn(ReplicaBatch { questions: vec![envelope], sink }, ctx);
        }
        if !std::mem::replace(&mut self.held.is_run_scheduled, true) {
            ctx.run_later(Duration::from_millis(1), |this, ctx| {
                this.held.is_run_scheduled = false;
                this.run_released(ctx);
            });
        }
    }
}

async fn store(replica: &Addr<Replica>, own: StoreId, request: Envelope) -> Check {
    let (sink, mut answers) = ChannelSink::open(own);
    replica.do_send(ReplicaBatch { questions: vec![request], sink });
    match answers.recv().await {
        Some(ToCoordinator::Stored { result, .. }) => result,
        Some(ToCoordinator::Failed { error, .. }) => Err(error),
        _ => Err(ReplicaError::Late),
    }
}

#[derive(Message)]
#[rtype(result = "()")]
struct SyncEnded {
    target: SyncTarget,
    mode: SyncMode,
    /// The bytes that were fetched, once they are durable.
    result: Result<usize, ReplicaError>,
}

impl Handler<SyncEnded> for Replica {
    type Result = ();

    fn handle(&mut self, SyncEnded { target, mode, result }: SyncEnded, ctx: &mut Context<Self>) {
        if self.is_halting {
            return;
        }
        if mode == SyncMode::Changes && result == Err(ReplicaError::MissingPages) {
            return self.start_sync(target, SyncMode::Whole, ctx);
        }
        let seen = self.newest_object(target.partition, &target.key).context;
        let Settled { writes, copies, needs_another_sync } = self.held.on_sync_ended(&target.key, target.source, &seen);
        for (sink, write) in writes {
            sink.answer(vec![ToCoordinator::Failed { id: write.id(), error: ReplicaError::MissingPages }]);
        }
        for (sink, id) in copies.into_iter().map(|(sink, copy)| (sink, copy.id())) {
            sink.answer(match result.clone() {
                Ok(bytes) => vec![
                    PeerReply { id, response: PeerResponse::Copied { bytes: bytes as u64 } },
                    ToCoordinator::Stored { id, leased: false, met: false, result: Ok(()) },
                ],
                Err(error) => vec![ToCoordinator::Failed { id, error }],
            });
        }
        self.run_released(ctx);
        if needs_another_sync {
            self.start_sync(target, SyncMode::Changes, ctx);
        }
    }
}
