//! The cluster as commands see it: asynchronous requests that wait for capacity instead of failing.

pub mod acl;
pub mod acl_log;
pub mod acl_users;
mod budget;
mod channel;
mod client;
mod collections;
pub mod connections;
mod cursors;
pub mod denials;
pub mod excerpt;
pub mod feeds;
pub mod functions;
pub mod group;
mod histogram;
mod holds;
pub mod memory;
pub mod monitors;
pub mod own_slots;
pub mod pause;
pub mod persistence;
pub mod profile;
pub mod program;
mod recent_writes;
pub mod results;
pub mod script_inputs;
pub mod standalone;
pub mod statistics;

pub use budget::{Budget, abandoned};
pub use channel::{Channel, RequestOrder, Retries, Shared};
pub use client::{Client, Snapshot, bucket_of, unexpected_answer};
pub use collections::only_reply;
pub(crate) use collections::read_collection;
pub use cursors::ScanCursor;
