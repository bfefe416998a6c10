//! Threads that run a task for each keyspace that asks for it.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread::{self, JoinHandle};

use kv_core::sync::lock;

use crate::Space;

/// The keyspaces that wait for a thread. `None` once the threads must exit.
#[derive(Clone)]
pub(super) struct Requests(Arc<(Mutex<Option<VecDeque<Space>>>, Condvar)>);

impl Requests {
    pub fn new() -> Requests {
        Requests(Arc::new((Mutex::new(Some(VecDeque::new())), Condvar::new())))
    }

    pub fn add(&self, space: Space) {
        if let Some(queue) = lock(&self.0.0).as_mut().filter(|queue| !queue.contains(&space)) {
            queue.push_back(space);
            self.0.1.notify_one();
        }
    }

    fn next(&self) -> Option<Space> {
        let queue = self.0.1.wait_while(lock(&self.0.0), |queue| queue.as_ref().is_some_and(VecDeque::is_empty));
        queue.unwrap_or_else(PoisonError::into_inner).as_mut()?.pop_front()
    }
}

/// Dropping this waits for the running tasks, and skips the others.
pub(super) struct Pool {
    pub requests: Requests,
    threads: Vec<JoinHandle<()>>,
}

impl Pool {
    pub fn start(
        name: &str,
        thread_count: usize,
        requests: Requests,
        task: impl Fn(Space) + Clone + Send + 'static,
    ) -> io::Result<Pool> {
        let mut pool = Pool { requests, threads: vec![] };
        for _ in 0..thread_count {
            let requests = pool.requests.clone();
            let task = task.clone();
            let run = move || std::iter::from_fn(|| requests.next()).for_each(task);
            pool.threads.push(thread::Builder::new().name(name.into()).spawn(run)?);
        }
        Ok(pool)
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        *lock(&self.requests.0.0) = None;
        self.requests.0.1.notify_all();
        // A panic has already been logged.
        self.threads.drain(..).for_each(|thread| drop(thread.join()));
    }
}
