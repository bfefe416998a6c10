//! Invariants that every history must satisfy, whatever faults occurred.
//!
//! | invariant | what it checks |
//! |---|---|
//! | [`linearizability`] | per node, each write and each read after `sync` takes effect atomically |
//! | [`revisions`] | each write has a unique revision, higher than that of any write acknowledged before it began |
//! | [`versions`] | each observed write created one version of one node, and every version comes from a write |
//! | [`snapshots`] | a read at a revision reflects the acknowledged writes up to that revision |
//! | [`sessions`] | a session's reads are monotonic and see its own acknowledged writes |
//! | [`catching_up`] | a read after `sync` sees all writes acknowledged to any client before the `sync` |
//! | [`lifetimes`] | a session lasts for its timeout, counted from the *start* of its last confirmed renewal |
//! | [`election`] | an election has one lowest node at each revision, and no lower node follows |
//! | [`watches`] | a waiting watcher has been notified of every change and has read it |
//! | [`replicas`] | replicas at the same log index have byte-identical state |
//!
//! The checks rely on what clients observed, so they miss errors that no client sees. To expose such an error, add
//! reads to the workload.

mod catching_up;
mod election;
mod lifetimes;
mod linearizability;
mod replicas;
mod revisions;
mod sessions;
#[cfg(test)]
mod sketch;
mod snapshots;
mod versions;
mod watches;

use std::fmt;

use crate::nookeeper::history::{History, OperationId};

type Check = fn(&History) -> Vec<Finding>;

const INVARIANTS: [(&str, Check); 10] = [
    ("revisions", revisions::check),
    ("versions", versions::check),
    ("snapshots", snapshots::check),
    ("sessions", sessions::check),
    ("catching up", catching_up::check),
    ("lifetimes", lifetimes::check),
    ("election", election::check),
    ("watches", watches::check),
    ("replicas", replicas::check),
    ("linearizability", linearizability::check),
];

/// Checks every invariant. An empty result is a pass.
pub fn check(history: &History) -> Vec<Violation> {
    let named = |(invariant, check): &(&'static str, Check)| {
        let invariant = *invariant;
        check(history).into_iter().map(move |finding| finding.of(invariant, history)).collect::<Vec<_>>()
    };
    INVARIANTS.iter().flat_map(named).collect()
}

/// A problem reported by one check.
#[derive(Debug)]
struct Finding {
    /// A one-sentence description.
    what: String,
    /// The operations that demonstrate the problem.
    operations: Vec<OperationId>,
}

impl Finding {
    fn of(mut self, invariant: &'static str, history: &History) -> Violation {
        self.operations.sort_unstable();
        self.operations.dedup();
        let operations = self.operations.into_iter().map(|id| history.story(id)).collect();
        Violation { invariant, what: self.what, operations }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    pub invariant: &'static str,
    /// A one-sentence description.
    pub what: String,
    /// The operations that demonstrate the violation, in order.
    pub operations: Vec<String>,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        writeln!(f, "{}: {}", self.invariant, self.what)?;
        self.operations.iter().try_for_each(|operation| writeln!(f, "  {operation}"))
    }
}
