//! What single-key commands mean: pure functions from arguments and an [`Entry`] to a reply.
//!
//! A function may run on any node, and more than once, so it must have no effect outside the entry. It must not change
//! the entry before it returns an error. It checks its arguments in the same order as Redis, which decides the error
//! that a command with several mistakes gets.

pub mod bitfields;
pub mod bits;
pub mod bloom;
pub mod dump;
pub mod elements;
mod entry;
pub mod events;
pub mod expiry;
pub mod field_expiry;
pub mod field_updates;
pub mod geo;
pub mod hashes;
pub mod hyperloglog;
pub mod increx;
pub mod json;
pub mod keys;
pub mod lists;
pub mod numbers;
pub mod ranges;
pub mod scores;
pub mod sets;
pub mod sorted_sets;
pub mod streams;
pub mod strings;
pub mod transfer;

pub use entry::{Entry, Primitive, Record, Value};
