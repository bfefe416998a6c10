//! `SET` and `DEL` on the request's own quorum, outside the key's queue.

use crate::core::request::{Answer, Edited, Failure, Kind, Operation, Request};
use crate::node::coordinator::Coordinator;
use crate::node::coordinator::request::{Ask, Asker, Continuation, PendingRequest};

/// The answer to an ordered `SET` or `DEL`.
pub(super) fn changed(done: bool) -> Answer {
    Answer::Edited(Edited { done, before: None, number: 0, context: None })
}

impl Coordinator {
    pub(crate) fn write_sloppy(&mut self, mut pending: PendingRequest) {
        let ask = &mut pending.ask;
        ask.is_ordered = false;
        if let Operation::Put { ttl_ms, .. } = &mut ask.request.operation {
            // A plain write that is forwarded carries only a TTL.
            *ttl_ms = ask.expires_ms.map(|at| at.saturating_sub(self.parts.env.wall_ms()));
            return self.launch(pending);
        }
        let operation = Operation::Get { key: ask.request.operation.key().clone() };
        let ask = Ask::new(Request { operation, options: ask.request.options.clone() });
        let (arrived, deadline) = (pending.arrived, pending.deadline);
        let asker = Asker::Internal(Continuation::DeleteRead(Box::new(pending)));
        self.launch(PendingRequest { asker, ask, arrived, deadline });
    }

    /// Deletes exactly the values that were read.
    pub(crate) fn on_delete_read(&mut self, mut pending: PendingRequest, read: Result<Answer, Failure>) {
        match (read, &mut pending.ask.request.operation) {
            (Ok(Answer::Read { values, context: seen, .. }), Operation::Delete { context, .. })
                if !values.is_empty() =>
            {
                *context = seen;
                let asker = Asker::Internal(Continuation::DeleteWrite(Box::new(pending.asker)));
                self.launch(PendingRequest { asker, ..pending });
            }
            (read, _) => self.conclude(pending.asker, Kind::Write, read.map(|_| changed(false))),
        }
    }

    pub(crate) fn on_delete_written(&mut self, asker: Asker, written: Result<Answer, Failure>) {
        self.conclude(asker, Kind::Write, written.map(|_| changed(true)));
    }
}
