//! The commands of `kv-server` that do not run a node in this process.
//!
//! [`demo`] and [`local_cluster`] start nodes as child processes, and [`health`] probes a running one. [`recover`],
//! [`salvage`] and [`rescue`] work on the data directory of a stopped node.

pub mod demo;
pub mod health;
pub mod local_cluster;
pub mod offline;
pub mod recover;
pub mod rescue;
pub mod salvage;
