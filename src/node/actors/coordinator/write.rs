//! A quorum write that this node coordinates.
//!
//! The local replica first *mints* the write: it assigns the dot and merges the value into its object. That object then
//! goes to the other replicas. Until it is minted a write can safely restart or move to another node; afterwards it may
//! take effect even if the client gets an error. An object from a backup already has its dots and is not minted.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_core::bucket::{BlindWrite, BucketSettings};
use kv_core::collection::{self, diff, merge, patch};
use kv_core::id::StoreId;
use kv_core::key::Key;
use kv_core::mutant;
use kv_core::path::{MintRecovery, MintRefusal, OnConflict, Scope, Source, WriteMode};
use kv_core::quorum::write::{Live, WriteAction, WriteMachine};
use kv_core::request::{Answer, Failure, Kind, Operation};
use kv_core::ring::Route;
use kv_core::version::mint::{Time, Write};
use kv_core::version::{Context, Object, Payload, Timestamp};
use kv_wire::message::{ReplicaError, ToReplica};

use super::cluster::ClusterView;
use super::overtaken::Overtaken;
use super::request::{Header, Job, Outcome, ReplyTo};
use crate::peers::stores::millis_left;
use crate::runtime::env::{Moment, now};

/// Long enough to reconnect to a node that is up.
pub const RESEND_PAUSE: Duration = Duration::from_millis(100);

/// An encoded object that has its dots, and the values to return to the client once a quorum has stored it.
pub struct Minted {
    pub object: Bytes,
    pub context: Bytes,
    pub siblings: u32,
}

/// The validated content of a write.
pub enum Content {
    New(Box<Write>),
    Restored(Minted),
}

impl Content {
    pub fn of(cluster: &ClusterView, job: &Job, bucket: &BucketSettings) -> Result<Content, Failure> {
        if let Operation::Merge { key, object, held_ms } = &job.request.operation {
            return Content::restored(cluster, key, object, *held_ms);
        }
        let now_ms = cluster.env().wall_ms();
        let earliest = job.constraints.after.map_or(0, |after| after.saturating_add(1));
        let time = job.mode.time(|| cluster.env().timestamp().max(earliest));
        let (payload, metadata, context, blind, expires_ms) = match &job.request.operation {
            Operation::Put { value, metadata, context, ttl_ms, blind, .. } => {
                if !collection::is_marker(metadata.as_ref()) {
                    cluster.config().limits.object.check_value(value, metadata.as_deref())?;
                }
                let expires_ms = job.expires_ms.or(ttl_ms.map(|ttl| now_ms.saturating_add(ttl)));
                let blind = blind.unwrap_or(bucket.blind_write);
                (Payload::Value(value.clone()), metadata.clone(), context, blind, expires_ms)
            }
            // A tombstone that became a sibling would delete nothing.
            Operation::Delete { context, .. } => (Payload::Tombstone, None, context, BlindWrite::Supersede, None),
            Operation::Get { .. } | Operation::Merge { .. } | Operation::Edit { .. } => {
                return Err(Failure::Invalid("the operation is not a put or a delete".into()));
            }
        };
        let context = context.as_ref().map(|bytes| Context::decode(bytes, job.request.operation.key()));
        let context = context.transpose().map_err(|bad| Failure::BadContext(bad.to_string()))?;
        let conflict = bucket.conflict;
        Ok(Content::New(Box::new(Write { payload, metadata, context, blind, conflict, expires_ms, now_ms, time })))
    }

    /// Refuses a backup that is old enough for later tombstones to have been reaped.
    fn restored(cluster: &ClusterView, key: &Key, object: &Bytes, held_ms: Option<u64>) -> Result<Content, Failure> {
        let age_ms = held_ms.map_or(0, |held_ms| cluster.env().wall_ms().saturating_sub(held_ms));
        let age_ms_max = cluster.config().reap.grace().backup_age_max().as_millis() as u64;
        if age_ms > age_ms_max && !mutant!(MergeOutdated) {
            return Err(Failure::Outdated { age_ms, age_ms_max });
        }
        if patch::Segment::is_segment(object) {
            return Err(Failure::Invalid(format!(
                "{key} is too large for an ordinary bucket (limits.object_bytes_max); it needs a transactional one"
            )));
        }
        let decoded =
            Object::decode(object).map_err(|bad| Failure::Invalid(format!("the object is malformed: {bad}")))?;
        check_restored_collection(&decoded)?;
        let (context, siblings) = (decoded.context.encode(key), decoded.values_count(cluster.env().wall_ms()));
        Ok(Content::Restored(Minted { object: object.clone(), context, siblings }))
    }
}

