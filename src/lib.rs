//! KV is a Dynamo-style replicated key-value store. Any node serves any request, each request can set its own quorum,
//! and concurrent writes that carry a causal context are kept as siblings.
//!
//! **Application authors: start with [`client`].** It needs only tokio; depend on this crate with
//! `default-features = false, features = ["client"]`. With the default `server` feature, [`testing`] runs a whole
//! cluster inside a test.
//!
//! The other modules implement `kv-server` and `kv-cli`. `docs/architecture.md` in the repository describes them.
//!
// Without its feature a module does not exist, so its link points to the module list.
#![cfg_attr(not(feature = "client"), doc = "[`client`]: #modules")]
#![cfg_attr(not(feature = "server"), doc = "[`testing`]: #modules")]

#[cfg(all(feature = "mutants", not(tokio_unstable)))]
compile_error!(
    "the simulation needs RUSTFLAGS=\"--cfg tokio_unstable\": without it a panicking actor is silent and select! is random"
);

#[cfg(test)]
extern crate self as kv; // lets code shared with the integration tests use `kv::` paths

pub mod core;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
pub mod mutants;
pub mod wire;

#[cfg(feature = "server")]
pub mod api;
#[cfg(feature = "client")]
#[warn(missing_docs)]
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
#[warn(missing_docs)]
pub mod testing;
