//! An anti-entropy session as a task of the step executor.

use std::time::Duration;

use kv_core::anti_entropy::{Cause, Due, Ended, Exchange};
use kv_core::id::{Epoch, NodeId, Partition, StoreId};
use kv_core::transfer::{Whom, Work};
use kv_wire::report::ExchangeReport;

use crate::repair::work::{AsWork, Id, Task};

/// After this many consecutive failures an exchange is postponed, to free its slot.
const FAILURES_MAX: u32 = 4;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct ExchangeId {
    pub partition: Partition,
    pub peer: StoreId,
    pub since: Epoch,
}

impl ExchangeId {
    pub fn of(due: &Due) -> ExchangeId {
        ExchangeId { partition: due.id.0, peer: due.id.1, since: due.pair.since }
    }
}

impl Id for ExchangeId {
    fn partition(&self) -> Partition {
        self.partition
    }

    fn since(&self) -> Epoch {
        self.since
    }

    fn burdens(&self) -> Whom {
        Whom::Peer(self.peer)
    }
}

#[derive(Debug)]
pub(super) struct Job {
    pub exchange: Box<Exchange>,
    pub due: Due,
    pub scope: Scope,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Scope {
    Partition,
    Bucket,
    /// See [`super::push`].
    Push,
}

impl Job {
    /// The result of a completed exchange.
    pub fn ended(&self) -> Ended {
        match self.exchange.is_whole() {
            _ if self.scope == Scope::Bucket => Ended::InPart,
            true => Ended::Whole,
            false => Ended::Skipping,
        }
    }
}

impl AsWork for Job {
    fn work(&mut self) -> &mut dyn Work {
        &mut *self.exchange
    }
}

/// These labels appear as values in JSON reports and must not change.
pub(super) fn cause_label(cause: Cause) -> &'static str {
    match cause {
        Cause::Asked => "asked for",
        Cause::Marked => "needs sync",
        Cause::Started => "unclean start",
        Cause::Returned => "node is back",
        Cause::Round => "round",
    }
}

impl Task<ExchangeId, Job> {
    /// Whether the exchange has failed too often to keep its slot.
    pub(super) fn is_hopeless(&self) -> bool {
        self.failures >= FAILURES_MAX
    }

    /// Whether the next step would store objects that were read too long ago.
    pub(super) fn is_stale(&self, clock: Duration, version_age_max: Duration) -> bool {
        self.job.exchange.is_storing() && clock >= self.read_at + version_age_max
    }

    pub(super) fn report(&self, with: NodeId) -> ExchangeReport {
        let exchanged = self.job.exchange.exchanged();
        ExchangeReport {
            partition: self.id.partition,
            with,
            cause: cause_label(self.job.due.cause).into(),
            keys: exchanged.keys,
            received: exchanged.received,
            sent: exchanged.sent,
            waiting: self.waits_for(None),
        }
    }
}
