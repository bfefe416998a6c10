//! The native protocol: length-prefixed MessagePack over TCP or TLS. `docs/reference/protocol.md` specifies the client
//! side.
//!
//! A connection opens with a [`handshake`], then carries [`frame`]s in both directions. A frame holds a batch of
//! [`message`]s, so a burst of operations costs one system call and one length check. [`net`] provides real or
//! simulated sockets, and [`tls`] encrypts and authenticates them.
//!
//! Structs are encoded as arrays and enum variants by name, so field order and variant names are part of the protocol.

pub mod access;
pub mod batch;
pub mod bucket;
pub mod capabilities;
pub mod change;
pub mod chunk;
pub mod client;
pub mod collection;
pub mod dial;
pub mod exchange;
pub mod frame;
#[cfg(feature = "fuzzing")]
pub mod fuzz;
pub mod group;
pub mod handshake;
mod happy_eyeballs;
pub mod heartbeat;
pub mod history;
pub mod index;
pub mod join;
pub mod list;
pub mod message;
pub mod net;
#[cfg(feature = "server")]
pub mod password;
pub mod peer;
pub mod progress;
pub mod proof;
pub mod publication;
pub mod relay;
pub mod report;
pub mod resharding;
pub mod resolver;
pub mod restore;
pub mod sample;
pub mod servers;
pub mod sizes;
pub mod stranger;
pub mod tls;
pub mod tree;
pub mod workload;
mod writer;

/// Makes an `async fn` return a boxed future, so that only its own crate compiles its body. Every crate that polls an
/// unboxed future compiles it again. The body becomes an `async move` block, so it does not keep unused arguments.
pub use async_recursion::async_recursion as boxed;
