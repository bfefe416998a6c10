//! Requests to other nodes for code that is not an actor, such as a client connection.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use actix::prelude::*;
use futures_util::future::OptionFuture;
use kv_core::id::{Partition, StoreId};
use kv_core::sync::lock;
use kv_wire::message::{ToCoordinator, ToReplica};
use kv_wire::peer::{PeerMessage, PeerReply, PeerRequest, PeerResponse};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinHandle;
use tokio::time::sleep_until;

use crate::NodeHandle;
use crate::actors::replica::messages::{Envelope, ReplicaBatch};
use crate::cluster::view::SharedHealth;
use crate::peers::stores::{ChannelSink, Origin, PeerSend, StoreEvent, arbiter_of};
use crate::runtime::env::{Moment, now};
use crate::runtime::tasks;

impl NodeHandle {
    /// Sends a request to the partition's replica in any store. `None` if it fails to arrive or to answer in time.
    pub(crate) async fn ask_store(
        &self,
        arbiter: usize,
        store: StoreId,
        partition: Partition,
        request: impl FnOnce(u64) -> ToReplica,
    ) -> Option<ToCoordinator> {
        let timeout = self.config.node.timing.request_timeout();
        let mut answers = if store == self.start.store {
            let (sink, answers) = ChannelSink::open(store);
            let questions = vec![Envelope::new(partition, now(), request(Origin::Scripts.number(0)))];
            self.replicas[arbiter_of(partition, self.replicas.len())].do_send(ReplicaBatch { questions, sink });
            answers
        } else {
            self.peer_caller(arbiter).ask(Some(vec![store]), timeout, request)
        };
        tokio::time::timeout(timeout, answers.recv()).await.ok()?
    }

    /// Sends the request at once, and resolves to the responses.
    pub(crate) fn request_peers(
        &self,
        arbiter: usize,
        peers: Option<Vec<StoreId>>,
        request: PeerRequest,
        timeout: Duration,
    ) -> impl Future<Output = Vec<PeerResponse>> + use<> {
        let mut answers = self.peer_caller(arbiter).ask(peers, timeout, move |id| PeerMessage { id, request });
        async move {
            let mut responses = vec![];
            while let Some(answer) = answers.recv().await {
                if let PeerReply { response, .. } = answer {
                    responses.push(response);
                }
            }
            responses
        }
    }

    pub(crate) fn peer_caller(&self, arbiter: usize) -> &PeerCaller {
        &self.inner.peer_callers[arbiter]
    }
}

/// One arbiter's means to call peers. As a message, it gives them to an actor that starts before the links.
#[derive(Clone, Message)]
#[rtype(result = "()")]
pub(crate) struct PeerCaller {
    pub table: Arc<CallTable>,
    pub health: SharedHealth,
    pub pool: Recipient<PeerSend>,
}

impl PeerCaller {
    /// Sends a request to `peers`, or to all reachable ones, and returns their answers as they arrive. The channel
    /// closes once each peer has answered, failed or timed out.
    pub fn ask(
        &self,
        peers: Option<Vec<StoreId>>,
        timeout: Duration,
        request: impl FnOnce(u64) -> ToReplica,
    ) -> UnboundedReceiver<ToCoordinator> {
        let (answers, receiver) = unbounded_channel();
        let peers = peers.unwrap_or_else(|| self.health.load().to_vec());
        if !peers.is_empty() {
            let message = request(self.table.insert(Awaited::Many(peers.clone(), answers), timeout));
            for peer in peers {
                self.tell(peer, message.clone());
            }
        }
        receiver
    }

    /// Like [`PeerCaller::ask`], and cheaper for a single peer.
    pub fn call(&self, to: StoreId, request: PeerRequest, timeout: Duration) -> oneshot::Receiver<ToCoordinator> {
        let (answer, receiver) = oneshot::channel();
        let id = self.table.insert(Awaited::One(to, answer), timeout);
        self.tell(to, PeerMessage { id, request });
        receiver
    }

    /// Sends a message without waiting for an answer.
    pub fn tell(&self, to: StoreId, message: ToReplica) {
        self.pool.do_send(PeerSend { to, messages: vec![message] });
    }
}

/// The peers that have yet to answer a call. The caller may have stopped listening.
enum Awaited {
    One(StoreId, oneshot::Sender<ToCoordinator>),
    Many(Vec<StoreId>, UnboundedSender<ToCoordinator>),
}

/// One arbiter's calls in flight. They share one timer, because few of them time out.
#[derive(Default)]
pub(crate) struct CallTable {
    calls: Mutex<Calls>,
    timer_changed: Notify,
}

