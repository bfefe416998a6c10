//! What `kv-cli` shares with the server and its APIs, and what needs no node.

pub mod advice;
pub mod groups;
pub mod impairments;
pub mod internal_errors;
pub mod json;
pub mod panics;
pub mod rebalance;
pub mod redundancy;
pub mod signals;
pub mod workload;
pub mod zones;
