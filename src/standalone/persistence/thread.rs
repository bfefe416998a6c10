//! Keeps the reading and writing of files off the node's event loops.

use std::thread;

use kv_cli_runtime::{Exit, block_on};
use tokio::sync::oneshot;

use crate::error::Result;

/// Runs work that blocks on a thread with its own runtime. Dropping the future ends the work at its next `await`.
pub async fn on_thread<T: Send + 'static>(work: impl AsyncFnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    let (mut sender, result) = oneshot::channel();
    let run = move || {
        let finished = block_on(Box::pin(async move {
            tokio::select! {
                biased;
                () = sender.closed() => {}
                result = work() => drop(sender.send(result)),
            }
            Ok(Exit::Done)
        }));
        if let Err(error) = finished {
            log::error!("{error}");
        }
    };
    thread::Builder::new().name("dump".into()).spawn(run).map_err(|error| format!("cannot start a thread: {error}"))?;
    result.await.map_err(|_| "an internal error; see the log".to_owned())?
}
