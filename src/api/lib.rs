//! The node's network APIs, and the process that runs them.
//!
//! [`acceptor`] serves the native port, and hands clients to [`native`] and peers to [`crate::node::inbound`]. [`http`]
//! (Riak-compatible) and [`resp`] (Redis-compatible) have their own ports. Every API builds the same
//! [`crate::core::request::Request`] and sends it to a Coordinator. [`frontend`] holds what the listeners share.
//!
//! [`server`] combines a node with its listeners, [`process`] runs a server as a program, and [`recovery`] rebuilds the
//! coordination service after the loss of a majority.

pub mod acceptor;
#[doc(hidden)]
pub mod advice;
mod bind;
mod collections;
pub mod frontend;
pub mod http;
#[doc(hidden)]
pub mod json;
pub mod native;
mod pending;
pub mod process;
pub mod recovery;
mod relay;
pub mod resp;
pub mod server;
pub mod signals;
mod wrong_port;

#[doc(hidden)]
pub mod door {
    pub use super::frontend::Frontend as Door;
}
