//! Turns the reports of nodes into problems and advice, so that `kv-cli status` and the web console say the same.

pub mod advice;
pub mod archives;
pub mod groups;
pub mod impairments;
pub mod internal_errors;
pub mod rebalance;
pub mod redundancy;
pub mod resharding;
pub mod workload;
pub mod zones;
