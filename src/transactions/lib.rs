//! Transactional buckets: one order for all keys of a shard, kept by a Raft group of its own.
//!
//! # The life of a write
//!
//! 1. The client's node sends a [`state::LeaderRequest`] to the shard's leader, and sends it again if the leader
//!    changes. `shard_client` explains why it still runs once. Without a link to the leader, the node uses a `relay`.
//! 2. The `leader` executes it once, on top of all earlier requests, and collects the changed records in a batch
//!    ([`state`]).
//! 3. Raft replicates the batch as one log entry (`raft`). Meanwhile the leader executes the next batch.
//! 4. When the entry is committed, the leader releases its replies and published messages.
//! 5. Every replica applies the entry in memory. Later it writes many entries to the storage engine as one checkpoint,
//!    and truncates its log.
//!
//! A read waits only for the batches whose changes it has seen, and for a confirmation that the leader still leads. A
//! bucket with `read_lease` saves that round trip.
//!
//! # Keeping a group alive
//!
//! Every node runs a `supervisor` for each [`Group`]. It creates and discards the node's replica as the ring requires,
//! and runs `election`s. On the leader it sends heartbeats and moves the voters (`leadership`, `membership`). One node
//! also finishes the changes that need the coordination service: creating, closing and recovering a group
//! (`lifecycle`). `succession` decides which voter should lead. A replica with damaged records runs a `repair`. While
//! its disks are full, a group is `read_only`.
//!
//! An archive of a shard reads its [`history`].
//!
//! Followers never run a command, and only the lease depends on clocks.
//!
//! # Shards
//!
//! A shard must fit on one node's disk, and one thread executes its requests. By default a bucket has one. Several
//! shards do not know of each other, except that they divide `budgets` and a `quota`, and open and close together. The
//! client's node combines them for a `listing` and for `reports`, and gives all the same [`indexes`]. No transaction
//! spans two. `resharding` raises their number while the bucket serves.
//!
//! # Bulk data
//!
//! A restore or an import sends `pages` of keys through the log. The first [`load`] of a node writes the state past the
//! log, and a save reads a [`view`] of it.
//!
//! # Redis databases
//!
//! The `databases` can share a `quota` too, and can be without a group until their first write. `MOVE` and
//! `COPY` between two of them are [`transfers`].

mod abort_record;
mod backup;
mod budgets;
mod calls;
mod condition;
mod databases;
mod election;
mod group;
mod health;
pub mod history;
mod host;
pub mod indexes;
mod leader;
mod leadership;
mod lifecycle;
mod listing;
pub mod load;
mod membership;
mod message;
mod outage;
mod pages;
mod quota;
mod raft;
mod read_only;
mod relay;
mod repair;
mod reports;
pub mod rescue;
mod resharding;
mod service;
mod shard_client;
pub mod state;
mod succession;
mod supervisor;
pub mod transfers;
mod usage;
pub mod view;

pub use group::Group;
pub use service::Transactions;
pub use shard_client::{Interrupt, LeaderReplies, RequestSlot, Resend, Submission};
