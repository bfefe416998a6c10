//! Dispatches the replica's requests and serves the reads. Each handler checks admission, calls the components that
//! own the state, and says when to reply.

mod copies;
mod ingest;
mod maintenance;
mod paxos;
pub(super) mod reads;
mod sync;
mod writes;

use std::sync::Arc;

use actix::prelude::*;
use kv_core::id::Partition;
use kv_core::key::Key;
use kv_wire::exchange::{LeavesAnswer, SumsAnswer};
use kv_wire::message::{self, Examined, ReplicaError, ToCoordinator, ToReplica};
use kv_wire::peer::{PageRequest, PeerMessage, PeerReply, PeerRequest, PeerResponse, RepairRequest};

use self::sync::SyncTarget;
use super::cache::CachedRecord;
use super::copies::{CopyKind, PendingStore};
use super::merkle::Trees;
use super::messages::{Envelope, OwnAnswer, OwnQuestion, Question, ReplicaSink};
use super::records::object_of;
use super::turn::{Outcome, Reply, Turn};
use super::{Replica, exchange, listing, live_listing};
use crate::peers::stores::copy_request;
use crate::runtime::env::Moment;
use crate::stats::Counter;

/// The fields that all requests have.
#[derive(Clone, Copy)]
pub(super) struct Header {
    pub id: u64,
    pub partition: Partition,
    expires: Moment,
}

impl Header {
    #[inline]
    pub fn of(envelope: &Envelope) -> Header {
        Header { id: envelope.id(), partition: envelope.partition, expires: envelope.expires }
    }

    fn around(self, request: ToReplica) -> Envelope {
        Envelope { partition: self.partition, expires: self.expires, question: Question::Any(request) }
    }
}

impl Replica {
    #[inline(always)]
    pub(super) fn dispatch(
        &mut self,
        turn: &mut Turn,
        envelope: Envelope,
        sink: &Arc<dyn ReplicaSink>,
        ctx: &mut Context<Self>,
    ) -> Outcome {
        let header = Header::of(&envelope);
        match envelope.question {
            Question::Any(request) => self.dispatch_wire(turn, header, request, sink, ctx),
            Question::Own(request) => self.dispatch_local(turn, header, request, ctx),
        }
    }