#[derive(Default)]
struct Calls {
    /// With their deadlines.
    pending: BTreeMap<u64, (Awaited, Moment)>,
    sequence: u64,
    /// No deadline is earlier.
    timer: Option<Moment>,
    is_closed: bool,
}

impl CallTable {
    /// Returns the ID for the request.
    fn insert(&self, awaited: Awaited, timeout: Duration) -> u64 {
        let deadline = now() + timeout;
        let mut calls = lock(&self.calls);
        calls.sequence += 1;
        let id = Origin::Scripts.number(calls.sequence);
        if !calls.is_closed {
            calls.pending.insert(id, (awaited, deadline));
        }
        if calls.timer.is_none_or(|timer| deadline < timer) {
            calls.timer = Some(deadline);
            self.timer_changed.notify_one();
        }
        id
    }

    async fn expire_calls(self: Arc<CallTable>) {
        loop {
            let timer = lock(&self.calls).timer;
            tokio::select! {
                biased;
                Some(()) = OptionFuture::from(timer.map(sleep_until)) => lock(&self.calls).expire(now()),
                () = self.timer_changed.notified() => {}
            }
        }
    }
}

impl Calls {
    fn expire(&mut self, now: Moment) {
        self.pending.retain(|_, (_, deadline)| *deadline > now);
        self.timer = self.pending.values().map(|(_, deadline)| *deadline).min();
    }

    /// `answer` is `None` if the peer will send none.
    fn on_answer(&mut self, id: u64, from: StoreId, answer: Option<ToCoordinator>) {
        let Entry::Occupied(mut entry) = self.pending.entry(id) else { return };
        match &mut entry.get_mut().0 {
            Awaited::One(peer, _) if *peer == from => {
                if let (Awaited::One(_, caller), _) = entry.remove()
                    && let Some(answer) = answer
                {
                    _ = caller.send(answer);
                }
            }
            Awaited::Many(peers, caller) if peers.contains(&from) => {
                peers.retain(|peer| *peer != from);
                if let Some(answer) = answer {
                    _ = caller.send(answer);
                }
                if peers.is_empty() {
                    entry.remove();
                }
            }
            _ => {}
        }
    }
}

/// The actor that matches one arbiter's calls with their answers.
pub(crate) struct PeerCalls {
    table: Arc<CallTable>,
    timer: JoinHandle<()>,
}

impl PeerCalls {
    pub(crate) fn new(table: Arc<CallTable>) -> PeerCalls {
        // An actor would poll its own timer on every message.
        PeerCalls { timer: tasks::spawn(table.clone().expire_calls()), table }
    }
}

impl Actor for PeerCalls {
    type Context = Context<Self>;
}

impl Drop for PeerCalls {
    fn drop(&mut self) {
        self.timer.abort();
        let mut calls = lock(&self.table.calls);
        calls.is_closed = true;
        calls.pending.clear();
    }
}

impl Handler<StoreEvent> for PeerCalls {
    type Result = ();

    fn handle(&mut self, event: StoreEvent, _: &mut Context<Self>) {
        let mut calls = lock(&self.table.calls);
        match event {
            StoreEvent::Answers { from, answers } => {
                answers.into_iter().for_each(|answer| calls.on_answer(answer.id(), from, Some(answer)));
            }
            // This includes peers whose release does not know the request.
            StoreEvent::Refused { from, refused } => {
                refused.into_iter().for_each(|(id, _)| calls.on_answer(id, from, None))
            }
            StoreEvent::Silent { from } | StoreEvent::Lost { from } => {
                let ids: Vec<u64> = calls.pending.keys().copied().collect();
                ids.into_iter().for_each(|id| calls.on_answer(id, from, None));
            }
            StoreEvent::Own(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[actix_rt::test]
    async fn each_call_ends_at_its_own_deadline_or_with_the_actor() {
        let table = Arc::new(CallTable::default());
        let actor = PeerCalls::new(table.clone());
        let call = |timeout_ms| {
            let (answer, receiver) = oneshot::channel();
            table.insert(Awaited::One(StoreId(1), answer), Duration::from_millis(timeout_ms));
            receiver
        };
        let mut long = call(3_600_000);
        tokio::task::yield_now().await;
        for short in [call(1), call(5)] {
            assert!(short.await.is_err());
        }
        assert!(matches!(long.try_recv(), Err(oneshot::error::TryRecvError::Empty)));
        drop(actor);
        assert!(long.await.is_err());
        assert!(call(3_600_000).await.is_err());
    }
}
