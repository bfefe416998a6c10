//! Where the coordination service runs: on a thread of its own, since it waits for its disk, or on the simulated host's loop.

use std::future::Future;
use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::node::env::Env;

/// A place for the coordination service. When its last clone is dropped the thread ends.
#[derive(Clone)]
pub struct Thread(Option<Arc<Worker>>);

struct Worker {
    runtime: Handle,
    /// Dropped, it ends the thread.
    run: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Drop for Worker {
    /// What ran there is gone when this returns: its database may be opened again.
    fn drop(&mut self) {
        drop(self.run.take());
        let thread = self.thread.take().filter(|thread| thread.thread().id() != thread::current().id());
        if thread.is_some_and(|thread| thread.join().is_err()) {
            log::error!("the coordination thread panicked");
        }
    }
}

impl Thread {
    /// A thread of its own where there are threads, else the loop that is running.
    pub fn start(env: &Env) -> io::Result<Thread> {
        if !env.has_threads() {
            return Ok(Thread(None));
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (run, ended) = oneshot::channel::<()>();
        let handle = runtime.handle().clone();
        handle.spawn(env.watchdog().heartbeat("coordination".into()));
        let thread = thread::Builder::new().name("coordination".into()).spawn(move || {
            // An error says that the last clone is gone, which is the sign to end.
            let _ = runtime.block_on(ended);
        })?;
        Ok(Thread(Some(Arc::new(Worker { runtime: handle, run: Some(run), thread: Some(thread) }))))
    }

    /// Runs a future there and waits for it.
    ///
    /// # Panics
    /// If the future does.
    pub async fn run<T: Send + 'static>(&self, future: impl Future<Output = T> + Send + 'static) -> T {
        match &self.0 {
            None => future.await,
            Some(own) => own.runtime.spawn(future).await.expect("the coordination thread runs as long as it is held"),
        }
    }

    /// Runs a future there to its end, or to that of the thread.
    pub fn spawn(&self, future: impl Future<Output = ()> + Send + 'static) {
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
    async fn what_it_held_is_free_when_it_is_gone() {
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
