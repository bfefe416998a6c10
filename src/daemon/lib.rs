//! The native API, and the process that runs a node with all its listeners.
//!
//! [`acceptor`] serves the native port, and hands clients to [`native`] and peers to [`kv_node::peers::inbound`].
//! [`kv_http`] and [`kv_redis`] have their own ports. Every API builds the same [`kv_core::request::Request`] and sends
//! it to a Coordinator.
//!
//! [`server`] combines a node with its listeners, [`process`] runs a server as a program, and [`recovery`] rebuilds the
//! coordination service after the loss of a majority.

pub mod acceptor;
mod bind;
pub mod native;
mod outdated;
pub mod process;
pub mod recovery;
mod relay;
pub mod salvage;
pub mod server;