    fn dispatch_wire(
        &mut self,
        turn: &mut Turn,
        header: Header,
        request: ToReplica,
        sink: &Arc<dyn ReplicaSink>,
        ctx: &mut Context<Self>,
    ) -> Outcome {
        let Header { id, partition, expires } = header;
        let answer = match request {
            ToReplica::Store { epoch, key, object, hint, .. } => {
                return match self.store(turn, header, &key, &object, hint) {
                    Ok(Ok(reply)) => Ok(reply),
                    Ok(Err(theirs)) => {
                        let store = PendingStore { id, partition, epoch, expires, key, hint, sink: sink.clone() };
                        self.start_copy(store, CopyKind::Join(theirs), ctx)
                    }
                    Err(ReplicaError::MissingPages) => {
                        let target = SyncTarget { key: key.clone(), partition, source: turn.asker, hint };
                        let store = ToReplica::Store { id, epoch, deadline_ms: 0, key, object: object.clone(), hint };
                        self.await_base(turn, target, (&object, (sink.clone(), header.around(store))), ctx)
                    }
                    Err(error) => Err(error),
                };
            }
            PeerMessage { request: PeerRequest::Pages { key, request }, .. } => {
                return self.dispatch_pages(turn, header, (key, request), sink.clone(), ctx);
            }
            PeerMessage {
                request: PeerRequest::Repair { request: RepairRequest::Ingest { objects, .. }, .. }, ..
            } => {
                return self.ingest(turn, header, objects);
            }
            ToReplica::Claim { key, ballot, .. } => return self.claim(turn, header, &key, ballot),
            ToReplica::Propose { ref key, ref object, ballot, .. } => {
                return match self.propose(turn, header, key, object, ballot) {
                    Err(ReplicaError::MissingPages) => {
                        let target = SyncTarget { key: key.clone(), partition, source: turn.asker, hint: None };
                        self.await_base(turn, target, (object, (sink.clone(), header.around(request.clone()))), ctx)
                    }
                    outcome => outcome,
                };
            }
            ToReplica::Missed { of, .. } => return self.note_missed(turn, header, of),
            ToReplica::Reap { epoch, question, .. } => return self.reap(turn, header, epoch, question),
            ToReplica::Release { key, ballot } => {
                self.records.with_stored_key(partition, &key, |_, key| self.acceptor.release(key, ballot, turn.asker));
                return Ok(Reply::None);
            }
            ToReplica::Fetch { key, .. } => self.fetch(turn, header, &key)?,
            ToReplica::Examine { key, .. } => {
                let slot = self.records.load(partition, &key)?;
                let object = object_of(self.records.cache().durable(slot))?.map(message::Object);
                let hints = self.hints.targets_of(self.records.key(slot))?;
                ToCoordinator::Examined { id, result: Ok(Examined { object, hints }) }
            }
            ToReplica::Scan { scan, .. } => {
                self.admission.check_deadline(turn, expires)?;
                self.placement.check_primary(scan.partition)?;
                ToCoordinator::Scanned { id, scanned: listing::read_page(&self.records, &scan)? }
            }
            ToReplica::ScanValues { scan, .. } => {
                self.admission.check_deadline(turn, expires)?;
                self.placement.check_primary(scan.partition)?;
                ToCoordinator::Scanned { id, scanned: live_listing::read_page(&mut self.records, &scan)? }
            }
            ToReplica::ScanNames { scan, names, .. } => {
                self.admission.check_deadline(turn, expires)?;
                self.placement.check_primary(scan.partition)?;
                ToCoordinator::Scanned { id, scanned: live_listing::read_names(&self.records, &scan, names)? }
            }
            ToReplica::Count { bucket, .. } => {
                let buckets = self.count_keys(turn, partition, ctx)?;
                let keys = buckets.map(|buckets| buckets.get(&bucket).map_or(0, |count| count.keys));
                ToCoordinator::Counted { id, partition, keys }
            }
            ToReplica::CountBuckets { .. } => {
                ToCoordinator::BucketsCounted { id, partition, buckets: self.count_keys(turn, partition, ctx)? }
            }
            ToReplica::Leaves { .. } => {
                self.placement.check_partition(partition)?;
                let query = |trees: &mut Trees, leaf_count| trees.leaves(partition, leaf_count);
                let result = self.query_tree(query, |answer| matches!(answer, LeavesAnswer::Building { .. }), ctx);
                ToCoordinator::Leaves { id, result }
            }
            ToReplica::Sums { depth, nodes, .. } => {
                self.placement.check_partition(partition)?;
                self.admission.check_disk_not_busy()?;
                let query = |trees: &mut Trees, leaf_count| trees.sums(partition, leaf_count, depth, &nodes);
                let result = self.query_tree(query, |answer| matches!(answer, SumsAnswer::Building { .. }), ctx);
                ToCoordinator::Sums { id, result }
            }
            ToReplica::Clocks { leaves, after, limit, .. } => {
                self.placement.check_partition(partition)?;
                let (leaf_count, limit) = (self.placement.leaf_count(), limit as usize);
                let page = exchange::read_versions(&mut self.records, partition, &leaves, leaf_count, after, limit)?;
                ToCoordinator::Clocks { id, result: Ok(page) }
            }
            PeerMessage { request: PeerRequest::Repair { request: RepairRequest::SearchLog(query), .. }, .. } => {
                self.placement.check_partition(partition)?;
                let page = exchange::search_log(&mut self.records, partition, self.placement.leaf_count(), &query);
                self.start_building_trees(ctx);
                PeerReply { id, response: PeerResponse::Log(page.unwrap_or_default().into()) }
            }
            PeerMessage { request: PeerRequest::Repair { request: RepairRequest::CheckReadable, .. }, .. } => {
                self.check_readable(partition, ctx)?;
                PeerReply { id, response: PeerResponse::Readable }
            }
            ToReplica::Pull { after, bytes_max, .. } => {
                self.placement.check_partition(partition)?;
                let scanned = self.reads.scanned.take();
                let draft = exchange::read_range(&mut self.records, partition, after, bytes_max as usize, scanned)?;
                return self.send_objects(turn, id, draft);
            }
            ToReplica::Objects { keys, .. } => {
                self.placement.check_partition(partition)?;
                let draft = exchange::read_keys(&mut self.records, partition, keys)?;
                return self.send_objects(turn, id, draft);
            }
            ToReplica::Forward { .. }
            | ToReplica::DrainedAck
            | ToReplica::Script { .. }
            | PeerMessage { .. }
            | ToReplica::Sample { .. }
            | ToReplica::Ping(_) => return Err(ReplicaError::Malformed("not a replica request".into())),
        };
        Ok(Reply::Now(answer))
    }

