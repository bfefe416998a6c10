//! Handlers of the commands that are not a function of one key.
//!
//! A handler changes nothing but the session that it is given. If it needs the store, it checks arguments and
//! permissions and returns a [`Task`]. `EXEC` relies on this to validate a whole transaction before any of it runs.

pub mod acl;
pub mod atomic;
pub mod clients;
pub mod cluster;
pub mod config;
pub mod connection;
pub mod copying;
pub mod cross_key;
pub mod flush;
pub mod functions;
pub mod info;
pub mod keyspace;
pub mod latency;
pub mod lcs;
pub mod memory;
pub mod multi;
mod parameter;
pub mod pause;
pub mod persistence;
pub mod pubsub;
pub mod replication;
pub mod scan;
pub mod search;
pub mod sentinel;
pub mod server;
pub mod siblings;
pub mod slot_keys;
pub mod slowlog;
mod task;
pub mod tracking;
pub mod transfer;
pub mod wait;

pub use task::{Scope, Task};
