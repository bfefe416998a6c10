//! A KV node: the actors that serve requests and run background work.
//!
//! Actors send messages only along these arrows. There are no cycles, and replies return in batches that never wait for
//! mailbox space.
//!
//! ```text
//! api ─▶ Coordinator ─▶ stores ─▶ { Replica, ConnectionPool }
//! inbound links ─▶ Replica (and, forwarded, Coordinator)
//! MembershipWatcher ─▶ RingManager ─▶ { ring snapshot, Coordinator, Replica, ConnectionPool }
//! Handoff, Mover, AntiEntropy, Reaper, Lister, Inspector ─▶ stores
//! ```
//!
//! The one exception is a Replica's background task that fetches the pages of a collection through the ConnectionPool.
//!
//! | folder | job |
//! |---|---|
//! | [`actors`] | **Start here:** Coordinator, Replica, ConnectionPool, RingManager and MembershipWatcher |
//! | [`clients`], [`peers`] | the requests that arrive from clients and from other nodes |
//! | [`cluster`] | joining and following the cluster |
//! | `impairment` | detecting that this node is slow or isolated, and learning which others are |
//! | [`repair`] | hinted handoff, anti-entropy, rebalancing and tombstone purging |
//! | [`recovery`] | damaged stores, cut journals, and the problems that status lists |
//! | [`backup`], [`admin`] | snapshots, reports and operators' requests |
//! | [`groups`] | the interface to transactional buckets, whose requests bypass the Replicas |
//! | [`redis`] | the state that Redis connections share |
//! | [`store`], [`runtime`], [`stats`] | the disk, threads and clocks, and metrics |
//!
//! **Start-up order.** The listener opens for coordination links only. The node joins the cluster, starts the
//! coordination service and obtains the first ring. Then the disk, replicas, background actors, pools and coordinators
//! start, and the listener accepts all connections. Shutdown stops the listener, operations in flight, the session and
//! coordination service, peer links, replicas and the disk, in that order.

pub mod actors;
pub mod admin;
pub mod backup;
pub mod clients;
pub mod cluster;
mod context;
#[cfg(test)]
mod fixture;
pub mod groups;
mod handle;
mod impairment;
pub mod peers;
pub mod recovery;
pub mod redis;
pub mod repair;
pub mod runtime;
mod start;
pub mod stats;
pub mod store;

pub use handle::NodeHandle;
pub use start::{Node, StartError};