    fn dispatch_pages(
        &mut self,
        turn: &mut Turn,
        header @ Header { id, partition, .. }: Header,
        (key, request): (Key, PageRequest),
        sink: Arc<dyn ReplicaSink>,
        ctx: &Context<Self>,
    ) -> Outcome {
        match request {
            PageRequest::Copy { epoch, source, hint } => {
                // The source reads its object after this moment, which bounds the object's age.
                let expires = turn.now + self.parts.reap.grace.version_age_max();
                self.admission.check_write(turn, expires)?;
                self.hints.admit(turn, hint, partition, &key)?;
                if hint.is_none() && source != self.parts.store && self.is_synced(turn, partition, &key) {
                    let copy = header.around(copy_request(id, key.clone(), epoch, source, hint));
                    return self.await_sync(SyncTarget { key, partition, source, hint }, None, (sink, copy), ctx);
                }
                let kind = if source == self.parts.store { CopyKind::Verify } else { CopyKind::Fetch(source) };
                self.start_copy(PendingStore { id, partition, epoch, expires, key, hint, sink }, kind, ctx)
            }
            PageRequest::Changes { seen } => self.deltas.send_changes(
                (&mut self.records, &mut self.snapshots),
                &self.parts,
                turn,
                header,
                (key, &seen),
                sink,
            ),
            PageRequest::Pin => {
                self.held.pin(key);
                Ok(Reply::None)
            }
            PageRequest::Unpin => {
                self.held.unpin(&key);
                Ok(Reply::None)
            }
            PageRequest::Hint { target } => self.keep_hint(turn, partition, &key, target).map(|()| Reply::None),
            PageRequest::Open => self.snapshots.open(&mut self.records, turn, id, partition, &key),
            PageRequest::Read { snapshot, pages } => self.snapshots.read(
                self.parts.env.workers(),
                (id, sink),
                (key, snapshot),
                pages,
                ctx.address().recipient(),
            ),
            PageRequest::Close { snapshot } => {
                self.snapshots.close(snapshot);
                Ok(Reply::None)
            }
        }
    }

    fn dispatch_local(
        &mut self,
        turn: &mut Turn,
        header: Header,
        request: OwnQuestion,
        ctx: &mut Context<Self>,
    ) -> Outcome {
        let Header { id, partition, .. } = header;
        match request {
            OwnQuestion::Mint { key, write, hint, until, .. } => {
                return self.mint(turn, header, &key, *write, hint, until);
            }
            OwnQuestion::Drop { key, clock, .. } => return self.drop_copy(turn, header, &key, clock),
            OwnQuestion::Open { key, .. } => {
                let slot = self.records.load(partition, &key)?;
                let dot = self.records.decode_newest(slot)?.next_dot(&mut self.life);
                turn.own.push(OwnAnswer::Opened { id, object: object_of(self.records.cache().newest(slot))?, dot });
            }
            OwnQuestion::ScanHints { target, after, limit, .. } => {
                let (hints, next) = self.hints.scan(turn, &mut self.records, &self.placement, target, after, limit)?;
                turn.own.push(OwnAnswer::Hints { id, hints, next });
            }
            OwnQuestion::HandedOff { key, target, clock } => {
                self.hints.on_delivered(turn, &mut self.records, &self.placement, (partition, &key), target, clock)?;
            }
            OwnQuestion::Note { target } => turn.batch.changes.extend(self.parts.missed.note(target, partition)),
            OwnQuestion::Told { target, count } => {
                turn.batch.changes.extend(self.parts.missed.clear(target, partition, count));
            }
            OwnQuestion::Verify => {
                self.placement.check_partition(partition)?;
                self.records.merkle().update(|trees| trees.verify(partition));
                self.start_building_trees(ctx);
            }
        }
        Ok(Reply::None)
    }

    fn send_objects(&mut self, turn: &mut Turn, id: u64, draft: exchange::Draft) -> Outcome {
        let (page, ticket) = draft.complete(turn, &mut self.records)?;
        Ok(Reply::after(ticket, ToCoordinator::Page { id, result: Ok(page) }))
    }

    #[inline(always)]
    pub(super) fn fetch(&mut self, turn: &Turn, header: Header, key: &Key) -> Result<ToCoordinator, ReplicaError> {
        self.admission.check_deadline(turn, header.expires)?;
        self.parts.stats.count(Counter::ReplicaFetches);
        let slot = self.records.load(header.partition, key)?;
        self.fetched(header, key, self.records.cache().durable(slot))
    }

    /// A write acknowledgement. It counts towards PW only if `counts` is set and the partition needs no repair.
    fn stored(&self, header: Header, met: bool, counts: bool) -> ToCoordinator {
        let leased = counts && !self.parts.needs_sync.contains(header.partition);
        ToCoordinator::Stored { id: header.id, leased, met, result: Ok(()) }
    }

    /// A read reply. It counts towards PR only if the partition needs no repair.
    #[inline(always)]
    fn fetched(&self, header: Header, key: &Key, cached: &CachedRecord) -> Result<ToCoordinator, ReplicaError> {
        let object = object_of(cached)?.map(message::Object);
        let leased = !self.parts.needs_sync.contains(header.partition);
        if !leased {
            self.records.check_not_outdated(header.partition, key)?;
        }
        Ok(ToCoordinator::Fetched { id: header.id, leased, result: Ok(object) })
    }
}
