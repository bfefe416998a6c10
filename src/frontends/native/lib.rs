//! The listener of the native protocol.
//!
//! [`acceptor`] serves the native port, and hands clients to `native` and peers to [`kv_node::peers::inbound`]. Like
//! the other front ends, it builds a [`kv_core::request::Request`] and sends it to a Coordinator.

pub mod acceptor;
mod native;
mod outdated;
mod relay;
