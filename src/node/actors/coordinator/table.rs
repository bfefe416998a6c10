//! The table of operations in flight, and their alarms.

use std::collections::VecDeque;

use kv_core::box_in_place;
use kv_core::id::{Epoch, StoreId};
use kv_core::path::BatchEntry;
use kv_core::quorum::claim::ClaimMachine;
use kv_core::quorum::read::ReadMachine;
use kv_core::request::Kind;

pub use super::alarms::Alarm;
use super::alarms::Alarms;
use super::catch_up::CatchUpOp;
use super::forward::ForwardOp;
use super::request::{Header, Job, Lingering, PendingRequest, Queued};
use super::write::WriteOp;
use super::write_back::WriteBackOp;
use crate::clients::admission::Room;
use crate::runtime::env::Moment;

pub struct Operation {
    pub header: Header,
    pub kind: OperationKind,
}

pub enum OperationKind {
    Read(ReadMachine),
    Write(WriteOp),
    Forward(ForwardOp),
    WriteBack(WriteBackOp),
    /// A request that starts once its partition reaches epoch `until`, or after a pause.
    Waiting {
        until: Epoch,
        job: Box<Job>,
    },
    Queued(Queued),
    /// A round's claim.
    Claim(ClaimMachine),
    /// The pause before a round is retried, or while its key is held. It ends at the deadline.
    Backoff,
    /// The copy of a collection to the local store.
    Pull,
    CatchUp(CatchUpOp),
    /// Reads the local store's whole mergeable value, for a replica that could not apply the patch of a write.
    Resend {
        write: u64,
        to: StoreId,
    },
}

impl OperationKind {
    /// Whether the operation's request is a read or a write.
    pub fn request_kind(&self) -> Kind {
        match self {
            Self::Forward(forward) => forward.job().kind(),
            Self::Waiting { job, .. } | Self::Queued(Queued { job, .. }) => job.kind(),
            Self::Read(_) | Self::WriteBack(_) => Kind::Read,
            Self::Write(_) | Self::Claim(_) | Self::Backoff | Self::Pull => Kind::Write,
            Self::CatchUp(_) | Self::Resend { .. } => Kind::Write,
        }
    }

    /// The request, if the operation can still restart.
    pub fn into_job(self) -> Option<Box<Job>> {
        match self {
            Self::Write(write) => write.into_job(),
            Self::Forward(forward) => Some(forward.into_job()),
            Self::Waiting { job, .. } | Self::Queued(Queued { job, .. }) => Some(job),
            Self::Read(_) | Self::Claim(_) | Self::Backoff | Self::Pull | Self::WriteBack(_) => None,
            Self::CatchUp(_) | Self::Resend { .. } => None,
        }
    }
}

/// Operations by ID, and alarms by time.
///
/// IDs increase, and operations end roughly in the order in which they start, so they are kept in a queue.
#[derive(Default)]
pub struct Table {
    /// Indexed by ID minus `first`, the ID of the oldest operation in flight.
    operations: VecDeque<Option<Box<Operation>>>,
    first: u64,
    alarms: Alarms,
    /// The number and size of the operations that are answered and still wait for replicas.
    lingering: usize,
    lingering_bytes: u64,
    last: u64,
}

impl Table {
    pub fn next_id(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    /// Inserts an operation under a new ID.
    #[inline(always)]
    pub fn add(&mut self, header: Header, kind: OperationKind) -> u64 {
        let id = self.next_id();
        self.insert(id, box_in_place!(Operation { header, kind }));
        id
    }

    /// Removes an operation that has had no effect, so that its request can start again.
    pub fn withdraw(&mut self, id: u64) -> Option<PendingRequest> {
        let Operation { header: Header { reply_to, arrived, deadline, .. }, kind } = *self.remove(id)?;
        Some(PendingRequest { reply_to: reply_to?, job: kind.into_job()?, arrived, deadline })
    }

    /// `None` if the request has timed out.
    pub fn queued(&self, id: u64) -> Option<&Queued> {
        match &self.operations.get(id.checked_sub(self.first)? as usize)?.as_ref()?.kind {
            OperationKind::Queued(queued) => Some(queued),
            _ => None,
        }
    }

    /// `None` if the request has timed out.
    pub fn batch_entry(&self, id: u64) -> Option<BatchEntry<'_>> {
        let Operation { header, kind } = self.operations.get(id.checked_sub(self.first)? as usize)?.as_deref()?;
        let OperationKind::Queued(Queued { job, .. }) = kind else { return None };
        let routed_at = job.source.assigned_at().unwrap_or(header.route.since);
        Some(BatchEntry { request: &job.request, source: job.source, routed_at })
    }