fn check_restored_collection(object: &Object) -> Result<(), Failure> {
    let collections = || object.siblings.iter().filter_map(|s| Some((s.is_command(), collection::value_of(s)?)));
    if collections().next().is_none() {
        return Ok(());
    }
    let mut atomic = collections().filter(|(_, value)| !merge::is_mergeable(value));
    let is_valid = |(is_command, value)| is_command && patch::plan(None, Some(value), &|_| Ok(None)).is_ok();
    if !atomic.next().is_none_or(is_valid) || atomic.next().is_some() || merge::validate(object).is_err() {
        return Err(Failure::Invalid("the object is malformed: its collection is incomplete".into()));
    }
    Ok(())
}

/// How a write proceeds after a replica has failed it.
pub enum Recovery {
    /// With the other replicas. If `resend_at` is set, the write is sent again then.
    Continue { actions: Vec<WriteAction>, resend_at: Option<Moment> },
    /// It lost to another write and can never take effect, so its round may run again.
    RetryRound,
    /// It could not be minted within its sender's limit, and needs at least this timestamp.
    ReturnToSender(Timestamp),
    /// The local replica could not mint it, so the caller may safely try another node.
    Fail(Failure),
}

pub struct WriteOp {
    machine: WriteMachine,
    source: Source,
    mode: WriteMode,
    /// The request, kept until it is minted in case it has to restart.
    job: Option<Box<Job>>,
    minted: Option<Minted>,
    /// The clock reading that the write is minted with, or zero.
    timestamp: Timestamp,
    /// The sender's limit on the timestamp.
    until: Option<Timestamp>,
    /// Whether the clock passes that limit before the deadline.
    has_time_limit: bool,
    /// A replica that had a version which the write does not cover.
    conflict_at: Option<StoreId>,
    on_conflict: OnConflict,
    resend: Resend,
    /// Replicas that have reported the proposal as superseded.
    superseded: u8,
    /// The fallbacks that were sent the object, and the primaries that they stand in for.
    hints: Vec<(StoreId, StoreId)>,
    /// Whether the write has its quorum, and only [`WriteOp::awaits_replicas`].
    pub is_postponed: bool,
}

/// The one chance of a write to be sent again after its links broke.
#[derive(Clone, Copy)]
enum Resend {
    Unused,
    /// The write has lost its quorum, but is sent again at this time.
    Awaited(Moment),
    /// The write was sent again, which a ring change can bring about before this time.
    Done(Moment),
}

fn is_failure(action: &WriteAction) -> bool {
    matches!(action, WriteAction::Answer(Err(_)))
}

impl WriteOp {
    pub fn new(machine: WriteMachine, job: &Job) -> WriteOp {
        WriteOp {
            machine,
            source: job.source,
            mode: job.mode,
            job: None,
            minted: None,
            timestamp: 0,
            until: None,
            has_time_limit: false,
            conflict_at: None,
            on_conflict: OnConflict::Succeed,
            resend: Resend::Unused,
            superseded: 0,
            hints: vec![],
            is_postponed: false,
        }
    }

    /// Keeps `job` while the local replica mints its `write`.
    pub fn await_mint(&mut self, job: Box<Job>, write: &Write, has_time_limit: bool) {
        self.until = job.constraints.until;
        self.has_time_limit = has_time_limit;
        if let Time::Now(timestamp) = write.time {
            self.timestamp = timestamp;
        }
        self.on_conflict = OnConflict::choose(&self.mode, write, &job.request.options);
        self.job = Some(job);
    }

    pub fn timestamp(&self) -> Timestamp {
        self.timestamp
    }

    pub fn is_minted(&self) -> bool {
        self.machine.is_minted()
    }

    pub fn is_mergeable(&self) -> bool {
        self.mode.is_mergeable()
    }

    pub fn is_done(&self) -> bool {
        self.machine.is_done()
    }

