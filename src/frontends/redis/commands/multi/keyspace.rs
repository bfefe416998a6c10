//! What a command over several keys needs from its surroundings.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use kv_core::allowance;
use kv_node::runtime::workers::Workers;

use crate::arguments::Arguments;
use crate::error::CommandResult;
use crate::semantics::Entry;
use crate::store::unexpected_answer;

/// The memory that the sources of one command may occupy.
pub const SOURCE_BYTES_MAX: usize = 256 << 20;
pub const CONCURRENT_READS: usize = 4;

/// Gets all arguments, including the keys. It must not fail after a write if all keys are the same.
pub type MultiFunction = for<'a> fn(Arguments<'a>, &'a dyn Keyspace) -> LocalBoxFuture<'a, CommandResult>;

pub trait Keyspace {
    /// Runs a single-key command, which may be an internal one. An error reply is an `Err`.
    fn run(&self, key: &Bytes, command: &'static str, arguments: Vec<Bytes>) -> LocalBoxFuture<'_, CommandResult>;

    /// Shows a key to `inspect`, which saves copying it into a reply. Only if the keyspace [has all
    /// keys](Keyspace::has_all_keys). It publishes no notification.
    fn inspect(&self, _key: &Bytes, _inspect: &mut dyn FnMut(&mut Entry) -> CommandResult) -> CommandResult {
        Err(unexpected_answer().into())
    }

    /// The result that [`Keyspace::remember`] has stored for these inputs, if it is still known.
    fn recall(&self, _inputs: &[u8]) -> Option<Bytes> {
        None
    }

    fn remember(&self, _inputs: &[u8], _result: &[u8]) {}

    /// Fails at the time limit of the whole command. [`Keyspace::run`] checks that too, but never stops a write outside
    /// a transaction, because the command may have changed another key.
    fn check_time(&self) -> CommandResult<()> {
        Ok(allowance::check_time()?)
    }

    /// `None` if the command cannot wait, because it is a step of a program.
    fn workers(&self) -> Option<&Workers> {
        None
    }

    /// Whether all keys are here and change together, so that an element can move without being reserved first.
    fn has_all_keys(&self) -> bool {
        false
    }

    /// The most members that one call of [`Keyspace::run`] should look up. Several calls may see different versions.
    fn lookups_per_command(&self) -> usize {
        usize::MAX
    }

    /// No reply or stored value with more content than this can succeed.
    fn result_bytes_max(&self) -> usize {
        SOURCE_BYTES_MAX
    }

    /// Whether no other command runs between the parts of this one.
    fn is_atomic(&self) -> bool {
        self.workers().is_none()
    }

    /// Never ends if the command cannot wait.
    fn sleep(&self, _: Duration) -> LocalBoxFuture<'_, ()> {
        Box::pin(std::future::pending())
    }

    fn now_ms(&self) -> u64;

    /// A random number that identifies the call. An atomic command needs none.
    fn call_id(&self) -> i64 {
        0
    }
}

/// Runs `work`, which takes about `cost` work units, without blocking an event loop.
pub async fn compute<T: Send + 'static>(
    keyspace: &dyn Keyspace,
    cost: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> CommandResult<T> {
    keyspace.check_time()?;
    match keyspace.workers() {
        Some(workers) => Ok(workers.compute(cost, work).await),
        None => Ok(allowance::spend(cost).map(|()| work())?),
    }
}
