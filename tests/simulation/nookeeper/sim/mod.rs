//! Deterministic simulation of the replicated service alone, with a simulated network and virtual time.
//!
//! Each [`machine`] is a host with a disk that can lose power. It runs a replica and some clients, which stop and start
//! with it. There are three or five voters and up to two learners ([`world`]). The clients record a history while the
//! [`nemesis`] injects faults. Then all faults end, every znode is read again, and the history is checked ([`run`]).
//!
//! Membership uses the production code: each machine has a data directory, joins or creates the cluster
//! (`node::bootstrap`), registers its start (`coordination::registry`), and checks incoming connections against the
//! registry (`bootstrap::Reception`, behind `api::acceptor`). Only `MembershipWatcher` is replaced, by [`member`]. A
//! wiped machine therefore returns with a new store ID. A rolled-back store is rejected and quarantined, and its
//! machine also returns with a new ID. At the end, the voters must be exactly the stores on the voting machines, and
//! every rollback and clone must have been detected ([`tally`]).
//!
//! # Limits of rollback detection
//!
//! Only replicas that know of a later start reject a stale one. The guarantee therefore covers a copy only if a
//! majority of the voters, *not counting* the restored voter, has applied the registration of a later start. The
//! restored voter and the uninformed voters then cannot form a majority. The nemesis rolls a disk back only in that
//! case.
//!
//! Restoring a copy made during the latest start looks like a normal restart and cannot be detected, so an operator
//! must start a voter with an empty directory instead of restoring its backup. At most one disk per run is wiped or
//! rolled back, because losing more copies than a majority can spare loses data.

mod data_link;
mod leader_killed;
mod machine;
mod member;
mod mutants;
mod nemesis;
mod run;
mod seeds;
mod tally;
mod world;
