//! The cluster as commands see it: asynchronous requests that wait for capacity instead of failing.

mod channel;
mod client;
mod cursors;
pub mod program;

pub use channel::{Backoff, Channel, Route, Shared};
pub use client::{Client, Snapshot, bucket_of, unexpected_answer};
pub use cursors::ScanCursor;
