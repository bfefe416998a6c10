//! Holds back the result of a linearizable read until a majority stores the version that it read.

use kv_core::collection::{PageError, diff, is_marker, merge};
use kv_core::id::StoreId;
use kv_core::quorum::tally::Verdict;
use kv_core::quorum::write_back::WriteBack;
use kv_core::request::{Answer, Failure};
use kv_wire::message::{ReplicaError, ToReplica};

use super::cluster::ClusterView;
use super::request::{Header, Outcome};
use crate::clients::admission::overloaded;
use crate::peers::stores::Stores;
use crate::stats::Counter;

pub struct WriteBackOp {
    machine: WriteBack,
    answer: Answer,
    /// The result if no majority can store the version. A sloppy read has none and answers anyway.
    failure: Option<Failure>,
    /// Only a round has a replica catch up with a collection. Any other read may merely have overtaken a write.
    may_catch_up: bool,
}

impl WriteBackOp {
    pub fn new(machine: WriteBack, answer: Answer, failure: Option<Failure>) -> WriteBackOp {
        WriteBackOp { machine, may_catch_up: !matches!(answer, Answer::Read { .. }), answer, failure }
    }

    pub fn send(&mut self, id: u64, header: &Header, cluster: &ClusterView, stores: &mut Stores) {
        let (object, targets) = self.machine.start(&cluster.live());
        for &to in targets {
            cluster.stats().count(Counter::ReadRepairs);
            stores.ask(to, header.route.partition, header.store_message(id, object.clone(), None));
        }
    }

    /// The messages for a replica that lacks pages of the collection, as for a write.
    pub fn catch_up_messages(&self, id: u64, header: &Header, cluster: &ClusterView) -> Option<Vec<ToReplica>> {
        let object = self.may_catch_up.then(|| self.machine.object())?;
        let message = |object| header.store_message(id, object, None);
        Some(match diff::has_large_collection(object) {
            true => vec![header.copy_message(cluster.store(), None), message(object.clone())],
            false => vec![message(cluster.whole(&header.key, object)?)],
        })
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
