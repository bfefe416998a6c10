//! Configuration files and their validation. A node reads its configuration once, at startup.
//!
//! `cluster.toml` holds what all nodes share ([`ClusterConfig`]). A node's own file ([`NodeConfig`]) refers to it, and
//! flags and environment variables override the values that differ between machines ([`Overrides`]). They can
//! also replace both files ([`Loader`]). The result is one [`Settings`].
//!
//! The cluster file only seeds a new cluster. Afterwards the coordination service is authoritative, and differences are
//! logged. A joining node therefore has no cluster file: it names seed nodes ([`NodeConfig::join`]), and its
//! [`Settings::cluster`] is [`ClusterConfig::unknown`] until one of them answers.
//!
//! A key is a field of its section's struct, which serde reads. `values` has the ranges and the other syntaxes, and
//! each type's `Default` defines the defaults. `config/reference.toml` documents them, and a test compares the two.
//!
//! Unknown keys, wrong types, values out of range and contradictory values all prevent startup, because a mistake found
//! under load is an outage. Each error names its file, line and key ([`ConfigError`]). Reading a file stops at the
//! first invalid key; contradictions are reported together. `kv-server check` runs only this validation. Whether an
//! address resolves, a port is free or a directory is writable can change between starts, so the code that uses them
//! reports it.

mod anti_entropy;
mod available_memory;
mod buckets;
mod cluster;
mod complaint;
mod coordination;
mod duration;
mod hints;
mod http;
mod layer;
mod limits;
mod loader;
mod memory;
mod network;
mod node;
mod overrides;
mod paths;
mod problem;
mod reap;
mod resp;
mod settings;
mod source;
mod storage;
mod summary;
#[cfg(test)]
mod tests;
mod text;
mod timing;
mod transfer;
mod values;

pub use anti_entropy::AntiEntropyConfig;
pub use cluster::{ClusterConfig, NodeEntry};
pub use complaint::Complaint;
pub use coordination::{CoordinationConfig, CoordinationKind};
pub use duration::parse as parse_duration;
pub use hints::HintsConfig;
pub use http::HttpConfig;
pub use limits::NodeLimits;
pub use loader::{Loader, StartMode};
pub use memory::MemoryBudget;
pub use network::{ListenError, Port, hostname};
pub use node::NodeConfig;
pub use overrides::Overrides;
pub use paths::resolve;
pub use problem::{ConfigError, Place, Problem};
pub use reap::ReapConfig;
pub use resp::RespConfig;
pub use settings::{Config, Settings};
pub use storage::{EngineKind, StorageConfig, SyncPolicy};
pub use text::read as read_text;
pub use timing::Timing;
pub use transfer::TransferConfig;
