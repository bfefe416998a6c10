//! Holds back the result of a linearizable read until a majority stores the version that it read.

use super::cluster::ClusterView;
use super::request::{Header, Outcome};
use crate::core::collection::{PageError, is_marker, merge};
use crate::core::id::StoreId;
use crate::core::quorum::tally::Verdict;
use crate::core::quorum::write_back::WriteBack;
use crate::core::request::{Answer, Failure};
use crate::node::admission::overloaded;
use crate::node::stats::Counter;
use crate::node::stores::Stores;
use crate::wire::message::{ReplicaError, ToReplica};

pub struct WriteBackOp {
    machine: WriteBack,
    answer: Answer,
    /// The result if no majority can store the version. A sloppy read has none and answers anyway.
    failure: Option<Failure>,
    /// Only a round sends all pages of a collection. Any other read may merely have overtaken a write.
    may_send_whole: bool,
}

impl WriteBackOp {
    pub fn new(machine: WriteBack, answer: Answer, failure: Option<Failure>) -> WriteBackOp {
        WriteBackOp { machine, may_send_whole: !matches!(answer, Answer::Read { .. }), answer, failure }
    }

    pub fn send(&mut self, id: u64, header: &Header, cluster: &ClusterView, stores: &mut Stores) {
        let (object, targets) = self.machine.start(&cluster.live());
        for &to in targets {
            cluster.stats().count(Counter::ReadRepairs);
            stores.ask(to, header.route.partition, header.store_message(id, object.clone(), None));
        }
    }

    /// The message with all pages of the collection.
    pub fn whole_message(&self, id: u64, header: &Header, cluster: &ClusterView) -> Option<ToReplica> {
        let whole = self.may_send_whole.then(|| cluster.whole(&header.key, self.machine.object()))??;
        Some(header.store_message(id, whole, None))
    }

    pub fn on_reply(&mut self, cluster: &ClusterView, from: StoreId, result: Result<(), ReplicaError>) {
        self.machine.on_reply(from, result.is_ok());
        // The replica is reachable, so the caller should read again rather than get a value that may not last.
        match result {
            Err(ReplicaError::Overloaded(limit)) => self.failure = Some(overloaded(&limit)),
            Err(ReplicaError::Moved(_)) if cluster.has_lease() => {
                // Displayed as "overloaded: new ring epoch not yet reached".
                self.failure = Some(overloaded("new ring epoch not yet"));
            }
            Err(ReplicaError::MissingPages) if self.defer_to_queue() => {}
            Err(ReplicaError::MissingPages) => self.failure = Some(PageError::Missing.failure(cluster.config().id)),
            _ => {}
        }
    }

    /// Withholds the elements of a mergeable value, so that the reader goes through the key's queue. Unlike the strict
    /// read that follows a failure, that needs no majority. Returns whether the read has such a value.
    fn defer_to_queue(&mut self) -> bool {
        let Answer::Read { values, .. } = &mut self.answer else { return self.failure.is_none() };
        let mut collections = values.iter_mut().filter(|value| is_marker(value.metadata.as_ref()));
        let outline = collections.find_map(|value| Some((merge::outline(&value.bytes)?, value)));
        outline.map(|(outline, value)| value.bytes = outline).is_some()
    }

    /// `None` while outstanding replies can change the result.
    pub fn result(&self) -> Option<Outcome> {
        match self.machine.verdict() {
            Verdict::Open => None,
            Verdict::Met => Some(Ok(self.answer.clone())),
            Verdict::Lost => Some(self.give_up()),
        }
    }

    /// The result without a majority.
    pub fn give_up(&self) -> Outcome {
        self.failure.clone().map_or_else(|| Ok(self.answer.clone()), Err)
    }
}
