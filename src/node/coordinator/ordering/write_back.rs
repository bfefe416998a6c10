//! Executes a [`WriteBack`].

use crate::core::id::StoreId;
use crate::core::quorum::tally::Verdict;
use crate::core::quorum::write_back::WriteBack;
use crate::core::request::{Answer, Failure};
use crate::node::admission::overloaded;
use crate::node::coordinator::Coordinator;
use crate::node::coordinator::table::{Head, Operation, OperationKind};
use crate::node::stats::Counter;
use crate::node::stores::millis_left;
use crate::wire::message::{ReplicaError, ToReplica};

impl Coordinator {
    /// Gives `answer` once a majority holds the object. If that proves impossible, the result is `failure`; a sloppy
    /// read has none and answers anyway.
    pub(crate) fn write_back(&mut self, head: Head, mut machine: WriteBack, answer: Answer, failure: Option<Failure>) {
        let id = self.table.number();
        let (object, targets) = machine.start(&self.live());
        let (epoch, deadline_ms) = (head.route.since, millis_left(head.deadline));
        for &to in targets {
            self.parts.stats.count(Counter::ReadRepairs);
            let (key, object) = (head.key.clone(), object.clone());
            self.stores.ask(
                to,
                head.route.partition,
                ToReplica::Store { id, epoch, deadline_ms, key, object, hint: None },
            );
        }
        let verdict = machine.verdict();
        self.table.insert(id, Operation { head, kind: OperationKind::WriteBack { machine, answer, failure } });
        self.end_write_back(id, verdict);
    }

    pub(crate) fn on_written_back(&mut self, id: u64, by: StoreId, result: Result<(), ReplicaError>) {
        let Some(Operation { kind: OperationKind::WriteBack { machine, failure, .. }, .. }) = self.table.get(id) else {
            return;
        };
        machine.on_reply(by, result.is_ok());
        // The replica is reachable, so the caller should read again rather than get a value that may not last.
        match result {
            Err(ReplicaError::Overloaded(limit)) => *failure = Some(overloaded(&limit)),
            Err(ReplicaError::Moved(_)) if self.parts.lease.is_held(self.parts.env.boot_time()) => {
                *failure = Some(overloaded("a change of the key's primaries"));
            }
            _ => {}
        }
        let verdict = machine.verdict();
        self.end_write_back(id, verdict);
    }

    pub(crate) fn end_write_back(&mut self, id: u64, verdict: Verdict) {
        let Some(Operation { kind: OperationKind::WriteBack { answer, failure, .. }, .. }) = self.table.get(id) else {
            return;
        };
        let result = match (verdict, &*failure) {
            (Verdict::Open, _) => return,
            (Verdict::Lost, Some(failure)) => Err(failure.clone()),
            _ => Ok(answer.clone()),
        };
        self.finish(id, result);
    }
}
