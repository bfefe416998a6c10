//! The two ways in which the disk writer's loop waits: for messages, and for the disk.
//!
//! A thread blocks, so none of its futures is ever pending. A simulation awaits virtual time, during which the node
//! keeps running and can lose power. Neither decides what is written or fsynced.

use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;

use rand::rngs::StdRng;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{sleep, timeout};

use super::ToWriter;
use crate::runtime::env::{Env, Purpose};

/// The virtual time that a slice of a bulk write takes.
const SIMULATED_SLICE: Duration = Duration::from_millis(1);

/// The sending side of a [`Driver`].
#[derive(Clone)]
pub(super) enum Queue {
    Thread(Sender<ToWriter>),
    Simulated(UnboundedSender<ToWriter>),
}

pub(super) enum Driver {
    Thread(Receiver<ToWriter>),
    Simulated { queue: UnboundedReceiver<ToWriter>, env: Box<Env>, rng: Box<StdRng> },
}

impl Queue {
    /// Drops the message once the writer has finished, when no replica waits for a result.
    pub fn send(&self, message: ToWriter) {
        match self {
            Queue::Thread(sender) => drop(sender.send(message)),
            Queue::Simulated(sender) => drop(sender.send(message)),
        }
    }
}

impl Driver {
    pub fn new(env: &Env) -> (Queue, Driver) {
        if env.has_threads() {
            let (sender, receiver) = channel();
            return (Queue::Thread(sender), Driver::Thread(receiver));
        }
        let (sender, queue) = unbounded_channel();
        let rng = Box::new(env.rng(0, Purpose::Disk));
        (Queue::Simulated(sender), Driver::Simulated { queue, env: Box::new(env.clone()), rng })
    }

    /// Returns all queued messages, after waiting up to `wait` for the first.
    pub async fn receive(&mut self, wait: Duration) -> Vec<ToWriter> {
        match self {
            Driver::Thread(queue) => match queue.recv_timeout(wait) {
                Ok(first) => std::iter::once(first).chain(queue.try_iter()).collect(),
                Err(RecvTimeoutError::Timeout) => vec![],
                Err(RecvTimeoutError::Disconnected) => vec![ToWriter::Finish],
            },
            Driver::Simulated { queue, .. } => {
                // Otherwise a whole bulk write would take no time, and no write or fault could come between its slices.
                if wait.is_zero() {
                    sleep(SIMULATED_SLICE).await;
                }
                let mut received = vec![];
                match timeout(wait, queue.recv_many(&mut received, usize::MAX)).await {
                    Ok(0) => vec![ToWriter::Finish],
                    Ok(_) | Err(_) => received,
                }
            }
        }
    }

    /// Lets the time of a simulated fsync pass. A real one takes its time in the engine.
    pub async fn await_disk(&mut self) {
        if let Driver::Simulated { env, rng, .. } = self {
            sleep(env.sync_latency(rng)).await;
        }
    }
}
