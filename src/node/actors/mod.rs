//! The five actors that serve every request.
//!
//! Each arbiter (event-loop thread) has a [`coordinator`], a [`connection_pool`] with its own peer links, and a
//! [`replica`] for the partitions pinned to it. A request stays on its connection's arbiter, and only a key pinned to
//! another one costs a thread hop. The node's one [`membership_watcher`] follows the coordination service, and its
//! [`ring_manager`] publishes the ring.
//!
//! These actors know nothing of repair, backups or administration, which use them through their messages.

pub mod connection_pool;
pub mod coordinator;
pub mod membership_watcher;
pub mod replica;
pub mod ring_manager;
