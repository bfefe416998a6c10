//! Nookeeper: the coordination service embedded in KV's nodes and replicated with Raft (openraft).
//!
//! Three or five nodes are voters and all others are learners, so every node has the whole tree. Reads are local,
//! writes go to the leader, and `sync` fetches the leader's read index.
//!
//! # Write path
//!
//! The session numbers the write and sends it to the leader, which timestamps it and appends it to the log. Once a
//! majority has fsynced the entry, each replica applies it ([`store`]). The leader replies with the result and the log
//! index. The session returns only after its own replica has applied that index, so it reads its own writes and the
//! state behind any refusal.
//!
//! Without a reply, the session resends the write with the same number to the current leader, and the state machine
//! deduplicates it. On timeout, the error says whether the write may have been applied.
//!
//! # Sessions
//!
//! Only the leader expires sessions, by its own clock and through a log entry. After a process pause it first handles
//! the queued renewals. A new leader restarts every timeout.
//!
//! # Membership
//!
//! A replica is identified by its store ([`types::RaftId`]), so a node that lost its disk returns as a new replica and
//! cannot contradict its earlier votes. Both ends of a link verify identities, so it is safe to try every known address
//! of a store: advertised, registered or configured. Replicas therefore find each other even if all have moved. The
//! caller detects rolled-back stores ([`Judge`]; see `registry::judge` for the limits). The leader adds, promotes and
//! removes replicas to match [`Nookeeper::set_roster`].
//!
//! # Old volume snapshots
//!
//! A store that returns to a snapshot of its latest start looks like a restarted one. A leader that finds a shortened
//! log starts a new term (`network`). If such stores elect a leader that lacks committed entries (`first_election`),
//! the replicas that have those entries give them up (`divergence`).
//!
//! # Threads
//!
//! All tasks run on the runtime that started the replica, and may block it on disk I/O. The handle can be used from any
//! runtime.

mod ask;
mod contact;
mod divergence;
mod elections;
mod first_election;
mod keepalive;
mod leader;
mod link;
mod network;
mod poll;
mod roster;
pub mod runtime;
mod service;
mod session;
mod sole_voter;
mod status;
pub mod store;
#[cfg(test)]
mod tests;
mod timing;
pub mod types;

use std::sync::Arc;

use kv_wire::handshake::{Keeper, Refusal};
pub use service::{FoundError, Nookeeper, Parts, StartError};
pub use status::{SessionStatus, Status};
pub use timing::Timing;

/// Validates the peer of an outgoing link, as the listener validates incoming ones.
pub type Judge = Arc<dyn Fn(&Keeper) -> Result<(), Refusal> + Send + Sync>;
