//! Holds back the result of a linearizable read until a majority stores the version that it read.

use super::cluster::ClusterView;
use super::request::{Header, Outcome};
use crate::core::collection::PageError;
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
    /// The replicas that may be sent all pages of a collection. Only a round does that: any other read may merely have
    /// overtaken a write that is about to arrive.
    may_send_whole: Option<Vec<StoreId>>,
}

impl WriteBackOp {
    pub fn new(machine: WriteBack, answer: Answer, failure: Option<Failure>) -> WriteBackOp {
        WriteBackOp { machine, answer, may_send_whole: failure.is_some().then(Vec::new), failure }
    }

    pub fn send(&mut self, id: u64, header: &Header, cluster: &ClusterView, stores: &mut Stores) {
        let (object, targets) = self.machine.start(&cluster.live());
        self.may_send_whole.iter_mut().for_each(|replicas| replicas.extend(targets));
        for &to in targets {
            cluster.stats().count(Counter::ReadRepairs);
            stores.ask(to, header.route.partition, header.store_message(id, object.clone(), None));
        }
    }

    /// The message with all pages of the collection, at most once for each replica.
    pub fn whole_message(&mut self, id: u64, header: &Header, to: StoreId, cluster: &ClusterView) -> Option<ToReplica> {
        self.may_send_whole.as_mut()?.extract_if(.., |replica| *replica == to).next()?;
        Some(header.store_message(id, cluster.whole(&header.key, self.machine.object())?, None))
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
            Err(ReplicaError::MissingPages) => self.failure = Some(PageError::Missing.failure(cluster.config().id)),
            _ => {}
        }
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
