//! Finds nodes that are slow but not dead, and links that have failed between healthy nodes.
//!
//! Once per [`ROUND`], each node measures itself and its links, and sends a [`HealthReport`] to a few peers. Its
//! [`Detector`] compares the node with the reports that it has received. Only the node itself announces the result, so
//! it can first finish the work that depends on its role, and all nodes that reach it soon agree.
//!
//! The announcements form a [`Ranking`]. It changes which node leads, orders a key or is asked first. It never changes
//! a quorum, so a wrong or outdated ranking costs only time.
//!
//! A node behind a firewall or a flapping link may be unable to announce anything. Each node therefore also judges its
//! own links, and ranks a peer behind a [`LinkFault`] low by itself.

mod connectivity;
mod detector;
mod hysteresis;
mod links;
mod round_trips;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use self::connectivity::Connectivity;
use self::connectivity::LinkReport;
pub use self::detector::{Detector, Measurements};
pub use self::links::{LinkFault, LinkSample};
use crate::id::{NodeId, StoreId};

pub const ROUND: Duration = Duration::from_secs(1);

/// How well a node is suited to lead. The best is the least.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Fitness {
    #[default]
    Healthy,
    /// One of its links is cut or slow. A third node can serve the clients of both ends.
    BadLink,
    Cordoned,
    Slow,
    /// See [`Connectivity`].
    Unreliable,
    Isolated,
}

impl Fitness {
    /// Whether clients and reads should prefer other nodes.
    pub fn is_avoided(self) -> bool {
        self >= Fitness::Cordoned
    }

    /// For local quorums, whose reads rely on the first primary for as long as their own zone is healthy.
    pub fn within_zone(self) -> Fitness {
        if self.is_avoided() { self } else { Fitness::Healthy }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Cause {
    Disk,
    Network,
    Process,
}

impl Cause {
    pub const ALL: [Cause; 3] = [Cause::Disk, Cause::Network, Cause::Process];

    pub fn name(self) -> &'static str {
        match self {
            Cause::Disk => "disk",
            Cause::Network => "network",
            Cause::Process => "process",
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Slowness {
    pub cause: Cause,
    /// From the last round in which the node was slow.
    pub delay_ms: u64,
    /// The node is fast again, and stays marked in case the fault returns.
    pub recovering: bool,
}

impl fmt::Display for Slowness {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let ms = self.delay_ms;
        match self.cause {
            Cause::Disk => write!(f, "its disk took {ms} ms for an fsync"),
            Cause::Network => write!(f, "its network added {ms} ms to a round trip"),
            Cause::Process => write!(f, "its process was paused for {ms} ms in one second"),
        }
    }
}

/// What a node announces about itself.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Impairment {
    pub slow: Option<Slowness>,
    pub cordoned: bool,
    /// The other ends of its links that are cut or slow.
    pub bad_links: BTreeSet<NodeId>,
    /// Released clients cannot decode it, so peers get it in another part of the report.
    #[serde(skip)]
    pub connectivity: Connectivity,
    /// Its disk is full or has failed, which does not change its fitness. Peers get it like `connectivity`.
    #[serde(skip)]
    pub rejects_writes: bool,
}

impl Impairment {
    /// Whether other primaries should order the node's keys.
    pub fn is_yielding(&self) -> bool {
        self.rejects_writes || self.fitness() != Fitness::Healthy
    }

    pub fn fitness(&self) -> Fitness {
        if self.connectivity == Connectivity::Isolated {
            Fitness::Isolated
        } else if self.connectivity == Connectivity::Unreliable {
            Fitness::Unreliable
        } else if self.slow.is_some() {
            Fitness::Slow
        } else if self.cordoned {
            Fitness::Cordoned
        } else if self.bad_links.is_empty() {
            Fitness::Healthy
        } else {
            Fitness::BadLink
        }
    }
}

/// The nodes that are not healthy.
pub type ImpairedNodes = BTreeMap<NodeId, Impairment>;

/// The stores that are not healthy.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Ranking(BTreeMap<StoreId, Impairment>);

impl Ranking {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    #[inline]
    pub fn fitness(&self, store: StoreId) -> Fitness {
        self.get(store).map_or(Fitness::Healthy, Impairment::fitness)
    }

    /// Whether no node is isolated or behind a faulty link.
    pub fn trusts_all_links(&self) -> bool {
        self.0.values().all(|node| node.connectivity == Connectivity::Trusted)
    }

    pub fn rejects_writes(&self, store: StoreId) -> bool {
        self.get(store).is_some_and(|impairment| impairment.rejects_writes)
    }

    /// The live `primaries` on which a local quorum must not rely, because their links or disks fail and the others
    /// are a majority.
    pub fn unreliable_among(&self, primaries: &[StoreId], is_live: impl Fn(StoreId) -> bool) -> Vec<StoreId> {
        if self.is_empty() {
            return vec![];
        }
        let live = primaries.iter().copied().filter(|store| is_live(*store));
        let is_failing = |node: &Impairment| node.rejects_writes || node.connectivity != Connectivity::Trusted;
        let (unreliable, trusted): (Vec<_>, Vec<_>) = live.partition(|store| self.get(*store).is_some_and(is_failing));
        if 2 * trusted.len() > primaries.len() { unreliable } else { vec![] }
    }

    /// Orders the members of one replica set. Among equally fit ones, it prefers few bad links to the others.
    pub fn rank_among(&self, store: StoreId, is_member: impl Fn(NodeId) -> bool) -> (Fitness, usize) {
        let bad_links = self.get(store).into_iter().flat_map(|impairment| &impairment.bad_links);
        (self.fitness(store), bad_links.filter(|peer| is_member(**peer)).count())
    }

    #[inline]
    pub fn get(&self, store: StoreId) -> Option<&Impairment> {
        self.0.get(&store)
    }

    pub fn set(&mut self, store: StoreId, impairment: &Impairment) {
        match impairment.is_yielding() {
            true => self.0.insert(store, impairment.clone()),
            false => self.0.remove(&store),
        };
    }
}

/// A node's recent measurements, with which its peers compare their own. Each is the highest of the last few rounds,
/// because the rounds of different nodes do not begin together.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct HealthReport {
    fsync: Option<Duration>,
    written_bytes: u64,
    paused: Duration,
    /// The delay of its replies that the sender's own work explains.
    work_delay: Duration,
    /// The peers whose round trips have grown far more than the others, and by how much. `None` if unreachable
    /// or unreliable.
    late: BTreeMap<StoreId, Option<Duration>>,
    /// Asks idle receivers for an fsync to compare with.
    suspects_disk: bool,
    /// The sender's verdict on itself. It is not announced if too many other nodes are slow.
    verdict: Option<Slowness>,
    announced: Impairment,
    #[serde(default, skip_serializing_if = "LinkReport::is_empty")]
    links: LinkReport,
}

impl HealthReport {
    /// Whether all peers need the report, and not only those that compare themselves with the sender.
    pub fn concerns_all(&self) -> bool {
        self.verdict.is_some() || self.announced.is_yielding()
    }

    fn trusts(&self, peer: StoreId) -> bool {
        self.late.get(&peer) != Some(&None)
    }

    /// The approximate size in bytes.
    pub fn weight(&self) -> usize {
        size_of::<HealthReport>() + (self.late.len() + self.links.faults.len()) * size_of::<(StoreId, Duration)>()
    }
}
