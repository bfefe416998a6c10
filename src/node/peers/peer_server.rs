//! Serves the [`PeerRequest`]s of one incoming link.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kv_core::collection::PageError;
use kv_core::id::StoreId;
use kv_core::sync::lock;
use kv_wire::message::ToCoordinator;
use kv_wire::peer::{PeerReply, PeerRequest, PeerResponse};
use tokio::sync::Mutex;

use crate::NodeHandle;
use crate::groups::Responder;
use crate::peers::outbox::Outbox;
use crate::redis::{Feature, LinkId};
use crate::runtime::tasks;

#[derive(Clone)]
pub(crate) struct PeerServer {
    node: NodeHandle,
    arbiter: usize,
    link: LinkId,
    outbox: Arc<Outbox<ToCoordinator>>,
    long_turn: Arc<Mutex<()>>,
}

impl PeerServer {
    pub fn new(node: NodeHandle, arbiter: usize, from: StoreId, outbox: Arc<Outbox<ToCoordinator>>) -> PeerServer {
        PeerServer { link: node.redis.broker.filter.on_link(from), node, arbiter, outbox, long_turn: Arc::default() }
    }

    pub fn on_ping(&self) {
        self.node.redis.broker.filter.on_ping(self.link);
    }

    /// Runs on the link's event loop, so a request that waits or computes for long continues elsewhere.
    pub fn serve(&self, id: u64, request: PeerRequest) {
        let (node, redis, outbox) = (&self.node, &self.node.redis, self.outbox.clone());
        let respond = move |response| _ = outbox.push(PeerReply { id, response });
        match request {
            // The link passes these to a Coordinator or a Replica.
            PeerRequest::Forward(_) | PeerRequest::Pages { .. } | PeerRequest::Repair { .. } => {}
            // This release needs no gate for it.
            PeerRequest::EnableVersion9 => {}
            PeerRequest::EnableVersion10 => _ = redis.gate.enable(Feature::Version10),
            PeerRequest::Group(message) => {
                let responder = Responder::new(id, self.outbox.clone());
                if let Ok(groups) = redis.groups.get() {
                    groups.serve(self.link.from, message, responder);
                }
            }
            PeerRequest::AwaitKeys { tokens } => {
                redis.waiters.routes.register(self.link.from, tokens);
                respond(PeerResponse::Receivers(0));
            }
            PeerRequest::Health(report) => _ = lock(&node.inner.impairments.inbox).insert(self.link.from, *report),
            PeerRequest::Wake { key, kind } => redis.waiters.wake(key, kind),
            PeerRequest::FollowFilter { is_first, lease_ms } => {
                let respond = move |update| respond(PeerResponse::Filter(Box::new(update)));
                redis.broker.filter.follow(self.link, is_first, Duration::from_millis(lease_ms.into()), respond);
            }
            PeerRequest::Messages(batch) => {
                node.receive_messages(*batch, move |counts| respond(PeerResponse::Delivered(counts)))
            }
            PeerRequest::RelayMessages { to, batch } => {
                let arbiter = self.arbiter;
                self.spawn(async move |node| respond(node.relay_messages(arbiter, to, batch).await));
            }
            PeerRequest::Echo(padding) => respond(PeerResponse::Echo(padding)),
            PeerRequest::Topics { kind, names } => {
                respond(PeerResponse::Topics(redis.broker.topics(kind, names.as_deref())))
            }
            PeerRequest::ExpectRepeat { digest } => {
                redis.repeats.insert(digest);
                respond(PeerResponse::Receivers(0));
            }
            PeerRequest::InvalidateFunctions => {
                redis.function_changes.fetch_add(1, Ordering::SeqCst);
                respond(PeerResponse::Receivers(0));
            }
            PeerRequest::Endpoint { master_name } => {
                respond(PeerResponse::Endpoint(node.serve_endpoint(master_name).map(Box::new)))
            }
            PeerRequest::StoreReport { verified_within_ms } => respond(PeerResponse::StoreReport(
                node.store_report(verified_within_ms.map(Duration::from_millis)).into(),
            )),
            PeerRequest::ElectionReport => {
                respond(PeerResponse::ElectionReport(node.gateway.election_report().map(Box::new)))
            }
            PeerRequest::Workload => {
                respond(PeerResponse::Workload(Box::new(node.stats.workload.report(&node.config.node))))
            }
            PeerRequest::Sizes(request) => {
                self.spawn(async move |node| respond(PeerResponse::Sizes(node.own_sizes(request).await)))
            }
            PeerRequest::Stats => self.spawn(async move |node| {
                if let Some(report) = node.own_stats().await {
                    respond(PeerResponse::Stats(Box::new(report)));
                }
            }),
            PeerRequest::Clients(query) if query.kills => {
                self.spawn(async move |node| respond(PeerResponse::Clients(node.query_own_clients(query).await)));
            }
            PeerRequest::Clients(query) => {
                self.compute(respond, move |node| PeerResponse::Clients(node.match_clients(&query)))
            }
            PeerRequest::Query { key, values, program } => {
                self.compute(respond, move |node| {
                    PeerResponse::Evaluated(node.evaluate(&key, values.clone(), &program))
                });
            }
        }
    }

    fn spawn<F: Future<Output = ()> + 'static>(&self, task: impl FnOnce(NodeHandle) -> F) {
        tasks::spawn(task(self.node.clone()));
    }

    /// A long computation may have a large reply, so the link runs one at a time.
    fn compute(
        &self,
        respond: impl FnOnce(PeerResponse) + 'static,
        work: impl Fn(&NodeHandle) -> PeerResponse + Send + 'static,
    ) {
        if self.has_room()
            && let Some(response) = self.node.env.workers().try_inline(|| work(&self.node))
        {
            return respond(response);
        }
        let server = self.clone();
        tasks::spawn(async move {
            let _turn = server.long_turn.lock().await;
            respond(match server.has_room() {
                true => server.node.env.workers().clone().run(move || work(&server.node)).await,
                false => PeerResponse::Evaluated(Err(PageError::Missing.failure(server.node.config.node.id))),
            });
        });
    }

    fn has_room(&self) -> bool {
        self.outbox.bytes() < self.node.config.node.limits.link_queue_bytes_max as usize
    }
}