    pub fn write(&mut self, id: u64) -> Option<(&mut Header, &mut WriteOp)> {
        let Operation { header, kind: OperationKind::Write(write) } = self.get(id)? else { return None };
        Some((header, write))
    }

    /// Operation `id`, if it is currently forwarded to `peer`.
    pub fn forwarded_to(&mut self, id: u64, peer: StoreId) -> Option<(&Header, &mut ForwardOp)> {
        let Operation { header, kind: OperationKind::Forward(forward) } = self.get(id)? else { return None };
        (forward.target() == peer).then_some((&*header, forward))
    }

    /// Adds an operation and an alarm for its deadline.
    pub fn insert(&mut self, id: u64, operation: Box<Operation>) {
        self.set_alarm(operation.header.deadline, id, Alarm::Deadline);
        if let Some(lingering) = &operation.header.lingering {
            self.lingering += 1;
            self.lingering_bytes += lingering.bytes;
        }
        if self.operations.is_empty() {
            self.first = id;
        }
        while id < self.first {
            self.operations.push_front(None);
            self.first -= 1;
        }
        let index = (id - self.first) as usize;
        while self.operations.len() <= index {
            self.operations.push_back(None);
        }
        self.operations[index] = Some(operation);
    }

    /// Accounts for an operation that is answered but may continue.
    pub fn linger(&mut self, id: u64, reservation: Option<Room>) {
        let Some(operation) = self.get(id) else { return };
        let bytes = match (&reservation, &operation.kind) {
            (Some(room), _) => room.bytes(),
            (None, OperationKind::Write(write)) => write.object_bytes(),
            (None, _) => 0,
        };
        operation.header.lingering = Some(Lingering { bytes, _reservation: reservation });
        self.lingering += 1;
        self.lingering_bytes += bytes;
    }

    /// The oldest answered operation, if their number or size exceeds these limits.
    pub fn lingering_beyond(&self, operations: usize, bytes: u64) -> Option<u64> {
        if self.lingering <= operations && self.lingering_bytes <= bytes {
            return None;
        }
        let lingers =
            |operation: &Option<Box<Operation>>| operation.as_ref().is_some_and(|op| op.header.lingering.is_some());
        self.operations.iter().position(lingers).map(|index| self.first + index as u64)
    }

    pub fn get(&mut self, id: u64) -> Option<&mut Operation> {
        let index = id.checked_sub(self.first)? as usize;
        self.operations.get_mut(index)?.as_deref_mut()
    }

    pub fn remove(&mut self, id: u64) -> Option<Box<Operation>> {
        let index = id.checked_sub(self.first)? as usize;
        let operation = self.operations.get_mut(index)?.take()?;
        if let Some(lingering) = &operation.header.lingering {
            self.lingering -= 1;
            self.lingering_bytes -= lingering.bytes;
        }
        while self.operations.pop_front_if(|operation| operation.is_none()).is_some() {
            self.first += 1;
        }
        self.alarms.drop_hedges_before(self.first);
        Some(operation)
    }

    /// Gives an operation a new ID, so that replies to the old one are dropped.
    pub fn renumber(&mut self, id: u64) -> Option<u64> {
        let operation = self.remove(id)?;
        let new_id = self.next_id();
        self.insert(new_id, operation);
        Some(new_id)
    }

    pub fn set_alarm(&mut self, at: Moment, id: u64, alarm: Alarm) {
        self.alarms.set(at, id, alarm);
    }

    /// When [`Table::pop_due`] must be called next.
    pub fn next_alarm(&self) -> Option<Moment> {
        self.alarms.next(!self.operations.is_empty())
    }

    /// The alarm may belong to an operation that has ended.
    pub fn pop_due(&mut self, now: Moment) -> Option<(u64, Alarm)> {
        let operations = (self.first..).zip(&self.operations);
        self.alarms
            .pop_due(now, operations.filter_map(|(id, operation)| Some((operation.as_ref()?.header.deadline, id))))
    }

    pub fn ids(&self) -> Vec<u64> {
        (self.first..).zip(&self.operations).filter_map(|(id, operation)| operation.is_some().then_some(id)).collect()
    }

    /// The number of operations whose result is still awaited.
    pub fn unanswered(&self) -> usize {
        self.operations.iter().flatten().filter(|op| op.header.reply_to.is_some()).count()
    }
}