    /// Whether a write that has its quorum still lacks replicas that local reads rely on: those of every zone, or the
    /// one that orders this zone's writes.
    #[inline]
    pub fn awaits_replicas(&self, scope: Scope, own: StoreId) -> bool {
        let is_needed = match scope {
            Scope::Cluster => false,
            Scope::Zone => self.source.is_round() && self.machine.holders().all(|store| store != own),
            Scope::AllZones => self.machine.sizes().needed > self.machine.sizes().n / 2,
        };
        is_needed && !self.is_done()
    }

    pub fn object_bytes(&self) -> u64 {
        self.minted.as_ref().map_or(0, |minted| minted.object.len() as u64)
    }

    /// The request, if the write is not minted yet.
    pub fn into_job(self) -> Option<Box<Job>> {
        self.job
    }

    pub fn message(&mut self, id: u64, header: &Header, to: StoreId, hint: Option<StoreId>) -> ToReplica {
        self.hints.extend(hint.map(|primary| (to, primary)));
        let object = self.minted.as_ref().map(|minted| minted.object.clone()).unwrap_or_default();
        self.message_with(object, id, header, to)
    }

    /// The messages for a replica that lacks pages of the collection: a request to fetch them followed by the write, or
    /// the write with all pages. `None` if a later write has replaced some of those.
    pub fn catch_up_messages(
        &self,
        id: u64,
        header: &Header,
        to: StoreId,
        cluster: &ClusterView,
    ) -> Option<Vec<ToReplica>> {
        let object = &self.minted.as_ref()?.object;
        let message = |object| self.message_with(object, id, header, to);
        Some(match diff::has_large_collection(object) {
            true => vec![header.copy_message(cluster.store(), self.hint_for(to)), message(object.clone())],
            false => vec![message(cluster.whole(&header.key, object)?)],
        })
    }

    fn hint_for(&self, to: StoreId) -> Option<StoreId> {
        self.hints.iter().rfind(|(fallback, _)| *fallback == to).map(|(_, primary)| *primary)
    }

    /// The message with `newer`, a whole object, if that includes this write.
    pub fn newer_message(&self, newer: Bytes, id: u64, header: &Header, to: StoreId) -> Option<ToReplica> {
        let context = |object| Object::decode(object).ok().map(|object| object.context);
        let includes_write = context(&newer)?.dominates(&context(&self.minted.as_ref()?.object)?);
        (includes_write && !diff::lacks_pages(&newer)).then(|| self.message_with(newer, id, header, to))
    }

    fn message_with(&self, object: Bytes, id: u64, header: &Header, to: StoreId) -> ToReplica {
        match self.mode.proposal() {
            Some(ballot) => {
                let (key, epoch, deadline_ms) = (header.key.clone(), header.route.since, millis_left(header.deadline));
                ToReplica::Propose { id, epoch, deadline_ms, key, object, ballot }
            }
            None => header.store_message(id, object, self.hint_for(to)),
        }
    }

    pub fn on_minted(&mut self, minted: Minted, conflict_at: Option<StoreId>) -> Vec<WriteAction> {
        (self.minted, self.job, self.conflict_at) = (Some(minted), None, conflict_at);
        self.machine.on_minted()
    }

    pub fn on_stored(&mut self, by: StoreId, leased: bool, has_conflict: bool) -> Vec<WriteAction> {
        self.conflict_at = self.conflict_at.or(has_conflict.then_some(by));
        let mut actions = self.machine.on_stored(by, leased);
        self.withhold_failure(&mut actions);
        actions
    }

    pub fn on_failed(&mut self, header: &Header, cluster: &ClusterView, by: StoreId, error: &ReplicaError) -> Recovery {
        if by == cluster.store() && !self.is_minted() {
            // The other recoveries assume that the request has had no effect.
            if matches!(header.reply_to, Some(ReplyTo::Repeated(_))) {
                return Recovery::Fail(cluster.refusal(by, error));
            }
            let refusal = match error {
                ReplicaError::Late => MintRefusal::Late,
                ReplicaError::Overloaded(_) => MintRefusal::Overloaded,
                _ => MintRefusal::Other,
            };
            return match MintRecovery::choose(self.source, &self.mode, self.has_time_limit, refusal) {
                MintRecovery::RetryRound => Recovery::RetryRound,
                MintRecovery::ReturnToSender => Recovery::ReturnToSender(cluster.env().timestamp()),
                MintRecovery::Fail => Recovery::Fail(cluster.refusal(by, error)),
            };
        }
        let mut actions = self.machine.on_failed(by, &cluster.live());
        self.withhold_failure(&mut actions);
        let is_link_failure = *error == ReplicaError::Unreachable;
        let resend_at = if is_link_failure { self.postpone_failure(&mut actions, header.deadline) } else { None };
        Recovery::Continue { actions, resend_at }
    }

