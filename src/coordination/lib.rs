//! The coordination service, and the cluster metadata stored in it.
//!
//! The service follows ZooKeeper's model: a tree of small versioned znodes, with sessions and watches. From the bottom
//! up:
//!
//! - [`tree`]: znodes and atomic writes;
//! - [`state`]: the deterministic state machine of the tree and its sessions;
//! - [`watch`] and [`watchers`]: matching changes to watches, and notifying clients;
//! - [`api`] and [`status`]: the interfaces for clients and for operators;
//! - [`clock`]: the clock for sessions and leases;
//! - [`zookeeper`] and [`nookeeper`]: the providers (external ZooKeeper and embedded Raft), and [`local`] for tests;
//! - `conformance`: the test suite that every provider must pass;
//! - [`registry`]: KV's records in the tree.
//!
//! A node builds its ring from a [`Membership`], which it reads from the registry through its [`SharedSession`]. It
//! caches the last one on disk so that it can start while the service is unavailable.

pub mod api;
pub mod clock;
#[cfg(any(test, feature = "conformance"))]
pub mod conformance;
pub mod local;
pub mod nookeeper;
pub mod registry;
pub mod state;
pub mod status;
pub mod tree;
pub mod watch;
pub mod watchers;
pub mod zookeeper;

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use kv_core::bucket::Buckets;
use kv_core::id::Epoch;
use kv_core::ring::{Member, Ring, RingError, Slice};

/// A node's current session, if it has one.
pub type SharedSession = Arc<ArcSwapOption<Box<dyn api::Session>>>;

/// The members, partition assignment and bucket properties at one epoch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Membership {
    pub epoch: Epoch,
    pub partitions: u32,
    /// The replication factor.
    pub replication: u8,
    pub members: Vec<Member>,
    /// One per partition, with indices into `members`.
    pub slices: Vec<Slice<u16>>,
    pub buckets: Buckets,
}

impl Membership {
    /// Builds the ring. A membership in the older format without slices gets the initial placement.
    pub fn ring(&self) -> Result<Ring, RingError> {
        if self.slices.is_empty() {
            return Ring::new(self.epoch, self.partitions, self.replication, self.members.clone());
        }
        Ring::of(self.epoch, self.replication, self.members.clone(), &self.slices)
    }
}
