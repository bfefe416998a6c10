//! KV is a Dynamo-style replicated key-value store. Any node serves any request, each request can set its own quorum,
//! and concurrent writes that carry a causal context are kept as siblings.
//!
//! **Application authors: start with [`client`].** It needs only tokio; depend on this crate with
//! `default-features = false, features = ["client"]`. With the default `server` feature, [`testing`] runs a whole
//! cluster inside a test.
//!
//! The other modules are the released parts of the crates that implement `kv-server` and `kv-cli`.
//! `docs/internals/architecture.md` in the repository describes them.
//!
// Without its feature a module does not exist, so its link points to the module list.
#![cfg_attr(not(feature = "client"), doc = "[`client`]: #modules")]
#![cfg_attr(not(feature = "server"), doc = "[`testing`]: #modules")]

#[cfg(all(feature = "mutants", not(tokio_unstable)))]
compile_error!(
    "the simulation needs RUSTFLAGS=\"--cfg tokio_unstable\": without it a panicking actor is silent and select! is random"
);

// Every item is re-exported by name, so that an item of an internal crate becomes public only by an edit here.
pub mod core;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
pub mod mutants;
pub mod wire;

#[cfg(feature = "server")]
pub mod api;
#[cfg(feature = "client")]
pub mod client;
#[cfg(feature = "server")]
pub mod config;
#[cfg(feature = "server")]
pub mod coordination;
#[cfg(feature = "server")]
pub mod node;
#[cfg(feature = "server")]
pub mod storage;
#[cfg(feature = "server")]
pub mod testing;

#[cfg(feature = "server")]
pub use kv_coordination::coordination_suite;
pub use kv_core::mutant;