    /// The local replica could mint the write only above `needed`, which its sender forbids.
    pub fn on_beyond_limit(&mut self, header: &Header, cluster: &ClusterView, needed: Timestamp) -> Recovery {
        self.has_time_limit = true;
        match self.on_failed(header, cluster, cluster.store(), &ReplicaError::Late) {
            Recovery::ReturnToSender(now) => Recovery::ReturnToSender(now.max(needed)),
            recovery => recovery,
        }
    }

    /// Removes a failure from `actions` if there is time to resend the write once, and returns when to do so.
    ///
    /// A node that was paused or cut off finds all its links broken, and has new ones a moment later. A write that it
    /// minted in between cannot simply be retried on another node, so it gets a second chance here.
    fn postpone_failure(&mut self, actions: &mut Vec<WriteAction>, deadline: Moment) -> Option<Moment> {
        let now = now();
        let at = match self.resend {
            Resend::Unused => now + RESEND_PAUSE,
            Resend::Awaited(at) | Resend::Done(at) => at,
        };
        if !actions.iter().any(is_failure) || at <= now || at >= deadline {
            return None;
        }
        // Returned even if it was already set: a ring change may have given the write a new ID, which has no alarm.
        self.resend = Resend::Awaited(at);
        self.withhold_failure(actions);
        Some(at)
    }

    /// Until the write is sent again, every reply makes the machine repeat its failure.
    fn withhold_failure(&mut self, actions: &mut Vec<WriteAction>) {
        if matches!(self.resend, Resend::Awaited(_)) && actions.iter().any(is_failure) {
            actions.retain(|action| !is_failure(action));
            self.machine.take_back();
        }
    }

    /// Once a majority reports a proposal as superseded, no claim has read it and none will, so its round can retry.
    pub fn on_superseded(&mut self, header: &Header, cluster: &ClusterView, by: StoreId) -> Recovery {
        self.superseded += 1;
        if self.superseded > self.machine.sizes().n / 2 && header.route.others.is_empty() && header.reply_to.is_some() {
            return Recovery::RetryRound;
        }
        self.on_failed(header, cluster, by, &ReplicaError::Late)
    }

    pub fn on_deadline(&mut self) -> Vec<WriteAction> {
        self.machine.on_deadline()
    }

    /// Sends a minted write to every store on `route` that should have it and has not confirmed it.
    pub fn replan(&mut self, route: Arc<Route>, live: Live) -> Vec<WriteAction> {
        (self.superseded, self.hints) = (0, vec![]);
        if let Resend::Awaited(at) = self.resend {
            self.resend = Resend::Done(at);
        }
        self.machine.rebase(route, live)
    }

    /// The result of a write that has its quorum.
    pub fn answer(&self, cluster: &ClusterView) -> Outcome {
        if self.on_conflict == OnConflict::Fail && self.conflict_at.is_some() {
            let reason = "the key was written concurrently; read it to see which write took effect";
            return Err(Failure::OutcomeUnknown(reason.into()));
        }
        cluster.recheck_lease(self.machine.sizes(), Kind::Write)?;
        let Some(Minted { context, siblings, .. }) = &self.minted else {
            return Err(Failure::OutcomeUnknown(
                "internal error: a write reached its quorum before it was minted".into(),
            ));
        };
        let replicas = if self.source.is_round() { vec![] } else { cluster.nodes_of(self.machine.holders()) };
        Ok(Answer::Written { context: context.clone(), siblings: *siblings, replicas })
    }

    /// `Some` if a successful write must be repeated before it is answered.
    pub fn overtaken(&self, header: &Header, cluster: &ClusterView) -> Option<Overtaken> {
        let at = self.conflict_at.filter(|_| self.on_conflict == OnConflict::Repeat)?;
        Overtaken::new(
            header,
            self.source,
            self.machine.options(),
            &self.minted.as_ref()?.object,
            at,
            self.until,
            cluster.env().wall_ms(),
        )
    }
}
