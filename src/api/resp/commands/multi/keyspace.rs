//! What a command over several keys needs from its surroundings.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

use crate::api::resp::arguments::Arguments;
use crate::api::resp::error::CommandResult;

/// Gets all arguments, including the keys. It must not fail after a write if all keys are the same.
pub type MultiFunction = for<'a> fn(Arguments<'a>, &'a dyn Keyspace) -> LocalBoxFuture<'a, CommandResult>;

pub trait Keyspace {
    /// Runs a single-key command, which may be an internal one. An error reply is an `Err`.
    fn run(&self, key: &Bytes, command: &'static str, arguments: Vec<Bytes>) -> LocalBoxFuture<'_, CommandResult>;

    /// Call this before work that may take milliseconds.
    fn cpu_turn(&self) -> LocalBoxFuture<'_, ()>;

    fn sleep(&self, duration: Duration) -> LocalBoxFuture<'_, ()>;

    fn now_ms(&self) -> u64;

    /// A random number that identifies the call.
    fn call_id(&self) -> i64;
}
