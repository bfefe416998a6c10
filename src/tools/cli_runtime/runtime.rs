//! Runs futures and blocking work, and reads the clock.

use std::any::Any;
use std::io;
use std::time::{SystemTime, UNIX_EPOCH};

use futures_util::future::LocalBoxFuture;

use crate::exit::{CliError, Exit};

/// The result of a function that does work for each key. The body of an `async fn` is compiled in the crate that polls
/// it, and the commands are not optimized. A future that a plain function boxes is compiled with that function.
pub type CliFuture<'a, T> = LocalBoxFuture<'a, Result<T, CliError>>;

/// Not generic, so that the runtime's scheduler is compiled with optimization too.
pub fn block_on(command: CliFuture<Exit>) -> Result<Exit, CliError> {
    tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(CliError::Runtime)?.block_on(command)
}

/// Runs `work` on another thread. Its type is erased, because tokio compiles much code for each type of task.
pub async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    let erased: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send> = Box::new(|| Box::new(work()));
    Ok(*tokio::task::spawn_blocking(erased).await?.downcast().expect("the task returns the result of `work`"))
}

/// Unix time in milliseconds.
pub fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}
