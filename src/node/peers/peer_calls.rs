//! Requests to other nodes for code that is not an actor, such as a client connection.

use std::collections::BTreeMap;
use std::time::Duration;

use actix::prelude::*;
use kv_core::id::StoreId;
use kv_wire::message::{ToCoordinator, ToReplica};
use kv_wire::peer::{PeerMessage, PeerReply, PeerRequest, PeerResponse};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::NodeHandle;
use crate::cluster::view::SharedHealth;
use crate::peers::stores::{Origin, PeerSend, StoreEvent};
use crate::runtime::tasks;

impl NodeHandle {
    /// Sends a request to `peers`, or to all reachable ones, and returns their answers as they arrive. The channel
    /// closes once each peer has answered, failed or timed out.
    pub(crate) fn ask_peers(
        &self,
        arbiter: usize,
        peers: Option<Vec<StoreId>>,
        timeout: Duration,
        request: impl FnOnce(u64) -> ToReplica + Send + 'static,
    ) -> UnboundedReceiver<ToCoordinator> {
        self.peer_caller(arbiter).ask(peers, timeout, request)
    }

    /// Sends the request at once, and resolves to the responses.
    pub(crate) fn request_peers(
        &self,
        arbiter: usize,
        peers: Option<Vec<StoreId>>,
        request: PeerRequest,
        timeout: Duration,
    ) -> impl Future<Output = Vec<PeerResponse>> + use<> {
        let mut answers = self.ask_peers(arbiter, peers, timeout, move |id| PeerMessage { id, request });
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

    pub(crate) fn peer_caller(&self, arbiter: usize) -> PeerCaller {
        PeerCaller { calls: self.inner.peer_calls[arbiter].clone(), pool: self.pools[arbiter].clone().recipient() }
    }
}

/// One arbiter's means to call peers. As a message, it gives them to an actor that starts before the links.
#[derive(Clone, Message)]
#[rtype(result = "()")]
pub(crate) struct PeerCaller {
    calls: Addr<PeerCalls>,
    pool: Recipient<PeerSend>,
}

impl PeerCaller {
    /// See [`NodeHandle::ask_peers`].
    pub fn ask(
        &self,
        peers: Option<Vec<StoreId>>,
        timeout: Duration,
        request: impl FnOnce(u64) -> ToReplica + Send + 'static,
    ) -> UnboundedReceiver<ToCoordinator> {
        let ((answers, receiver), pool) = (unbounded_channel(), self.pool.clone());
        self.calls.do_send(PeerCall { request: Box::new(request), peers, timeout, pool, answers });
        receiver
    }

    /// Sends a message that has no answer.
    pub fn tell(&self, to: StoreId, message: ToReplica) {
        self.pool.do_send(PeerSend { to, messages: vec![message] });
    }
}

#[derive(Message)]
#[rtype(result = "()")]
struct PeerCall {
    /// Gets the request's ID.
    request: Box<dyn FnOnce(u64) -> ToReplica + Send>,
    peers: Option<Vec<StoreId>>,
    timeout: Duration,
    pool: Recipient<PeerSend>,
    /// Takes at most one answer per peer.
    answers: UnboundedSender<ToCoordinator>,
}

struct Pending {
    peers: Vec<StoreId>,
    answers: UnboundedSender<ToCoordinator>,
    timeout: tokio::task::JoinHandle<()>,
}

#[derive(Message)]
#[rtype(result = "()")]
struct Expire(u64);

/// The actor that matches one arbiter's calls with their answers.
pub(crate) struct PeerCalls {
    health: SharedHealth,
    pending: BTreeMap<u64, Pending>,
    sequence: u64,
}

impl PeerCalls {
    pub(crate) fn new(health: SharedHealth) -> PeerCalls {
        PeerCalls { health, pending: BTreeMap::new(), sequence: 0 }
    }

    fn on_answer(&mut self, id: u64, from: StoreId, answer: Option<ToCoordinator>) {
        let Some(pending) = self.pending.get_mut(&id).filter(|pending| pending.peers.contains(&from)) else { return };
        pending.peers.retain(|peer| *peer != from);
        if let Some(answer) = answer {
            // The caller may have stopped listening.
            let _ = pending.answers.send(answer);
        }
        if pending.peers.is_empty() {
            pending.timeout.abort();
            self.pending.remove(&id);
        }
    }
}

impl Actor for PeerCalls {
    type Context = Context<Self>;
}

impl Handler<PeerCall> for PeerCalls {
    type Result = ();

    fn handle(&mut self, PeerCall { request, peers, timeout, pool, answers }: PeerCall, ctx: &mut Context<Self>) {
        let peers = peers.unwrap_or_else(|| self.health.load().to_vec());
        if peers.is_empty() {
            return;
        }
        self.sequence += 1;
        let id = Origin::Scripts.number(self.sequence);
        let message = request(id);
        for peer in &peers {
            pool.do_send(PeerSend { to: *peer, messages: vec![message.clone()] });
        }
        // An actor polls all its own timers on every message, so each call has a task instead.
        let actor = ctx.address();
        let timeout = tasks::spawn(async move {
            tokio::time::sleep(timeout).await;
            actor.do_send(Expire(id));
        });
        self.pending.insert(id, Pending { peers, answers, timeout });
    }
}

impl Handler<Expire> for PeerCalls {
    type Result = ();

    fn handle(&mut self, Expire(id): Expire, _: &mut Context<Self>) {
        self.pending.remove(&id);
    }
}

impl Handler<StoreEvent> for PeerCalls {
    type Result = ();

    fn handle(&mut self, event: StoreEvent, _: &mut Context<Self>) {
        match event {
            StoreEvent::Answers { from, answers } => {
                answers.into_iter().for_each(|answer| self.on_answer(answer.id(), from, Some(answer)));
            }
            // This includes peers whose release does not know the request.
            StoreEvent::Refused { from, refused } => {
                refused.into_iter().for_each(|(id, _)| self.on_answer(id, from, None))
            }
            StoreEvent::Silent { from } | StoreEvent::Lost { from } => {
                let ids: Vec<u64> = self.pending.keys().copied().collect();
                ids.into_iter().for_each(|id| self.on_answer(id, from, None));
            }
            StoreEvent::Own(_) => {}
        }
    }
}
