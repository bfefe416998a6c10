//! Starts and finishes the [copies](crate::actors::replica::copies) of large collections.

use actix::prelude::*;
use bytes::Bytes;
use kv_core::id::{Epoch, Partition};
use kv_core::key::Key;
use kv_wire::message::{ReplicaError, ToCoordinator, ToReplica};
use kv_wire::peer::{PeerReply, PeerResponse};

use crate::actors::replica::Replica;
use crate::actors::replica::copies::{CopyKind, PendingStore, VerifyPages};
use crate::actors::replica::copy_task::{CopyError, CopyTask, Prepared};
use crate::actors::replica::messages::{Envelope, Question, ReplicaBatch};
use crate::actors::replica::records::object_of;
use crate::actors::replica::turn::{Outcome, Reply};
use crate::peers::peer_calls::PeerCaller;
use crate::peers::stores::ChannelSink;
use crate::runtime::env::now;
use crate::runtime::tasks;

impl Replica {
    pub(super) fn copy_task(&mut self, partition: Partition, key: &Key) -> Result<CopyTask, ReplicaError> {
        // A corrupt record counts as absent, and is replaced.
        let slot = self.records.load(partition, key).ok().filter(|slot| self.records.decode_newest(*slot).is_ok());
        let ours = slot.map(|slot| self.records.newest_root(slot)).transpose()?.flatten();
        let (pages, workers) = (self.records.pages().clone(), self.parts.env.workers().clone());
        let conflict = self.parts.ring.load().buckets.settings(&key.bucket).conflict;
        Ok(CopyTask { key: key.clone(), ours, conflict, pages, workers })
    }

    pub(super) fn start_copy(&mut self, store: PendingStore, kind: CopyKind, ctx: &Context<Self>) -> Outcome {
        let task = self.copy_task(store.partition, &store.key)?;
        let (key, ours) = (store.key.clone(), task.ours.clone());
        let (peers, memory) = (self.copies.peers.clone(), self.copies.memory.clone());
        let bytes = if let CopyKind::Join(theirs) = &kind { theirs.value_bytes() } else { 0 };
        self.copies.begin(key, bytes, &self.parts.limits)?;
        let replica = ctx.address();
        tasks::spawn(async move {
            let result = match (kind, peers) {
                (CopyKind::Fetch(source), Some(peers)) => task.fetch(peers, source, memory).await,
                (CopyKind::Fetch(_), None) => Err(ReplicaError::Late.into()),
                (CopyKind::Join(theirs), _) => task.join(theirs).await,
                (CopyKind::Verify, _) => task.verify().await,
            };
            replica.do_send(CopyEnded { store, ours, bytes, result });
        });
        Ok(Reply::None)
    }

    /// Answers with the error. If local pages are lost and the record is still `ours`, also marks it as corrupt.
    fn on_copy_failed(&mut self, store: &PendingStore, ours: Option<Bytes>, error: CopyError, ctx: &mut Context<Self>) {
        let error = match (error, self.records.load(store.partition, &store.key)) {
            (CopyError::Other(error), _) | (_, Err(error)) => error,
            (CopyError::Local(error), Ok(slot)) if object_of(self.records.cache().newest(slot)) == Ok(ours) => {
                let mut turn = self.begin_turn(self.parts.store);
                let error = self.records.on_lost_pages(&mut turn, slot, &store.key, error);
                self.commit_repair_marks(ctx);
                self.commit(turn.batch, ctx);
                error
            }
            (CopyError::Local(_), Ok(_)) => ReplicaError::Late,
        };
        log::debug!("operation {} cannot copy a collection: {error}", store.id);
        store.sink.answer(vec![ToCoordinator::Failed { id: store.id, error }]);
    }
}

#[derive(Message)]
#[rtype(result = "()")]
struct CopyEnded {
    store: PendingStore,
    ours: Option<Bytes>,
    /// What the copy has reserved.
    bytes: usize,
    result: Result<Prepared, CopyError>,
}

impl Handler<CopyEnded> for Replica {
    type Result = ();

    fn handle(&mut self, CopyEnded { store, ours, bytes, result }: CopyEnded, ctx: &mut Context<Self>) {
        let mut requests = self.copies.end(&store.key, bytes);
        match result {
            _ if self.is_halting => return,
            Err(error) => self.on_copy_failed(&store, ours, error, ctx),
            Ok(Prepared { object: None, .. }) => {
                store.sink.answer(vec![ToCoordinator::Stored {
                    id: store.id,
                    leased: false,
                    met: false,
                    result: Ok(()),
                }]);
            }
            Ok(Prepared { object: Some(object), fetched_bytes, step }) => {
                let PendingStore { id, partition, epoch, expires, key, hint, sink } = store;
                if let Some((before, after, changed)) = step {
                    self.deltas.changes.record(&key, &before, after, changed);
                }
                if fetched_bytes > 0 {
                    let response = PeerResponse::Copied { bytes: fetched_bytes as u64 };
                    sink.answer(vec![PeerReply { id, response }]);
                }
                let question = Question::Any(ToReplica::Store { id, epoch, deadline_ms: 0, key, object, hint });
                requests.push_front((sink, Envelope { partition, expires, question }));
            }
        }
        for (sink, envelope) in requests {
            self.execute(ReplicaBatch { questions: vec![envelope], sink }, ctx);
        }
    }
}

impl Handler<VerifyPages> for Replica {
    type Result = ();

    fn handle(&mut self, VerifyPages(key): VerifyPages, ctx: &mut Context<Self>) {
        if self.is_halting || self.copies.is_running(&key) {
            return;
        }
        let partition = self.parts.ring.load().ring.partition_of(&key);
        // Nobody waits for the reply.
        let (sink, _) = ChannelSink::open(self.parts.store);
        let store = PendingStore { id: 0, partition, epoch: Epoch::default(), expires: now(), key, hint: None, sink };
        // The next read of a lost page tries again.
        let _ = self.start_copy(store, CopyKind::Verify, ctx);
    }
}

impl Handler<PeerCaller> for Replica {
    type Result = ();

    fn handle(&mut self, peers: PeerCaller, _: &mut Context<Self>) {
        self.copies.peers = Some(peers);
    }
}
