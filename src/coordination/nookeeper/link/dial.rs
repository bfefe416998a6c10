//! The client end of a link: connecting, the handshake, and reconnecting with backoff.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kv_core::backoff::Backoff;
use kv_core::sort::ColdSort;
use kv_wire::dial::{DialError, dial};
use kv_wire::frame::FrameReader;
use kv_wire::handshake::{Hello, Keeper, Refusal, Role, Welcome};
use kv_wire::net::Stream;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::io::{ReadHalf, WriteHalf, split};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until, timeout};

use super::{CallError, IDLE, LIMITS, LinkContext, QueuedCall, carry};
use crate::nookeeper::types::RaftId;

/// The maximum is short enough to reach a restarted peer before the next election.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(25), Duration::from_millis(400));

pub(super) type Connection = (FrameReader<ReadHalf<Stream>>, WriteHalf<Stream>);

pub(super) struct Dialer {
    pub to: RaftId,
    /// The peer's candidate addresses.
    pub places: watch::Receiver<Vec<String>>,
    /// The address that last worked.
    pub last: Option<String>,
    pub common: Arc<LinkContext>,
    pub heard: watch::Sender<Option<Instant>>,
    pub is_down: Arc<AtomicBool>,
    pub rng: StdRng,
}

impl Dialer {
    /// Runs until the replica stops or the link is idle.
    pub async fn run(mut self, mut calls: mpsc::Receiver<QueuedCall>) {
        let mut stop = self.common.stop.clone();
        tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => (),
            () = self.keep(&mut calls) => (),
        }
        calls.close();
        refuse_all(&mut calls, "the link is closed");
    }

    async fn keep(&mut self, calls: &mut mpsc::Receiver<QueuedCall>) {
        let mut backoff = BACKOFF;
        // Connect only on demand.
        while let Ok(Some(first)) = timeout(IDLE, calls.recv()).await {
            let reason = match self.dial().await {
                Ok(wire) => {
                    log::debug!("link to {} is up", self.to);
                    backoff.reset();
                    self.is_down.store(false, Ordering::Relaxed);
                    match carry::carry(wire, first, calls, &self.heard, &self.common.timing).await {
                        Ok(()) => continue,
                        Err(error) => error.to_string(),
                    }
                }
                Err(error) => {
                    let reason = format!("{} at {error}", self.to);
                    first.refuse(&reason);
                    reason
                }
            };
            log::debug!("link to {} is down: {reason}", self.to);
            self.is_down.store(true, Ordering::Relaxed);
            refuse_all(calls, &reason);
            self.pause(calls, backoff.next_delay(), &reason).await;
        }
    }

    /// Waits for the backoff or for an address change, and refuses requests meanwhile.
    async fn pause(&mut self, calls: &mut mpsc::Receiver<QueuedCall>, pause: Duration, reason: &str) {
        let until = Instant::now() + pause.mul_f64(self.rng.random_range(0.5..1.0));
        loop {
            tokio::select! {
                biased;
                () = sleep_until(until) => return,
                Ok(()) = self.places.changed() => return,
                call = calls.recv() => match call {
                    Some(call) => call.refuse(reason),
                    None => return,
                },
            }
        }
    }

    /// Tries each candidate address, starting with the one that last worked.
    async fn dial(&mut self) -> Result<Connection, String> {
        let mut places = self.places.borrow_and_update().clone();
        places.cold_sort_by_key(|place| Some(place) != self.last.as_ref());
        let mut failures = vec![];
        for place in places {
            match self.dial_at(&place).await {
                Ok(wire) => {
                    self.last = Some(place);
                    return Ok(wire);
                }
                Err(error) => failures.push(format!("{place}: {error}")),
            }
        }
        Err(failures.join("; "))
    }

    async fn dial_at(&self, address: &str) -> io::Result<Connection> {
        let LinkContext { cluster, keeper, timing, transport, .. } = &*self.common;
        let hello = Hello::new(cluster.clone(), Role::Keeper(keeper.borrow().clone()));
        match dial(address, &hello, timing.connect_timeout(), transport).await {
            Ok((Welcome::Keeper { keeper, .. }, stream)) => {
                self.judge(&keeper)?;
                let (read, write) = split(stream);
                Ok((FrameReader::new(read, LIMITS), write))
            }
            Ok(_) => Err(io::Error::other("the peer replied with a client handshake")),
            Err(error) => {
                if let DialError::Refused(refusal) = &error {
                    self.note(address, refusal);
                }
                Err(error.into())
            }
        }
    }

    /// Verifies that the peer is the intended store, since a store's Raft promises bind no other store.
    fn judge(&self, keeper: &Keeper) -> io::Result<()> {
        let answers = RaftId { generation: keeper.generation, store: keeper.start.store };
        if answers != self.to {
            return Err(io::Error::other(format!("reached a different replica, {answers}")));
        }
        (self.common.judge)(keeper).map_err(io::Error::other)
    }

    /// Publishes a permanent refusal. `Cloned` is published every time: stale links of an earlier start can look like
    /// an original, so only repetition confirms it.
    fn note(&self, address: &str, refusal: &Refusal) {
        use Refusal::{Cloned, OtherCluster, Recovered, RolledBack};
        if matches!(refusal, RolledBack { .. } | Cloned { .. } | OtherCluster { .. } | Recovered { .. }) {
            self.common.refused.send_if_modified(|known| {
                let is_new = known.as_ref() != Some(refusal);
                if is_new {
                    log::error!("{address} (expected replica {}) rejected this store: {refusal}", self.to);
                    *known = Some(refusal.clone());
                }
                is_new || matches!(refusal, Cloned { .. })
            });
        }
    }
}

fn refuse_all(calls: &mut mpsc::Receiver<QueuedCall>, reason: &str) {
    while let Ok(call) = calls.try_recv() {
        call.refuse(reason);
    }
}

impl QueuedCall {
    pub(super) fn refuse(self, reason: &str) {
        let _ = self.answer.send(Err(CallError::NotSent(reason.into())));
    }
}
