//! Rebalance requests, plans and descriptions, shared by `kv-cli cluster` and `kv-cli ring`.

pub mod client;
mod estimate;
pub mod placement;
pub mod preview;
pub mod summary;
