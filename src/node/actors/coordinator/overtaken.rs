//! Repeats a plain write that lost to a version with a higher timestamp.
//!
//! Among writes without a causal context, the highest timestamp wins. A write can find a higher one on a replica and
//! still be the later of the two, if its node missed the other write and has a slower clock. Acknowledging it would
//! leave the older value in place for good. So the coordinator reads the other version's timestamp and writes once more
//! above it. This happens only while replicas disagree or when two writes race; other writes pay nothing for it.

use bytes::Bytes;
use kv_core::id::StoreId;
use kv_core::key::Key;
use kv_core::mutant;
use kv_core::path::Source;
use kv_core::quorum::read::{Candidates, ReadAction, ReadMachine};
use kv_core::quorum::size::QuorumSizes;
use kv_core::request::{Answer, Operation, Options, Request};
use kv_core::version::{Object, Payload, Sibling, Timestamp};

use super::request::{Continuation, Header, Job, PendingRequest, ReplyTo, locality_of};

/// The write to repeat, and the read of the newer version that precedes it.
pub struct Overtaken {
    job: Box<Job>,
    read: ReadMachine,
    actions: Vec<ReadAction>,
}

/// A write that waits for the read of the newer version.
pub struct PendingRepeat {
    pub request: PendingRequest,
    /// The answer if the newer version is gone.
    pub answer: Answer,
    /// Whether the replica that reported the newer version has failed, so that a quorum is being read.
    pub reads_quorum: bool,
}

impl Overtaken {
    /// `object` is what the write stored, and replica `at` has the newer version. `until` limits the timestamp.
    pub fn new(
        header: &Header,
        source: Source,
        options: Options,
        object: &Bytes,
        at: StoreId,
        until: Option<Timestamp>,
        now_ms: u64,
    ) -> Option<Overtaken> {
        let object = Object::decode(object).ok()?;
        let written = object.latest_command().filter(|_| !mutant!(StayOvertaken))?;
        let mut job = Job::new(request_for(&header.key, written, options, now_ms), source.repeated(header.route.since));
        (job.expires_ms, job.constraints.until) = (written.expires_ms, until);
        job.locality = locality_of(header.scope);
        let sizes = QuorumSizes { n: 1, needed: 1, primaries: 0, sloppy: false };
        let candidates = Candidates { live: vec![at], ..Candidates::default() };
        let (read, actions) = ReadMachine::start(sizes, Default::default(), candidates).ok()?;
        Some(Overtaken { job, read, actions })
    }

    /// The read that replaces the write in the table.
    pub fn into_read(
        self,
        write: &Header,
        reply_to: ReplyTo,
        answer: Answer,
    ) -> (Header, ReadMachine, Vec<ReadAction>) {
        let (arrived, deadline) = (write.arrived, write.deadline);
        let request =
            PendingRequest { reply_to: ReplyTo::Repeated(Box::new(reply_to)), job: self.job, arrived, deadline };
        let repeat = PendingRepeat { request, answer, reads_quorum: false };
        let mut header = Header::new(write.key.clone(), write.route.clone(), arrived, deadline);
        header.reply_to = Some(ReplyTo::Internal(Continuation::Overtaken(Box::new(repeat))));
        (header, self.read, self.actions)
    }
}

/// Reconstructs the request that wrote `sibling`.
fn request_for(key: &Key, sibling: &Sibling, options: Options, now_ms: u64) -> Request {
    let key = key.clone();
    let operation = match &sibling.payload {
        Payload::Value(value) => Operation::Put {
            key,
            value: value.clone(),
            metadata: sibling.metadata.clone(),
            context: None,
            ttl_ms: sibling.expires_ms.map(|at| at.saturating_sub(now_ms)),
            blind: Some(Default::default()),
        },
        Payload::Tombstone => Operation::Delete { key, context: None },
    };
    Request { operation, options }
}
