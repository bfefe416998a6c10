//! KV is a Redis-compatible, Dynamo-style replicated key-value store. Any node serves any request. With this crate's
//! client, each request can set its own quorum, and concurrent writes that carry a causal context are kept as siblings.
//!
//! **Application authors: start with [`client`].** It needs only tokio; depend on this crate with
//! `default-features = false, features = ["client"]`. With the default `server` feature, [`testing`] runs a whole
//! cluster inside a test, and [`api::process`] runs a node inside your program, with a [`config`].
//!
//! The items that the manual shows are stable. Any release may change the others.
//!
// Without its feature a module does not exist, so its link points to the module list.
#![cfg_attr(not(feature = "client"), doc = "[`client`]: #modules")]
#![cfg_attr(not(feature = "server"), doc = "[`testing`]: #modules")]
#![cfg_attr(not(feature = "server"), doc = "[`api::process`]: #modules")]
#![cfg_attr(not(feature = "server"), doc = "[`config`]: #modules")]

// Every item is re-exported by name, so that an item of an internal crate becomes public only by an edit here.
#[cfg(feature = "client")]
pub mod client;
#[cfg(feature = "server")]
pub mod testing;

pub use kv_core::id::NodeId;

/// A node inside your program.
#[cfg(feature = "server")]
pub mod api {
    /// Runs a node with its data directory, threads and signals.
    pub mod process {
        pub use kv_daemon::process::{RunError, run_until_with, run_with};
        pub use kv_daemon::server::Server;
    }
}

/// The configuration of a node. `config/reference.toml` in the repository explains every key.
#[cfg(feature = "server")]
pub mod config {
    pub use kv_config::{
        ClusterConfig, Config, ConfigError, EngineKind, Loader, NodeConfig, Overrides, Settings, StartMode, SyncPolicy,
    };
}
