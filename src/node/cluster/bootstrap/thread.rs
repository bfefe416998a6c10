//! The thread that runs the coordination service, which blocks on disk I/O. A simulation uses the host's event loop
//! instead.

use std::future::Future;
use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::runtime::env::Env;

/// A handle to the coordination thread. The thread stops when the last clone is dropped.
#[derive(Clone)]
pub struct Thread(Option<Arc<Worker>>);

struct Worker {
    runtime: Handle,
    /// Dropping this stops the thread.
    run: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Drop for Worker {
    /// Joins the thread, so that its database can be reopened afterwards.
    fn drop(&mut self) {
        drop(self.run.take());
        let thread = self.thread.take().filter(|thread| thread.thread().id() != thread::current().id());
        if thread.is_some_and(|thread| thread.join().is_err()) {
            log::error!("the coordination thread panicked");
        }
    }
}

impl Thread {
    /// Starts a thread, or uses the current event loop if `env` has no threads.
    pub fn start(env: &Env) -> io::Result<Thread> {
        if !env.has_threads() {
            return Ok(Thread(None));
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (run, ended) = oneshot::channel::<()>();
        let handle = runtime.handle().clone();
        handle.spawn(env.watchdog().heartbeat("coordination".into()));
        let thread = thread::Builder::new().name("coordination".into()).spawn(move || {
            // The sender is never used: dropping it is the stop signal.
            let _ = runtime.block_on(ended);
        })?;
        Ok(Thread(Some(Arc::new(Worker { runtime: handle, run: Some(run), thread: Some(thread) }))))
    }

    /// Runs a future on the thread and waits for its result. Panics if the future panics.
    pub async fn run<T: Send + 'static>(&self, future: impl Future<Output = T> + Send + 'static) -> T {
        match &self.0 {
            None => future.await,
            Some(own) => own.runtime.spawn(future).await.expect("the coordination thread runs as long as it is held"),
        }
    }

    /// Runs a future on the thread in the background.
    pub fn spawn(&self, future: impl Future<Output = ()> + Send + 'static) {
        let future = futures_util::FutureExt::boxed(future);
        match &self.0 {
            None => drop(tokio::spawn(future)),
            Some(own) => drop(own.runtime.spawn(future)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[actix_rt::test]
    async fn dropping_the_thread_releases_its_resources() {
        let thread = Thread::start(&Env::real(1)).unwrap();
        let held = Arc::new(());
        let task = held.clone();
        thread.spawn(async move {
            let _held = task;
            std::future::pending().await
        });
        drop(thread);
        assert_eq!(Arc::strong_count(&held), 1);
    }
}
