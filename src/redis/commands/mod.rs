//! Handlers of the commands that are not a function of one key.
//!
//! A handler changes nothing but the session that it is given. If it needs the store, it checks arguments and
//! permissions and returns a [`Task`]. `EXEC` relies on this to validate a whole transaction before any of it runs.

pub mod atomic;
pub mod clients;
pub mod cluster;
pub mod config;
pub mod connection;
pub mod cross_key;
pub mod functions;
pub mod keyspace;
pub mod lcs;
pub mod multi;
pub mod pubsub;
pub mod scan;
pub mod search;
pub mod sentinel;
pub mod server;
pub mod siblings;
pub mod slot_keys;
pub mod slowlog;
mod task;
pub mod tracking;
pub mod wait;

pub use task::{Scope, Task};
