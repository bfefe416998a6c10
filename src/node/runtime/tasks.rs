//! Spawns tasks without their types.
//!
//! Tokio compiles its task machinery again for each type of future or closure. These functions box them first, which
//! costs an allocation for each task.

use std::any::Any;

use futures_util::future::LocalBoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::task::{JoinError, JoinHandle};

/// Runs a task on this event loop.
pub fn spawn(task: impl Future<Output = ()> + 'static) -> JoinHandle<()> {
    spawn_boxed(Box::pin(task))
}

fn spawn_boxed(task: LocalBoxFuture<'static, ()>) -> JoinHandle<()> {
    tokio::task::spawn_local(task)
}

/// Polls `future` only when it has been woken, however often the rest of its task is.
pub async fn with_own_waker<T>(future: impl Future<Output = T>) -> T {
    let future: LocalBoxFuture<T> = Box::pin(future);
    FuturesUnordered::from_iter([future]).select_next_some().await
}

/// Starts `work` on a thread that may block, whether or not the result is awaited.
pub fn spawn_blocking<T, F>(work: F) -> impl Future<Output = Result<T, JoinError>>
where
    T: Send + 'static,
    F: FnOnce() -> T + Send + 'static,
{
    let task = spawn_job(job(work));
    async { task.await.map(downcast) }
}

pub(super) type Job = Box<dyn FnOnce() -> JobOutput + Send>;
pub(super) type JobOutput = Box<dyn Any + Send>;

pub(super) fn job<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Job {
    Box::new(|| Box::new(work()))
}

pub(super) fn spawn_job(job: Job) -> JoinHandle<JobOutput> {
    tokio::task::spawn_blocking(job)
}

pub(super) fn downcast<T: 'static>(output: JobOutput) -> T {
    *output.downcast().expect("a job returns the type of its closure")
}
